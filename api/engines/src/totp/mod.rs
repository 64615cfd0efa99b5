//! The TOTP secrets engine: generates and validates time-based one-time codes (RFC 6238), with keys
//! that it has generated or imported.
//!
//! Invariants
//! - Keys are seal-wrapped regardless of the mount's options, unless `disable_sealwrap` suspends
//!   seal wrap.
//! - A code is accepted only once. Writing or deleting a key clears the record of its used codes.

#[cfg(test)]
mod tests;

use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_identity::totp::{self, TotpAlgorithm, TotpParameters};
use strongroom_kit::{
    Cx, Data, Endpoint, Endpoints, Failure, Response, Seconds, Secret, StoredRecord,
    UnsupportedField, delete, encoding, fips, list, list_records, random, read, write,
};

use crate::names::check_name_allowing_at_sign;

const RESPONSE_ONLY_REASON: &str = "it is a field of the response to a read";
const VALIDATE_IGNORED_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::ignored("expire_time", RESPONSE_ONLY_REASON),
    UnsupportedField::ignored("generated", RESPONSE_ONLY_REASON),
    UnsupportedField::ignored("period", RESPONSE_ONLY_REASON),
];

#[rustfmt::skip]
pub(super) fn endpoints() -> Endpoints {
    Endpoints::new("totp", "Generates and validates time-based one-time passwords (TOTP)", [
        list  ("keys",         list_records::<TotpKey>, "Lists keys"),
        read  ("keys/{+name}", read_key,                "Reads the settings of a key, without its secret"),
        write ("keys/{+name}", create_key,              "Generates or imports a key, replacing any key with the same name"),
        delete("keys/{+name}", delete_key,              "Deletes a key"),
        read  ("code/{+name}", generate_code,           "Generates the current code of a key"),
        write ("code/{+name}", validate_code,           "Validates a code; each code can be used only once").unsupported(VALIDATE_IGNORED_FIELDS),
    ] as [Endpoint; 6])
}

/// A stored TOTP key.
#[derive(Clone, Serialize, Deserialize)]
struct TotpKey {
    /// The shared secret, in base32.
    key: Secret,
    issuer: String,
    account_name: String,
    /// The algorithm, digits, period and skew of the codes.
    #[serde(rename = "manner")]
    parameters: TotpParameters,
}

impl StoredRecord for TotpKey {
    const FOLDER: &str = "key";
    const WRAPPED: bool = true;
}

/// The time steps whose codes were used, kept for as long as those codes could be replayed. Stored
/// under the key's name.
#[derive(Default, Serialize, Deserialize)]
struct TotpUsedSteps(Vec<u64>);

impl StoredRecord for TotpUsedSteps {
    const FOLDER: &str = "used";
}

/// Selects a key.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct TotpKeyPath {
    /// Name of the key.
    name: String,
}

/// Settings of a TOTP key.
#[derive(Serialize, JsonSchema)]
struct TotpKeyResponse {
    /// Name of the account that the key belongs to.
    account_name: String,
    /// Hash algorithm of the codes.
    algorithm: TotpAlgorithm,
    /// Number of digits in a code: 6 or 8.
    digits: u32,
    /// Name of the service that issued the key.
    issuer: String,
    /// Time step of the codes, in seconds.
    period: u64,
}

async fn load_key(cx: Cx<'_>, name: &str) -> Result<TotpKey, Failure> {
    check_name_allowing_at_sign(name)?;
    let key = cx.store.get::<TotpKey>(name).await?;
    key.ok_or_else(|| Failure::BadRequest(format!("unknown key: {name}")))
}

async fn read_key(
    cx: Cx<'_>,
    TotpKeyPath { name }: TotpKeyPath,
) -> Result<Data<TotpKeyResponse>, Failure> {
    check_name_allowing_at_sign(&name)?;
    let key = cx.store.get_or_not_found::<TotpKey>(&name).await?;
    Ok(Data(TotpKeyResponse {
        account_name: key.account_name,
        algorithm: key.parameters.algorithm,
        digits: key.parameters.digits,
        issuer: key.issuer,
        period: key.parameters.period,
    }))
}

async fn delete_key(cx: Cx<'_>, TotpKeyPath { name }: TotpKeyPath) -> Result<(), Failure> {
    check_name_allowing_at_sign(&name)?;
    cx.store.remove::<TotpKey>(&name);
    cx.store.remove::<TotpUsedSteps>(&name);
    Ok(())
}

