//! Entra ID: a token has at most 200 groups. Beyond that it names a Microsoft Graph endpoint that has them all (OpenID Connect Core 1.0,
//! section 5.6.2).

use serde::Deserialize;
use serde_json::Value;
use strongroom_kit::{
    Failure, Secret, encoding,
    remote::{Call, Trust},
};
use url::Url;

use super::{Options, Settings, claims, request};

const GRAPH: &str = "https://graph.microsoft.com";
const GRAPH_US: &str = "https://graph.microsoft.us";

#[derive(Deserialize)]
struct MemberObjects {
    value: Vec<String>,
}

/// `None`: the token has the groups, or does not say where they are.
pub(super) async fn groups(
    settings: &Settings,
    options: &Options,
    claim: &str,
    claims: &Value,
    access_token: &Secret,
) -> Result<Option<Vec<String>>, Failure> {
    let url = if options.fetch_groups {
        let is_us = settings
            .oidc_discovery_url
            .starts_with("https://login.microsoftonline.us/");
        let graph = options.api_url(if is_us { GRAPH_US } else { GRAPH });
        Some(format!("{graph}/v1.0/me/getMemberObjects"))
    } else if claims::find(claims, claim).is_none() {
        claim_source(claims, claim, options)
    } else {
        None
    };
    let Some(url) = url else {
        return Ok(None);
    };
    let access_token = encoding::trimmed(access_token.reveal());
    if access_token.is_empty() || !access_token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Failure::bad(
            "failed to fetch groups: Microsoft Graph needs an access token, as distributed_claim_access_token",
        ));
    }
    let trust = Trust::in_ca(&settings.oidc_discovery_ca_pem);
    let body = br#"{"securityEnabledOnly":false}"#.to_vec().into();
    let call = Call::post(&url, &trust, "application/json", body).bearer(access_token);
    let groups: MemberObjects = request("Microsoft Graph", call).await?;
    Ok(Some(groups.value))
}

/// The endpoint that has `claim`. Tokens still name the retired Azure AD Graph, whose paths Microsoft Graph serves.
fn claim_source(claims: &Value, claim: &str, options: &Options) -> Option<String> {
    let source = claims
        .get("_claim_names")?
        .get(claim.trim_start_matches('/'))?
        .as_str()?;
    let endpoint = claims.get("_claim_sources")?.get(source)?.get("endpoint")?;
    let url: Url = endpoint.as_str()?.parse().ok()?;
    let graph = match url.host_str()? {
        "graph.windows.net" => GRAPH,
        "graph.microsoftazure.us" => GRAPH_US,
        _ => return Some(url.into()),
    };
    Some(format!("{}/v1.0{}", options.api_url(graph), url.path()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn azure_ad_graph_is_replaced_by_microsoft_graph() {
        for (host, graph) in [
            ("graph.windows.net", GRAPH),
            ("graph.microsoftazure.us", GRAPH_US),
        ] {
            let endpoint = format!("https://{host}/t/users/u/getMemberObjects");
            let claims = json!({"_claim_names": {"groups": "s"}, "_claim_sources": {"s": {"endpoint": endpoint}}});
            let source = claim_source(&claims, "groups", &Options::default());
            assert_eq!(
                source,
                Some(format!("{graph}/v1.0/t/users/u/getMemberObjects"))
            );
        }
    }
}
