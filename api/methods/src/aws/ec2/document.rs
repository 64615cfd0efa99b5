//! Verifies the instance identity document of a login.

use aws_lc_rs::digest::SHA256;
use serde::Deserialize;
use strongroom_kit::{Cx, Failure, ZeroizingVec, encoding, external_json};

use super::{
    certificates::{self, Ec2DocumentVerifier},
    pkcs7,
};
use crate::{aws::login_request::AwsLoginRequest, check::require};

/// Size limit of each signed login field. The values that AWS produces are under 2 KiB.
const MAX_FIELD_BYTES: usize = 16 << 10;
const UNTRUSTED_SIGNATURE_MESSAGE: &str = "failed to verify the signature of the instance identity \
    document; if AWS's certificate for the region is not built in, add it at config/certificate";

/// The fields of an instance identity document that a login uses.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct InstanceIdentityDocument {
    pub(super) account_id: String,
    pub(super) image_id: String,
    pub(super) instance_id: String,
    /// When the instance was last started, in RFC 3339.
    pub(super) pending_time: String,
    pub(super) region: String,
}

fn decode_base64_field(field: &str, text: &str) -> Result<ZeroizingVec, Failure> {
    require(
        text.len() <= MAX_FIELD_BYTES,
        &format!("{field} is longer than {MAX_FIELD_BYTES} bytes"),
    )?;
    // A shell turns the line breaks of an unquoted signature into spaces.
    encoding::base64(&text.replace(' ', ""))
        .map_err(|error| Failure::BadRequest(format!("failed to base64 decode {field}: {error}")))
}

pub(super) async fn verify_document(
    cx: Cx<'_>,
    params: &AwsLoginRequest,
) -> Result<InstanceIdentityDocument, Failure> {
    let fields = (
        params.pkcs7.reveal(),
        params.identity.as_str(),
        params.signature.reveal(),
    );
    let content = match fields {
        ("", "", _) | ("", _, "") => {
            return Err(Failure::bad_request(
                "identity and signature must be supplied together",
            ));
        }
        ("", identity, signature) => {
            let identity = decode_base64_field("identity", identity)?;
            let signature = decode_base64_field("signature", signature)?;
            let has_signed =
                |verifier: &Ec2DocumentVerifier| verifier.verifies(&SHA256, &identity, &signature);
            require(
                certificates::any_verifier_matches(cx, "identity", has_signed).await?,
                UNTRUSTED_SIGNATURE_MESSAGE,
            )?;
            identity.to_vec()
        }
        (message, "", "") => {
            let message =
                pkcs7::parse(&decode_base64_field("pkcs7", message)?).ok_or_else(|| {
                    Failure::bad_request(
                        "the PKCS#7 signature is malformed, or does not match its content",
                    )
                })?;
            let has_signed = |verifier: &Ec2DocumentVerifier| {
                verifier.serial_number == message.serial_number
                    && verifier.verifies(message.digest, &message.signed_bytes, &message.signature)
            };
            require(
                certificates::any_verifier_matches(cx, "pkcs7", has_signed).await?,
                UNTRUSTED_SIGNATURE_MESSAGE,
            )?;
            message.content
        }
        _ => {
            return Err(Failure::bad_request(
                "supply either pkcs7, or identity and signature, but not both",
            ));
        }
    };

    external_json::decode(&content)
        .map_err(|_| Failure::bad_request("what was signed is not an instance identity document"))
}
