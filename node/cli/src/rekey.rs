//! `operator rotate-keys` and the older `operator rekey`: new shares out of old ones.
//!
//! Both do the same, at paths of different ages, so that each works with the servers that it is known from.

use clap::{Args, ValueEnum};
use http::Method;
use serde_json::{Value, json};

use super::{
    Context, Failure,
    api::Api,
    options::Run,
    output::{Format, Ordered, key_values, plain},
    pgp, secret,
};

/// `operator rotate-keys`.
#[derive(Args)]
pub struct RotateKeys {
    #[command(flatten)]
    wanted: Wanted,
}

/// `operator rekey`.
#[derive(Args)]
pub struct Rekey {
    #[command(flatten)]
    wanted: Wanted,
}

impl Run for RotateKeys {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let place = match self.wanted.target {
            Target::Barrier => "sys/rotate/root/",
            Target::Recovery => "sys/rotate/recovery/",
        };
        let backup = format!("{place}backup");
        let words = Words {
            command: self.wanted.command("rotate-keys"),
            doing: "rotation",
            verb: "rotation",
            place,
            backup,
        };
        self.wanted.run(cx, &words)
    }
}

impl Run for Rekey {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (place, backup) = match self.wanted.target {
            Target::Barrier => ("sys/rekey/", "sys/rekey/backup"),
            Target::Recovery => ("sys/rekey-recovery-key/", "sys/rekey/recovery-key-backup"),
        };
        let words = Words {
            command: self.wanted.command("rekey"),
            doing: "rekey",
            verb: "rekeying",
            place,
            backup: backup.to_owned(),
        };
        self.wanted.run(cx, &words)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Target {
    Barrier,
    Recovery,
}

#[derive(Args)]
struct Wanted {
    /// Start the operation; only one can be in progress.
    #[arg(long)]
    init: bool,
    /// Cancel the operation and discard the shares provided so far.
    #[arg(long)]
    cancel: bool,
    /// Print the progress of the operation.
    #[arg(long)]
    status: bool,
    /// With -init: keep the old shares valid until a threshold of new shares is verified. Otherwise: act on the verification step.
    #[arg(long)]
    verify: bool,
    /// Key to replace: "recovery" for the recovery key, or "barrier" for the unseal key.
    ///
    /// With auto-unseal, "barrier" is the root key, which has no shares.
    #[arg(long, value_enum, default_value = "barrier")]
    target: Target,
    /// Number of new shares.
    #[arg(long, visible_alias = "n", value_name = "NUMBER", default_value_t = 5)]
    key_shares: u32,
    /// Number of new shares required to reconstruct the key.
    #[arg(long, visible_alias = "t", value_name = "NUMBER", default_value_t = 3)]
    key_threshold: u32,
    /// Comma-separated PGP public key files, one for each new share, to encrypt the shares with.
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    pgp_keys: Vec<String>,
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

/// What the two commands call things, and where they ask.
struct Words {
    /// As it is typed.
    command: String,
    doing: &'static str,
    verb: &'static str,
    place: &'static str,
    backup: String,
}

impl Words {
    fn at(&self, what: &str) -> String {
        format!("{}{what}", self.place)
    }
}

/// The fields of an answer, wherever they stand in it.
fn fields(answer: Option<Value>) -> Value {
    let mut answer = answer.unwrap_or_default();
    match answer.get_mut("data") {
        Some(data) if data.is_object() => data.take(),
        Some(_) | None => answer,
    }
}

impl Wanted {
    fn command(&self, name: &str) -> String {
        match self.target {
            Target::Barrier => name.to_owned(),
            Target::Recovery => format!("{name} -target=recovery"),
        }
    }

    fn run(self, cx: &mut Context<'_>, words: &Words) -> Result<(), Failure> {
        let doing = words.doing;
        if self.backup_delete {
            let deleted = cx.api()?.call(Method::DELETE, &words.backup, None);
            deleted.map_err(|e| e.during(&format!("Error deleting {doing} backed up keys")))?;
            return cx.print("Success! Deleted backed up keys (if they existed)\n");
        }
        if self.backup_retrieve {
            let kept = cx.api()?.get(&words.backup);
            let kept = kept
                .map_err(|e| e.during(&format!("Error retrieving {doing} backed up keys")))?
                .unwrap_or_default();
            return secret::print(cx, &kept);
        }
        if self.cancel {
            return self.cancel(cx, words);
        }
        if self.init {
            return self.begin(cx, words);
        }
        let mut api = cx.api()?;
        if self.status {
            let status = status(&mut api, words, self.verify)?;
            return print(cx, &status, self.verify);
        }
        self.give(cx, api, words)
    }

