//! The `operator seal keys`, `may-destroy`, `discard-backups`, `cancel` and `revert` commands.

use clap::Args;
use http::Method;
use serde_json::{Value, json};
use strongroom_responses::phrases::{AFTER_NODE, BEFORE_NODE};

use super::{
    CliError, CommandContext,
    api::CliRequestError,
    json_fields::{items, text},
    options::RunCommand,
    output::{OutputFormat, display_value, render_table},
    response,
    wait::{JobState, WaitArgs},
};

const SEAL_KEYS_PATH: &str = "sys/sealwrap/keys";
/// The exit code of `may-destroy` for a key that must be kept.
const EXIT_MUST_KEEP: u8 = 2;

/// `operator seal keys`.
#[derive(Args)]
pub(crate) struct SealKeysListCommand {}

impl RunCommand for SealKeysListCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = cx.api()?;
        api.disable_wrapping();
        let data = seal_keys_data(api.get(SEAL_KEYS_PATH))?;
        if cx.format != OutputFormat::Table {
            return response::print_structured(cx, &data);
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
        for key in items(&data, "/keys") {
            rows.push(columns.map(|(_, name)| display_field(key, name)).to_vec());
            if display_field(key, "state") != "active" {
                explanations.push_str(&render_may_destroy_verdict(key, false));
                explanations.push('\n');
            }
        }
        let note = display_field(&data, "note");
        cx.print(&format!("{}\n{explanations}{note}\n", render_table(&rows)))
    }
}

/// `operator seal may-destroy`.
#[derive(Args)]
pub(crate) struct SealMayDestroyCommand {
    /// Also exit with 2 if a snapshot was saved manually while the key was in use.
    #[arg(long)]
    strict: bool,
    /// Check only the key with this ID, if several keys have the label.
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// The label in the HSM, the ID of a static key, or the name of a transit or cloud key, as
    /// "operator seal keys" lists it.
    #[arg(value_name = "LABEL")]
    label: String,
    #[command(flatten)]
    wait: WaitArgs,
}

impl SealMayDestroyCommand {
    fn select_keys<'v>(&self, data: &'v Value) -> Vec<&'v Value> {
        let has_id = |key: &Value| {
            let id = self.id.as_ref();
            id.is_none_or(|id| display_field(key, "id").eq_ignore_ascii_case(id))
        };
        let is_selected = |key: &&Value| display_field(key, "label") == self.label && has_id(key);
        items(data, "/keys").filter(is_selected).collect()
    }

    fn read_keys(&self, cx: &mut CommandContext<'_>) -> Result<Value, CliError> {
        let mut api = cx.api()?;
        api.disable_wrapping();
        let response = self.wait.get(cx, &mut api, SEAL_KEYS_PATH, |data| {
            let keys = self.select_keys(data).into_iter();
            let messages: Vec<_> = keys.flat_map(reasons_to_keep).collect();
            JobState::blocked_by(&messages)
        });
        if let Err(CliRequestError::Unfinished(reason)) = &response {
            cx.print_stderr(&format!("The key must be kept: {reason}"));
            return Err(CliError::ExitCode(EXIT_MUST_KEEP));
        }
        seal_keys_data(response)
    }
}

impl RunCommand for SealMayDestroyCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let data = match self.read_keys(cx) {
            Ok(data) => data,
            // Exit code 0 means "may be destroyed" and 2 "must be kept", so every other outcome
            // must exit with 1.
            Err(CliError::Remote(reason) | CliError::Preview(reason)) => {
                return Err(CliError::Local(reason));
            }
            Err(failure) => return Err(failure),
        };

        let keys = self.select_keys(&data);
        if keys.is_empty() {
            let id = self.id.map(|id| format!(" and the ID \"{id}\""));
            return Err(CliError::Local(format!(
                "The cluster has no seal key with the label \"{}\"{}. \
                 \"strongroom operator seal keys\" lists them. A key that it does not list may \
                 still be needed by backups or snapshots from before a restore.",
                self.label,
                id.unwrap_or_default()
            )));
        }

        for key in &keys {
            cx.print(&render_may_destroy_verdict(key, self.strict))?;
        }
        if !keys.iter().all(|key| may_destroy(key, self.strict)) {
            return Err(CliError::ExitCode(EXIT_MUST_KEEP));
        }
        cx.print(&format!("\n{}\n", display_field(&data, "note")))
    }
}

/// `operator seal discard-backups`.
#[derive(Args)]
pub(crate) struct SealDiscardBackupsCommand {
    /// Do not ask for confirmation on a terminal.
    #[arg(long)]
    yes: bool,
    /// The ID of the key, if several keys have the label.
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// The label of the retired key, as "operator seal keys" lists it.
    #[arg(value_name = "LABEL")]
    label: String,
    #[command(flatten)]
    wait: WaitArgs,
}

impl RunCommand for SealDiscardBackupsCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = cx.api()?;
        let must_ask = cx.can_prompt && cx.is_terminal && !self.yes && !api.preview_only;
        let effect = "This permanently deletes all backups that need the key, including those of \
                      earlier timelines. `operator seal may-destroy` lists them.";
        if must_ask && !cx.confirm(effect) {
            return Err(CliError::Local("Nothing was deleted.".to_owned()));
        }
        let body = json!({ "label": self.label, "id": self.id });
        let mut deleted = Vec::new();
        let outcome = self.wait.or_default_limit().repeat(
            cx,
            &mut api,
            |api| api.call(Method::PUT, "sys/sealwrap/discard-backups", Some(&body)),
            |data| {
                deleted.extend(items(data, "/deleted").map(display_value));
                let kept: Vec<_> = items(data, "/kept").map(display_value).collect();
                match text(data, "/waits_for") {
                    "" if kept.is_empty() => JobState::Done,
                    "" => JobState::Failed(format!("these remain:\n  {}", kept.join("\n  "))),
                    reason => JobState::Pending(reason.to_owned()),
                }
            },
        );
        for file in &deleted {
            cx.print(&format!("Deleted {file}\n"))?;
        }
        outcome.map_err(|error| error.with_context("Error discarding the backups"))?;
        cx.print(&format!(
            "Success! Deleted {} snapshot(s) and chain(s). Before you destroy the key, run: \
             strongroom operator seal may-destroy {}\n",
            deleted.len(),
            self.label
        ))
    }
}

