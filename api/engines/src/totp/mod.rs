//! `totp`: generates one-time codes for imported keys, and validates codes for keys generated here.
//!
//! Invariants
//! - Keys lie behind the HSM's layer, whatever the mount was made with.
//! - A code is right once.

#[cfg(test)]
mod tests;

use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_identity::totp::{self as codes, Algorithm, Manner};
use strongroom_kit::{
    Answer, Cx, Data, Endpoint, Endpoints, Failure, Kept, Seconds, Secret, Unsupported, delete,
    encoding, fips, list, made, names, read, write,
};

use crate::names::check_name_with_at as check_name;

const OF_RESPONSE: &str = "it is a field of the response to a read";
const VALIDATE: &[Unsupported] = &[
    Unsupported::ignored("expire_time", OF_RESPONSE),
    Unsupported::ignored("generated", OF_RESPONSE),
    Unsupported::ignored("period", OF_RESPONSE),
];

/// The table.
#[rustfmt::skip]
pub(super) fn endpoints() -> Endpoints {
    Endpoints::new("totp", "Generates and validates time-based one-time passwords (TOTP)", [
        list  ("keys",         names::<Key>, "Lists keys"),
        read  ("keys/{+name}", show,         "Reads the settings of a key, without its secret"),
        write ("keys/{+name}", make,         "Generates or imports a key, replacing any key with the same name"),
        delete("keys/{+name}", remove,       "Deletes a key"),
        read  ("code/{+name}", code,         "Generates the current code of a key"),
        write ("code/{+name}", validate,     "Validates a code; each code can be used only once").unsupported(VALIDATE),
    ] as [Endpoint; 6])
}

/// A key.
#[derive(Clone, Serialize, Deserialize)]
struct Key {
    /// In base32.
    key: Secret,
    issuer: String,
    account_name: String,
    manner: Manner,
}

impl Kept for Key {
    const FOLDER: &str = "key";
    const WRAPPED: bool = true;
}

/// Periods of which the code was used, as long as one of them could be used again. By the key's name.
#[derive(Default, Serialize, Deserialize)]
struct Used(Vec<u64>);

impl Kept for Used {
    const FOLDER: &str = "used";
}

/// Selects a key.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Named {
    /// Name of the key.
    name: String,
}

/// Settings of a TOTP key.
#[derive(Serialize, JsonSchema)]
struct View {
    /// Name of the account that the key belongs to.
    account_name: String,
    /// Hash algorithm of the codes.
    algorithm: Algorithm,
    /// Number of digits in a code: 6 or 8.
    digits: u32,
    /// Name of the service that issued the key.
    issuer: String,
    /// Time step of the codes, in seconds.
    period: u64,
}

async fn find(cx: Cx<'_>, name: &str) -> Result<Key, Failure> {
    check_name(name)?;
    let key = cx.store.get::<Key>(name).await?;
    key.ok_or_else(|| Failure::BadRequest(format!("unknown key: {name}")))
}

async fn show(cx: Cx<'_>, Named { name }: Named) -> Result<Data<View>, Failure> {
    check_name(&name)?;
    let key = cx.store.need::<Key>(&name).await?;
    Ok(Data(View {
        account_name: key.account_name,
        algorithm: key.manner.algorithm,
        digits: key.manner.digits,
        issuer: key.issuer,
        period: key.manner.period,
    }))
}

async fn remove(cx: Cx<'_>, Named { name }: Named) -> Result<(), Failure> {
    check_name(&name)?;
    cx.store.remove::<Key>(&name);
    cx.store.remove::<Used>(&name);
    Ok(())
}

/// A TOTP key to generate or import.
#[derive(Deserialize, JsonSchema)]
#[serde(default)]
struct NewKey {
    /// Name of the key.
    name: String,
    /// Generates the key. If false, the key is imported from `key` or `url`.
    generate: bool,
    /// Returns a generated key once, as `url` and `barcode`.
    exported: bool,
    /// Size of a generated key, in bytes, up to 1024.
    key_size: i64,
    /// Base32-encoded key to import.
    key: Secret,
    /// `otpauth://totp/` URL to import the key from. Its values override the corresponding fields.
    url: Secret,
    /// Name of the service that issues the key, shown in authenticator apps. Required if `generate` is true.
    issuer: String,
    /// Name of the account that the key belongs to. Required if `generate` is true.
    account_name: String,
    /// Time step: how often a new code is generated.
    period: Seconds,
    /// Hash algorithm of the codes. Some authenticator apps support only `SHA1`.
    #[schemars(extend("enum" = ["SHA1", "SHA256", "SHA512"]))]
    algorithm: String,
    /// Number of digits in a code: 6 or 8.
    digits: i64,
    /// Number of time steps before and after the current one whose codes are also accepted: 0 or 1.
    skew: i64,
    /// Width and height of the QR code in pixels, up to 2048. 0 returns no QR code.
    qr_size: i64,
}

