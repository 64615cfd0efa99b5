//! `rotate-root`: replaces `client_secret` with one that only this server knows.
//!
//! Entra ID takes a while to accept a new secret everywhere, so the request only adds one, and the
//! leader completes the rotation later.
//!
//! Invariant: a secret is removed from the application only after a newer one has been used to
//! obtain an access token and is stored as `current`.
//!
//! `next` is the added secret that is not yet in use. Microsoft Graph calls a client secret a
//! *password*.

use std::time::Duration;

use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;
use strongroom_kit::{
    Cx, Failure, Secret, random, remote::RetryScope, store::Rotated, table::is_generic_name,
    time::checked_rfc3339_from_secs, with_external_timeout,
};

use super::{
    AzureConfig,
    client::AzureApiClient,
    secret::{AzureClientSecret, PendingClientSecret},
};
use crate::{check::require, cloud::api::CloudJsonApi};

/// The minimum age of a new secret before it is used, and the interval of the task that completes
/// rotations.
pub(super) const PROPAGATION_DELAY: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GraphApplication {
    id: String,
    password_credentials: Vec<GraphPasswordCredential>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GraphPasswordCredential {
    key_id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GraphAddPasswordResponse {
    secret_text: Secret,
}

fn application_not_found() -> Failure {
    Failure::Refused("Microsoft Graph has no application with this client_id".to_owned())
}

async fn fetch_application(
    api: &CloudJsonApi<'_, AzureApiClient>,
    client_id: &str,
) -> Result<GraphApplication, Failure> {
    require(
        is_generic_name(client_id),
        "client_id is not an application ID",
    )?;
    let path = ["v1.0", &format!("applications(appId='{client_id}')")];
    let url = api.url(&path, &[("$select", "id,passwordCredentials")])?;
    api.fetch_json(&url, None)
        .await?
        .ok_or_else(application_not_found)
}

pub(super) async fn rotate_root(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    let no_secret = || Failure::bad_request("the mount has no client_secret to rotate");
    let config: AzureConfig = cx.store.get("").await?.ok_or_else(no_secret)?;
    let mut stored: AzureClientSecret = cx.store.get("").await?.ok_or_else(no_secret)?;

    // The old secrets are removed, so the mount would be locked out when the new one expires.
    require(
        config.root_password_ttl().0 >= 3600,
        "root_password_ttl must be at least 1h for a rotation",
    )?;
    let expiry = i64::try_from(cx.now().saturating_add(config.root_password_ttl().0)).ok();
    let expiry = expiry.and_then(checked_rfc3339_from_secs);
    let expiry = expiry.ok_or_else(|| Failure::bad_request("root_password_ttl is too long"))?;

    let name = format!("strongroom-{}", random::uuid()?);
    let body = json!({"passwordCredential": {"displayName": name, "endDateTime": expiry}});
    let graph = AzureApiClient::graph(cx, &config, &stored.current)?;
    let add_password = async {
        let application = fetch_application(&graph.api(), &config.client_id).await?;
        // If a response is lost, the application has a secret that no one knows, and a
        // retry would add another. The next rotation removes such a secret.
        let api = CloudJsonApi {
            retry_scope: RetryScope::Throttled,
            ..graph.api()
        };
        let url = api.url(
            &["v1.0", "applications", &application.id, "addPassword"],
            &[],
        )?;
        let added: Option<GraphAddPasswordResponse> = api.fetch_json(&url, Some(&body)).await?;
        Ok((
            application.password_credentials,
            added.ok_or_else(application_not_found)?,
        ))
    };

    let (existing_passwords, added) = with_external_timeout(add_password).await?;
    stored.obsolete_key_ids = existing_passwords
        .into_iter()
        .map(|password| password.key_id)
        .collect();
    stored.next = Some(PendingClientSecret {
        secret: added.secret_text,
        created: cx.now(),
    });
    cx.store.put("", &stored)
}

/// Switches to the new secret, or removes the obsolete ones. A step that fails is retried by the
/// next run.
pub(super) async fn complete_rotation(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    let Some(mut stored) = cx.store.get::<AzureClientSecret>("").await? else {
        return Ok(());
    };
    let secret = match &stored.next {
        Some(next) if cx.now() >= next.created.saturating_add(PROPAGATION_DELAY.as_secs()) => {
            &next.secret
        }
        None if !stored.obsolete_key_ids.is_empty() => &stored.current,
        _ => return Ok(()),
    };

    let config: AzureConfig = cx.store.get_or_not_found("").await?;
    let graph = AzureApiClient::graph(cx, &config, secret)?;
    let api = graph.api();
    let application = with_external_timeout(fetch_application(&api, &config.client_id)).await?;
    if let Some(next) = stored.next.take() {
        stored.current = next.secret;
        cx.store.put("", &stored)?;
        cx.store.report_rotation(Rotated::Credential("root"), "");
        // A later run removes the old secret, so that no login is still using it.
        return Ok(());
    }

    let url = api.url(
        &["v1.0", "applications", &application.id, "removePassword"],
        &[],
    )?;
    for password in &application.password_credentials {
        if stored.obsolete_key_ids.contains(&password.key_id) {
            let body = json!({"keyId": password.key_id});
            with_external_timeout(api.fetch_json::<IgnoredAny>(&url, Some(&body))).await?;
        }
    }

    stored.obsolete_key_ids.clear();
    cx.store.put("", &stored)
}
