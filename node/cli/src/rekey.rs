//! `operator rotate-keys` and the older `operator rekey`: replace key shares, authorized by the
//! existing ones.
//!
//! Both commands do the same. `rotate-keys` uses the newer paths under `sys/rotate/` and `rekey`
//! the older ones, so that each also works with the Vault or OpenBao versions that have that
//! command.

use clap::{Args, ValueEnum};
use http::Method;
use serde_json::{Value, json};

use super::{
    CliError, CommandContext,
    api::{CliClient, KnownServerError},
    options::RunCommand,
    output::{OrderedObject, OutputFormat, display_value, render_key_values},
    pgp, response,
};

/// Generates a cluster's first recovery shares. The path of `rekey` refuses that, because Vault's
/// CLI would not print them.
const FIRST_SHARES_PATH: &str = "sys/rotate/recovery/init";

/// `operator rotate-keys`.
#[derive(Args)]
pub struct OperatorRotateKeysCommand {
    #[command(flatten)]
    args: RekeyArgs,
}

/// `operator rekey`.
#[derive(Args)]
pub struct OperatorRekeyCommand {
    #[command(flatten)]
    args: RekeyArgs,
}

impl RunCommand for OperatorRotateKeysCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let path_prefix = match self.args.target {
            RekeyTargetArg::Barrier => "sys/rotate/root/",
            RekeyTargetArg::Recovery => "sys/rotate/recovery/",
        };
        let backup_path = format!("{path_prefix}backup");
        let variant = RekeyCommandVariant {
            command: self.args.command_with_target("rotate-keys"),
            operation_noun: "rotation",
            operation_verb: "rotation",
            path_prefix,
            backup_path,
        };
        self.args.run(cx, &variant)
    }
}

impl RunCommand for OperatorRekeyCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (path_prefix, backup_path) = match self.args.target {
            RekeyTargetArg::Barrier => ("sys/rekey/", "sys/rekey/backup"),
            RekeyTargetArg::Recovery => {
                ("sys/rekey-recovery-key/", "sys/rekey/recovery-key-backup")
            }
        };
        let variant = RekeyCommandVariant {
            command: self.args.command_with_target("rekey"),
            operation_noun: "rekey",
            operation_verb: "rekeying",
            path_prefix,
            backup_path: backup_path.to_owned(),
        };
        self.args.run(cx, &variant)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum RekeyTargetArg {
    Barrier,
    Recovery,
}

#[derive(Args)]
struct RekeyArgs {
    /// Start the operation; only one can be in progress.
    #[arg(long)]
    init: bool,
    /// Cancel the operation and discard the shares provided so far.
    #[arg(long)]
    cancel: bool,
    /// Print the progress of the operation.
    #[arg(long)]
    status: bool,
    /// With -init: keep the old shares valid until a threshold of new shares is verified. Without
    /// -init: apply the share, -status or -cancel to the verification of the new shares.
    #[arg(long)]
    verify: bool,
    /// Key to replace: "recovery" for the recovery key, or "barrier" for the unseal key.
    ///
    /// With auto-unseal, "barrier" is the root key, which has no shares.
    #[arg(long, value_enum, default_value = "barrier")]
    target: RekeyTargetArg,
    /// Number of new shares.
    #[arg(long, visible_alias = "n", value_name = "NUMBER", default_value_t = 5)]
    key_shares: u32,
    /// Number of new shares required to reconstruct the key.
    #[arg(long, visible_alias = "t", value_name = "NUMBER", default_value_t = 3)]
    key_threshold: u32,
    /// Comma-separated PGP public key files, one for each new share, to encrypt the shares with.
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    pgp_keys: Vec<String>,
    /// With -init: comma-separated names of the new shares' holders, in the order of the shares.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "init")]
    key_holders: Vec<String>,
    /// With -pgp-keys: also store a backup of the encrypted shares on the server.
    #[arg(long)]
    backup: bool,
    /// Print the backup of the encrypted shares.
    #[arg(long)]
    backup_retrieve: bool,
    /// Delete the backup of the encrypted shares.
    #[arg(long)]
    backup_delete: bool,
    /// Nonce that -init printed.
    ///
    /// It ensures that the share, or -cancel, is applied to the intended operation.
    #[arg(long)]
    nonce: Option<String>,
    /// One key share; "-" reads it from standard input. Omit it to be prompted.
    share: Option<String>,
}

/// The wording and API paths in which `rotate-keys` and `rekey` differ.
struct RekeyCommandVariant {
    /// The command as the user types it after `operator`, for messages.
    command: String,
    /// As in "No rekey is in progress".
    operation_noun: &'static str,
    /// As in "Error canceling rekeying".
    operation_verb: &'static str,
    path_prefix: &'static str,
    backup_path: String,
}

