//! What the tables say of themselves: help, and `docs/api.md`.

use std::{fmt::Write as _, path::Path};

use strongroom_api::reference::{Part, parts};
use strongroom_kit::{Operation, Row, Who, reference::fields};

use crate::support::{Cluster, TestNode, request};

/// Set, the test writes the page instead of comparing it.
const WRITE: &str = "STRONGROOM_WRITE_DOCS";

const HEAD: &str = "# The API

Every endpoint there is, below `/v1/`, with the fields that it takes besides those in its path. A running server says the same:
`strongroom path-help PATH`, and `sys/internal/specs/openapi` for programs.

What can be enabled anywhere stands here under its type: `kv-v2/data/{path}` is `secret/data/{path}` if it was enabled at `secret`.
A token needs the capability that belongs to the method (`read`, `list`, `create` or `update`, `patch`, `delete`), unless it says otherwise:
**sudo**: that capability besides; **any token**: a valid one is enough; **no token**: none is needed.

<!-- Made from the tables in the code by a test, which also compares it: `STRONGROOM_WRITE_DOCS=1 cargo test -p strongroom-api --test api sys::reference` -->
";

fn method(operation: Operation) -> &'static str {
    match operation {
        Operation::Read => "GET",
        Operation::List => "LIST",
        Operation::Write => "POST",
        Operation::Patch => "PATCH",
        Operation::Delete => "DELETE",
    }
}

fn page() -> String {
    let mut page = HEAD.to_owned();
    for Part {
        path, about, rows, ..
    } in parts()
    {
        let _ = write!(page, "\n## `{path}`\n\n{about}.\n\n");
        let mut rows: Vec<&Row> = rows.into_iter().filter(|row| row.listed).collect();
        rows.sort_by_key(|row| (row.pattern, row.operation as usize));
        for row in &rows {
            // Where it stands in the path, it belongs there.
            let in_longer = |name: &str| {
                let start = format!("{}/{{", row.pattern);
                let mut rest = rows
                    .iter()
                    .filter_map(|row| row.pattern.strip_prefix(&start));
                rest.any(|rest| {
                    rest.trim_start_matches(['*', '+'])
                        .starts_with(&format!("{name}}}"))
                })
            };
            let pattern = row.pattern.replace("{*", "{").replace("{+", "{");
            let who = match row.who {
                Who::Anybody => " (**no token**)",
                Who::Visitor => " (**no token**, or a valid one)",
                Who::Either => " (**no token** through some listeners)",
                Who::Holder => " (**any token**)",
                Who::Capable => "",
                Who::Sudo => " (**sudo**)",
            };
            let method = method(row.operation);
            let _ = writeln!(page, "- `{method} {path}{pattern}`{who}: {}", row.help);
            for (name, kind, about) in fields(&(row.ask)()) {
                if pattern.contains(&format!("{{{name}}}")) || in_longer(name) {
                    continue;
                }
                let about = match about.replace('\n', " ") {
                    about if about.is_empty() => about,
                    about => format!(": {about}"),
                };
                let _ = writeln!(page, "  - `{name}` ({kind}){about}");
            }
        }
    }
    page
}

#[test]
fn the_reference_is_as_the_tables_are() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/api.md");
    if std::env::var_os(WRITE).is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    let page = page();
    let differs = written
        .lines()
        .zip(page.lines())
        .find(|(old, new)| old != new);
    assert!(
        written == page,
        "docs/api.md is not what the tables say, from here on: {differs:?}\nhave it written: {WRITE}=1 cargo test -p strongroom-api --test api sys::reference"
    );
}

/// A path that the pattern fits.
pub(crate) fn example(pattern: &str) -> String {
    let mut parts = pattern.split(['{', '}']);
    let mut path = parts.next().unwrap_or_default().to_owned();
    while let (Some(_name), Some(rest)) = (parts.next(), parts.next()) {
        path.push('x');
        path.push_str(rest);
    }
    path
}

/// Enables what has to be.
pub(crate) async fn enable(node: &std::sync::Arc<TestNode>, token: &str, part: &Part) {
    let Some(kind) = part.kind else {
        return;
    };
    let path = match part.path.strip_prefix("auth/") {
        Some(path) => format!("sys/auth/{path}"),
        None => format!("sys/mounts/{}", part.path),
    };
    let body = format!(r#"{{"type":"{kind}"}}"#);
    let path = path.trim_end_matches('/');
    let answer = node.send(request("POST", path, token, &body)).await;
    assert_eq!(answer.code(), 204, "{path}: {answer:?}");
}

#[tokio::test]
async fn every_endpoint_has_help() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    for part in parts() {
        enable(&nodes[0], &token, &part).await;
        let applied = cluster.applied();
        for row in &part.rows {
            let path = format!("{}{}?help=1", part.path, example(row.pattern));
            let answer = nodes[0].send(request("GET", &path, &token, "")).await;
            let help = answer.json()["help"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            let wanted = format!("{:?}: {}", row.operation, row.help);
            assert!(help.contains(&wanted), "{path}: {answer:?}");
        }
        assert_eq!(
            cluster.applied(),
            applied,
            "{}: help has changed something",
            part.path
        );
    }
}
