//! No secret that is sent or returned reaches an audit record or the log.

use std::{io, mem, sync::Mutex};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::Value;
use tracing::Level;
use tracing_subscriber::fmt::format::FmtSpan;

use super::{
    assert_none,
    call::{Call, NUMBER, SECRET, endpoints},
    fixture::Fixture,
    server::{Outcome, Server},
};
use crate::support::TestResponse;

/// The share of endpoints whose valid request must succeed, in per cent: one that fails returns no
/// secret.
const MIN_SUCCESSFUL: usize = 75;
/// Shorter strings of a response may be in a record by chance.
const MIN_RETURNED: usize = 16;

/// Request fields that are names, which records show in clear text as Vault's do: path prefix and
/// field.
const SHOWN: &[(&str, &str)] = &[
    // Part of a token's identity.
    ("auth/token/create", "display_name"),
    ("auth/token/create", "meta"),
    ("auth/token/create", "policies"),
    // Keys of the response.
    ("sys/capabilities", "path"),
    ("sys/capabilities", "paths"),
    // In a warning.
    ("sys/remount", "to"),
    ("pki/roles/", "issuer_ref"),
    ("auth/jwt/config", "unsupported_critical_cert_extensions"),
    ("auth/oidc/config", "unsupported_critical_cert_extensions"),
];

/// The only endpoint that has fields of `data` recorded in clear text, and those of its request.
const MOUNT_RECOVERY: (&str, [&str; 5]) = (
    "sys/storage/raft/snapshot-recover-mount",
    ["path", "to", "until", "upload", "resume"],
);

/// Fields of a record that name things in clear text, as in Vault. A response may return the same
/// names.
const NAMES: &[&str] = &[
    "client_id",
    "creation_path",
    "creation_time",
    "display_name",
    "entity_id",
    "id",
    "lease_id",
    "mount_accessor",
    "mount_point",
    "mount_running_plugin_version",
    "mount_running_version",
    "path",
    "time",
    "token_issue_time",
];

/// What the process has logged since it was last taken.
static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn take_log() -> String {
    String::from_utf8(mem::take(&mut *LOG.lock().unwrap())).unwrap()
}

fn capture_log() {
    tracing_subscriber::fmt()
        .with_max_level(Level::TRACE)
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(false)
        .without_time()
        .with_writer(|| LogWriter)
        .init();
    tracing::trace!("captured");
    assert!(take_log().contains("captured"));
}

