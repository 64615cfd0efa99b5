//! Exchanges an access key for a role's credentials (`sts:AssumeRole`).

use url::form_urlencoded::Serializer;

use super::AwsCredentials;
use crate::{
    aws::{partition, sigv4::is_transient, xml},
    source::{
        CredentialsError::{self, Misconfigured, Unavailable},
        Environment,
    },
};

impl AwsCredentials {
    /// Requests credentials for the role `arn`, valid for 15 minutes, from STS in `region`. `now`
    /// is Unix time in seconds.
    ///
    /// # Errors
    /// STS rejects the request or is unavailable.
    pub async fn assume_role(
        &self,
        arn: &str,
        region: &str,
        environment: Environment<'_>,
        now: u64,
    ) -> Result<Self, CredentialsError> {
        let url = environment("AWS_ENDPOINT_URL_STS")
            .or_else(|| environment("AWS_ENDPOINT_URL"))
            .map_or_else(|| partition::endpoint("sts", region), Ok)
            .map_err(Misconfigured)?;
        let session_name = environment("AWS_ROLE_SESSION_NAME");
        let form = Serializer::new(String::new())
            .append_pair("Action", "AssumeRole")
            .append_pair("Version", "2011-06-15")
            .append_pair("DurationSeconds", "900")
            .append_pair("RoleArn", arn)
            .append_pair(
                "RoleSessionName",
                session_name.as_deref().unwrap_or("strongroom"),
            )
            .finish();

        let with_context = |reason: String| format!("AssumeRole failed: {reason}");
        let signer = self.signer(region, "sts");
        let response = signer.post(&url, form, now, xml::MAX_RESPONSE_BYTES).await;
        let response = response.map_err(|reason| Unavailable(with_context(reason)))?;
        if response.is_success() {
            return Self::from_sts(&response.body, "AssumeRole")
                .map_err(|reason| Unavailable(with_context(reason)));
        }

        let reason = with_context(xml::describe_error(&response));
        Err(if is_transient(&response) {
            Unavailable(reason)
        } else {
            Misconfigured(reason)
        })
    }
}
