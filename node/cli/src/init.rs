//! `operator init`: initializes a cluster and prints its key shares and root token.

use clap::Args;
use http::Method;
use serde_json::{Value, json};

use super::{
    CliError, CommandContext,
    api::CliClient,
    options::RunCommand,
    output::{OrderedObject, OutputFormat, display_value},
    pgp, response,
};

/// `operator init`.
#[derive(Args)]
pub struct OperatorInitCommand {
    /// Number of shares to split the recovery key into [default: 5].
    #[arg(long, value_name = "NUMBER")]
    recovery_shares: Option<u32>,
    /// Number of shares required to reconstruct the recovery key [default: 3].
    #[arg(long, value_name = "NUMBER")]
    recovery_threshold: Option<u32>,
    /// Shamir seal only: number of shares to split the unseal key into.
    #[arg(long, visible_alias = "n", value_name = "NUMBER")]
    key_shares: Option<u32>,
    /// Shamir seal only: number of shares required to unseal.
    #[arg(long, visible_alias = "t", value_name = "NUMBER")]
    key_threshold: Option<u32>,
    /// Comma-separated PGP public key files, one for each recovery share, to encrypt the shares
    /// with.
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    recovery_pgp_keys: Vec<String>,
    /// Comma-separated PGP public key files, one for each unseal key share, to encrypt the shares
    /// with.
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    pgp_keys: Vec<String>,
    /// Comma-separated names of the holders of the recovery or unseal key shares, in the order of
    /// the shares.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    key_holders: Vec<String>,
    /// File with a PGP public key to encrypt the root token with.
    #[arg(long, value_name = "FILE")]
    root_token_pgp_key: Option<String>,
    /// Also generate a break-glass key, split into this many shares. A threshold of them decrypts
    /// all data WITHOUT the HSM.
    #[arg(long, value_name = "NUMBER", requires = "break_glass_threshold")]
    break_glass_shares: Option<u32>,
    /// Number of shares required to reconstruct the break-glass key.
    #[arg(long, value_name = "NUMBER", requires = "break_glass_shares")]
    break_glass_threshold: Option<u32>,
    /// Comma-separated PGP public key files, one for each break-glass share, to encrypt the shares
    /// with.
    #[arg(
        long,
        value_name = "FILES",
        value_delimiter = ',',
        requires = "break_glass_shares"
    )]
    break_glass_pgp_keys: Vec<String>,
    /// Initial feature level; a lower level lets nodes of an older version join [default: the
    /// highest supported].
    #[arg(long, value_name = "NUMBER")]
    feature_level: Option<u32>,
    /// Run the "initialize" blocks of the server's configuration, and return no root token.
    #[arg(long = "self", conflicts_with_all = ["root_token_pgp_key", "status"])]
    is_self_initialization: bool,
    /// Has no effect, as in Vault.
    #[arg(long, value_name = "NUMBER", hide = true)]
    stored_shares: Option<i64>,
    /// Print whether the server is initialized.
    ///
    /// The exit code is 0 if it is, 2 if not, 1 for an error.
    #[arg(long)]
    status: bool,
}

impl RunCommand for OperatorInitCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = cx.api()?;
        if self.status {
            return print_init_status(cx, &mut api);
        }

        if self.stored_shares.is_some_and(|shares| shares != -1) {
            cx.print_stderr("-stored-shares has no effect.\n");
        }

        let read_pgp_keys = |files: &[String]| match files {
            [] => Ok(Value::Null),
            files => pgp::read_public_keys(files).map(Value::from),
        };
        let pgp_keys = read_pgp_keys(&self.pgp_keys)?;
        let recovery_pgp_keys = read_pgp_keys(&self.recovery_pgp_keys)?;
        let root_token_pgp_key = self.root_token_pgp_key.as_deref().map(pgp::read_public_key);
        let root_token_pgp_key = root_token_pgp_key.transpose()?.unwrap_or_default();

        let seal_status = api
            .get("sys/seal-status")
            .map_err(|error| error.with_context("Error initializing"))?
            .unwrap_or_default();
        let is_auto_unseal = seal_status.get("recovery_seal") == Some(&Value::Bool(true));
        // The default of 5 shares with a threshold of 3 applies to the recovery key with
        // auto-unseal, and otherwise to the unseal key.
        let default_if = |applies: bool, number: u32| if applies { number } else { 0 };
        let shares = self.key_shares.unwrap_or(default_if(!is_auto_unseal, 5));
        let threshold = self.key_threshold.unwrap_or(default_if(!is_auto_unseal, 3));
        let recovery_shares = self
            .recovery_shares
            .unwrap_or(default_if(is_auto_unseal, 5));
        let has_recovery = is_auto_unseal && recovery_shares > 0;
        let recovery_threshold = self
            .recovery_threshold
            .unwrap_or(default_if(has_recovery, 3));

        let mut body = json!({
            "secret_shares": shares,
            "secret_threshold": threshold,
            "pgp_keys": pgp_keys,
            "recovery_shares": recovery_shares,
            "recovery_threshold": recovery_threshold,
            "recovery_pgp_keys": recovery_pgp_keys,
            "root_token_pgp_key": root_token_pgp_key,
        });
        if let (Some(shares), Some(body)) = (self.break_glass_shares, body.as_object_mut()) {
            body.insert("break_glass_shares".to_owned(), shares.into());
            body.insert(
                "break_glass_threshold".to_owned(),
                self.break_glass_threshold.into(),
            );
            body.insert(
                "break_glass_pgp_keys".to_owned(),
                read_pgp_keys(&self.break_glass_pgp_keys)?,
            );
        }
        if let (Some(level), Some(body)) = (self.feature_level, body.as_object_mut()) {
            body.insert("feature_level".to_owned(), level.into());
        }
        if let (false, Some(body)) = (self.key_holders.is_empty(), body.as_object_mut()) {
            body.insert("key_holders".to_owned(), self.key_holders.clone().into());
        }

        let path = if self.is_self_initialization {
            "sys/init/self"
        } else {
            "sys/init"
        };
        let response = api
            .call(Method::PUT, path, Some(&body))
            .map_err(|error| error.with_context("Error initializing"))?
            .unwrap_or_default();
        response::print_warnings(cx, &response);

        let unseal_split = [shares, threshold];
        let recovery_split = [recovery_shares, recovery_threshold];
        if cx.format == OutputFormat::Table {
            return cx.print(&render_init_response(
                &response,
                unseal_split,
                recovery_split,
            ));
        }
        let fields = self.structured_response(&response, unseal_split, recovery_split);
        response::print_structured(cx, &fields)
    }
}

