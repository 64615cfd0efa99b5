//! `operator seal report`.

use clap::Args;
use http::Method;
use serde_json::Value;

use super::{
    Context, Failure,
    options::Run,
    output::{Format, plain, table},
    secret,
};

const PATH: &str = "sys/sealwrap/report";
const CONTEXT: &str = "Error reading the seal report";
/// The exit code for a report with findings. 1 and 2 are errors.
const FINDINGS: u8 = 3;
const PROTECTION: [&str; 5] = ["Values", "Layer", "Required", "Mechanism", "Key"];
const ATTRIBUTES: [(&str, &str); 5] = [
    ("Sensitive", "sensitive"),
    ("Always Sensitive", "always_sensitive"),
    ("Extractable", "extractable"),
    ("Never Extractable", "never_extractable"),
    ("Local", "local"),
];

/// `operator seal report`.
#[derive(Args)]
pub(crate) struct Report {
    /// The maximum number of stored values that one request examines. The report always covers all values.
    #[arg(long, value_name = "NUMBER")]
    page_size: Option<u32>,
}

impl Run for Report {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let report = self.read(cx)?;
        if cx.format == Format::Table {
            cx.print(&tables(&report))?;
        } else {
            secret::print_structured(cx, &report)?;
        }
        match list(&report, "findings") {
            [] => Ok(()),
            _ => Err(Failure::Quiet(FINDINGS)),
        }
    }
}

impl Report {
    /// All pages as one.
    fn read(&self, cx: &mut Context<'_>) -> Result<Value, Failure> {
        let mut api = cx.api()?;
        api.without_wrapping();
        let mut report = serde_json::Map::new();
        let mut cursor = None;
        loop {
            let limit = self.page_size.map(|size| size.to_string());
            let query = [("cursor", cursor), ("limit", limit)].into_iter();
            let query = query.filter_map(|(name, value)| Some((name.to_owned(), value?)));
            let response = api.ask(Method::GET, PATH, &query.collect::<Vec<_>>());
            let response = response.map_err(|error| error.during(CONTEXT))?;
            let data = response.and_then(|mut response| response.get_mut("data").map(Value::take));
            let is_page = |data: &Value| at(data, "findings").is_array();
            let Some(Value::Object(page)) = data.filter(is_page) else {
                return Err(Failure::Remote(format!(
                    "{CONTEXT}: the node has no {PATH}. Either it runs version 0.1.0, or the request was sent to a namespace"
                )));
            };
            for (name, value) in page {
                match (report.get_mut(&name), value) {
                    (Some(Value::Array(all)), Value::Array(more)) => all.extend(more),
                    (_, value) => drop(report.insert(name, value)),
                }
            }
            cursor = match report.remove("next_cursor") {
                Some(Value::String(next)) => Some(next),
                _ => break,
            };
        }
        report.insert("complete".to_owned(), true.into());
        for (name, by) in [("mounts", "path"), ("findings", "subject")] {
            if let Some(Value::Array(all)) = report.get_mut(name) {
                all.sort_by_cached_key(|one| field(one, by));
            }
        }
        Ok(report.into())
    }
}

fn at<'v>(of: &'v Value, name: &str) -> &'v Value {
    of.get(name).unwrap_or(&Value::Null)
}

fn list<'v>(of: &'v Value, name: &str) -> &'v [Value] {
    at(of, name).as_array().map_or(&[], Vec::as_slice)
}

fn field(of: &Value, name: &str) -> String {
    let value = of.get(name).filter(|value| !value.is_null());
    value.map_or_else(|| "unknown".to_owned(), plain)
}

fn section(title: &str, columns: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let columns = columns.iter().map(|name| (*name).to_owned()).collect();
    let rows: Vec<_> = std::iter::once(columns).chain(rows).collect();
    format!("{title}\n\n{}\n", table(&rows))
}

