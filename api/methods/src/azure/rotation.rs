//! `rotate-root`: replaces `client_secret` with one that only this server knows.
//!
//! Entra ID takes a while to accept a new secret everywhere, so the request only adds one, and the leader completes the rotation later.
//!
//! Invariant: a secret is removed from the application only after a newer one has obtained a token and is stored as the current one.

use std::time::Duration;

use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;
use strongroom_kit::{Cx, Failure, Secret, elsewhere, made, remote::Retry, table::is_name};

use super::{
    Settings,
    client::Service,
    secret::{NextSecret, StoredSecret},
};
use crate::{check::require, cloud::api::Api};

/// How old a new secret is before it is used, and how often that is checked.
pub(super) const DELAY: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Application {
    id: String,
    password_credentials: Vec<Password>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Password {
    key_id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NewPassword {
    secret_text: Secret,
}

fn no_application() -> Failure {
    Failure::Refused("Microsoft Graph has no application with this client_id".to_owned())
}

async fn application(api: &Api<'_, Service>, client_id: &str) -> Result<Application, Failure> {
    require(is_name(client_id), "client_id is not an application ID")?;
    let path = ["v1.0", &format!("applications(appId='{client_id}')")];
    let url = api.url(&path, &[("$select", "id,passwordCredentials")])?;
    api.find(&url, None).await?.ok_or_else(no_application)
}

pub(super) async fn rotate(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    let no_secret = || Failure::bad("the mount has no client_secret to rotate");
    let settings: Settings = cx.store.get("").await?.ok_or_else(no_secret)?;
    let mut stored: StoredSecret = cx.store.get("").await?.ok_or_else(no_secret)?;
    // The old secrets are removed, so the mount would be locked out when the new one expires.
    require(
        settings.root_password_ttl().0 >= 3600,
        "root_password_ttl must be at least 1h for a rotation",
    )?;
    let expiry = i64::try_from(cx.now().saturating_add(settings.root_password_ttl().0)).ok();
    let expiry = expiry.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    let expiry = expiry.ok_or_else(|| Failure::bad("root_password_ttl is too long"))?;
    let name = format!("strongroom-{}", made::uuid()?);
    let body =
        json!({"passwordCredential": {"displayName": name, "endDateTime": expiry.to_string()}});
    let graph = Service::graph(cx, &settings, &stored.current)?;
    let add = async {
        let application = application(&graph.api(), &settings.client_id).await?;
        // A secret whose response is lost is known to nobody, and the next rotation removes it.
        let api = Api {
            retry: Retry::NEVER,
            ..graph.api()
        };
        let url = api.url(
            &["v1.0", "applications", &application.id, "addPassword"],
            &[],
        )?;
        let new: Option<NewPassword> = api.find(&url, Some(&body)).await?;
        Ok((
            application.password_credentials,
            new.ok_or_else(no_application)?,
        ))
    };
    let (old, new) = elsewhere(add).await?;
    stored.obsolete = old.into_iter().map(|password| password.key_id).collect();
    stored.next = Some(NextSecret {
        secret: new.secret_text,
        created: cx.now(),
    });
    cx.store.put("", &stored)
}

/// Switches to the new secret and removes the older ones. What fails is repeated the next time.
pub(super) async fn complete(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    let Some(mut stored) = cx.store.get::<StoredSecret>("").await? else {
        return Ok(());
    };
    let secret = match &stored.next {
        Some(next) if cx.now() >= next.created.saturating_add(DELAY.as_secs()) => &next.secret,
        None if !stored.obsolete.is_empty() => &stored.current,
        _ => return Ok(()),
    };
    let settings: Settings = cx.store.need("").await?;
    let graph = Service::graph(cx, &settings, secret)?;
    let api = graph.api();
    let application = elsewhere(application(&api, &settings.client_id)).await?;
    if let Some(next) = stored.next.take() {
        stored.current = next.secret;
        cx.store.put("", &stored)?;
        // The removal is a later run's, so that no login still uses the old secret.
        return Ok(());
    }
    let url = api.url(
        &["v1.0", "applications", &application.id, "removePassword"],
        &[],
    )?;
    for password in &application.password_credentials {
        if stored.obsolete.contains(&password.key_id) {
            let body = json!({"keyId": password.key_id});
            elsewhere(api.find::<IgnoredAny>(&url, Some(&body))).await?;
        }
    }
    stored.obsolete.clear();
    cx.store.put("", &stored)
}
