use std::net::IpAddr;

use serde_json::{Value, json};

use super::*;

/// What OpenBao 2.7.2 wrote about a few requests: each record as a device with `log_raw` has it,
/// and as one without.
const RECORDED: &str = include_str!("recorded.jsonl");

const PLAIN: AuditFormat = AuditFormat {
    log_raw: true,
    hash_accessors: true,
    elide_lists: false,
    prefix: String::new(),
    max_record_bytes: usize::MAX,
};

fn write(
    format: &AuditFormat,
    record: &AuditRecord<'_>,
    answer: Option<&AuditResponse<'_>>,
) -> Value {
    let headers = BTreeMap::from([
        ("x-foo".to_owned(), AuditedHeader { hmac: true }),
        ("x-bar".to_owned(), AuditedHeader { hmac: false }),
    ]);
    let writing = AuditFormatter {
        hasher: &AuditHasher::new("salt"),
        caller_cache: &AuditCallerCache::default(),
        format,
        audited_headers: &headers,
        control_group: None,
        key_holders: &[],
    };
    let text = writing.format_record(record, answer, None).bytes;
    let begins = AuditRecord {
        allowed: Some(true),
        ..*record
    };
    let first = writing.format_record(&begins, None, None);
    let again = writing.format_record(record, answer, Some(&first)).bytes;
    assert_eq!(str::from_utf8(&again), str::from_utf8(&text));
    let keyed = AuditRecord {
        auth_key: Some(&AuthKey::default()),
        ..*record
    };
    for _ in 0..2 {
        assert_eq!(*writing.format_record(&keyed, answer, None).bytes, *text);
    }
    let is_kept = record.auth.is_some() && !format.log_raw;
    assert_eq!(writing.caller_cache.0.len(), usize::from(is_kept));
    serde_json::from_slice(&text).unwrap()
}

fn text<'v>(value: &'v Value, name: &str) -> &'v str {
    value[name].as_str().unwrap_or_default()
}

fn texts(value: &Value) -> Vec<String> {
    serde_json::from_value(value.clone()).unwrap_or_default()
}

fn ms(value: &Value, name: &str) -> u64 {
    let time = text(value, name).parse::<jiff::Timestamp>();
    time.map_or(0, |time| time.as_millisecond().try_into().unwrap())
}

/// An [`AuditAuth`] as a record has it, and what it borrows.
struct Read<'v>(&'v Value, [Vec<String>; 2], BTreeMap<String, String>);

impl<'v> Read<'v> {
    fn new(auth: &'v Value) -> Self {
        let metadata = serde_json::from_value(auth["metadata"].clone()).unwrap_or_default();
        Self(
            auth,
            [&auth["policies"], &auth["token_policies"]].map(texts),
            metadata,
        )
    }

    fn auth(&self) -> Option<AuditAuth<'_>> {
        let Self(auth, [policies, token_policies], metadata) = self;
        auth["client_token"].as_str().map(|client_token| AuditAuth {
            client_token,
            accessor: text(auth, "accessor"),
            display_name: text(auth, "display_name"),
            policies,
            token_policies,
            metadata: Some(metadata),
            entity_id: text(auth, "entity_id"),
            entity_created: auth["entity_created"] == true,
            token_type: text(auth, "token_type"),
            token_ttl: auth["token_ttl"].as_u64().unwrap_or_default(),
            issue_time_ms: ms(auth, "token_issue_time"),
            uses: auth["remaining_uses"].as_u64().unwrap_or_default(),
            ..AuditAuth::default()
        })
    }
}

