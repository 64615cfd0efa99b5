//! Fuzz targets for JSON bodies, forms and request targets, and through them the kit's field
//! decoder.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Uri, header::CONTENT_TYPE};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Params, PartialUpdate, Seconds, Secret, TokenSettings,
    fields::{self, RawField, StringMap},
};

use super::{FuzzTarget, seeds};
use crate::http::{
    JsonLimits,
    request::{self, BodyBounds},
};

/// Low, so that short inputs reach it.
const MAX_VALUES: usize = 200;

pub(super) const TARGETS: &[FuzzTarget] = &[
    (json_seeds, |input| check_body("application/json", input)),
    (form_seeds, |input| {
        check_body("application/x-www-form-urlencoded", input)
    }),
    (request_target_seeds, check_request_target),
];

/// One field of every type that handlers use.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct FuzzRole {
    count: u32,
    offset: i64,
    on: bool,
    version: Option<u64>,
    ttl: Seconds,
    list: Vec<String>,
    ports: Vec<u16>,
    password: Secret,
    meta: StringMap,
    kind: FuzzTokenType,
    token: TokenSettings,
    data: Map<String, Value>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum FuzzTokenType {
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
    seeds.push(serde_json::to_vec(&FuzzRole::default()).unwrap());
    seeds
}

fn form_seeds() -> Vec<Vec<u8>> {
    seeds(&[
        "count=5&on=true&ttl=90m&list=a&list=b+c&meta=k%3Dv&kind=batch&password=%C3%A4",
        "force\n",
        r#"{"count":1}"#,
    ])
}

fn request_target_seeds() -> Vec<Vec<u8>> {
    seeds(&[
        "/v1/kv/a%20b/%C3%A9/?list=true&count=1&ports=1&ports=2&ports=3",
        "/v1/sys/a..b%2Fc?help=1&ttl=1h&on",
    ])
}

/// Asserts that an accepted body is within its limit, and reads back the same once it is stored as
/// JSON.
fn check_body(content_type: &'static str, input: &[u8]) -> bool {
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]);
    let bounds = BodyBounds {
        limits: &JsonLimits {
            max_json_token: MAX_VALUES,
            ..JsonLimits::DEFAULT
        },
        has_token: true,
        reserve_memory: |_| Ok(()),
    };
    let Ok(fields) = request::parse_body(&headers, &Bytes::copy_from_slice(input), bounds) else {
        return false;
    };
    check_round_trip(&fields);
    let fields = Value::Object(fields);
    // Forms have a bound of their own.
    assert!(content_type != "application/json" || count_values(&fields) <= MAX_VALUES);
    let stored = serde_json::to_vec(&fields).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&stored).unwrap(), fields);
    true
}

fn count_values(value: &Value) -> usize {
    1 + match value {
        Value::Array(items) => items.iter().map(count_values).sum(),
        Value::Object(fields) => fields.values().map(count_values).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// Asserts that an accepted path has no relative or empty segment, and no control character.
fn check_request_target(input: &[u8]) -> bool {
    let Ok(uri) = Uri::try_from(input) else {
        return false;
    };
    check_round_trip(&request::query_fields(&request::parse_query(&uri)));
    let Ok(path) = request::parse_path(&uri) else {
        return false;
    };
    let mut segments = path.split_terminator('/');
    assert!(!segments.any(|segment| matches!(segment, "" | "." | "..")));
    assert!(!path.contains(char::is_control));
    true
}

/// Asserts that a client can write back what it reads, and that an update of a missing role equals
/// a creation.
fn check_round_trip(fields: &Map<String, Value>) {
    let Some(role) = parse_params::<FuzzRole>(fields) else {
        return;
    };
    let _ = role.token.check();
    let change = parse_params::<PartialUpdate<FuzzRole>>(fields).unwrap();
    // `null` has an additional meaning in an update.
    if !fields.values().any(Value::is_null) {
        assert_eq!(change.apply_to(None).unwrap(), role);
    }
    assert_eq!(
        parse_params::<FuzzRole>(&fields::to_object(&role).unwrap()),
        Some(role)
    );
}

fn parse_params<P: Params>(fields: &Map<String, Value>) -> Option<P> {
    let raw_fields = fields
        .iter()
        .map(|(name, value)| RawField::from_json(name, value));
    P::take(&raw_fields.collect::<Vec<_>>(), &mut Vec::new()).ok()
}