/// A TOTP key to generate or import.
#[derive(Deserialize, JsonSchema)]
#[serde(default)]
struct CreateTotpKeyRequest {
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
    /// Name of the service that issues the key, shown in authenticator apps. Required if `generate`
    /// is true.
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

impl Default for CreateTotpKeyRequest {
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

/// Maximum width and height of a QR code.
const MAX_QR_SIZE_PIXELS: i64 = 2048;
/// Maximum size of a generated key.
const MAX_KEY_BYTES: i64 = 1024;

impl CreateTotpKeyRequest {
    /// Overrides the request's fields with the values in its `otpauth://` URL.
    fn apply_url(&mut self) -> Result<(), Failure> {
        let url = self.url.clone();
        let url = encoding::trimmed(url.reveal());
        let decode = |text: &str| {
            let text = text.replace('+', " ");
            percent_decode_str(&text).decode_utf8_lossy().into_owned()
        };
        let (base_url, query) = url.split_once('?').unwrap_or((url, ""));

        // The path is the label: `account` or `issuer:account`.
        let host_and_path = base_url
            .split_once("://")
            .and_then(|(_, rest)| rest.split_once('/'));
        let encoded_label = host_and_path.map_or("", |(_, path)| path);
        let label = percent_decode_str(encoded_label)
            .decode_utf8_lossy()
            .into_owned();
        let (issuer, account) = label.split_once(':').unwrap_or(("", &label));
        account.trim_start().clone_into(&mut self.account_name);
        if !issuer.is_empty() {
            issuer.clone_into(&mut self.issuer);
        }

        let parse_error = |parameter| {
            let text = format!("an error occurred while parsing {parameter} value in url");
            Failure::BadRequest(text)
        };
        for (name, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            match name {
                "secret" => self.key = decode(value).into(),
                "issuer" if !value.is_empty() => self.issuer = decode(value),
                "algorithm" if !value.is_empty() => self.algorithm = decode(value),
                "period" if !value.is_empty() => {
                    self.period = Seconds(value.parse().map_err(|_| parse_error("period"))?);
                }
                "digits" if !value.is_empty() => {
                    self.digits = value.parse().map_err(|_| parse_error("digits"))?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn code_settings(&self) -> Result<TotpParameters, Failure> {
        let Ok(digits @ (6 | 8)) = u32::try_from(self.digits) else {
            return Err(Failure::bad_request("the digits value can only be 6 or 8"));
        };
        let algorithm = TotpAlgorithm::from_name(&self.algorithm)
            .ok_or_else(|| Failure::bad_request("the algorithm value is not valid"))?;
        if self.period.0 == 0 {
            return Err(Failure::bad_request(
                "the period value must be greater than zero",
            ));
        }
        let skew = u64::try_from(self.skew).ok().filter(|skew| *skew <= 1);
        Ok(TotpParameters {
            algorithm,
            digits,
            period: self.period.0,
            skew: skew.ok_or_else(|| Failure::bad_request("the skew value must be 0 or 1"))?,
        })
    }
}

/// The generated key, for an authenticator app.
#[derive(Serialize, JsonSchema)]
struct CreateTotpKeyResponse {
    /// QR code of `url`, as a base64-encoded PNG image.
    #[serde(skip_serializing_if = "Option::is_none")]
    barcode: Option<Secret>,
    /// `otpauth://totp/` URL that contains the secret key, for authenticator apps.
    url: Secret,
}

async fn create_key(
    cx: Cx<'_>,
    mut params: CreateTotpKeyRequest,
) -> Result<Option<Data<CreateTotpKeyResponse>>, Failure> {
    check_name_allowing_at_sign(&params.name)?;
    let empty = Secret::default();
    if params.generate && params.key != empty {
        return Err(Failure::bad_request(
            "key cannot be combined with generate=true",
        ));
    }
    if params.generate && params.url != empty {
        return Err(Failure::bad_request(
            "a url should not be passed if generate is true",
        ));
    }

    if params.url != empty {
        params.apply_url()?;
    }
    let code_settings = params.code_settings()?;
    if params.qr_size < 0 {
        return Err(Failure::bad_request("qr_size must not be negative"));
    }
    if params.key_size <= 0 {
        return Err(Failure::bad_request(
            "the key_size value must be greater than zero",
        ));
    }
    if params.qr_size > MAX_QR_SIZE_PIXELS || params.key_size > MAX_KEY_BYTES {
        return Err(Failure::BadRequest(format!(
            "qr_size must be at most {MAX_QR_SIZE_PIXELS}, and key_size at most {MAX_KEY_BYTES}"
        )));
    }

    let mut response = None;
    if params.generate {
        for (name, value) in [
            ("account_name", &params.account_name),
            ("issuer", &params.issuer),
        ] {
            if value.is_empty() {
                return Err(Failure::BadRequest(format!(
                    "the {name} value is required for generated keys"
                )));
            }
        }

        let size = usize::try_from(params.key_size).unwrap_or_default();
        let key = totp::encode(&random::bytes(size)?);
        let url = code_settings.url(&key, &params.issuer, &params.account_name);
        params.key = Secret::from(key.to_string());
        if params.exported {
            let size = u32::try_from(params.qr_size).unwrap_or_default();
            let barcode = totp::barcode_on_cpu_pool(&url, size).await?;
            response = Some(Data(CreateTotpKeyResponse { barcode, url }));
        }
    }

    if params.key == empty {
        return Err(Failure::bad_request("the key value is required"));
    }
    let secret = totp::decode(params.key.reveal());
    let secret =
        secret.ok_or_else(|| Failure::bad_request("invalid key value: illegal base32 data"))?;
    fips::check_hmac_key(secret.len())?;

    let key = TotpKey {
        // Store the canonical encoding, because version 0.1.0 reads no other.
        key: totp::encode(&secret).into(),
        issuer: params.issuer,
        account_name: params.account_name,
        parameters: code_settings,
    };
    cx.store.put(&params.name, &key)?;
    cx.store.remove::<TotpUsedSteps>(&params.name);
    Ok(response)
}

fn malformed_key_error() -> Failure {
    Failure::Internal("a stored TOTP key is malformed".to_owned())
}

/// The current TOTP code.
#[derive(Serialize, JsonSchema)]
struct TotpCodeResponse {
    /// The current code.
    code: Secret,
    /// End of the code's time step, in seconds since the Unix epoch.
    expire_time: u64,
    /// Time at which the code was generated, in seconds since the Unix epoch.
    generated: u64,
    /// Time step of the codes, such as `30s`.
    period: String,
}

async fn generate_code(
    cx: Cx<'_>,
    TotpKeyPath { name }: TotpKeyPath,
) -> Result<Data<TotpCodeResponse>, Failure> {
    let key = load_key(cx, &name).await?;
    let secret = totp::decode(key.key.reveal()).ok_or_else(malformed_key_error)?;
    let code_settings = key.parameters;
    let now = cx.now();
    let step = code_settings.time_step(now);
    Ok(Data(TotpCodeResponse {
        code: Secret::from(code_settings.code(&secret, step).to_string()),
        expire_time: (step + 1).saturating_mul(code_settings.period),
        generated: now,
        period: strongroom_kit::duration::format_go(std::time::Duration::from_secs(
            code_settings.period,
        )),
    }))
}

/// A TOTP code to validate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ValidateTotpCodeRequest {
    /// Name of the key.
    name: String,
    /// Code to validate.
    code: Secret,
}

#[derive(Serialize, JsonSchema)]
struct ValidateTotpCodeResponse {
    /// Whether the code is valid.
    valid: bool,
}

async fn validate_code(cx: Cx<'_>, params: ValidateTotpCodeRequest) -> Result<Response, Failure> {
    let code = encoding::trimmed(params.code.reveal());
    if code.is_empty() {
        return Err(Failure::bad_request("the code value is required"));
    }
    let key = load_key(cx, &params.name).await?;
    let code_settings = key.parameters;
    if Ok(code.len()) != usize::try_from(code_settings.digits) {
        return Err(Failure::bad_request(
            "invalid number of digits for the code",
        ));
    }

    let secret = totp::decode(key.key.reveal()).ok_or_else(malformed_key_error)?;
    let Some(step) = code_settings.find_matching_step(&secret, code, cx.now()) else {
        return Response::from_data(&ValidateTotpCodeResponse { valid: false });
    };

    let TotpUsedSteps(mut used_steps) = cx
        .store
        .get::<TotpUsedSteps>(&params.name)
        .await?
        .unwrap_or_default();
    if used_steps.contains(&step) {
        return Err(Failure::bad_request(
            "code already used; wait until the next time period",
        ));
    }

    // Codes of older time steps are no longer accepted, so their use need not stay recorded.
    let oldest = code_settings
        .time_step(cx.now())
        .saturating_sub(code_settings.skew);
    used_steps.retain(|step| *step >= oldest);
    used_steps.push(step);
    cx.store.put(&params.name, &TotpUsedSteps(used_steps))?;
    Response::from_data(&ValidateTotpCodeResponse { valid: true })
}