impl Default for NewKey {
    fn default() -> Self {
        Self {
            name: String::new(),
            generate: false,
            exported: true,
            key_size: 20,
            key: Secret::default(),
            url: Secret::default(),
            issuer: String::new(),
            account_name: String::new(),
            period: Seconds(30),
            algorithm: "SHA1".to_owned(),
            digits: 6,
            skew: 1,
            qr_size: 200,
        }
    }
}

/// Largest picture, pixels a side.
const MAX_SIZE: i64 = 2048;
/// Longest key, bytes.
const MAX_KEY: i64 = 1024;

impl NewKey {
    /// Takes over what stands in `url`.
    fn read_url(&mut self) -> Result<(), Failure> {
        let url = self.url.clone();
        let url = encoding::trimmed(url.reveal());
        let decoded = |text: &str| {
            let text = text.replace('+', " ");
            percent_decode_str(&text).decode_utf8_lossy().into_owned()
        };
        let (place, query) = url.split_once('?').unwrap_or((url, ""));
        let path = place
            .split_once("://")
            .and_then(|(_, rest)| rest.split_once('/'));
        let path = percent_decode_str(path.map_or("", |(_, path)| path));
        let path = path.decode_utf8_lossy().into_owned();
        let (issuer, account) = path.split_once(':').unwrap_or(("", &path));
        account.trim_start().clone_into(&mut self.account_name);
        if !issuer.is_empty() {
            issuer.clone_into(&mut self.issuer);
        }
        let wrong = |what| {
            let text = format!("an error occurred while parsing {what} value in url");
            Failure::BadRequest(text)
        };
        for (name, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            match name {
                "secret" => self.key = decoded(value).into(),
                "issuer" if !value.is_empty() => self.issuer = decoded(value),
                "algorithm" if !value.is_empty() => self.algorithm = decoded(value),
                "period" if !value.is_empty() => {
                    self.period = Seconds(value.parse().map_err(|_| wrong("period"))?);
                }
                "digits" if !value.is_empty() => {
                    self.digits = value.parse().map_err(|_| wrong("digits"))?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn manner(&self) -> Result<Manner, Failure> {
        let digits = u32::try_from(self.digits).ok();
        let digits = digits.filter(|digits| matches!(digits, 6 | 8));
        let digits = digits.ok_or_else(|| Failure::bad("the digits value can only be 6 or 8"))?;
        let algorithm = Algorithm::of(&self.algorithm)
            .ok_or_else(|| Failure::bad("the algorithm value is not valid"))?;
        if self.period.0 == 0 {
            return Err(Failure::bad("the period value must be greater than zero"));
        }
        let skew = u64::try_from(self.skew).ok().filter(|skew| *skew <= 1);
        Ok(Manner {
            algorithm,
            digits,
            period: self.period.0,
            skew: skew.ok_or_else(|| Failure::bad("the skew value must be 0 or 1"))?,
        })
    }
}

/// The generated key, for an authenticator app.
#[derive(Serialize, JsonSchema)]
struct Made {
    /// QR code of `url`, as a base64-encoded PNG image.
    #[serde(skip_serializing_if = "Option::is_none")]
    barcode: Option<Secret>,
    /// `otpauth://totp/` URL that contains the secret key, for authenticator apps.
    url: Secret,
}

async fn make(cx: Cx<'_>, mut ask: NewKey) -> Result<Option<Data<Made>>, Failure> {
    check_name(&ask.name)?;
    let nothing = Secret::default();
    if ask.generate && ask.key != nothing {
        return Err(Failure::bad("key cannot be combined with generate=true"));
    }
    if ask.generate && ask.url != nothing {
        return Err(Failure::bad(
            "a url should not be passed if generate is true",
        ));
    }
    if ask.url != nothing {
        ask.read_url()?;
    }
    let manner = ask.manner()?;
    if ask.qr_size < 0 {
        return Err(Failure::bad("qr_size must not be negative"));
    }
    if ask.key_size <= 0 {
        return Err(Failure::bad("the key_size value must be greater than zero"));
    }
    if ask.qr_size > MAX_SIZE || ask.key_size > MAX_KEY {
        return Err(Failure::BadRequest(format!(
            "qr_size must be at most {MAX_SIZE}, and key_size at most {MAX_KEY}"
        )));
    }
    let mut shown = None;
    if ask.generate {
        for (name, value) in [("account_name", &ask.account_name), ("issuer", &ask.issuer)] {
            if value.is_empty() {
                return Err(Failure::BadRequest(format!(
                    "the {name} value is required for generated keys"
                )));
            }
        }
        let size = usize::try_from(ask.key_size).unwrap_or_default();
        let key = codes::encode(&made::bytes(size)?);
        let url = manner.url(&key, &ask.issuer, &ask.account_name);
        ask.key = Secret::from(key.to_string());
        if ask.exported {
            let size = u32::try_from(ask.qr_size).unwrap_or_default();
            let barcode = codes::barcode_of(&url, size).await?;
            shown = Some(Data(Made { barcode, url }));
        }
    }
    if ask.key == nothing {
        return Err(Failure::bad("the key value is required"));
    }
    let secret = codes::decode(ask.key.reveal());
    let secret = secret.ok_or_else(|| Failure::bad("invalid key value: illegal base32 data"))?;
    fips::check_hmac_key(secret.len())?;
    let key = Key {
        // In the canonical form: version 0.1.0 reads no other.
        key: codes::encode(&secret).into(),
        issuer: ask.issuer,
        account_name: ask.account_name,
        manner,
    };
    cx.store.put(&ask.name, &key)?;
    cx.store.remove::<Used>(&ask.name);
    Ok(shown)
}

fn malformed() -> Failure {
    Failure::Internal("a stored TOTP key is malformed".to_owned())
}

/// The current TOTP code.
#[derive(Serialize, JsonSchema)]
struct Code {
    /// The current code.
    code: Secret,
    /// End of the code's time step, in seconds since the Unix epoch.
    expire_time: u64,
    /// Time at which the code was generated, in seconds since the Unix epoch.
    generated: u64,
    /// Time step of the codes, such as `30s`.
    period: String,
}

async fn code(cx: Cx<'_>, Named { name }: Named) -> Result<Data<Code>, Failure> {
    let key = find(cx, &name).await?;
    let secret = codes::decode(key.key.reveal()).ok_or_else(malformed)?;
    let (manner, now) = (key.manner, cx.now());
    let step = manner.step(now);
    Ok(Data(Code {
        code: Secret::from(manner.code(&secret, step).to_string()),
        expire_time: (step + 1).saturating_mul(manner.period),
        generated: now,
        period: strongroom_kit::duration::go(std::time::Duration::from_secs(manner.period)),
    }))
}

/// A TOTP code to validate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Shown {
    /// Name of the key.
    name: String,
    /// Code to validate.
    code: Secret,
}

#[derive(Serialize, JsonSchema)]
struct Verdict {
    /// Whether the code is valid.
    valid: bool,
}

async fn validate(cx: Cx<'_>, ask: Shown) -> Result<Answer, Failure> {
    let code = encoding::trimmed(ask.code.reveal());
    if code.is_empty() {
        return Err(Failure::bad("the code value is required"));
    }
    let key = find(cx, &ask.name).await?;
    let manner = key.manner;
    if Ok(code.len()) != usize::try_from(manner.digits) {
        return Err(Failure::bad("invalid number of digits for the code"));
    }
    let secret = codes::decode(key.key.reveal()).ok_or_else(malformed)?;
    let Some(step) = manner.find(&secret, code, cx.now()) else {
        return Answer::of(&Verdict { valid: false });
    };
    let Used(mut used) = cx.store.get::<Used>(&ask.name).await?.unwrap_or_default();
    if used.contains(&step) {
        return Err(Failure::bad(
            "code already used; wait until the next time period",
        ));
    }
    // What is older than that cannot come again.
    let oldest = manner.step(cx.now()).saturating_sub(manner.skew);
    used.retain(|step| *step >= oldest);
    used.push(step);
    cx.store.put(&ask.name, &Used(used))?;
    Answer::of(&Verdict { valid: true })
}
