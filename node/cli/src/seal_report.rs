//! `operator seal report`: shows which layer, mechanism and key protect the stored data.

use clap::Args;
use http::Method;
use serde_json::Value;

use super::{
    CliError, CommandContext,
    options::RunCommand,
    output::{OutputFormat, display_value, render_table},
    response,
};

const SEAL_REPORT_PATH: &str = "sys/sealwrap/report";
const ERROR_CONTEXT: &str = "Error reading the seal report";
/// The exit code for a report with findings. 1 and 2 are errors.
const EXIT_FINDINGS: u8 = 3;
const PROTECTION_COLUMNS: [&str; 5] = ["Values", "Layer", "Required", "Mechanism", "Key"];
const KEY_ATTRIBUTE_COLUMNS: [(&str, &str); 5] = [
    ("Sensitive", "sensitive"),
    ("Always Sensitive", "always_sensitive"),
    ("Extractable", "extractable"),
    ("Never Extractable", "never_extractable"),
    ("Local", "local"),
];

/// `operator seal report`.
#[derive(Args)]
pub(crate) struct SealReportCommand {
    /// The maximum number of stored values that one request examines. The report always covers all
    /// values.
    #[arg(long, value_name = "NUMBER")]
    page_size: Option<u32>,
}

impl RunCommand for SealReportCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let report = self.read_all_pages(cx)?;
        if cx.format == OutputFormat::Table {
            cx.print(&render_report(&report))?;
        } else {
            response::print_structured(cx, &report)?;
        }
        match array_field(&report, "findings") {
            [] => Ok(()),
            _ => Err(CliError::ExitCode(EXIT_FINDINGS)),
        }
    }
}

impl SealReportCommand {
    /// Reads all pages of the report, and merges them by concatenating their arrays.
    fn read_all_pages(&self, cx: &mut CommandContext<'_>) -> Result<Value, CliError> {
        let mut api = cx.api()?;
        api.disable_wrapping();
        let mut report = serde_json::Map::new();
        let mut cursor = None;
        loop {
            let limit = self.page_size.map(|size| size.to_string());
            let query = [("cursor", cursor), ("limit", limit)].into_iter();
            let query = query.filter_map(|(name, value)| Some((name.to_owned(), value?)));
            let response =
                api.call_with_query(Method::GET, SEAL_REPORT_PATH, &query.collect::<Vec<_>>());
            let response = response.map_err(|error| error.with_context(ERROR_CONTEXT))?;

            let data = response.and_then(|mut response| response.get_mut("data").map(Value::take));
            let is_page = |data: &Value| field_or_null(data, "findings").is_array();
            let Some(Value::Object(page)) = data.filter(is_page) else {
                return Err(CliError::Remote(format!(
                    "{ERROR_CONTEXT}: the node has no {SEAL_REPORT_PATH}. \
                     Either it runs version 0.1.0, or the request was sent to a namespace"
                )));
            };

            for (name, value) in page {
                match (report.get_mut(&name), value) {
                    (Some(Value::Array(items)), Value::Array(page_items)) => {
                        items.extend(page_items)
                    }
                    (_, value) => drop(report.insert(name, value)),
                }
            }
            cursor = match report.remove("next_cursor") {
                Some(Value::String(next)) => Some(next),
                _ => break,
            };
        }

        report.insert("complete".to_owned(), true.into());
        for (name, sort_field) in [("mounts", "path"), ("findings", "subject")] {
            if let Some(Value::Array(items)) = report.get_mut(name) {
                items.sort_by_cached_key(|item| display_field(item, sort_field));
            }
        }
        Ok(report.into())
    }
}

fn field_or_null<'v>(object: &'v Value, name: &str) -> &'v Value {
    object.get(name).unwrap_or(&Value::Null)
}

fn array_field<'v>(object: &'v Value, name: &str) -> &'v [Value] {
    field_or_null(object, name)
        .as_array()
        .map_or(&[], Vec::as_slice)
}

fn display_field(object: &Value, name: &str) -> String {
    let value = object.get(name).filter(|value| !value.is_null());
    value.map_or_else(|| "unknown".to_owned(), display_value)
}

fn render_section(
    title: &str,
    columns: &[&str],
    rows: impl Iterator<Item = Vec<String>>,
) -> String {
    let columns = columns.iter().map(|name| (*name).to_owned()).collect();
    let rows: Vec<_> = std::iter::once(columns).chain(rows).collect();
    format!("{title}\n\n{}\n", render_table(&rows))
}

