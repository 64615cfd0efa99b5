//! Time-based one-time passwords (RFC 6238), and the URLs and QR codes that set up authenticator
//! apps.

use std::sync::LazyLock;

use aws_lc_rs::{constant_time, hmac};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use data_encoding::{BASE32_NOPAD, Encoding};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use qrcode::{Color, QrCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Secret, cpu_pool::run_on_cpu_pool, encoding};
use zeroize::Zeroizing;

/// Hash algorithm of TOTP codes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TotpAlgorithm {
    /// Supported by all authenticator apps.
    #[default]
    #[serde(rename = "SHA1")]
    Sha1,
    #[serde(rename = "SHA256")]
    Sha256,
    #[serde(rename = "SHA512")]
    Sha512,
}

impl TotpAlgorithm {
    const ALL: [(&'static str, Self); 3] = [
        ("SHA1", Self::Sha1),
        ("SHA256", Self::Sha256),
        ("SHA512", Self::Sha512),
    ];

    pub fn from_name(name: &str) -> Option<Self> {
        let entry = Self::ALL.iter().find(|(candidate, _)| *candidate == name);
        entry.map(|(_, algorithm)| *algorithm)
    }

    fn name(self) -> &'static str {
        let entry = Self::ALL.iter().find(|(_, candidate)| *candidate == self);
        entry.map_or("", |(name, _)| name)
    }

    fn hmac(self) -> hmac::Algorithm {
        match self {
            Self::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }
}

/// The parameters of RFC 6238.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TotpParameters {
    pub algorithm: TotpAlgorithm,
    /// 6 or 8.
    pub digits: u32,
    /// The time step, in seconds. Never 0.
    pub period: u64,
    /// The number of time steps before and after the current one whose codes are accepted: 0 or 1.
    pub skew: u64,
}

/// Base32 that ignores the unused bits of the last character. Many services generate a key as
/// random characters, so these bits are not zero.
static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = BASE32_NOPAD.specification();
    specification.check_trailing_bits = false;
    specification.encoding().unwrap_or(BASE32_NOPAD)
});

/// Decodes a base32 key, ignoring case and padding. Returns `None` if it is malformed or empty.
pub fn decode(key: &str) -> Option<Zeroizing<Vec<u8>>> {
    let key = Zeroizing::new(
        encoding::trimmed(key)
            .trim_end_matches('=')
            .to_ascii_uppercase(),
    );
    let bytes = BASE32.decode(key.as_bytes()).ok()?;
    Some(Zeroizing::new(bytes)).filter(|bytes| !bytes.is_empty())
}

/// Encodes a key as base32 without padding, as authenticator apps expect.
pub fn encode(key: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(BASE32_NOPAD.encode(key))
}

impl TotpParameters {
    /// The number of the time step that contains `now`, which is in seconds since the Unix epoch.
    pub fn time_step(&self, now: u64) -> u64 {
        now / self.period.max(1)
    }

    /// Computes the code for a time step.
    pub fn code(&self, key: &[u8], step: u64) -> Zeroizing<String> {
        let key = hmac::Key::new(self.algorithm.hmac(), key);
        let mac = hmac::sign(&key, &step.to_be_bytes());
        // RFC 4226, 5.3 (dynamic truncation): the last four bits are the offset of the number.
        let mac = mac.as_ref();
        let offset = usize::from(mac.last().copied().unwrap_or_default() & 0xf);
        let bytes = mac
            .get(offset..offset + 4)
            .and_then(|bytes| bytes.try_into().ok());
        let number = u32::from_be_bytes(bytes.unwrap_or_default()) & 0x7fff_ffff;
        let width = usize::try_from(self.digits).unwrap_or_default();
        let number = number % 10_u32.saturating_pow(self.digits);
        Zeroizing::new(format!("{number:0width$}"))
    }

    /// The time step within `skew` of `now` for which `code` is valid, if there is one.
    pub fn find_matching_step(&self, key: &[u8], code: &str, now: u64) -> Option<u64> {
        let step = self.time_step(now);
        let mut steps = step.saturating_sub(self.skew)..=step.saturating_add(self.skew);
        steps.find(|step| {
            let expected = self.code(key, *step);
            constant_time::verify_slices_are_equal(expected.as_bytes(), code.as_bytes()).is_ok()
        })
    }

