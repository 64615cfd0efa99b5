//! JSON bodies, forms and request targets, and from there the kit's field decoder.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Uri, header::CONTENT_TYPE};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Ask, Change, Seconds, Secret, TokenSettings,
    fields::{self, Sent, Texts},
};

use super::{Parser, seeds};
use crate::http::{
    JsonLimits,
    request::{self, Bounds},
};

/// Low, so that short inputs reach it.
const MAX_VALUES: usize = 200;

pub(super) const PARSERS: &[Parser] = &[
    (json_seeds, |input| body("application/json", input)),
    (form_seeds, |input| {
        body("application/x-www-form-urlencoded", input)
    }),
    (target_seeds, target),
];

/// One field of every type that handlers use.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct Role {
    count: u32,
    offset: i64,
    on: bool,
    version: Option<u64>,
    ttl: Seconds,
    list: Vec<String>,
    ports: Vec<u16>,
    password: Secret,
    meta: Texts,
    kind: Kind,
    token: TokenSettings,
    data: Map<String, Value>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Kind {
    #[default]
    Service,
    Batch,
}

fn json_seeds() -> Vec<Vec<u8>> {
    let mut seeds = seeds(&[
        r#"{"count":"5","offset":-3,"on":"t","ttl":"1d2h30m5s10ms","list":"a, b","ports":[1,"2"],"kind":"batch"}"#,
        r#"{"password":"\u00e4\"\\","meta":["k=v"],"data":{"n":1.10e3,"a":[null,true,{}]},"unknown":null}"#,
        r#"{"token":{"policies":["a"],"type":"service","max_ttl":60,"bound_cidrs":"10.0.0.0/8,[::1]:80"},"meta":{"k":1}}"#,
        r#"{"a":{"b":1,"$serde_json::private::Numbers":"1"}}"#,
        "\u{feff} null\n",
    ]);
    seeds.push(serde_json::to_vec(&Role::default()).unwrap());
    seeds
}

fn form_seeds() -> Vec<Vec<u8>> {
    seeds(&[
        "count=5&on=true&ttl=90m&list=a&list=b+c&meta=k%3Dv&kind=batch&password=%C3%A4",
        "force\n",
        r#"{"count":1}"#,
    ])
}

fn target_seeds() -> Vec<Vec<u8>> {
    seeds(&[
        "/v1/kv/a%20b/%C3%A9/?list=true&count=1&ports=1&ports=2&ports=3",
        "/v1/sys/a..b%2Fc?help=1&ttl=1h&on",
    ])
}

/// An accepted body is within its bound, and reads back the same once it is stored as JSON.
fn body(content_type: &'static str, input: &[u8]) -> bool {
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]);
    let bounds = Bounds {
        limits: &JsonLimits {
            max_json_token: MAX_VALUES,
            ..JsonLimits::DEFAULT
        },
        has_token: true,
        take_memory: |_| Ok(()),
    };
    let Ok(fields) = request::fields(&headers, &Bytes::copy_from_slice(input), bounds) else {
        return false;
    };
    decode(&fields);
    let fields = Value::Object(fields);
    // Forms have a bound of their own.
    assert!(content_type != "application/json" || values(&fields) <= MAX_VALUES);
    let stored = serde_json::to_vec(&fields).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&stored).unwrap(), fields);
    true
}

fn values(value: &Value) -> usize {
    1 + match value {
        Value::Array(items) => items.iter().map(values).sum(),
        Value::Object(fields) => fields.values().map(values).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// An accepted path has no relative or empty segment, and no control character.
fn target(input: &[u8]) -> bool {
    let Ok(uri) = Uri::try_from(input) else {
        return false;
    };
    decode(&request::query_fields(&request::query(&uri)));
    let Ok(path) = request::path(&uri) else {
        return false;
    };
    let mut segments = path.split_terminator('/');
    assert!(!segments.any(|segment| matches!(segment, "" | "." | "..")));
    assert!(!path.contains(char::is_control));
    true
}

/// A client can write back what it reads, and a change to nothing equals a creation.
fn decode(fields: &Map<String, Value>) {
    let Some(role) = take::<Role>(fields) else {
        return;
    };
    let _ = role.token.check();
    let change = take::<Change<Role>>(fields).unwrap();
    // `null` means more in a change.
    if !fields.values().any(Value::is_null) {
        assert_eq!(change.onto(None).unwrap(), role);
    }
    assert_eq!(take::<Role>(&fields::json(&role).unwrap()), Some(role));
}

fn take<A: Ask>(fields: &Map<String, Value>) -> Option<A> {
    let sent = fields.iter().map(|(name, value)| Sent::json(name, value));
    A::take(&sent.collect::<Vec<_>>(), &mut Vec::new()).ok()
}
