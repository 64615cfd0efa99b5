//! Random bytes and hashes, for scripts that have nothing better at hand: ready handlers for `sys/tools` and transit.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha224, Sha256, Sha384, Sha512};
use sha3::{Sha3_224, Sha3_256, Sha3_384, Sha3_512};

use super::{Answer, Cx, Data, Failure, Secret, encoding, made};

/// Bytes, if nobody says how many.
const USUAL: i64 = 32;
/// Most bytes at a time.
const MOST: i64 = 128 << 10;

/// Which bytes.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Wanted {
    /// How many; 32 if nobody says.
    bytes: Option<i64>,
    /// The same, in the path; or the source.
    urlbytes: String,
    /// `platform`, `seal` or `all`: all of them give the system's, mixed with the HSM's if there is entropy augmentation.
    source: String,
    /// `base64`, which is usual, or `hex`.
    format: String,
}

#[derive(Serialize, JsonSchema)]
struct Random {
    random_bytes: Secret,
}

/// Makes some.
pub async fn random(_: Cx<'_, impl Sync>, wanted: Wanted) -> Result<Answer, Failure> {
    let is_source = |text: &str| matches!(text, "platform" | "seal" | "all");
    let (source, count) = if wanted.source.is_empty() && is_source(&wanted.urlbytes) {
        (wanted.urlbytes.as_str(), "")
    } else {
        (wanted.source.as_str(), wanted.urlbytes.as_str())
    };
    if !(source.is_empty() || is_source(source)) {
        return Err(Failure::BadRequest(format!(
            "unsupported entropy source {source:?}; must be \"platform\" or \"seal\", or \"all\""
        )));
    }
    let count = match count {
        "" => wanted.bytes.unwrap_or(USUAL),
        count => count
            .parse()
            .map_err(|_| Failure::bad("error parsing url-set byte count: it is no number"))?,
    };
    if count < 1 {
        return Err(Failure::bad("'bytes' cannot be less than 1"));
    }
    let count = usize::try_from(count).ok().filter(|_| count <= MOST);
    let count =
        count.ok_or_else(|| Failure::BadRequest(format!("'bytes' should be less than {MOST}")))?;
    let bytes = made::bytes(count)?;
    let format = match wanted.format.as_str() {
        "" => "base64",
        format => format,
    };
    let random_bytes = encoded(&bytes, format)?.into();
    let answer = Answer::of(&Random { random_bytes })?;
    Ok(if source == "seal" && !made::is_augmented() {
        answer.warn("no seal/entropy augmentation available, using platform entropy source")
    } else {
        answer
    })
}

fn encoded(bytes: &[u8], format: &str) -> Result<String, Failure> {
    match format {
        "hex" => Ok(hex::encode(bytes)),
        "base64" => Ok(BASE64.encode(bytes)),
        _ => Err(Failure::BadRequest(format!(
            "unsupported encoding format {format:?}; must be \"hex\" or \"base64\""
        ))),
    }
}

/// What is to be hashed, and how.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ToHash {
    /// The bytes, in base64.
    input: Secret,
    /// `sha2-224` to `sha2-512`, `sha3-224` to `sha3-512`; `sha2-256` if nobody says.
    algorithm: String,
    /// The same, in the path.
    urlalgorithm: String,
    /// `hex`, which is usual, or `base64`.
    format: String,
}

/// A hash.
#[derive(Serialize, JsonSchema)]
pub struct Hash {
    sum: String,
}

/// Hashes something.
pub async fn hash(_: Cx<'_, impl Sync>, asked: ToHash) -> Result<Data<Hash>, Failure> {
    let named = [&asked.urlalgorithm, &asked.algorithm];
    let algorithm = named.into_iter().find(|name| !name.is_empty());
    let algorithm = algorithm.map_or("sha2-256", String::as_str);
    let input = encoding::base64(asked.input.reveal());
    let input = input.map_err(|_| Failure::bad("unable to decode input as base64"))?;
    let sum = digest(algorithm, &input);
    let sum =
        sum.ok_or_else(|| Failure::BadRequest(format!("unsupported algorithm {algorithm}")))?;
    let format = match asked.format.as_str() {
        "" => "hex",
        format => format,
    };
    Ok(Data(Hash {
        sum: encoded(&sum, format)?,
    }))
}

/// The hash of `input` by an algorithm of the names above; `None`: there is no such.
#[must_use]
pub fn digest(algorithm: &str, input: &[u8]) -> Option<Vec<u8>> {
    Some(match algorithm {
        "sha2-224" => Sha224::digest(input).to_vec(),
        "sha2-256" => Sha256::digest(input).to_vec(),
        "sha2-384" => Sha384::digest(input).to_vec(),
        "sha2-512" => Sha512::digest(input).to_vec(),
        "sha3-224" => Sha3_224::digest(input).to_vec(),
        "sha3-256" => Sha3_256::digest(input).to_vec(),
        "sha3-384" => Sha3_384::digest(input).to_vec(),
        "sha3-512" => Sha3_512::digest(input).to_vec(),
        _ => return None,
    })
}