impl OperatorInitCommand {
    fn structured_response(
        &self,
        response: &Value,
        [shares, threshold]: [u32; 2],
        [recovery_shares, recovery_threshold]: [u32; 2],
    ) -> OrderedObject {
        let list = |name: &str| response.get(name).cloned().unwrap_or_else(|| json!([]));
        let mut fields = OrderedObject::default();
        fields.push("unseal_keys_b64", list("keys_base64"));
        fields.push("unseal_keys_hex", list("keys"));
        fields.push("unseal_shares", shares);
        fields.push("unseal_threshold", threshold);
        fields.push("recovery_keys_b64", list("recovery_keys_base64"));
        fields.push("recovery_keys_hex", list("recovery_keys"));
        fields.push("recovery_keys_shares", recovery_shares);
        fields.push("recovery_keys_threshold", recovery_threshold);
        if self.break_glass_shares.is_some() {
            fields.push("break_glass_keys_b64", list("break_glass_keys_base64"));
        }
        fields.push(
            "root_token",
            response.get("root_token").cloned().unwrap_or_default(),
        );
        fields
    }
}

fn self_initialization_summary([shares, threshold]: [u32; 2]) -> String {
    let advice = if shares == 0 {
        "No recovery shares were generated. Log in as an administrator, and generate them with\n\
         \"strongroom operator rotate-keys -target=recovery -init\"."
            .to_owned()
    } else {
        format!(
            "The recovery key is split into {shares} shares, \
             of which any {threshold} reconstruct it.\n\
             They cannot be displayed again. Give each share to a different person."
        )
    };
    format!("\nSuccess! Vault is initialized, and has no root token\n\n{advice}\n")
}

fn render_init_response(
    response: &Value,
    [shares, threshold]: [u32; 2],
    recovery_split: [u32; 2],
) -> String {
    let mut text = String::new();
    let keys = |name: &str| -> Vec<String> {
        let list = response.get(name).and_then(Value::as_array);
        list.into_iter().flatten().map(display_value).collect()
    };
    let unseal_keys = keys("keys_base64");
    for (index, key) in unseal_keys.iter().enumerate() {
        text.push_str(&format!("Unseal Key {}: {key}\n", index + 1));
    }
    for (index, key) in keys("recovery_keys_base64").iter().enumerate() {
        text.push_str(&format!("Recovery Key {}: {key}\n", index + 1));
    }
    for (index, key) in keys("break_glass_keys_base64").iter().enumerate() {
        text.push_str(&format!("Break-glass Key {}: {key}\n", index + 1));
    }

    let token = response
        .get("root_token")
        .map_or_else(String::new, display_value);
    if token.is_empty() {
        return text + &self_initialization_summary(recovery_split);
    }
    text.push_str(&format!(
        "\nInitial Root Token: {token}\n\nSuccess! Vault is initialized\n\n"
    ));

    if unseal_keys.is_empty() && recovery_split == [0, 0] {
        text.push_str(
            "No recovery shares were generated. Generate them with \
             \"strongroom operator rotate-keys -target=recovery -init\"\n\
             before the root token is lost or revoked.\n",
        );
    } else if unseal_keys.is_empty() {
        let [shares, threshold] = recovery_split;
        text.push_str(&format!(
            "The recovery key is split into {shares} shares, \
             of which any {threshold} reconstruct it.\n\
             The shares and the root token cannot be displayed again. Give each share to a\n\
             different person, and store them separately from this cluster.\n"
        ));
    } else {
        text.push_str(&format!(
            "The unseal key is split into {shares} shares, \
             of which any {threshold} unseal the server.\n\
             The shares and the root token cannot be displayed again. Give each share to a\n\
             different person.\n"
        ));
    }
    text
}

/// Prints whether the server is initialized. The exit code is 0 if it is, 2 if not, and 1 for an
/// error.
fn print_init_status(cx: &mut CommandContext<'_>, api: &mut CliClient) -> Result<(), CliError> {
    let response = match api.get("sys/init") {
        Ok(response) => response.unwrap_or_default(),
        Err(error) => {
            return Err(match error.with_context("Error checking init status") {
                CliError::Remote(reason) => CliError::Local(reason),
                other @ (CliError::Local(_) | CliError::Preview(_) | CliError::ExitCode(_)) => {
                    other
                }
            });
        }
    };

    let initialized = response.get("initialized") == Some(&Value::Bool(true));
    if cx.format == OutputFormat::Table {
        let negation = if initialized { "" } else { "not " };
        cx.print(&format!("Vault is {negation}initialized\n"))?;
    } else {
        let mut fields = OrderedObject::default();
        fields.push("Initialized", initialized);
        response::print_structured(cx, &fields)?;
    }

    if initialized {
        Ok(())
    } else {
        Err(CliError::ExitCode(2))
    }
}