/// `operator seal cancel`.
#[derive(Args)]
pub(crate) struct SealCancelCommand {}

impl RunCommand for SealCancelCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let response = cx
            .api()?
            .call(Method::DELETE, "sys/rotate/seal", None)
            .map_err(|error| error.with_context("Error canceling the seal key rotation"))?
            .unwrap_or_default();
        response::print_warnings(cx, &response);
        cx.print("Success! Canceled the seal key rotation (if one was pending).\n")
    }
}

/// `operator seal revert`.
#[derive(Args)]
pub(crate) struct SealRevertCommand {}

impl RunCommand for SealRevertCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        cx.api()?
            .call(Method::PUT, "sys/rotate/seal/revert", None)
            .map_err(|error| error.with_context("Error returning to the retired seal key"))?;
        cx.print(
            "Success! The cluster is returning to the retired key. \
             See: strongroom read -wait sys/sealwrap/rewrap\n",
        )
    }
}

fn seal_keys_data(response: Result<Option<Value>, CliRequestError>) -> Result<Value, CliError> {
    const ERROR_CONTEXT: &str = "Error listing the seal keys";
    let response = response.map_err(|error| error.with_context(ERROR_CONTEXT))?;
    let data = response.and_then(|mut response| response.get_mut("data").map(Value::take));
    data.filter(|data| data.get("keys").is_some())
        .ok_or_else(|| {
            CliError::Remote(format!(
                "{ERROR_CONTEXT}: the node has no {SEAL_KEYS_PATH}. \
             Either it runs version 0.1.0, or the request was sent to a namespace"
            ))
        })
}

fn display_field(object: &Value, name: &str) -> String {
    match object.get(name) {
        None | Some(Value::Null) => "unknown".to_owned(),
        Some(value) => display_value(value),
    }
}

fn may_destroy(key: &Value, is_strict: bool) -> bool {
    key.get("may_destroy") == Some(&Value::Bool(true))
        && !(is_strict && key.get("manual_snapshots").is_some())
}

/// Every node reports the files on shared storage, so reasons that differ only in the node are
/// merged.
pub(crate) fn reasons_to_keep(key: &Value) -> Vec<String> {
    let mut messages: Vec<String> = Vec::new();
    for reason in items(key, "/reasons") {
        let message = display_field(reason, "message");
        if let Some((files, rest)) = message.split_once(BEFORE_NODE)
            && let Some((node, _)) = rest.split_once(AFTER_NODE)
            && let Some(details) = rest.strip_prefix(node)
            && let Some(same) = messages
                .iter_mut()
                .find(|other| other.starts_with(files) && other.ends_with(details))
        {
            same.insert_str(same.len() - details.len(), &format!(", {node}"));
        } else {
            messages.push(message);
        }
    }
    messages
}

/// Renders whether a key may be destroyed, with a line for each reason.
fn render_may_destroy_verdict(key: &Value, is_strict: bool) -> String {
    let id = display_field(key, "id");
    let id_suffix = if id.is_empty() {
        String::new()
    } else {
        format!(", ID {id}")
    };
    let verdict = if !may_destroy(key, is_strict) {
        "must be kept:"
    } else if key.get("destroyed") == Some(&Value::Bool(true)) {
        "has been destroyed: no node's HSM has it, and the cluster does not need it."
    } else if display_field(key, "type") == "azurekeyvault" {
        "may be disabled. Azure deletes a key only with all its versions: \
         do not delete it while another version must be kept."
    } else {
        "may be destroyed."
    };

    let label = display_field(key, "label");
    let seal = display_field(key, "seal");
    let mut lines = vec![format!(
        "The key \"{label}\" (seal {seal}{id_suffix}) {verdict}"
    )];
    lines.extend(
        reasons_to_keep(key)
            .iter()
            .map(|reason| format!("  - {reason}")),
    );
    if let Some(saved) = key.get("manual_snapshots") {
        lines.push(format!(
            "  WARNING: {} manually saved snapshot(s) need this key to be restored. The last was \
             saved at {}.",
            display_field(saved, "count"),
            display_field(saved, "last_time")
        ));
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::render_may_destroy_verdict;

    #[test]
    fn a_file_on_shared_storage_is_listed_once() {
        let reasons = ["a need it: /x", "b need it: /y", "c need it: /x"]
            .map(|rest| json!({ "message": format!("1 file(s) on {rest}") }));
        assert_eq!(
            super::reasons_to_keep(&json!({ "reasons": reasons })),
            [
                "1 file(s) on a, c need it: /x",
                "1 file(s) on b need it: /y"
            ]
        );
    }

    #[test]
    fn the_verdict_for_an_azure_key_version_warns_against_deleting_the_key() {
        let verdict = |kind: &str| {
            render_may_destroy_verdict(&json!({ "type": kind, "may_destroy": true }), false)
        };
        assert!(verdict("gcpckms").contains("may be destroyed"));
        assert!(verdict("azurekeyvault").contains("do not delete it"));
    }
}