fn tables(report: &Value) -> String {
    let parameters = list(report, "parameters").iter().map(protection);
    let mounts = list(report, "mounts").iter().flat_map(mount_rows);
    let key_columns = ["Seal", "Label", "Version", "State", "Mechanism", "Location"];
    let algorithms = list(report, "algorithms").iter().map(|algorithm| {
        let users: Vec<_> = list(algorithm, "used_by").iter().map(plain).collect();
        let users = Some(users.join(", ")).filter(|users| !users.is_empty());
        let users = users.unwrap_or_else(|| "every cluster".to_owned());
        vec![field(algorithm, "name"), users, field(algorithm, "purpose")]
    });
    let outside = match at(report, "fips").as_bool() {
        Some(true) => "Algorithms outside the HSM and the FIPS module",
        _ => "Algorithms outside the HSM (this build has no FIPS module)",
    };
    let mut parts = vec![
        section(
            "Critical security parameters",
            &[&["Parameter"][..], &PROTECTION].concat(),
            parameters,
        ),
        section(
            "Mounts",
            &[&["Path", "Type", "Contents"][..], &PROTECTION].concat(),
            mounts,
        ),
        section(
            "Seal keys",
            &[&key_columns[..], &ATTRIBUTES.map(|(heading, _)| heading)].concat(),
            list(report, "keys").iter().map(key_row),
        ),
        section(outside, &["Algorithm", "Used By", "Purpose"], algorithms),
    ];
    let notes = list(report, "notes").iter();
    parts.extend(notes.map(|note| format!("Note: {}\n\n", plain(note))));
    parts.push(match list(report, "findings") {
        [] => "No findings: every value has the layers that it should have.\n".to_owned(),
        findings => section(
            &format!("Findings: {}", findings.len()),
            &["Subject", "Values", "Finding"],
            findings.iter().map(|finding| {
                let values = at(finding, "values").as_u64();
                let values = values.map_or_else(|| "n/a".to_owned(), |count| count.to_string());
                vec![field(finding, "subject"), values, field(finding, "message")]
            }),
        ),
    });
    parts.concat()
}

/// The contents of a group of values, and the columns of [`PROTECTION`].
fn protection(group: &Value) -> Vec<String> {
    let keys = list(group, "keys").iter().map(|key| {
        let [seal, label, version] = ["seal", "label", "version"].map(|name| field(key, name));
        format!("{seal}: {label} (version {version})")
    });
    let term = at(group, "barrier_key_term").as_u64();
    let keys = keys.chain(term.map(|term| format!("barrier key (term {term})")));
    let columns = ["contents", "values", "layer", "required_layer", "mechanism"];
    let mut row = columns.map(|name| field(group, name)).to_vec();
    let keys = Some(keys.collect::<Vec<_>>().join(", ")).filter(|keys| !keys.is_empty());
    row.push(keys.unwrap_or_else(|| "unknown".to_owned()));
    row
}

fn mount_rows(mount: &Value) -> Vec<Vec<String>> {
    let mut rows: Vec<_> = list(mount, "groups").iter().map(protection).collect();
    if rows.is_empty() {
        let required = field(mount, "required_layer");
        let empty = ["n/a", "0", "n/a", &required, "n/a", "n/a"];
        rows.push(empty.map(str::to_owned).to_vec());
    }
    let name = vec![field(mount, "path"), field(mount, "type")];
    let rows = rows.into_iter();
    rows.map(|row| [name.clone(), row].concat()).collect()
}

fn key_row(key: &Value) -> Vec<String> {
    let in_hsm = at(key, "in_hsm") == true;
    let columns = ["seal", "label", "version", "state", "mechanism"];
    let mut row = columns.map(|name| field(key, name)).to_vec();
    row.push(if in_hsm { "HSM" } else { "node memory" }.to_owned());
    row.extend(ATTRIBUTES.map(|(_, name)| match in_hsm {
        true => field(at(key, "attributes"), name),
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
