//! Every request field of Vault's is implemented, refused or harmless to ignore, as `vault.txt` says.

use serde_json::json;
use strongroom_api::reference::{Part, parts};
use strongroom_kit::{Operation, Row, reference::fields};

use crate::support::lab::Lab;

/// The row that handles Vault's `path`. A literal segment goes before a parameter.
fn row<'p>(parts: &'p [Part], method: &str, path: &str) -> (&'p Part, &'static Row) {
    let operation = match method {
        "GET" => Operation::Read,
        "LIST" => Operation::List,
        "POST" => Operation::Write,
        "PATCH" => Operation::Patch,
        "DELETE" => Operation::Delete,
        other => panic!("unknown method {other}"),
    };
    let part = parts
        .iter()
        .find(|part| path.starts_with(&part.path))
        .unwrap();
    let segments: Vec<_> = path[part.path.len()..].split('/').collect();
    let matches = |row: &&'static Row| {
        let own: Vec<_> = row.pattern.split('/').collect();
        let mut pairs = own.iter().zip(&segments);
        row.operation == operation
            && own.len() == segments.len()
            && pairs.all(|(own, segment)| own == segment || own.starts_with('{'))
    };
    let rows = part.rows.iter().copied().filter(matches);
    let row = rows.min_by_key(|row| row.pattern.matches('{').count());
    (
        part,
        row.unwrap_or_else(|| panic!("no endpoint {method} {path}")),
    )
}

fn takes(row: &Row, field: &str) -> bool {
    fields(&(row.ask)()).any(|(name, ..)| name == field)
        || row.aliases.iter().any(|(old, _)| *old == field)
}

async fn enable(lab: &Lab, part: &Part) {
    let table = if part.path.starts_with("auth/") {
        "sys"
    } else {
        "sys/mounts"
    };
    if let Some(kind) = part.kind {
        lab.set(
            &format!("{table}/{}", part.path.trim_end_matches('/')),
            json!({ "type": kind }),
        )
        .await;
    }
}

#[tokio::test]
async fn vaults_request_fields_are_implemented_refused_or_harmless() {
    let (lab, parts) = (Lab::new(1).await, parts());
    let (mut endpoint, mut enabled, mut wrong) = ("", Vec::new(), Vec::new());
    let lines = include_str!("vault.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let Some(line) = line.strip_prefix("  ") else {
            endpoint = line;
            continue;
        };
        let (method, path) = endpoint.split_once(' ').unwrap();
        let (part, row) = row(&parts, method, path);
        let (class, names) = line.rsplit_once(": ").unwrap();
        if class == "refused" && !enabled.contains(&&part.path) {
            enable(&lab, part).await;
            enabled.push(&part.path);
        }
        for field in names.split(' ') {
            let holds = match class {
                "implemented" => takes(row, field),
                "refused" => {
                    let request = endpoint.replace(['{', '}'], "");
                    let response = lab.ask(0, &request, &lab.root, json!({ field: "1" })).await;
                    let error = json!([format!("{field} is not supported")]);
                    response.code() == 400 && response.json()["errors"] == error
                }
                _ => class.starts_with("harmless, ") && !takes(row, field),
            };
            if !holds {
                wrong.push(format!("{endpoint}: {field} is not {class}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(!enabled.is_empty(), "no field was checked");
}
