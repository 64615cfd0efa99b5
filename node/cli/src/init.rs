//! `operator init`.

use clap::Args;
use http::Method;
use serde_json::{Value, json};

use super::{
    Context, Failure,
    api::Api,
    options::Run,
    output::{Format, Ordered, plain},
    pgp, secret,
};

/// `operator init`.
#[derive(Args)]
pub struct Init {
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
    /// Comma-separated PGP public key files, one for each recovery share, to encrypt the shares with.
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    recovery_pgp_keys: Vec<String>,
    /// Comma-separated PGP public key files, one for each unseal key share, to encrypt the shares with.
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    pgp_keys: Vec<String>,
    /// File with a PGP public key to encrypt the root token with.
    #[arg(long, value_name = "FILE")]
    root_token_pgp_key: Option<String>,
    /// Also generate a break-glass key, split into this many shares. A threshold of them decrypts all data WITHOUT the HSM.
    #[arg(long, value_name = "NUMBER", requires = "break_glass_threshold")]
    break_glass_shares: Option<u32>,
    /// Number of shares required to reconstruct the break-glass key.
    #[arg(long, value_name = "NUMBER", requires = "break_glass_shares")]
    break_glass_threshold: Option<u32>,
    /// Comma-separated PGP public key files, one for each break-glass share, to encrypt the shares with.
    #[arg(
        long,
        value_name = "FILES",
        value_delimiter = ',',
        requires = "break_glass_shares"
    )]
    break_glass_pgp_keys: Vec<String>,
    /// Initial feature level; a lower level lets nodes of an older version join [default: the highest supported].
    #[arg(long, value_name = "NUMBER")]
    feature_level: Option<u32>,
    /// Has no effect, as in Vault.
    #[arg(long, value_name = "NUMBER", hide = true)]
    stored_shares: Option<i64>,
    /// Print whether the server is initialized.
    ///
    /// The exit code is 0 if it is, 2 if not, 1 for an error.
    #[arg(long)]
    status: bool,
}

impl Run for Init {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let mut api = cx.api()?;
        if self.status {
            return status(cx, &mut api);
        }
        if self.stored_shares.is_some_and(|shares| shares != -1) {
            cx.complain("-stored-shares has no effect.\n");
        }
        let owners = |files: &[String]| match files {
            [] => Ok(Value::Null),
            files => pgp::read_all(files).map(Value::from),
        };
        let (pgp_keys, recovery_pgp_keys) =
            (owners(&self.pgp_keys)?, owners(&self.recovery_pgp_keys)?);
        let root_token_pgp_key = self.root_token_pgp_key.as_deref().map(pgp::read);
        let root_token_pgp_key = root_token_pgp_key.transpose()?.unwrap_or_default();
        let seal = api
            .get("sys/seal-status")
            .map_err(|error| error.during("Error initializing"))?
            .unwrap_or_default();
        let auto_seal = seal.get("recovery_seal") == Some(&Value::Bool(true));
        // A server that unseals itself has recovery shares, another one unseal shares.
        let only_if = |wanted: bool, number: u32| if wanted { number } else { 0 };
        let shares = self.key_shares.unwrap_or(only_if(!auto_seal, 5));
        let threshold = self.key_threshold.unwrap_or(only_if(!auto_seal, 3));
        let recovery_shares = self.recovery_shares.unwrap_or(only_if(auto_seal, 5));
        let has_recovery = auto_seal && recovery_shares > 0;
        let recovery_threshold = self.recovery_threshold.unwrap_or(only_if(has_recovery, 3));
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
                owners(&self.break_glass_pgp_keys)?,
            );
        }
        if let (Some(level), Some(body)) = (self.feature_level, body.as_object_mut()) {
            body.insert("feature_level".to_owned(), level.into());
        }
        let answer = api
            .call(Method::PUT, "sys/init", Some(&body))
            .map_err(|error| error.during("Error initializing"))?
            .unwrap_or_default();
        if cx.format == Format::Table {
            return cx.print(&text(
                &answer,
                [shares, threshold],
                [recovery_shares, recovery_threshold],
            ));
        }
        let list = |name: &str| answer.get(name).cloned().unwrap_or_else(|| json!([]));
        let mut fields = Ordered::default();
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
            answer.get("root_token").cloned().unwrap_or_default(),
        );
        secret::print_structured(cx, &fields)
    }
}

fn text(answer: &Value, [shares, threshold]: [u32; 2], recovery: [u32; 2]) -> String {
    let mut text = String::new();
    let keys = |name: &str| -> Vec<String> {
        let list = answer.get(name).and_then(Value::as_array);
        list.into_iter().flatten().map(plain).collect()
    };
    let unseal = keys("keys_base64");
    for (at, key) in unseal.iter().enumerate() {
        text.push_str(&format!("Unseal Key {}: {key}\n", at + 1));
    }
    for (at, key) in keys("recovery_keys_base64").iter().enumerate() {
        text.push_str(&format!("Recovery Key {}: {key}\n", at + 1));
    }
    for (at, key) in keys("break_glass_keys_base64").iter().enumerate() {
        text.push_str(&format!("Break-glass Key {}: {key}\n", at + 1));
    }
    let token = answer.get("root_token").map_or_else(String::new, plain);
    text.push_str(&format!(
        "\nInitial Root Token: {token}\n\nSuccess! Vault is initialized\n\n"
    ));
    if unseal.is_empty() && recovery == [0, 0] {
        text.push_str(
            "No recovery shares were generated. Generate them with \"strongroom operator rotate-keys -target=recovery -init\"\n\
             before the root token is lost or revoked.\n",
        );
    } else if unseal.is_empty() {
        let [shares, threshold] = recovery;
        text.push_str(&format!(
            "The recovery key is split into {shares} shares, of which any {threshold} reconstruct it.\n\
             The shares and the root token cannot be displayed again. Give each share to a\n\
             different person, and store them separately from this cluster.\n"
        ));
    } else {
        text.push_str(&format!(
            "The unseal key is split into {shares} shares, of which any {threshold} unseal the server.\n\
             The shares and the root token cannot be displayed again. Give each share to a\n\
             different person.\n"
        ));
    }
    text
}

/// Exit code 0 initialized, 2 not, 1 error.
fn status(cx: &mut Context<'_>, api: &mut Api) -> Result<(), Failure> {
    let answer = match api.get("sys/init") {
        Ok(answer) => answer.unwrap_or_default(),
        Err(error) => {
            return Err(match error.during("Error checking init status") {
                Failure::Remote(why) => Failure::Local(why),
                other @ (Failure::Local(_) | Failure::Shown(_) | Failure::Quiet(_)) => other,
            });
        }
    };
    let initialized = answer.get("initialized") == Some(&Value::Bool(true));
    if cx.format == Format::Table {
        let negation = if initialized { "" } else { "not " };
        cx.print(&format!("Vault is {negation}initialized\n"))?;
    } else {
        let mut fields = Ordered::default();
        fields.push("Initialized", initialized);
        secret::print_structured(cx, &fields)?;
    }
    if initialized {
        Ok(())
    } else {
        Err(Failure::Quiet(2))
    }
}
