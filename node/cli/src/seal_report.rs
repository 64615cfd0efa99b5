//! `operator seal report`: shows which layer, mechanism and key protect the stored data.

use clap::Args;
use http::Method;
use serde::Deserialize as _;
use serde_json::{Value, json};
use strongroom_responses::seal_report::{
    KeyLocation, SealReportPage, describe_missing_seal_wrap, without_seal_wrap,
};

use super::{
    CliError, CommandContext,
    options::RunCommand,
    output::{OutputFormat, display_value, render_table},
    response,
    seal_requirements::{self, SealRequirement},
};

const SEAL_REPORT_PATH: &str = "sys/sealwrap/report";
const ERROR_CONTEXT: &str = "Error reading the seal report";
/// The exit code for a finding, or a requirement that is not met. 1 and 2 are errors.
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
    /// Decrypt every value through all its layers, with every seal that has wrapped it.
    #[arg(long)]
    verify: bool,
    /// Exit with 3 unless the report proves these properties on every node. Separate them with
    /// commas.
    #[arg(long, value_name = "NAMES", value_enum, value_delimiter = ',')]
    require: Vec<SealRequirement>,
}

impl RunCommand for SealReportCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut report = self.read_all_pages(cx)?;
        let merged = SealReportPage::deserialize(&report)
            .map_err(|error| CliError::Remote(format!("{ERROR_CONTEXT}: {error}")))?;
        let check = |requirement| seal_requirements::check(requirement, &merged);
        let results: Vec<_> = self.require.into_iter().map(check).collect();
        let unwrapped = without_seal_wrap(&merged.mounts);
        if let Some(fields) = report.as_object_mut() {
            fields.insert("requirements".to_owned(), json!(results));
            fields.insert("mounts_without_seal_wrap".to_owned(), json!(unwrapped));
        }

        if cx.format == OutputFormat::Table {
            cx.print(&render_report(&report))?;
            if let Some(limitation) = describe_missing_seal_wrap(&unwrapped) {
                cx.print(&format!("\n{limitation}\n"))?;
            }
        } else {
            response::print_structured(cx, &report)?;
        }
        match array_field(&report, "findings") {
            [] if results.iter().all(|result| result.met) => Ok(()),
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
            let verify = self.verify.then(|| "true".to_owned());
            let query = [("cursor", cursor), ("limit", limit), ("verify", verify)].into_iter();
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

            if self.verify && !page.get("verification").is_some_and(Value::is_object) {
                return Err(CliError::Remote(format!(
                    "{ERROR_CONTEXT}: the node has not verified the values, because it runs an \
                     older version"
                )));
            }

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
        render_origin(report),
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
                &["Bits", "AES-GCM Encryptions"],
            ]
            .concat(),
            array_field(report, "keys").iter().map(key_row),
        ),
        render_nodes(array_field(report, "nodes")),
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

    let requirements = array_field(report, "requirements");
    if !requirements.is_empty() {
        parts.push(render_section(
            "\nRequirements",
            &["Requirement", "Result", "Reason"],
            requirements.iter().flat_map(requirement_rows),
        ));
    }
    parts.concat()
}

/// Says who reports on which cluster and when, and how many values were decrypted.
fn render_origin(report: &Value) -> String {
    let [name, id, time, node, version] =
        ["cluster_name", "cluster_id", "time", "node_id", "version"]
            .map(|name| display_field(report, name));
    let verification = field_or_null(report, "verification");
    let verification = if verification.is_object() {
        let [verified, failed, skipped] =
            ["verified", "failed", "skipped"].map(|name| display_field(verification, name));
        format!("{verified} values verified, {failed} failed, {skipped} stored responses skipped")
    } else {
        "none, only headers were read (see -verify)".to_owned()
    };
    format!(
        "Cluster       {name} ({id})\n\
         Time          {time}\n\
         Reported by   {node}, version {version}\n\
         Verification  {verification}\n\n"
    )
}

/// Renders each node's build and tokens, and then its keys. An older server reports no nodes.
fn render_nodes(nodes: &[Value]) -> String {
    if nodes.is_empty() {
        return String::new();
    }

    let token_fields = ["manufacturer", "model", "firmware", "serial", "label"];
    let mut token_rows = Vec::new();
    let mut key_rows = Vec::new();
    for node in nodes {
        let build = ["node_id", "version", "fips"].map(|name| display_field(node, name));
        let seals = array_field(node, "seals");
        if seals.is_empty() {
            let unknown = vec!["unknown".to_owned(); 1 + token_fields.len()];
            token_rows.push([build.to_vec(), unknown].concat());
        }
        for seal in seals {
            let has_token = field_or_null(seal, "type") == "pkcs11";
            let mut row = build.to_vec();
            row.push(display_field(seal, "name"));
            row.extend(token_fields.map(|name| match has_token {
                true => display_field(field_or_null(seal, "token"), name),
                false => "n/a".to_owned(),
            }));
            token_rows.push(row);

            for key in array_field(seal, "keys") {
                let names = vec![display_field(node, "node_id"), display_field(seal, "name")];
                key_rows.push([names, node_key_row(key)].concat());
            }
        }
    }

    // A seal is reported once for each version of its key.
    token_rows.dedup();

    #[rustfmt::skip]
    let token_columns = [
        "Node", "Version", "FIPS Build", "Seal", "Manufacturer", "Model", "Firmware", "Serial", "Token",
    ];
    #[rustfmt::skip]
    let key_columns = [
        "Node", "Seal", "Label", "Version", "Location", "Bits", "Private", "Sensitive", "Extractable", "IVs By", "Encrypts In",
        "Largest Input",
    ];
    let tokens = render_section("Nodes", &token_columns, token_rows.into_iter());
    let keys = render_section("Seal keys by node", &key_columns, key_rows.into_iter());
    format!("{tokens}{keys}")
}

