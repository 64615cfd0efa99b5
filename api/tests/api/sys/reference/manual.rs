//! Generates the endpoints in `docs/reference/api/` from the tables. The part of a page above the
//! marker is written by hand.

use std::{fmt::Write as _, fs, path::PathBuf};

use strongroom_api::reference::{ApiSection, parts};
use strongroom_kit::{
    AuthRequirement, Operation, Row,
    reference::{SchemaField, describe_fields, request_schema},
};

/// If this variable is set, the test writes the pages before it compares them.
const WRITE: &str = "STRONGROOM_WRITE_DOCS";
const COMMAND: &str = "deploy/cargo test --workspace --test api sys::reference";
const MARKER: &str = "<!-- Generated from the endpoint tables.";

fn method(operation: Operation) -> &'static str {
    match operation {
        Operation::Read => "GET",
        Operation::List => "LIST",
        Operation::Write => "POST",
        Operation::Patch => "PATCH",
        Operation::Delete => "DELETE",
    }
}

fn access(who: AuthRequirement) -> &'static str {
    match who {
        AuthRequirement::None => " (**no token**)",
        AuthRequirement::ValidIfPresent => " (**token optional**)",
        AuthRequirement::Optional => " (**no token** on some listeners)",
        AuthRequirement::AnyToken => " (**any token**)",
        AuthRequirement::Capability => "",
        AuthRequirement::Sudo => " (**sudo**)",
    }
}

fn plain(pattern: &str) -> String {
    pattern.replace("{*", "{").replace("{+", "{")
}

/// Whether the field is a path parameter of this endpoint or of its longer form.
fn is_in_path(name: &str, row: &Row, rows: &[&Row]) -> bool {
    let (own, parameter) = (plain(row.pattern), format!("{{{name}}}"));
    let longer = format!("{own}/{parameter}");
    own.contains(&parameter)
        || rows
            .iter()
            .any(|row| plain(row.pattern).starts_with(&longer))
}

fn table_row(field: &SchemaField<'_>) -> String {
    let mut about = field.description.replace('\n', " ");
    if !field.values.is_empty() {
        let _ = write!(about, " Values: `{}`.", field.values.join("`, `"));
    }
    let default = match &field.default {
        _ if field.is_required => "required".to_owned(),
        Some(value) => format!("`{value}`"),
        None => String::new(),
    };
    let cells = [&format!("`{}`", field.name), field.kind, &default, &about];
    let cells = cells.map(|cell| cell.trim().replace('|', "\\|"));
    format!("| {} |\n", cells.join(" | "))
}

fn endpoints(part: &ApiSection) -> String {
    let mut rows: Vec<&Row> = part.rows.iter().copied().filter(|row| row.listed).collect();
    rows.sort_by_key(|row| (row.pattern, row.operation as usize));
    let mut page = format!("{MARKER} To update: {WRITE}=1 {COMMAND} -->\n\n## Endpoints\n");
    let mut printed: Vec<(String, String)> = Vec::new();
    for row in &rows {
        let (method, path) = (method(row.operation), plain(row.pattern));
        let name = format!("`{method} {}{path}`", part.path);
        let summary = row.help.trim_end_matches('.');
        let _ = write!(page, "\n### {name}{}\n\n{summary}.\n", access(row.auth));
        let schema = request_schema(row);
        let fields = describe_fields(&schema).filter(|field| !is_in_path(field.name, row, &rows));
        let table: String = fields.map(|field| table_row(&field)).collect();
        let earlier = printed.iter().find(|(_, earlier)| *earlier == table);
        if let Some((first, _)) = earlier.filter(|_| table.lines().count() > 5) {
            let _ = write!(page, "\nAccepts the fields of {first}.\n");
        } else if !table.is_empty() {
            let head = "| Field | Type | Default | Description |\n|---|---|---|---|";
            let _ = write!(page, "\n{head}\n{table}");
            printed.push((name, table));
        }
    }
    page
}

fn file(part: &ApiSection) -> PathBuf {
    let name = part.path.trim_end_matches('/').replace('/', "-");
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("../../docs/reference/api/{name}.md"))
}

#[test]
fn the_manual_matches_the_tables() {
    for part in parts() {
        let file = file(&part);
        let name = file.display();
        let page = fs::read_to_string(&file).unwrap_or_default();
        let (head, _) = page.split_once(MARKER).unwrap_or((&page, ""));
        assert!(
            head.contains("```sh"),
            "{name} needs a title and an example"
        );
        let expected = format!("{head}{}", endpoints(&part));
        if std::env::var_os(WRITE).is_some() {
            fs::write(&file, &expected).unwrap();
            continue;
        }
        let mut lines = page.lines().zip(expected.lines());
        let first = lines.find(|(old, new)| old != new);
        assert!(
            page == expected,
            "{name} differs from the tables at {first:?}\nupdate it: {WRITE}=1 {COMMAND}"
        );
    }
}
