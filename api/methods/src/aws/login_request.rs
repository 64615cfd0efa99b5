//! The request fields of `iam` and `ec2` logins.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use strongroom_kit::Secret;

/// A signed `sts:GetCallerIdentity` request, or the signed identity document of an EC2 instance.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct AwsLoginRequest {
    /// Name of the role to log in with. Defaults to the name of the IAM user or role, or to the
    /// instance's AMI ID.
    pub(super) role: String,
    /// HTTP method of the signed request.
    #[schemars(extend("enum" = ["POST"]))]
    pub(super) iam_http_request_method: String,
    /// URL of the signed request, base64-encoded.
    pub(super) iam_request_url: String,
    /// Body of the signed request, base64-encoded.
    pub(super) iam_request_body: String,
    /// Headers of the signed request: a JSON object, which can be base64-encoded.
    pub(super) iam_request_headers: Value,
    /// The instance identity document, base64-encoded. Requires `signature`.
    pub(super) identity: String,
    /// Secret of up to 128 bytes that later `ec2` logins of the instance must repeat. If omitted,
    /// the server generates one and returns it in the token's metadata. An empty nonce disables
    /// later logins.
    pub(super) nonce: Option<Secret>,
    /// The instance's `pkcs7` or `rsa2048` signature from the metadata service, which contains its
    /// identity document.
    pub(super) pkcs7: Secret,
    /// The instance's `signature` from the metadata service. Requires `identity`.
    pub(super) signature: Secret,
}