impl RekeyCommandVariant {
    fn endpoint_path(&self, endpoint: &str) -> String {
        format!("{}{endpoint}", self.path_prefix)
    }
}

/// The step of a rekey that a request concerns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RekeyPhase {
    /// Existing shares are submitted to authorize the rekey.
    Authorization,
    /// New shares are submitted to prove that they were received.
    Verification,
}

/// A client that ignores `-wrap-ttl`. New shares are returned only once, and these commands would
/// not print the token of a wrapped response.
fn unwrapped_api(cx: &CommandContext<'_>) -> Result<CliClient, CliError> {
    let mut api = cx.api()?;
    api.disable_wrapping();
    Ok(api)
}

/// Returns the object under `data`, or the whole response if there is none.
fn response_data(response: Option<Value>) -> Value {
    let mut response = response.unwrap_or_default();
    match response.get_mut("data") {
        Some(data) if data.is_object() => data.take(),
        Some(_) | None => response,
    }
}

impl RekeyArgs {
    fn command_with_target(&self, name: &str) -> String {
        match self.target {
            RekeyTargetArg::Barrier => name.to_owned(),
            RekeyTargetArg::Recovery => format!("{name} -target=recovery"),
        }
    }

    /// The phase that `-verify` selects when it is used without `-init`.
    fn phase(&self) -> RekeyPhase {
        if self.verify {
            RekeyPhase::Verification
        } else {
            RekeyPhase::Authorization
        }
    }

    fn run(
        self,
        cx: &mut CommandContext<'_>,
        variant: &RekeyCommandVariant,
    ) -> Result<(), CliError> {
        let operation = variant.operation_noun;
        if self.backup_delete {
            let deleted = cx.api()?.call(Method::DELETE, &variant.backup_path, None);
            deleted.map_err(|error| {
                error.with_context(&format!("Error deleting {operation} backed up keys"))
            })?;
            return cx.print("Success! Deleted backed up keys (if they existed)\n");
        }
        if self.backup_retrieve {
            let backed_up_shares = cx.api()?.get(&variant.backup_path);
            let backed_up_shares = backed_up_shares
                .map_err(|error| {
                    error.with_context(&format!("Error retrieving {operation} backed up keys"))
                })?
                .unwrap_or_default();
            return response::print(cx, &backed_up_shares);
        }

        if self.cancel {
            return self.cancel(cx, variant);
        }
        if self.init {
            return self.start(cx, variant);
        }

        let mut api = unwrapped_api(cx)?;
        if self.status {
            let status = read_status(&mut api, variant, self.phase())?;
            return print_status(cx, &status, self.phase());
        }
        self.submit_share(cx, api, variant)
    }

    fn cancel(
        &self,
        cx: &mut CommandContext<'_>,
        variant: &RekeyCommandVariant,
    ) -> Result<(), CliError> {
        let (endpoint, nonce) = match self.phase() {
            RekeyPhase::Authorization => ("init", self.nonce.as_ref()),
            RekeyPhase::Verification => ("verify", None),
        };
        let body = nonce.map(|nonce| json!({ "nonce": nonce }));
        let canceled = cx.api()?.call(
            Method::DELETE,
            &variant.endpoint_path(endpoint),
            body.as_ref(),
        );
        canceled.map_err(|error| {
            error.with_context(&format!("Error canceling {}", variant.operation_verb))
        })?;

        cx.print(&if self.verify {
            format!(
                "Success! Discarded the shares provided for verification. \
                 The {} continues with a new verification nonce.\n",
                variant.operation_noun
            )
        } else {
            format!(
                "Success! Canceled {} (if it was started)\n",
                variant.operation_verb
            )
        })
    }

