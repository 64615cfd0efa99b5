//! The messages of the gRPC service `dbplugin.v5.Database`, with the fields that are used here.
//!
//! None implements `Debug`, and those that hold secrets are wiped on drop.

use std::collections::BTreeMap;

use prost::{Message, Oneof};
use serde_json::{Map, Value};
use zeroize::Zeroize;

/// The largest integer up to which a double holds every integer.
const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct InitializeRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) config: Option<ProtoStruct>,
    #[prost(bool, tag = "2")]
    pub(crate) verify_connection: bool,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct InitializeResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) config: Option<ProtoStruct>,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct NewUserRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) names: Option<UsernameParts>,
    #[prost(string, tag = "2")]
    pub(crate) password: String,
    #[prost(message, optional, tag = "3")]
    pub(crate) expiration: Option<ProtoTimestamp>,
    #[prost(message, optional, tag = "4")]
    pub(crate) statements: Option<StatementList>,
    #[prost(message, optional, tag = "5")]
    pub(crate) rollback_statements: Option<StatementList>,
    #[prost(int32, tag = "6")]
    pub(crate) credential_type: i32,
    #[prost(string, tag = "7")]
    pub(crate) public_key: String,
}

impl Drop for NewUserRequest {
    fn drop(&mut self) {
        self.password.zeroize();
    }
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct UsernameParts {
    #[prost(string, tag = "1")]
    pub(crate) display_name: String,
    #[prost(string, tag = "2")]
    pub(crate) role_name: String,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct NewUserResponse {
    #[prost(string, tag = "1")]
    pub(crate) username: String,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct UpdateUserRequest {
    #[prost(string, tag = "1")]
    pub(crate) username: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) password: Option<CredentialUpdate>,
    #[prost(message, optional, tag = "3")]
    pub(crate) expiration: Option<ExpirationUpdate>,
    #[prost(message, optional, tag = "4")]
    pub(crate) public_key: Option<CredentialUpdate>,
    #[prost(int32, tag = "5")]
    pub(crate) credential_type: i32,
}

/// A new password or public key.
#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct CredentialUpdate {
    #[prost(string, tag = "1")]
    pub(crate) value: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) statements: Option<StatementList>,
}

impl Drop for CredentialUpdate {
    fn drop(&mut self) {
        self.value.zeroize();
    }
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct ExpirationUpdate {
    #[prost(message, optional, tag = "1")]
    pub(crate) expiration: Option<ProtoTimestamp>,
    #[prost(message, optional, tag = "2")]
    pub(crate) statements: Option<StatementList>,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct DeleteUserRequest {
    #[prost(string, tag = "1")]
    pub(crate) username: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) statements: Option<StatementList>,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct StatementList {
    #[prost(string, repeated, tag = "1")]
    pub(crate) commands: Vec<String>,
}

impl From<&[String]> for StatementList {
    fn from(statements: &[String]) -> Self {
        Self {
            commands: statements.to_vec(),
        }
    }
}

/// `google.protobuf.Timestamp`.
#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct ProtoTimestamp {
    #[prost(int64, tag = "1")]
    pub(crate) seconds: i64,
}

impl From<jiff::Timestamp> for ProtoTimestamp {
    fn from(time: jiff::Timestamp) -> Self {
        Self {
            seconds: time.as_second(),
        }
    }
}

/// `google.protobuf.Struct`: a JSON object.
#[derive(PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct ProtoStruct {
    #[prost(btree_map = "string, message", tag = "1")]
    fields: BTreeMap<String, ProtoValue>,
}

#[derive(PartialEq, Message)]
#[prost(skip_debug)]
struct ProtoList {
    #[prost(message, repeated, tag = "1")]
    values: Vec<ProtoValue>,
}

#[derive(PartialEq, Message)]
#[prost(skip_debug)]
struct ProtoValue {
    #[prost(oneof = "ProtoValueKind", tags = "1, 2, 3, 4, 5, 6")]
    kind: Option<ProtoValueKind>,
}

#[derive(PartialEq, Oneof)]
#[prost(skip_debug)]
enum ProtoValueKind {
    #[prost(int32, tag = "1")]
    Null(i32),
    #[prost(double, tag = "2")]
    Number(f64),
    #[prost(string, tag = "3")]
    Text(String),
    #[prost(bool, tag = "4")]
    Bool(bool),
    #[prost(message, tag = "5")]
    Object(ProtoStruct),
    #[prost(message, tag = "6")]
    List(ProtoList),
}

impl Drop for ProtoValue {
    fn drop(&mut self) {
        if let Some(ProtoValueKind::Text(text)) = &mut self.kind {
            text.zeroize();
        }
    }
}

// The parsers of JSON and protobuf have bounded the depth of these recursions.
impl ProtoStruct {
    pub(crate) fn from_json(fields: &Map<String, Value>) -> Self {
        let convert = |(name, value): (&String, _)| (name.clone(), ProtoValue::from_json(value));
        Self {
            fields: fields.iter().map(convert).collect(),
        }
    }

    pub(crate) fn to_json(&self) -> Map<String, Value> {
        let convert = |(name, value): (&String, &ProtoValue)| (name.clone(), value.to_json());
        self.fields.iter().map(convert).collect()
    }
}

impl ProtoValue {
    fn from_json(value: &Value) -> Self {
        let kind = match value {
            Value::Null => ProtoValueKind::Null(0),
            Value::Bool(flag) => ProtoValueKind::Bool(*flag),
            Value::Number(number) => ProtoValueKind::Number(number.as_f64().unwrap_or(f64::NAN)),
            Value::String(text) => ProtoValueKind::Text(text.clone()),
            Value::Array(items) => ProtoValueKind::List(ProtoList {
                values: items.iter().map(Self::from_json).collect(),
            }),
            Value::Object(fields) => ProtoValueKind::Object(ProtoStruct::from_json(fields)),
        };
        Self { kind: Some(kind) }
    }

    fn to_json(&self) -> Value {
        match &self.kind {
            None | Some(ProtoValueKind::Null(_)) => Value::Null,
            // Clients decode a port as an integer, which `5432.0` is not.
            Some(ProtoValueKind::Number(number))
                if number.fract() == 0.0 && number.abs() <= MAX_EXACT_INTEGER =>
            {
                Value::from(*number as i64)
            }
            Some(ProtoValueKind::Number(number)) => Value::from(*number),
            Some(ProtoValueKind::Text(text)) => Value::from(text.as_str()),
            Some(ProtoValueKind::Bool(flag)) => Value::from(*flag),
            Some(ProtoValueKind::Object(fields)) => fields.to_json().into(),
            Some(ProtoValueKind::List(list)) => list.values.iter().map(Self::to_json).collect(),
        }
    }
}