    fn cancel(&self, cx: &mut Context<'_>, words: &Words) -> Result<(), Failure> {
        let what = if self.verify { "verify" } else { "init" };
        let nonce = self.nonce.as_ref().filter(|_| !self.verify);
        let body = nonce.map(|nonce| json!({ "nonce": nonce }));
        let canceled = cx
            .api()?
            .call(Method::DELETE, &words.at(what), body.as_ref());
        canceled.map_err(|e| e.during(&format!("Error canceling {}", words.verb)))?;
        cx.print(&if self.verify {
            format!(
                "Success! Discarded the shares provided for verification. The {} continues with a new verification nonce.\n",
                words.doing
            )
        } else {
            format!("Success! Canceled {} (if it was started)\n", words.verb)
        })
    }

    fn begin(&self, cx: &mut Context<'_>, words: &Words) -> Result<(), Failure> {
        let body = json!({
            "secret_shares": self.key_shares,
            "secret_threshold": self.key_threshold,
            "pgp_keys": pgp::read_all(&self.pgp_keys)?,
            "backup": self.backup,
            "require_verification": self.verify,
        });
        let begun = cx
            .api()?
            .call(Method::PUT, &words.at("init"), Some(&body))
            .map_err(|e| e.during(&format!("Error initializing {}", words.verb)))?;
        let begun = fields(begun);
        // For a root key, of which nobody gets a share, the server says 1.
        let gives_out = self.target == Target::Recovery || begun.get("n") != Some(&json!(1));
        if gives_out && !self.verify && cx.format == Format::Table {
            cx.complain(
                "WARNING! The old shares become invalid as soon as the new ones are issued. If that response is lost, no valid shares \
                 remain.\n\
                 To keep the old shares valid until the new ones are verified, cancel this operation and start it again with -verify.\n",
            );
        }
        if begun.get("complete") == Some(&Value::Bool(true)) {
            return print_new(cx, &begun, words);
        }
        print(cx, &begun, false)
    }