fn node_key_row(key: &Value) -> Vec<String> {
    let attributes = field_or_null(key, "attributes");
    let mut row = vec![
        display_field(key, "label"),
        display_field(key, "version"),
        location(key).description().to_owned(),
        display_field(key, "bits"),
    ];
    let flags = [
        (key, "private"),
        (attributes, "sensitive"),
        (attributes, "extractable"),
    ];
    row.extend(flags.map(|(object, name)| match attributes.is_null() {
        true => "n/a".to_owned(),
        false => display_field(object, name),
    }));

    let encrypts = field_or_null(key, "usage") == "encryption"
        && field_or_null(key, "state") != "decrypt-only";
    if encrypts {
        let place = match field_or_null(key, "encrypts_in_software").as_bool() {
            Some(true) => "server",
            Some(false) => "token",
            None => "unknown",
        };
        let largest_input = if location(key) == KeyLocation::Memory {
            "n/a".to_owned()
        } else {
            measured_and_recorded(key, "max_input_bytes")
        };
        let iv_source = measured_and_recorded(key, "iv_source");
        row.extend([iv_source, place.to_owned(), largest_input]);
    } else {
        row.extend(["n/a"; 3].map(str::to_owned));
    }
    row
}

/// Shows what a node has measured for `key`, and what is on record if that differs.
fn measured_and_recorded(key: &Value, name: &str) -> String {
    let measured = display_field(key, name);
    let recorded = field_or_null(key, &format!("recorded_{name}"));
    if recorded.is_null() || recorded == field_or_null(key, name) {
        return measured;
    }
    format!("{measured} (recorded: {})", display_value(recorded))
}

fn location(key: &Value) -> KeyLocation {
    if field_or_null(key, "in_hsm") == false {
        return KeyLocation::Memory;
    }
    KeyLocation::deserialize(field_or_null(key, "location")).unwrap_or_default()
}

fn requirement_rows(result: &Value) -> Vec<Vec<String>> {
    let row =
        |outcome: &str, reason| vec![display_field(result, "name"), outcome.to_owned(), reason];
    if field_or_null(result, "met") == true {
        return vec![row("met", String::new())];
    }
    let reasons = array_field(result, "reasons").iter();
    reasons
        .map(|reason| row("not met", display_value(reason)))
        .collect()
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
    if let Some(mode @ "direct-uncached") = field_or_null(mount, "seal_wrap_mode").as_str() {
        for cell in rows.iter_mut().flatten().filter(|cell| **cell == "direct") {
            mode.clone_into(cell);
        }
    }
    let name = vec![display_field(mount, "path"), display_field(mount, "type")];
    let rows = rows.into_iter();
    rows.map(|row| [name.clone(), row].concat()).collect()
}

fn key_row(key: &Value) -> Vec<String> {
    let in_hsm = field_or_null(key, "in_hsm") == true;
    let columns = ["seal", "label", "version", "state", "mechanism"];
    let mut row = columns.map(|name| display_field(key, name)).to_vec();
    row.push(location(key).description().to_owned());
    row.extend(KEY_ATTRIBUTE_COLUMNS.map(|(_, name)| match in_hsm {
        true => display_field(field_or_null(key, "attributes"), name),
        false => "n/a".to_owned(),
    }));
    row.push(display_field(key, "bits"));
    let count = display_field(key, "encryptions");
    let is_lower_bound = field_or_null(key, "uncounted_before").is_string();
    row.push(match field_or_null(key, "encryption_limit").as_u64() {
        Some(limit) if field_or_null(key, "encryptions").is_null() => format!("{count} of {limit}"),
        Some(limit) if is_lower_bound => format!("at least {count} of {limit}"),
        Some(limit) => format!("about {count} of {limit}"),
        None => "n/a".to_owned(),
    });
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_hsm_does_not_report_is_unknown() {
        let attributes = json!({ "sensitive": true, "extractable": false, "local": null });
        let key = json!({ "in_hsm": true, "location": "software-token", "attributes": attributes, "encryption_limit": 9 });
        assert_eq!(
            key_row(&key)[5..].join(","),
            "software token,true,unknown,false,unknown,unknown,unknown,unknown of 9"
        );
        assert_eq!(key_row(&json!({ "in_hsm": true }))[5], "unknown");
    }

    #[test]
    fn a_token_with_two_versions_of_a_key_is_listed_once() {
        let seal = json!({ "name": "hsm", "type": "pkcs11", "token": { "serial": "S-1" } });
        let nodes = render_nodes(&[json!({ "node_id": "a", "seals": [seal, seal] })]);
        assert_eq!(nodes.matches("S-1").count(), 1, "{nodes}");
    }

    #[test]
    fn an_encryption_count_is_approximate() {
        let key = json!({ "encryptions": 0, "encryption_limit": 9 });
        assert_eq!(key_row(&key).last().unwrap(), "about 0 of 9");
    }

    #[test]
    fn a_record_is_shown_if_it_differs_from_the_measurement() {
        let key = json!({
            "usage": "encryption", "iv_source": "hsm", "recorded_iv_source": "hsm",
            "max_input_bytes": 8192, "recorded_max_input_bytes": 2048,
        });
        assert_eq!(
            node_key_row(&key)[7..].join(","),
            "hsm,unknown,8192 (recorded: 2048)"
        );
    }

    #[test]
    fn direct_uncached_is_shown_as_such() {
        let mount = json!({ "required_layer": "direct", "seal_wrap_mode": "direct-uncached" });
        assert_eq!(mount_rows(&mount)[0][5], "direct-uncached");
    }
}