    fn start(
        &self,
        cx: &mut CommandContext<'_>,
        variant: &RekeyCommandVariant,
    ) -> Result<(), CliError> {
        let mut body = json!({
            "secret_shares": self.key_shares,
            "secret_threshold": self.key_threshold,
            "pgp_keys": pgp::read_public_keys(&self.pgp_keys)?,
            "backup": self.backup,
            "require_verification": self.verify,
        });
        if let (false, Some(body)) = (self.key_holders.is_empty(), body.as_object_mut()) {
            body.insert("key_holders".to_owned(), self.key_holders.clone().into());
        }
        let mut api = unwrapped_api(cx)?;
        let path = variant.endpoint_path("init");
        let mut response = api.call(Method::PUT, &path, Some(&body));
        if let Err(error) = &response
            && error.known_error() == Some(KnownServerError::NoRecoveryShares)
            && self.target == RekeyTargetArg::Recovery
            && path != FIRST_SHARES_PATH
        {
            response = api.call(Method::PUT, FIRST_SHARES_PATH, Some(&body));
        }
        let response = response.map_err(|error| {
            error.with_context(&format!("Error initializing {}", variant.operation_verb))
        })?;
        let response = response_data(response);
        // Only a caller with a token gets the names back.
        let is_ignored = api.has_token() && response.get("key_holders").is_none();
        if !self.key_holders.is_empty() && is_ignored {
            cx.print_stderr(
                "WARNING! The server has not confirmed -key-holders, which needs 0.5.0.",
            );
        }
        if response.get("complete") == Some(&Value::Bool(true)) {
            return print_new_shares(cx, &response, variant);
        }

        // The server reports n = 1 for a root key, which has no shares.
        let issues_shares =
            self.target == RekeyTargetArg::Recovery || response.get("n") != Some(&json!(1));
        if issues_shares && !self.verify && cx.format == OutputFormat::Table {
            cx.print_stderr(
                "WARNING! The old shares become invalid as soon as the new ones are issued. \
                 If that response is lost, no valid shares remain.\n\
                 To keep the old shares valid until the new ones are verified, \
                 cancel this operation and start it again with -verify.\n",
            );
        }

        print_status(cx, &response, RekeyPhase::Authorization)
    }

    /// Submits one share: an existing one, or a new one during verification.
    fn submit_share(
        self,
        cx: &mut CommandContext<'_>,
        mut api: CliClient,
        variant: &RekeyCommandVariant,
    ) -> Result<(), CliError> {
        let phase = self.phase();
        let status = if api.preview_only {
            Value::Null
        } else {
            read_status(&mut api, variant, phase)?
        };
        if status.get("started") == Some(&Value::Bool(false)) {
            return Err(CliError::Local(format!(
                "No {} is in progress. Start one by running \"strongroom operator {} -init\".",
                variant.operation_noun, variant.command
            )));
        }

        let current_nonce = status.get("nonce").map_or_else(String::new, display_value);
        let will_prompt = self.share.is_none() && cx.can_prompt;
        if will_prompt {
            cx.print_stderr(&format!("Operation nonce: {current_nonce}"));
        }
        let share = cx
            .secret_or_prompt(self.share, if self.verify { "New share" } else { "Share" })
            .map_err(|error| CliError::Remote(format!("Error reading the share: {error}")))?;

        // A user who was prompted has just seen the current nonce, so -nonce is optional.
        let nonce = self.nonce.unwrap_or_default();
        let nonce = if will_prompt && nonce.is_empty() {
            current_nonce
        } else {
            nonce
        };
        let body = json!({ "key": share.trim(), "nonce": nonce });
        let endpoint = if self.verify { "verify" } else { "update" };
        let response = api
            .call(Method::PUT, &variant.endpoint_path(endpoint), Some(&body))
            .map_err(|error| error.with_context("Error posting the share"))?;
        let response = response_data(response);
        if response.get("complete") != Some(&Value::Bool(true)) {
            return print_status(cx, &response, phase);
        }

        let warnings = response.get("warnings").and_then(Value::as_array);
        for warning in warnings.into_iter().flatten() {
            cx.print_stderr(&format!("WARNING! {}", display_value(warning)));
        }
        if !self.verify {
            return print_new_shares(cx, &response, variant);
        }
        if cx.format != OutputFormat::Table {
            return response::print_structured(
                cx,
                &OrderedObject::pick(&response, &["nonce", "complete"]),
            );
        }
        cx.print(&format!(
            "Success! The {} is complete: \
             the new shares are valid, and the old ones are invalid.\n",
            variant.operation_noun
        ))
    }
}

fn read_status(
    api: &mut CliClient,
    variant: &RekeyCommandVariant,
    phase: RekeyPhase,
) -> Result<Value, CliError> {
    let endpoint = match phase {
        RekeyPhase::Authorization => "init",
        RekeyPhase::Verification => "verify",
    };
    let status = api.get(&variant.endpoint_path(endpoint));
    let status = status.map_err(|error| {
        error.with_context(&format!("Error getting {} status", variant.operation_noun))
    })?;
    Ok(response_data(status))
}

/// The fields of the status in structured output, in Vault's order.
const STATUS_FIELDS: &[&str] = &[
    "nonce",
    "started",
    "t",
    "n",
    "progress",
    "required",
    "pgp_fingerprints",
    "backup",
    "verification_required",
    "verification_nonce",
    "key_holders",
];
/// The fields of the response to the last share in structured output, in Vault's order.
const NEW_SHARES_FIELDS: &[&str] = &[
    "nonce",
    "complete",
    "keys",
    "keys_base64",
    "pgp_fingerprints",
    "backup",
    "verification_required",
    "verification_nonce",
    "key_holders",
];

