//! `creds/NAME` and `sts/NAME`: selects how a role's credentials are generated.

use strongroom_kit::{Cx, Failure, Response, with_external_timeout};

use super::{
    config::AwsEngineConfig,
    iam_user,
    roles::{AwsCredentialType, AwsEngineRole},
    sts::{AwsCredentialsRequest, StsIssuance},
};

pub(super) async fn issue(cx: Cx<'_>, request: AwsCredentialsRequest) -> Result<Response, Failure> {
    let name = &request.name;
    let role = AwsEngineRole::load(cx, name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))?;
    let config = AwsEngineConfig::load(cx).await?;
    let session = StsIssuance {
        cx,
        config: &config,
        role: &role,
        request: &request,
    };

    with_external_timeout(Box::pin(async {
        match role.type_for_path(cx.request.path)? {
            AwsCredentialType::IamUser => {
                let response = iam_user::issue(cx, &config, name, &role).await?;
                Ok(match request.ttl.0 {
                    0 => response,
                    _ => response.with_warning("ttl is ignored for iam_user; see config/lease"),
                })
            }
            AwsCredentialType::AssumedRole => session.assume_role().await,
            AwsCredentialType::FederationToken => session.get_federation_token().await,
            AwsCredentialType::SessionToken => session.get_session_token().await,
        }
    }))
    .await
}
