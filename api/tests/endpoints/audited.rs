//! Every request is audited, except on the paths that docs/operations/audit.md lists.

use serde_json::Value;

use super::{
    assert_none,
    call::{Call, SECRET, endpoints},
    fixture::Fixture,
    server::{Outcome, Server},
    vault_says,
};

/// The paths in the table under "Unaudited endpoints".
fn exempt() -> Vec<&'static str> {
    let docs = include_str!("../../../docs/operations/audit.md");
    let (_, section) = docs.split_once("\n## Unaudited endpoints\n").unwrap();
    let lines = section.lines().take_while(|line| !line.starts_with('#'));
    let cells = lines.filter_map(|line| line.strip_prefix('|')?.split('|').next());
    cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .collect()
}

/// Whether there is a request record of `call`, and then a response record with its ID.
fn is_audited(call: &Call, Outcome { records, .. }: &Outcome) -> bool {
    let has_path = |record: &Value| {
        let path = record["request"]["path"].as_str().unwrap_or_default();
        path.trim_end_matches('/') == call.path
    };
    matches!(records.as_slice(), [request, response]
        if request["type"] == "request"
            && response["type"] == "response"
            && request["request"]["id"].is_string()
            && request["request"]["id"] == response["request"]["id"]
            && records.iter().all(has_path))
}

#[test]
fn only_what_vault_does_not_audit_is_exempt() {
    let patterns: Vec<_> = endpoints().map(|endpoint| endpoint.pattern).collect();
    for path in exempt() {
        assert!(
            patterns.iter().any(|one| one == path),
            "{path} is no endpoint"
        );
        // Vault lacks these variants of its endpoints.
        let path = match path {
            "sys/init/self" => "sys/init",
            "sys/storage/raft/bootstrap/addresses" => "sys/leader",
            path => path,
        };
        assert!(
            vault_says("unaudited").any(|one| one == path),
            "Vault audits {path}"
        );
    }
}

#[tokio::test]
async fn every_request_leaves_a_request_and_a_response_record() {
    let (fixture, exempt) = (Fixture::new().await, exempt());
    let mut failures = Vec::new();
    for endpoint in endpoints() {
        let mut server = Server::start(&fixture).await;
        let valid = endpoint.valid_call(&fixture);
        if exempt.contains(&endpoint.pattern.as_str()) {
            if !server.send(&valid).await.records.is_empty() {
                failures.push(format!("{endpoint} is audited, and listed as exempt"));
            }
            continue;
        }
        for (case, call) in [
            ("help", valid.help().token(&fixture.root)),
            ("no token", valid.clone().token("")),
            ("invalid token", valid.clone().token(SECRET)),
            ("denied token", valid.clone().token(&fixture.denied)),
            ("valid", valid.clone()),
        ] {
            let outcome = server.send(&call).await;
            if !is_audited(&call, &outcome) {
                let (status, count) = (outcome.response.code(), outcome.records.len());
                failures.push(format!(
                    "{endpoint}, {case}: status {status}, {count} records"
                ));
            }
        }
    }
    assert_none(&failures);
}
