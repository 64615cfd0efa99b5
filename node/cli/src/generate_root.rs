//! `operator generate-root`: a new root token, or a DR operation token, out of recovery shares.
//!
//! It talks to `sys/generate-root/…`, which every server knows. The token never leaves the server in the clear: it comes encrypted by a
//! PGP key, or under a one-time password, which `-decode` takes off on this machine.

use clap::Args;
use http::Method;
use serde_json::{Value, json};
use strongroom_kit::encoding;
use zeroize::Zeroizing;

use super::{
    Context, Failure,
    api::Api,
    options::Run,
    output::{Format, Ordered, columns, plain},
    pgp, secret,
};

/// The kind of token that is generated.
struct Kind {
    attempt: &'static str,
    update: &'static str,
    /// The start of a sentence about it.
    title: &'static str,
    /// The command that starts a generation.
    init: &'static str,
}

const ROOT: Kind = Kind {
    attempt: "sys/generate-root/attempt",
    update: "sys/generate-root/update",
    title: "Root token",
    init: "strongroom operator generate-root -init",
};
const DR_OPERATION: Kind = Kind {
    attempt: "sys/replication/dr/secondary/generate-operation-token/attempt",
    update: "sys/replication/dr/secondary/generate-operation-token/update",
    title: "DR operation token",
    init: "strongroom operator generate-root -dr-token -init",
};

/// `operator generate-root`.
#[derive(Args)]
pub struct GenerateRoot {
    /// Generate a DR operation token on a DR secondary, instead of a root token. Pass it at every step.
    #[arg(long)]
    dr_token: bool,
    /// Start a root token generation; only one can be in progress.
    #[arg(long)]
    init: bool,
    /// Cancel the root token generation and discard the shares provided so far.
    #[arg(long)]
    cancel: bool,
    /// Print the progress of the root token generation.
    #[arg(long)]
    status: bool,
    /// Print a one-time password to use with -init.
    #[arg(long)]
    generate_otp: bool,
    /// One-time password for -init or -decode.
    ///
    /// If it is omitted with -init, the server generates one, and the command prints it.
    #[arg(long, value_name = "PASSWORD")]
    otp: Option<String>,
    /// File with a PGP public key to encrypt the new token with, instead of a one-time password.
    #[arg(long, value_name = "FILE")]
    pgp_key: Option<String>,
    /// With -init: when the new token is generated, revoke all other root tokens with their child tokens and leases.
    #[arg(long)]
    revoke_others: bool,
    /// Decode and print the encoded root token; requires -otp.
    ///
    /// "-" reads the encoded token from standard input.
    #[arg(long, value_name = "ENCODED-TOKEN")]
    decode: Option<String>,
    /// Nonce that -init printed.
    ///
    /// It ensures that the share is applied to the intended operation.
    #[arg(long)]
    nonce: Option<String>,
    /// One key share; "-" reads it from standard input. Omit it to be prompted.
    share: Option<String>,
}

impl Run for GenerateRoot {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        if self.dr_token && self.revoke_others {
            let why = "-revoke-others applies only to root tokens, not to -dr-token";
            return Err(Failure::Local(why.to_owned()));
        }
        let kind = if self.dr_token { &DR_OPERATION } else { &ROOT };
        if self.generate_otp {
            return generate_password(cx, kind);
        }
        let password = self.otp.unwrap_or_default();
        if let Some(encoded) = self.decode {
            return decode(cx, encoded, &password);
        }
        if self.cancel {
            cx.api()?
                .call(Method::DELETE, kind.attempt, None)
                .map_err(|error| error.during("Error canceling root token generation"))?;
            return cx.print(&format!(
                "Success! {} generation canceled (if it was started)\n",
                kind.title
            ));
        }
        if self.init {
            let key = self.pgp_key.as_deref().map(pgp::read).transpose()?;
            return begin(
                cx,
                kind,
                &password,
                &key.unwrap_or_default(),
                self.revoke_others,
            );
        }
        if self.status {
            let status = status(&mut cx.api()?, kind)?;
            return print(cx, &status);
        }
        give(cx, kind, self.nonce.unwrap_or_default(), self.share)
    }
}

fn status(api: &mut Api, kind: &Kind) -> Result<Value, Failure> {
    let status = api
        .get(kind.attempt)
        .map_err(|error| error.during("Error getting root generation status"))?;
    Ok(status.unwrap_or_default())
}

/// As long as the server's tokens are.
fn generate_password(cx: &mut Context<'_>, kind: &Kind) -> Result<(), Failure> {
    let mut api = cx.api()?;
    let length = status(&mut api, kind)?
        .get("otp_length")
        .and_then(Value::as_u64);
    let length = length.and_then(|length| usize::try_from(length).ok());
    let length = length.filter(|length| (1..=1024).contains(length));
    let length = length
        .ok_or_else(|| Failure::Remote("the server did not return the OTP length".to_owned()))?;
    let password = strongroom_kit::made::base62(length);
    let password = password.map_err(|error| Failure::Local(error.to_string()))?;
    print_one(cx, "otp", &password)
}

