//! Verifies the instance identity document of a login.

use aws_lc_rs::digest::SHA256;
use serde::Deserialize;
use strongroom_kit::{Cx, Failure, Text, encoding};

use super::{
    certificates::{self, Verifier},
    pkcs7,
};
use crate::{aws::login_request::Login, check::require};

/// Of each field, in bytes. AWS's take under 2 KiB.
const MAX_FIELD: usize = 16 << 10;
const UNTRUSTED: &str = "failed to verify the signature of the instance identity document; if AWS's certificate for the region is not \
                         built in, add it at config/certificate";

/// What AWS has signed about an instance.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Document {
    pub(super) account_id: String,
    pub(super) image_id: String,
    pub(super) instance_id: String,
    /// When the instance was last started, in RFC 3339.
    pub(super) pending_time: String,
    pub(super) region: String,
}

fn base64_field(field: &str, text: &str) -> Result<Text, Failure> {
    require(
        text.len() <= MAX_FIELD,
        &format!("{field} is longer than {MAX_FIELD} bytes"),
    )?;
    // A shell turns the line breaks of an unquoted signature into spaces.
    encoding::base64(&text.replace(' ', ""))
        .map_err(|error| Failure::BadRequest(format!("failed to base64 decode {field}: {error}")))
}

pub(super) async fn verified(cx: Cx<'_>, login: &Login) -> Result<Document, Failure> {
    let fields = (
        login.pkcs7.reveal(),
        login.identity.as_str(),
        login.signature.reveal(),
    );
    let content = match fields {
        ("", "", _) | ("", _, "") => {
            return Err(Failure::bad(
                "identity and signature must be supplied together",
            ));
        }
        ("", identity, signature) => {
            let identity = base64_field("identity", identity)?;
            let signature = base64_field("signature", signature)?;
            let has_signed = |key: &Verifier| key.verifies(&SHA256, &identity, &signature);
            require(
                certificates::any(cx, "identity", has_signed).await?,
                UNTRUSTED,
            )?;
            identity.to_vec()
        }
        (message, "", "") => {
            let message = pkcs7::parse(&base64_field("pkcs7", message)?).ok_or_else(|| {
                Failure::bad("the PKCS#7 signature is malformed, or does not match its content")
            })?;
            let has_signed = |key: &Verifier| {
                key.serial_number == message.serial_number
                    && key.verifies(message.digest, &message.signed, &message.signature)
            };
            require(certificates::any(cx, "pkcs7", has_signed).await?, UNTRUSTED)?;
            message.content
        }
        _ => {
            return Err(Failure::bad(
                "supply either pkcs7, or identity and signature, but not both",
            ));
        }
    };
    serde_json::from_slice(&content)
        .map_err(|_| Failure::bad("what was signed is not an instance identity document"))
}
