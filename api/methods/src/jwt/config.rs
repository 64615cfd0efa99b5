//! `config`: reads, updates and imports the settings of a mount.

use serde_json::{Value, json};
use strongroom_kit::{Answer, Cx, Failure, Fields, Secret, case::Case as _, fields};

use super::{
    keys::{self, Source},
    providers,
    settings::Settings,
    state::StateKey,
};
use crate::{response::with_defaults, strict};

/// The end of a provider's address, which operators copy along.
const WELL_KNOWN: &str = ".well-known/openid-configuration";

pub(super) async fn show(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let mut settings: Settings = cx.store.need("").await?;
    let problem = keys::problem(&settings.source(), false).await;
    settings.oidc_client_secret = Secret::default();
    settings.uses_implicit_flow = false;
    providers::redact(&mut settings.provider_config);
    let mut fields = fields::json(&settings)?;
    // As in Vault, a pair has only the keys that were given.
    if let Some(Value::Array(pairs)) = fields.get_mut("jwks_pairs") {
        for pair in pairs.iter_mut().filter_map(Value::as_object_mut) {
            pair.retain(|_, value| value != "");
        }
    }
    let status = if problem.is_none() {
        "valid"
    } else {
        "invalid"
    };
    let answer = with_defaults(
        &fields,
        json!({"status": status, "unsupported_critical_cert_extensions": []}),
    )?;
    Ok(match problem {
        Some(why) => answer.warn(format!("failed to fetch the signing keys: {why}")),
        None => answer,
    })
}

pub(super) async fn change(cx: Cx<'_>, mut new: Settings) -> Result<Answer, Failure> {
    let mut answer = settle(&mut new)?;
    answer
        .warnings
        .extend(providers::check(cx, &new.provider_config).await?);
    answer.warnings.extend(new.fit(cx.store.feature_level()));
    let what = match &new.source() {
        Source::Provider(..) => "oidc discovery URL",
        Source::Fixed(_) | Source::Sets(_) => "jwks URL",
    };
    if let Some(why) = keys::problem(&new.source(), true).await {
        let why = format!("error checking {what}: {why}");
        if !new.skip_jwks_validation {
            return Err(Failure::BadRequest(why));
        }
        answer = answer.warn(why);
    }
    save(cx, &new).await?;
    Ok(answer)
}

/// Normalizes and checks `new`. Returns the warnings.
fn settle(new: &mut Settings) -> Result<Answer, Failure> {
    new.default_role = new.default_role.fold_case();
    for pem in &mut new.jwt_validation_pubkeys {
        *pem = pem.trim().to_owned();
    }
    let mut answer = Answer::default();
    if let Some((base, _)) = new.oidc_discovery_url.split_once(WELL_KNOWN) {
        answer = answer.warn(format!("'oidc_discovery_url' was shortened to {base:?}"));
        new.oidc_discovery_url = base.to_owned();
    }
    new.check()?;
    Ok(answer)
}

async fn save(cx: Cx<'_>, new: &Settings) -> Result<(), Failure> {
    if cx.store.get::<StateKey>("").await?.is_none() {
        cx.store.put("", &StateKey::new()?)?;
    }
    if !cx.store.contains::<Settings>("").await? {
        strict::mark(cx, "config");
    }
    cx.store.put("", new)
}

/// Stores the configuration without fetching keys or loading a provider's credentials.
pub async fn import_config(cx: Cx<'_>, fields: &Fields) -> Result<(), Failure> {
    let mut new: Settings = crate::import::parse(fields)?;
    settle(&mut new)?;
    providers::check_values(cx, &new.provider_config)?;
    new.fit(cx.store.feature_level());
    save(cx, &new).await
}
