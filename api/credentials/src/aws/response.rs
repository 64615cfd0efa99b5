//! The response with generated credentials.

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_cloud::aws::credentials::AwsCredentials;
use strongroom_kit::Secret;

#[derive(Default, Serialize, JsonSchema)]
pub(super) struct AwsCredentialsResponse {
    /// AWS access key ID.
    access_key: String,
    /// AWS secret access key.
    secret_key: Secret,
    /// Session token of temporary credentials. Null for an IAM user.
    pub(super) session_token: Option<Secret>,
    /// Older name of `session_token`, for an assumed role or a federation token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) security_token: Option<Secret>,
    /// ARN of an assumed role's session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) arn: Option<String>,
    /// Seconds until temporary credentials expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ttl: Option<u64>,
}

impl From<AwsCredentials> for AwsCredentialsResponse {
    fn from(key: AwsCredentials) -> Self {
        Self {
            access_key: key.access_key_id,
            secret_key: key.secret_access_key,
            session_token: key.token,
            ..Self::default()
        }
    }
}