/// A text alone, or as the one field of an object.
fn print_one(cx: &mut Context<'_>, name: &str, text: &str) -> Result<(), Failure> {
    if cx.format == Format::Table {
        return secret::print_value(cx, &Value::from(text));
    }
    let mut fields = Ordered::default();
    fields.push(name, text);
    secret::print_structured(cx, &fields)
}

fn begin(
    cx: &mut Context<'_>,
    kind: &Kind,
    password: &str,
    pgp_key: &str,
    revoke_others: bool,
) -> Result<(), Failure> {
    let mut body = json!({ "otp": password, "pgp_key": pgp_key });
    if revoke_others && let Some(fields) = body.as_object_mut() {
        // Other servers do not know it.
        fields.insert("revoke_others".to_owned(), true.into());
    }
    let begun = cx
        .api()?
        .call(Method::PUT, kind.attempt, Some(&body))
        .map_err(|error| error.during("Error initializing root generation"))?
        .unwrap_or_default();
    if revoke_others && begun.get("revoke_others") != Some(&Value::Bool(true)) {
        return Err(Failure::Remote(
            "This server does not support -revoke-others: cancel the generation with -cancel, and restart it without the flag".to_owned(),
        ));
    }
    if password.is_empty() && pgp_key.is_empty() && cx.format == Format::Table {
        cx.complain(
            "Keep the one-time password in the OTP field: the new root token cannot be\ndecoded without it.",
        );
    }
    print(cx, &begun)
}

fn decode(cx: &mut Context<'_>, encoded: String, password: &str) -> Result<(), Failure> {
    if password.is_empty() {
        return Err(Failure::Local(
            "Missing otp: use -otp to supply it".to_owned(),
        ));
    }
    let encoded = if encoded == "-" {
        cx.read_secret()
            .map_err(|error| Failure::Local(format!("Error reading standard input: {error}")))?
    } else {
        Zeroizing::new(encoded)
    };
    let cannot = |why: String| Failure::Local(format!("Error decoding root token: {why}"));
    // Servers leave the padding out.
    let bare = encoding::trimmed(&encoded).trim_end_matches('=');
    let padding = "=".repeat(bare.len().next_multiple_of(4) - bare.len());
    let hidden = encoding::base64(&[bare, &padding].concat())
        .map_err(|_| cannot("it is not valid base64".to_owned()))?;
    if hidden.len() != password.len() {
        let (token, password) = (hidden.len(), password.len());
        return Err(cannot(format!(
            "the token has {token} bytes, but the one-time password has {password}"
        )));
    }
    let bytes = hidden.iter().zip(password.bytes());
    let token = String::from_utf8(bytes.map(|(a, b)| a ^ b).collect())
        .map_err(|_| cannot("the one-time password does not match".to_owned()))?;
    print_one(cx, "token", &token)
}

/// Gives one share to the generation in progress.
fn give(
    cx: &mut Context<'_>,
    kind: &Kind,
    nonce: String,
    share: Option<String>,
) -> Result<(), Failure> {
    let mut api = cx.api()?;
    let status = if api.only_show {
        Value::Null
    } else {
        status(&mut api, kind)?
    };
    if status.get("started") == Some(&Value::Bool(false)) {
        return Err(Failure::Local(format!(
            "No root generation is in progress. Start one by running \"{}\".",
            kind.init
        )));
    }
    let running = status.get("nonce").map_or_else(String::new, plain);
    let asks = share.is_none() && cx.can_ask;
    if asks {
        cx.complain(&format!("Operation nonce: {running}"));
    }
    let share = cx
        .secret(share, "Recovery share")
        .map_err(|error| Failure::Remote(format!("Error reading recovery share: {error}")))?;
    // Who types has just read it.
    let nonce = if asks && nonce.is_empty() {
        running
    } else {
        nonce
    };
    let body = json!({ "key": share.trim(), "nonce": nonce });
    let progress = api
        .call(Method::PUT, kind.update, Some(&body))
        .map_err(|error| error.during("Error posting recovery share"))?
        .unwrap_or_default();
    print(cx, &progress)
}

/// Vault's order.
const FIELDS: &[&str] = &[
    "nonce",
    "started",
    "progress",
    "required",
    "complete",
    "encoded_token",
    "encoded_root_token",
    "pgp_fingerprint",
    "otp",
    "otp_length",
];

fn print(cx: &mut Context<'_>, status: &Value) -> Result<(), Failure> {
    if cx.format != Format::Table {
        return secret::print_structured(cx, &Ordered::pick(status, FIELDS));
    }
    let field = |name: &str| status.get(name).map_or_else(String::new, plain);
    let mut rows = vec![
        ("Nonce", field("nonce")),
        ("Started", field("started")),
        (
            "Progress",
            format!("{}/{}", field("progress"), field("required")),
        ),
        ("Complete", field("complete")),
    ];
    let token = field("encoded_token");
    for (name, value) in [
        ("PGP Fingerprint", field("pgp_fingerprint")),
        ("Encoded Token", token.clone()),
        ("OTP", field("otp")),
    ] {
        if !value.is_empty() {
            rows.push((name, value));
        }
    }
    if token.is_empty() {
        rows.push(("OTP Length", field("otp_length")));
    }
    let rows: Vec<Vec<String>> = rows
        .into_iter()
        .map(|(name, value)| vec![name.to_owned(), value])
        .collect();
    cx.print(&columns(&rows))
}