    /// Gives one share: an old one, or to verify a new one.
    fn give(self, cx: &mut Context<'_>, mut api: Api, words: &Words) -> Result<(), Failure> {
        let status = if api.only_show {
            Value::Null
        } else {
            status(&mut api, words, self.verify)?
        };
        if status.get("started") == Some(&Value::Bool(false)) {
            return Err(Failure::Local(format!(
                "No {} is in progress. Start one by running \"strongroom operator {} -init\".",
                words.doing, words.command
            )));
        }
        let running = status.get("nonce").map_or_else(String::new, plain);
        let asks = self.share.is_none() && cx.can_ask;
        if asks {
            cx.complain(&format!("Operation nonce: {running}"));
        }
        let share = cx
            .secret(self.share, if self.verify { "New share" } else { "Share" })
            .map_err(|error| Failure::Remote(format!("Error reading the share: {error}")))?;
        // Who types has just read it.
        let nonce = self.nonce.unwrap_or_default();
        let nonce = if asks && nonce.is_empty() {
            running
        } else {
            nonce
        };
        let body = json!({ "key": share.trim(), "nonce": nonce });
        let what = if self.verify { "verify" } else { "update" };
        let answer = api
            .call(Method::PUT, &words.at(what), Some(&body))
            .map_err(|error| error.during("Error posting the share"))?;
        let answer = fields(answer);
        if answer.get("complete") != Some(&Value::Bool(true)) {
            return print(cx, &answer, self.verify);
        }
        let warnings = answer.get("warnings").and_then(Value::as_array);
        for warning in warnings.into_iter().flatten() {
            cx.complain(&format!("WARNING! {}", plain(warning)));
        }
        if !self.verify {
            return print_new(cx, &answer, words);
        }
        if cx.format != Format::Table {
            return secret::print_structured(cx, &Ordered::pick(&answer, &["nonce", "complete"]));
        }
        cx.print(&format!(
            "Success! The {} is complete: the new shares are valid, and the old ones are invalid.\n",
            words.doing
        ))
    }
}

fn status(api: &mut Api, words: &Words, of_verification: bool) -> Result<Value, Failure> {
    let what = if of_verification { "verify" } else { "init" };
    let status = api.get(&words.at(what));
    let status = status.map_err(|e| e.during(&format!("Error getting {} status", words.doing)))?;
    Ok(fields(status))
}

/// Vault's order.
const FIELDS: &[&str] = &[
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
];
/// The same of what the last share brings.
const NEW_FIELDS: &[&str] = &[
    "nonce",
    "complete",
    "keys",
    "keys_base64",
    "pgp_fingerprints",
    "backup",
    "verification_required",
    "verification_nonce",
];

/// How far it is.
fn print(cx: &mut Context<'_>, status: &Value, of_verification: bool) -> Result<(), Failure> {
    if cx.format != Format::Table {
        return secret::print_structured(cx, &Ordered::pick(status, FIELDS));
    }
    let field = |name: &str| status.get(name).map_or_else(String::new, plain);
    let is_true = |name: &str| status.get(name) == Some(&Value::Bool(true));
    let mut rows = Vec::new();
    let mut row = |name: &str, value: String| rows.push((name.to_owned(), value));
    if !of_verification {
        row("Nonce", field("nonce"));
    }
    row("Started", field("started"));
    if is_true("started") {
        if !of_verification {
            let progress = format!("{}/{}", field("progress"), field("required"));
            row("Progress", progress);
        }
        row("New Shares", field("n"));
        row("New Threshold", field("t"));
        if of_verification {
            row("Verification Nonce", field("nonce"));
            let progress = format!("{}/{}", field("progress"), field("t"));
            row("Verification Progress", progress);
        } else {
            row("Verification Required", field("verification_required"));
            if !field("verification_nonce").is_empty() {
                row("Verification Nonce", field("verification_nonce"));
            }
        }
        let owners = status.get("pgp_fingerprints").and_then(Value::as_array);
        if owners.is_some_and(|owners| !owners.is_empty()) {
            row("PGP Fingerprints", field("pgp_fingerprints"));
            row("Backup", field("backup"));
        }
    }
    cx.print(&key_values(&rows))
}

/// The new shares, this once.
fn print_new(cx: &mut Context<'_>, answer: &Value, words: &Words) -> Result<(), Failure> {
    if cx.format != Format::Table {
        return secret::print_structured(cx, &Ordered::pick(answer, NEW_FIELDS));
    }
    let list = |name: &str| -> Vec<String> {
        let list = answer.get(name).and_then(Value::as_array);
        list.into_iter().flatten().map(plain).collect()
    };
    let field = |name: &str| answer.get(name).map_or_else(String::new, plain);
    let (keys, owners) = (list("keys_base64"), list("pgp_fingerprints"));
    if keys.is_empty() {
        return cx.print("Success! The root key was replaced. It has no shares.\n");
    }
    let mut text = "\n".to_owned();
    for (at, key) in keys.iter().enumerate() {
        match owners.get(at) {
            Some(owner) => {
                text.push_str(&format!(
                    "Key {} fingerprint: {owner}; value: {key}\n",
                    at + 1
                ));
            }
            None => text.push_str(&format!("Key {}: {key}\n", at + 1)),
        }
    }
    text.push_str(&format!("\nOperation nonce: {}\n\n", field("nonce")));
    if answer.get("backup") == Some(&Value::Bool(true)) {
        text.push_str(&format!(
            "The server has stored a backup of these encrypted shares. Print it with \"strongroom operator {0} -backup-retrieve\",\n\
             or delete it with \"strongroom operator {0} -backup-delete\".\n\n",
            words.command
        ));
    }
    let (shares, nonce) = (keys.len(), field("verification_nonce"));
    if nonce.is_empty() {
        text.push_str(&format!(
            "These {shares} shares are valid from now on, and the old ones are invalid. They cannot be displayed again. Give each share\n\
             to a different person.\n"
        ));
    } else {
        text.push_str(&format!(
            "These {shares} shares are NOT valid yet: keep the old ones. Give each share to a different person.\n\
             The new shares replace the old ones when a threshold of them has been verified with:\n\n  \
             strongroom operator {} -verify -nonce={nonce}\n",
            words.command
        ));
    }
    cx.print(&text)
}