fn render_report(report: &Value) -> String {
    let parameters = array_field(report, "parameters").iter().map(protection_row);
    let mounts = array_field(report, "mounts").iter().flat_map(mount_rows);
    let key_columns = ["Seal", "Label", "Version", "State", "Mechanism", "Location"];
    let algorithms = array_field(report, "algorithms").iter().map(|algorithm| {
        let used_by: Vec<_> = array_field(algorithm, "used_by")
            .iter()
            .map(display_value)
            .collect();
        let mut used_by = used_by.join(", ");
        if used_by.is_empty() {
            used_by = "every cluster".to_owned();
        }
        vec![
            display_field(algorithm, "name"),
            used_by,
            display_field(algorithm, "purpose"),
        ]
    });

    let algorithms_title = match field_or_null(report, "fips").as_bool() {
        Some(true) => "Algorithms outside the HSM and the FIPS module",
        _ => "Algorithms outside the HSM (this build has no FIPS module)",
    };
    let mut parts = vec![
        render_section(
            "Critical security parameters",
            &[&["Parameter"][..], &PROTECTION_COLUMNS].concat(),
            parameters,
        ),
        render_section(
            "Mounts",
            &[&["Path", "Type", "Contents"][..], &PROTECTION_COLUMNS].concat(),
            mounts,
        ),
        render_section(
            "Seal keys",
            &[
                &key_columns[..],
                &KEY_ATTRIBUTE_COLUMNS.map(|(heading, _)| heading),
            ]
            .concat(),
            array_field(report, "keys").iter().map(key_row),
        ),
        render_section(
            algorithms_title,
            &["Algorithm", "Used By", "Purpose"],
            algorithms,
        ),
    ];

    let notes = array_field(report, "notes").iter();
    parts.extend(notes.map(|note| format!("Note: {}\n\n", display_value(note))));
    parts.push(match array_field(report, "findings") {
        [] => "No findings: every value has the layers that it should have.\n".to_owned(),
        findings => render_section(
            &format!("Findings: {}", findings.len()),
            &["Subject", "Values", "Finding"],
            findings.iter().map(|finding| {
                let values = field_or_null(finding, "values").as_u64();
                let values = values.map_or_else(|| "n/a".to_owned(), |count| count.to_string());
                vec![
                    display_field(finding, "subject"),
                    values,
                    display_field(finding, "message"),
                ]
            }),
        ),
    });
    parts.concat()
}

/// Builds the row for a group of values: its contents, followed by the [`PROTECTION_COLUMNS`].
fn protection_row(group: &Value) -> Vec<String> {
    let keys = array_field(group, "keys").iter().map(|key| {
        let [seal, label, version] =
            ["seal", "label", "version"].map(|name| display_field(key, name));
        format!("{seal}: {label} (version {version})")
    });
    let term = field_or_null(group, "barrier_key_term").as_u64();
    let keys = keys.chain(term.map(|term| format!("barrier key (term {term})")));
    let columns = ["contents", "values", "layer", "required_layer", "mechanism"];
    let mut row = columns.map(|name| display_field(group, name)).to_vec();
    let key_names = keys.collect::<Vec<_>>().join(", ");
    row.push(if key_names.is_empty() {
        "unknown".to_owned()
    } else {
        key_names
    });
    row
}

fn mount_rows(mount: &Value) -> Vec<Vec<String>> {
    let mut rows: Vec<_> = array_field(mount, "groups")
        .iter()
        .map(protection_row)
        .collect();
    if rows.is_empty() {
        let required = display_field(mount, "required_layer");
        let empty = ["n/a", "0", "n/a", &required, "n/a", "n/a"];
        rows.push(empty.map(str::to_owned).to_vec());
    }
    let name = vec![display_field(mount, "path"), display_field(mount, "type")];
    let rows = rows.into_iter();
    rows.map(|row| [name.clone(), row].concat()).collect()
}

fn key_row(key: &Value) -> Vec<String> {
    let in_hsm = field_or_null(key, "in_hsm") == true;
    let columns = ["seal", "label", "version", "state", "mechanism"];
    let mut row = columns.map(|name| display_field(key, name)).to_vec();
    row.push(if in_hsm { "HSM" } else { "node memory" }.to_owned());
    row.extend(KEY_ATTRIBUTE_COLUMNS.map(|(_, name)| match in_hsm {
        true => display_field(field_or_null(key, "attributes"), name),
        false => "n/a".to_owned(),
    }));
    row
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_attribute_that_the_hsm_does_not_report_is_unknown() {
        let attributes = json!({ "sensitive": true, "extractable": false, "local": null });
        let row = key_row(&json!({ "in_hsm": true, "attributes": attributes }));
        let expected = ["HSM", "true", "unknown", "false", "unknown", "unknown"];
        assert_eq!(row[5..], expected);
    }
}
