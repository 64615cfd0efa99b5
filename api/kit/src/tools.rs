//! The handlers for random bytes and hashes, which `sys/tools` and transit share.

mod drbg;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Cx, Data, Failure, Response, Secret,
    cpu_pool::{MAX_INLINE_BYTES, run_on_cpu_pool_if},
    crypto, encoding, random,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::tools::*;

/// The number of bytes if the request gives none.
const DEFAULT_RANDOM_BYTES: i64 = 32;
/// The maximum number of bytes per request.
const MAX_RANDOM_BYTES: i64 = 10 << 20;

/// Parameters for generating random bytes.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct GenerateRandomRequest {
    /// Number of bytes to generate, from 1 to 10485760.
    #[schemars(extend("default" = DEFAULT_RANDOM_BYTES))]
    bytes: Option<i64>,
    /// Number of bytes to generate, or the entropy source, given in the path. A number overrides
    /// `bytes`.
    urlbytes: String,
    /// Entropy source. Every source returns the operating system's random bytes, mixed with the
    /// HSM's if entropy augmentation is enabled.
    #[schemars(extend("enum" = ["platform", "seal", "all"], "default" = "platform"))]
    source: String,
    /// If set, the source seeds an HMAC-DRBG, which generates the bytes. `auto` and `hmacdrbg` are
    /// equivalent.
    #[schemars(extend("enum" = ["auto", "hmacdrbg"]))]
    drbg: String,
    /// Encoding of the returned bytes.
    #[schemars(extend("enum" = ["base64", "hex"], "default" = "base64"))]
    format: String,
}

#[derive(Serialize, JsonSchema)]
struct GenerateRandomResponse {
    /// The random bytes, in the requested encoding.
    random_bytes: Secret,
}

/// Generates random bytes.
pub async fn random(
    _: Cx<'_, impl Sync>,
    params: GenerateRandomRequest,
) -> Result<Response, Failure> {
    // The path parameter `urlbytes` is either the entropy source or the byte count.
    let is_source = |text: &str| matches!(text, "platform" | "seal" | "all");
    let (source, count_in_path) = if params.source.is_empty() && is_source(&params.urlbytes) {
        (params.urlbytes.as_str(), "")
    } else {
        (params.source.as_str(), params.urlbytes.as_str())
    };
    if !(source.is_empty() || is_source(source)) {
        return Err(Failure::BadRequest(format!(
            "unsupported entropy source {source:?}; use platform, seal or all"
        )));
    }

    let requested = match count_in_path {
        "" => params.bytes.unwrap_or(DEFAULT_RANDOM_BYTES),
        text => text
            .parse()
            .map_err(|_| Failure::bad_request("error parsing url-set byte count: not a number"))?,
    };
    if requested < 1 {
        return Err(Failure::bad_request("'bytes' cannot be less than 1"));
    }
    let count = match usize::try_from(requested) {
        Ok(count) if requested <= MAX_RANDOM_BYTES => count,
        Ok(_) | Err(_) => {
            return Err(Failure::BadRequest(format!(
                "'bytes' should be less than {MAX_RANDOM_BYTES}"
            )));
        }
    };

    let uses_drbg = matches!(params.drbg.as_str(), "auto" | "hmacdrbg");
    let format = params.format;
    let generate = move || {
        let bytes = if uses_drbg {
            drbg::generate(&random::bytes(drbg::SEED_LEN)?, count)
        } else {
            random::bytes(count)?
        };
        let format = if format.is_empty() { "base64" } else { &format };
        let random_bytes = encode_bytes(&bytes, format)?.into();
        Response::from_data(&GenerateRandomResponse { random_bytes })
    };
    let mut response = run_on_cpu_pool_if(count > MAX_INLINE_BYTES, generate).await??;

    // An unknown `drbg` value causes only a warning, because version 0.1.0 accepted any value.
    if !uses_drbg && !params.drbg.is_empty() {
        response = response.with_warning("drbg is ignored: it must be \"auto\" or \"hmacdrbg\"");
    }
    if source == "seal" && !random::is_augmented() {
        response = response
            .with_warning("no seal/entropy augmentation available, using platform entropy source");
    }
    Ok(response)
}

fn encode_bytes(bytes: &[u8], format: &str) -> Result<String, Failure> {
    match format {
        "hex" => Ok(hex::encode(bytes)),
        "base64" => Ok(BASE64.encode(bytes)),
        _ => Err(Failure::BadRequest(format!(
            "unsupported encoding format {format:?}; must be \"hex\" or \"base64\""
        ))),
    }
}

/// Parameters for hashing data.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HashDataRequest {
    /// The data to hash, base64-encoded.
    input: Secret,
    /// Hash algorithm.
    #[schemars(extend("enum" = ["sha2-224", "sha2-256", "sha2-384", "sha2-512", "sha3-224", "sha3-256", "sha3-384", "sha3-512"], "default" = "sha2-256"))]
    algorithm: String,
    /// Hash algorithm, given in the path. Overrides `algorithm`.
    urlalgorithm: String,
    /// Encoding of the returned hash.
    #[schemars(extend("enum" = ["hex", "base64"], "default" = "hex"))]
    format: String,
}

/// The hash of the input.
#[derive(Serialize, JsonSchema)]
pub struct HashDataResponse {
    /// The hash, in the requested encoding.
    sum: String,
}

/// Hashes the request's input.
pub async fn hash(
    _: Cx<'_, impl Sync>,
    params: HashDataRequest,
) -> Result<Data<HashDataResponse>, Failure> {
    let is_large = params.input.reveal().len() > MAX_INLINE_BYTES;
    run_on_cpu_pool_if(is_large, move || compute_hash(&params))
        .await?
        .map(Data)
}

fn compute_hash(params: &HashDataRequest) -> Result<HashDataResponse, Failure> {
    let candidates = [&params.urlalgorithm, &params.algorithm];
    let algorithm = candidates.into_iter().find(|name| !name.is_empty());
    let algorithm = algorithm.map_or("sha2-256", String::as_str);
    let input = encoding::base64(params.input.reveal());
    let input = input.map_err(|_| Failure::bad_request("unable to decode input as base64"))?;
    let sum = digest(algorithm, &input);
    let sum =
        sum.ok_or_else(|| Failure::BadRequest(format!("unsupported algorithm {algorithm}")))?;
    let format = match params.format.as_str() {
        "" => "hex",
        format => format,
    };
    Ok(HashDataResponse {
        sum: encode_bytes(&sum, format)?,
    })
}

/// Hashes `input`. `algorithm` is Vault's name, such as `sha2-256`. Returns `None` for an unknown
/// name.
#[must_use]
pub fn digest(algorithm: &str, input: &[u8]) -> Option<Vec<u8>> {
    crypto::digest(algorithm, input)
}