/// Prints the progress of a rekey or of its verification.
fn print_status(
    cx: &mut CommandContext<'_>,
    status: &Value,
    phase: RekeyPhase,
) -> Result<(), CliError> {
    if cx.format != OutputFormat::Table {
        let mut fields = OrderedObject::pick(status, STATUS_FIELDS);
        if phase == RekeyPhase::Authorization {
            fields = fields.with_default("verification_nonce", "");
        }
        return response::print_structured(cx, &fields);
    }

    let is_verification = phase == RekeyPhase::Verification;
    let field = |name: &str| status.get(name).map_or_else(String::new, display_value);
    let is_true = |name: &str| status.get(name) == Some(&Value::Bool(true));
    let mut rows = Vec::new();
    let mut row = |name: &str, value: String| rows.push((name.to_owned(), value));

    if !is_verification {
        row("Nonce", field("nonce"));
    }
    row("Started", field("started"));
    if is_true("started") {
        if !is_verification {
            let progress = format!("{}/{}", field("progress"), field("required"));
            row("Progress", progress);
        }
        row("New Shares", field("n"));
        row("New Threshold", field("t"));
        if is_verification {
            row("Verification Nonce", field("nonce"));
            let progress = format!("{}/{}", field("progress"), field("t"));
            row("Verification Progress", progress);
        } else {
            row("Verification Required", field("verification_required"));
            if !field("verification_nonce").is_empty() {
                row("Verification Nonce", field("verification_nonce"));
            }
        }
        if status.get("key_holders").is_some() {
            row("New Key Holders", field("key_holders"));
        }
        let fingerprints = status.get("pgp_fingerprints").and_then(Value::as_array);
        if fingerprints.is_some_and(|fingerprints| !fingerprints.is_empty()) {
            row("PGP Fingerprints", field("pgp_fingerprints"));
            row("Backup", field("backup"));
        }
    }
    cx.print(&render_key_values(&rows))
}

/// Prints the new shares, which the server returns only once.
fn print_new_shares(
    cx: &mut CommandContext<'_>,
    response: &Value,
    variant: &RekeyCommandVariant,
) -> Result<(), CliError> {
    if cx.format != OutputFormat::Table {
        return response::print_structured(cx, &OrderedObject::pick(response, NEW_SHARES_FIELDS));
    }

    let list = |name: &str| -> Vec<String> {
        let list = response.get(name).and_then(Value::as_array);
        list.into_iter().flatten().map(display_value).collect()
    };
    let field = |name: &str| response.get(name).map_or_else(String::new, display_value);
    let keys = list("keys_base64");
    let fingerprints = list("pgp_fingerprints");
    if keys.is_empty() {
        return cx.print("Success! The root key was replaced. It has no shares.\n");
    }

    let mut text = "\n".to_owned();
    for (index, key) in keys.iter().enumerate() {
        match fingerprints.get(index) {
            Some(fingerprint) => {
                text.push_str(&format!(
                    "Key {} fingerprint: {fingerprint}; value: {key}\n",
                    index + 1
                ));
            }
            None => text.push_str(&format!("Key {}: {key}\n", index + 1)),
        }
    }
    for (index, name) in list("key_holders").iter().enumerate() {
        text.push_str(&format!("Holder of key {}: {name}\n", index + 1));
    }
    text.push_str(&format!("\nOperation nonce: {}\n\n", field("nonce")));

    if response.get("backup") == Some(&Value::Bool(true)) {
        text.push_str(&format!(
            "The server has stored a backup of these encrypted shares. \
             Print it with \"strongroom operator {0} -backup-retrieve\",\n\
             or delete it with \"strongroom operator {0} -backup-delete\".\n\n",
            variant.command
        ));
    }

    let shares = keys.len();
    let nonce = field("verification_nonce");
    if nonce.is_empty() {
        text.push_str(&format!(
            "These {shares} shares are valid from now on, and the old ones are invalid. \
             They cannot be displayed again. Give each share\n\
             to a different person.\n"
        ));
    } else {
        text.push_str(&format!(
            "These {shares} shares are NOT valid yet: keep the old ones. \
             Give each share to a different person.\n\
             The new shares replace the old ones \
             when a threshold of them has been verified with:\n\n  \
             strongroom operator {} -verify -nonce={nonce}\n",
            variant.command
        ));
    }
    cx.print(&text)
}