    /// The `otpauth://` URL that sets up an authenticator app. It contains the key.
    pub fn url(&self, key: &str, issuer: &str, account: &str) -> Secret {
        let encode_component = |text| utf8_percent_encode(text, URL_ENCODE_SET);
        Secret::from(format!(
            "otpauth://totp/{}:{}?algorithm={}&digits={}&issuer={}&period={}&secret={key}",
            encode_component(issuer),
            encode_component(account),
            self.algorithm.name(),
            self.digits,
            encode_component(issuer),
            self.period,
        ))
    }
}

const URL_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'@');

/// The width of the white border around a QR code, in modules.
const QUIET_ZONE_MODULES: usize = 4;

/// The QR code of `url`, drawn in the CPU pool; none if `size` is 0.
pub async fn barcode_on_cpu_pool(url: &Secret, size: u32) -> Result<Option<Secret>, Failure> {
    if size == 0 {
        return Ok(None);
    }
    let url = url.clone();
    run_on_cpu_pool(move || barcode(url.reveal(), size))
        .await?
        .map(Some)
}

/// Renders `text` as a QR code: a PNG image of `size` by `size` pixels, in base64.
pub fn barcode(text: &str, size: u32) -> Result<Secret, Failure> {
    let failed = |_| Failure::Internal("failed to generate a QR code".to_owned());
    let code = QrCode::new(text)
        .map_err(|_| Failure::bad_request("the otpauth URL is too long for a QR code"))?;

    let modules = code.width();
    let pixels = usize::try_from(size).unwrap_or_default();
    let scale = match pixels / (modules + 2 * QUIET_ZONE_MODULES) {
        0 => pixels / modules,
        scale => scale,
    };
    if scale == 0 {
        return Err(Failure::BadRequest(format!(
            "qr_size is too small: this QR code needs {modules}x{modules} pixels"
        )));
    }

    let colors = code.to_colors();
    let padding = (pixels - modules * scale) / 2;
    let module = |pixel: usize| {
        let index = pixel.checked_sub(padding)? / scale;
        (index < modules).then_some(index)
    };
    let is_dark = |x, y| {
        let index = module(y).zip(module(x)).map(|(y, x)| y * modules + x);
        index.and_then(|index| colors.get(index)) == Some(&Color::Dark)
    };

    // One bit for each pixel, row by row. A set bit is white.
    let mut image = Vec::with_capacity(pixels * pixels.div_ceil(8));
    for y in 0..pixels {
        for byte in 0..pixels.div_ceil(8) {
            let bits = (0..8).map(|bit| u8::from(!is_dark(byte * 8 + bit, y)) << (7 - bit));
            image.push(bits.sum());
        }
    }

    let mut file = Vec::new();
    let mut encoder = png::Encoder::new(&mut file, size, size);
    encoder.set_color(png::ColorType::Grayscale);
    encoder.set_depth(png::BitDepth::One);
    let mut writer = encoder.write_header().map_err(failed)?;
    writer.write_image_data(&image).map_err(failed)?;
    writer.finish().map_err(failed)?;
    Ok(Secret::from(BASE64_STANDARD.encode(&file)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 6238, appendix B.
    #[test]
    fn codes_match_the_rfc_test_vectors() {
        let seed = |len| {
            b"1234567890"
                .iter()
                .copied()
                .cycle()
                .take(len)
                .collect::<Vec<_>>()
        };
        for (time, sha1, sha256, sha512) in [
            (59, "94287082", "46119246", "90693936"),
            (1_111_111_109, "07081804", "68084774", "25091201"),
            (1_111_111_111, "14050471", "67062674", "99943326"),
            (1_234_567_890, "89005924", "91819424", "93441116"),
            (2_000_000_000, "69279037", "90698825", "38618901"),
            (20_000_000_000, "65353130", "77737706", "47863826"),
        ] {
            for (algorithm, len, want) in [
                (TotpAlgorithm::Sha1, 20, sha1),
                (TotpAlgorithm::Sha256, 32, sha256),
                (TotpAlgorithm::Sha512, 64, sha512),
            ] {
                let parameters = TotpParameters {
                    algorithm,
                    digits: 8,
                    period: 30,
                    skew: 1,
                };
                let step = parameters.time_step(time);
                assert_eq!(*parameters.code(&seed(len), step), want);
                for (delay_secs, is_accepted) in [(0, true), (30, true), (60, false)] {
                    let expected_step = is_accepted.then_some(step);
                    assert_eq!(
                        parameters.find_matching_step(&seed(len), want, time + delay_secs),
                        expected_step
                    );
                }
            }
        }
    }
}