/// Adds the strings in `value`, but for those in the fields `skipped`.
fn strings<'v>(value: &'v Value, skipped: &[&str], found: &mut Vec<&'v str>) {
    match value {
        Value::String(text) => found.push(text),
        Value::Array(items) => items.iter().for_each(|item| strings(item, skipped, found)),
        Value::Object(fields) => fields
            .iter()
            .filter(|(name, _)| !skipped.contains(&name.as_str()))
            .for_each(|(_, value)| strings(value, skipped, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Everything in a successful response that could be a secret; of a text with several lines, each
/// line.
fn returned(response: &TestResponse) -> Vec<String> {
    let raw = || String::from_utf8_lossy(&response.body).into();
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_else(|_| raw());
    let mut found = Vec::new();
    if response.status.is_success() {
        let public = ["request_id", "warnings", "metadata", "creation_path"];
        strings(&body, &public, &mut found);
    }
    let lines = found.into_iter().flat_map(str::lines);
    lines
        .filter(|line| line.len() >= MIN_RETURNED)
        .map(str::to_owned)
        .collect()
}

/// The first of `secrets` that is in `text`, in any letter case.
fn find<'s>(text: &str, secrets: &'s [String]) -> Option<&'s String> {
    let text = text.to_ascii_lowercase();
    let contains = |secret: &&String| {
        memchr::memmem::find(text.as_bytes(), secret.to_ascii_lowercase().as_bytes()).is_some()
    };
    secrets.iter().find(contains)
}

/// Where a secret of `sent`, or one of the response, has leaked to. `is_shown`: the request has
/// sent the secret as a name.
fn leak(
    sent: &[String],
    Outcome { response, records }: &Outcome,
    is_shown: bool,
) -> Option<String> {
    let (returned, log) = (returned(response), take_log());
    if let Some(secret) = find(&log, sent).or_else(|| find(&log, &returned)) {
        return Some(format!("the log has {secret}: {log}"));
    }
    records.iter().cloned().find_map(|mut record| {
        if record["request"]["path"] == MOUNT_RECOVERY.0
            && let Some(Value::Object(fields)) = record.pointer_mut("/request/data")
        {
            fields.retain(|name, _| !MOUNT_RECOVERY.1.contains(&name.as_str()));
        }
        let record = &record;
        let (mut data, mut rest) = (Vec::new(), Vec::new());
        strings(&record["request"]["data"], &[], &mut data);
        // The schema in the endpoint's help has a field of the same name as its response.
        let is_recovery = record["request"]["path"] == MOUNT_RECOVERY.0;
        let shown: &[&str] = if is_recovery { &["type"] } else { &[] };
        strings(&record["response"]["data"], shown, &mut data);
        if let Some(text) = data.iter().find(|text| !text.starts_with("hmac-sha256:")) {
            return Some(format!("{text:?} is not hashed: {record}"));
        }
        if is_shown {
            return None;
        }
        strings(record, &[NAMES, &["data"]].concat(), &mut rest);
        let secret =
            find(&record.to_string(), sent).or_else(|| find(&rest.join("\n"), &returned))?;
        Some(format!("a record has {secret}: {record}"))
    })
}

/// The valid request with the secret wherever a credential can be.
fn with_planted_credentials(valid: &Call) -> [(&'static str, Call); 2] {
    let bearer = valid.clone().token("");
    let bearer = bearer.header("authorization", &format!("Bearer {SECRET}"));
    let token = valid.clone().token(SECRET).header("x-vault-mfa", SECRET);
    [("token", token), ("bearer token", bearer)]
}

#[tokio::test]
#[ignore = "needs a process of its own, whose log it captures"]
async fn no_secret_reaches_an_audit_record_or_the_log() {
    capture_log();
    let fixture = Fixture::new().await;
    // Its start is enough: a message may quote only that.
    let start = &SECRET[..15];
    let mut sent = vec![
        start.to_owned(),
        BASE64_STANDARD.encode(start),
        NUMBER.to_string(),
    ];
    sent.extend(fixture.secrets.iter().cloned());
    assert_eq!(
        find(&take_log(), &sent),
        None,
        "logged while the fixture was set up"
    );

    let (mut failures, mut unsuccessful, mut count) = (Vec::new(), Vec::new(), 0);
    for endpoint in endpoints() {
        let valid = endpoint.valid_call(&fixture);
        let mut calls = vec![
            ("valid", valid.clone()),
            ("wrapped", valid.clone().header("x-vault-wrap-ttl", "60")),
            ("denied token", valid.clone().token(&fixture.denied)),
            ("help", valid.help().field("unknown_field", SECRET.into())),
        ];
        calls.extend(with_planted_credentials(&valid));
        calls.extend(endpoint.planted_calls(&fixture));
        let mut server = Server::start(&fixture).await;
        for (case, call) in calls {
            let applied = server.cluster.applied();
            let outcome = server.send(&call).await;
            let is_shown = SHOWN
                .iter()
                .any(|(path, field)| call.path.starts_with(path) && *field == case);
            let leak = leak(&sent, &outcome, is_shown);
            failures.extend(leak.map(|leak| format!("{endpoint}, {case}: {leak}")));
            let TestResponse { status, body, .. } = &outcome.response;
            if case == "valid" && !status.is_success() {
                unsuccessful.push(format!("{endpoint}: {status} {body:?}"));
            }
            // The next request must find the fixture as it was, and the node unsealed.
            if server.cluster.applied() != applied || server.is_sealed() {
                server = Server::start(&fixture).await;
            }
        }
        count += 1;
    }
    assert_none(&failures);
    assert!(
        (count - unsuccessful.len()) * 100 >= count * MIN_SUCCESSFUL,
        "too many of {count} requests fail; give them values in fixture.rs:\n{}",
        unsuccessful.join("\n")
    );
}
