//! `operator seal keys`, `may-destroy` and `cancel`.

use clap::Args;
use http::Method;
use serde_json::Value;

use super::{
    Context, Failure,
    options::Run,
    output::{Format, plain, table},
    secret,
};

const PATH: &str = "sys/sealwrap/keys";
/// The exit code of `may-destroy` for a key that must be kept.
const KEEP: u8 = 2;

/// `operator seal keys`.
#[derive(Args)]
pub(crate) struct Keys {}

impl Run for Keys {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let data = read(cx)?;
        if cx.format != Format::Table {
            return secret::print_structured(cx, &data);
        }
        let columns = [
            ("Label", "label"),
            ("ID", "id"),
            ("Seal", "seal"),
            ("Type", "type"),
            ("State", "state"),
            ("Values", "values"),
            ("May Destroy", "may_destroy"),
        ];
        let mut rows = vec![columns.map(|(heading, _)| heading.to_owned()).to_vec()];
        let mut explanations = String::new();
        for key in list(&data, "keys") {
            rows.push(columns.map(|(_, name)| field(key, name)).to_vec());
            if field(key, "state") != "active" {
                explanations.push_str(&explain(key));
                explanations.push('\n');
            }
        }
        let note = field(&data, "note");
        cx.print(&format!("{}\n{explanations}{note}\n", table(&rows)))
    }
}

/// `operator seal may-destroy`.
#[derive(Args)]
pub(crate) struct MayDestroy {
    /// Only the key with this ID, if several have the label.
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// The label in the HSM, the ID of a static key, or the name of a transit or cloud key, as "operator seal keys" lists it.
    #[arg(value_name = "LABEL")]
    label: String,
}

impl Run for MayDestroy {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let data = match read(cx) {
            Ok(data) => data,
            // Exit code 2 is an answer here, and 0 must never come without one.
            Err(Failure::Remote(why) | Failure::Shown(why)) => return Err(Failure::Local(why)),
            Err(failure) => return Err(failure),
        };
        let has_id = |key: &Value| {
            let id = self.id.as_ref();
            id.is_none_or(|id| field(key, "id").eq_ignore_ascii_case(id))
        };
        let is_meant = |key: &&Value| field(key, "label") == self.label && has_id(key);
        let keys: Vec<_> = list(&data, "keys").filter(is_meant).collect();
        if keys.is_empty() {
            let id = self.id.map(|id| format!(" and the ID \"{id}\""));
            return Err(Failure::Local(format!(
                "The cluster has no seal key with the label \"{}\"{}. \"strongroom operator seal keys\" lists them.",
                self.label,
                id.unwrap_or_default()
            )));
        }
        for key in &keys {
            cx.print(&explain(key))?;
        }
        if !keys.into_iter().all(may_destroy) {
            return Err(Failure::Quiet(KEEP));
        }
        cx.print(&format!("\n{}\n", field(&data, "note")))
    }
}

/// `operator seal cancel`.
#[derive(Args)]
pub(crate) struct Cancel {}

impl Run for Cancel {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let response = cx
            .api()?
            .call(Method::DELETE, "sys/rotate/seal", None)
            .map_err(|error| error.during("Error canceling the seal key rotation"))?
            .unwrap_or_default();
        secret::print_warnings(cx, &response);
        cx.print("Success! Canceled the seal key rotation (if one was pending).\n")
    }
}

fn read(cx: &mut Context<'_>) -> Result<Value, Failure> {
    const CONTEXT: &str = "Error listing the seal keys";
    let mut api = cx.api()?;
    api.without_wrapping();
    let response = api.get(PATH).map_err(|error| error.during(CONTEXT))?;
    let data = response.and_then(|mut response| response.get_mut("data").map(Value::take));
    data.filter(|data| data.get("keys").is_some()).ok_or_else(|| {
        Failure::Remote(format!(
            "{CONTEXT}: the node has no {PATH}. Either it runs version 0.1.0, or the request was sent to a namespace"
        ))
    })
}

fn list<'v>(of: &'v Value, name: &str) -> impl Iterator<Item = &'v Value> + use<'v> {
    of.get(name).and_then(Value::as_array).into_iter().flatten()
}

fn field(of: &Value, name: &str) -> String {
    match of.get(name) {
        None | Some(Value::Null) => "unknown".to_owned(),
        Some(value) => plain(value),
    }
}

fn may_destroy(key: &Value) -> bool {
    key.get("may_destroy") == Some(&Value::Bool(true))
}

/// The verdict on one key, and a line for each reason.
fn explain(key: &Value) -> String {
    let id = Some(field(key, "id")).filter(|id| !id.is_empty());
    let id = id.map(|id| format!(", ID {id}")).unwrap_or_default();
    let verdict = if !may_destroy(key) {
        "must be kept:"
    } else if field(key, "type") == "azurekeyvault" {
        "may be disabled. Azure deletes a key only with all its versions: do not delete it while another version must be kept."
    } else {
        "may be destroyed."
    };
    let (label, seal) = (field(key, "label"), field(key, "seal"));
    let mut lines = vec![format!("The key \"{label}\" (seal {seal}{id}) {verdict}")];
    lines.extend(list(key, "reasons").map(|reason| format!("  - {}", field(reason, "message"))));
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::explain;

    #[test]
    fn a_version_of_an_azure_key_is_not_called_destroyable() {
        let verdict = |kind: &str| explain(&json!({ "type": kind, "may_destroy": true }));
        assert!(verdict("gcpckms").contains("may be destroyed"));
        assert!(verdict("azurekeyvault").contains("do not delete it"));
    }
}