/// Writes again what was recorded: once with secrets, once without.
fn again(recorded: &Value) -> [Value; 2] {
    let (request, response) = (&recorded["request"], &recorded["response"]);
    let is_login = text(request, "path").contains("/login/");
    let (caller, given) = (Read::new(&recorded["auth"]), Read::new(&recorded["auth"]));
    let policies = &recorded["auth"]["policy_results"];
    let granted_by = policies["granting_policies"].as_array().map(|policies| {
        let names = policies
            .iter()
            .map(|policy| text(policy, "name").to_owned());
        names.collect::<Vec<_>>()
    });
    let fields = request["data"]
        .as_object()
        .cloned()
        .map(RequestFields::from);
    let mut headers = HeaderMap::new();
    headers.append("x-foo", "one".parse().unwrap());
    headers.append("x-bar", "two".parse().unwrap());
    headers.append("x-bar", "three".parse().unwrap());
    headers.append("x-other", "four".parse().unwrap());
    let ip = text(request, "remote_address").parse::<IpAddr>().unwrap();
    let record = AuditRecord {
        auth_key: None,
        time_ms: ms(recorded, "time"),
        id: text(request, "id"),
        operation: text(request, "operation"),
        path: text(request, "path"),
        fields: fields.as_ref(),
        headers: request.get("headers").map(|_| &headers),
        client: Some(
            (
                ip,
                request["remote_port"].as_u64().unwrap().try_into().unwrap(),
            )
                .into(),
        ),
        wrap_ttl: request["wrap_ttl"].as_u64().unwrap_or_default(),
        client_token: text(request, "client_token"),
        auth: caller.auth().filter(|_| !is_login),
        allowed: policies["allowed"].as_bool(),
        granted_by: granted_by.as_deref().unwrap_or_default(),
        mount: Some(AuditMount {
            path: text(request, "mount_point"),
            kind: text(request, "mount_type"),
            is_versioned: text(request, "mount_point") != "kv1/",
            accessor: text(request, "mount_accessor"),
            version: text(request, "mount_running_version"),
            plain_request_keys: &["a".to_owned()],
            plain_response_keys: &["c".to_owned()],
        }),
        namespace: "",
        namespace_id: "",
        error: text(recorded, "error"),
    };
    let data = response
        .get("data")
        .filter(|data| data.get("error").is_none());
    let data = data.map(Value::to_string);
    let wrap = response.get("wrap_info");
    let answer = AuditResponse {
        data: data.as_ref().map(String::as_bytes),
        auth: given.auth().filter(|_| is_login),
        wrapped: wrap.map(|wrap| AuditWrapInfo {
            token: text(wrap, "token"),
            accessor: text(wrap, "accessor"),
            ttl: wrap["ttl"].as_u64().unwrap(),
            creation_time_ms: ms(wrap, "creation_time"),
            creation_path: text(wrap, "creation_path"),
            wrapped_accessor: text(wrap, "wrapped_accessor"),
        }),
        error: text(recorded, "error"),
        ..AuditResponse::default()
    };
    let answer = response.is_object().then_some(&answer);
    let hashing = AuditFormat {
        log_raw: false,
        ..PLAIN
    };
    [&PLAIN, &hashing].map(|format| write(format, &record, answer))
}

/// Without what is meant to differ: hashes use another salt, times are to the millisecond
/// here, and `secret` is left out when it is empty.
fn comparable(mut value: Value) -> Value {
    fn walk(value: &mut Value) {
        match value {
            Value::String(text) if text.starts_with("hmac-sha256:") => *text = "hashed".to_owned(),
            Value::Array(items) => items.iter_mut().for_each(walk),
            Value::Object(fields) => {
                fields.retain(|name, value| !(name == "secret" && *value == json!({})));
                for name in ["time", "creation_time"] {
                    if let Some(Value::String(time)) = fields.get_mut(name) {
                        let milliseconds = time.split_at("2026-12-17T12:10:56.926".len()).0;
                        *time = milliseconds.trim_end_matches(['0', 'Z']).to_owned();
                    }
                }
                fields.values_mut().for_each(walk);
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    walk(&mut value);
    value
}

/// OpenBao leaves the number of the secret in clear text; Vault hashes it.
fn with_hashed_number(value: &Value) -> Value {
    serde_json::from_str(&value.to_string().replace(r#""n":1.5"#, r#""n":"hashed""#)).unwrap()
}

#[test]
fn records_are_those_of_openbao() {
    let recorded: Vec<Value> = RECORDED
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(recorded.len(), 22);
    for pair in recorded.chunks(2) {
        let [plain, hashed] = again(&pair[0]);
        assert_eq!(comparable(plain), comparable(pair[0].clone()));
        assert_eq!(comparable(hashed), comparable(with_hashed_number(&pair[1])));
    }
}

#[test]
fn what_is_too_long_is_one_hash() {
    let hashing = AuditFormat {
        log_raw: false,
        ..PLAIN
    };
    // Short texts: their hashes take far more than they do.
    let list = json!({ "keys": vec!["a"; 20_000] }).to_string();
    let record = AuditRecord {
        operation: "list",
        ..AuditRecord::default()
    };
    let answer = AuditResponse {
        data: Some(list.as_bytes()),
        ..AuditResponse::default()
    };
    let hash = AuditHasher::new("salt").hash(list.as_bytes());
    let written = write(&hashing, &record, Some(&answer));
    assert_eq!(written["response"]["data"], json!({ "too_long": hash }));
    let eliding = AuditFormat {
        elide_lists: true,
        ..hashing
    };
    let written = write(&eliding, &record, Some(&answer));
    assert_eq!(written["response"]["data"], json!({ "keys": 20_000 }));
}

proptest::proptest! {
    #[test]
    fn no_text_breaks_out_of_its_field(text in r#"[a"\\\x00-\x20\x7fé]{1,40}"#) {
        let mut written = AuditBuffer::default();
        write_object(&mut written, None, |out| out.text("path", &text));
        proptest::prop_assert_eq!(written.to_vec(), serde_json::to_vec(&json!({ "path": text })).unwrap());
    }
}
