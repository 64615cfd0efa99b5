//! Logins by certificate, and renewals, for which it has to be shown again.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Alias, Cx, Failure, Feature, Grant, TokenSettings, addresses, case::Case as _, fields::Texts,
};

use super::{
    chain::Facts,
    config, crl,
    ocsp::OcspError,
    role::{self, Settings},
};
use crate::policies::{are_same_policies, policies_as_text};

/// Parameters of a login with a TLS client certificate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Login {
    /// Name of the role to log in with. Empty uses a matching role, preferably one that holds the client's own certificate.
    name: String,
}

/// A client that a role is for.
struct Found {
    name: String,
    role: Settings,
    client: Facts,
}

/// The role of this name, or the first one, that trusts the client's certificate and is for it.
async fn find(cx: Cx<'_>, name: &str) -> Result<Found, Failure> {
    let shown = cx.request.certificates;
    let Some(own) = shown.first() else {
        return Err(Failure::bad("client certificate must be supplied"));
    };
    let refused = || Failure::bad("invalid certificate or no client certificate supplied");
    let client = Facts::of(own).ok_or_else(refused)?;
    let names = match name {
        "" => role::names_in_order(cx, own).await?,
        name => vec![name.fold_case()],
    };
    let (mut is_trusted, mut problem) = (false, None);
    for name in names {
        let Some(role) = role::find(cx, &name).await? else {
            continue;
        };
        let Some(chain) = role.trusts(shown, cx.now()) else {
            continue;
        };
        is_trusted = true;
        let facts: Option<Vec<_>> = chain.iter().map(|one| Facts::of(one)).collect();
        let facts = facts.ok_or_else(refused)?;
        if !role.is_for(&client) || crl::is_revoked(cx, &facts).await? {
            continue;
        }
        match role.takes(&chain, cx.now()).await {
            Ok(true) => return Ok(Found { name, role, client }),
            Ok(false) => {}
            // This role may admit the client once the outage is over.
            Err(_) if problem == Some(OcspError::Unavailable) => {}
            Err(why) => problem = Some(why),
        }
    }
    let unfit = "no chain matching all constraints of a role was found for the client certificate";
    Err(match (is_trusted, problem) {
        (false, _) => refused(),
        (true, None) => Failure::bad(unfit),
        (true, Some(why @ OcspError::Unavailable)) => Failure::Away(why.to_string()),
        (true, Some(why)) => Failure::BadRequest(format!(
            "{unfit}; additionally got errors during verification: {why}"
        )),
    })
}

pub(super) async fn login(
    cx: Cx<'_>,
    Login { name }: Login,
) -> Result<Result<Grant, Failure>, Failure> {
    match find(cx, &name).await {
        Ok(found) => grant(cx, found).await.map(Ok),
        // Keeps the revocation that `crl::is_revoked` may have stored.
        Err(Failure::BadRequest(why)) => Ok(Err(refusal(cx, why).await?)),
        Err(failure) => Err(failure),
    }
}

/// The error for a refused certificate, with its metadata if the mount asks for that.
async fn refusal(cx: Cx<'_>, why: String) -> Result<Failure, Failure> {
    let settings: config::Settings = cx.store.get("").await?.unwrap_or_default();
    let own = cx
        .request
        .certificates
        .first()
        .filter(|_| settings.enable_metadata_on_failures);
    let Some(client) = own.and_then(|own| Facts::of(own)) else {
        return Ok(Failure::BadRequest(why));
    };
    // The certificate may be anybody's.
    let [name, serial, subject, authority] = [
        client.common_name,
        client.serial,
        client.subject_key_id,
        client.authority_key_id,
    ]
    .map(|text| text.chars().take(100).collect::<String>());
    Ok(Failure::BadRequest(format!(
        "{why} (common_name={name:?} serial_number={serial} subject_key_id={subject} authority_key_id={authority})"
    )))
}

async fn grant(cx: Cx<'_>, Found { name, role, client }: Found) -> Result<Grant, Failure> {
    if !addresses::admit(&role.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    if client.common_name.is_empty() {
        return Err(Failure::bad(
            "the certificate has no common name, which is required as the entity alias name",
        ));
    }
    let settings: config::Settings = cx.store.get("").await?.unwrap_or_default();
    let mut metadata = Texts::from([
        ("cert_name".to_owned(), name.clone()),
        ("common_name".to_owned(), client.common_name.clone()),
        ("serial_number".to_owned(), client.serial.clone()),
        ("subject_key_id".to_owned(), client.subject_key_id.clone()),
        (
            "authority_key_id".to_owned(),
            client.authority_key_id.clone(),
        ),
    ]);
    for oid in &role.allowed_metadata_extensions {
        let mut extensions = client.extensions.iter();
        if let Some((_, text)) = extensions.find(|(other, _)| other == oid) {
            // Policies take no dots there.
            metadata.insert(oid.replace('.', "-"), text.clone());
        }
    }
    let alias = Alias {
        name: client.common_name.clone(),
        metadata: if settings.enable_identity_alias_metadata {
            metadata.clone()
        } else {
            Texts::new()
        },
    };
    let mut internal = Texts::from([
        ("name".to_owned(), name),
        ("common_name".to_owned(), client.common_name.clone()),
        (
            "policies".to_owned(),
            policies_as_text(&role.token_policies),
        ),
    ]);
    if cx.store.feature_level() >= Feature::RoleConstraints.level() {
        internal.insert("key_ids".to_owned(), key_ids(&client));
    }
    Ok(Grant {
        display_name: role.display_name.clone(),
        alias: Some(alias),
        metadata,
        internal,
        token: role.token_settings(),
        ..Grant::default()
    })
}

/// The subject and authority key IDs, which a renewal must present again.
fn key_ids(client: &Facts) -> String {
    [&client.subject_key_id, " ", &client.authority_key_id].concat()
}

/// Whose login it would be.
pub(super) async fn role_name(cx: Cx<'_>, Login { name }: Login) -> Result<String, Failure> {
    match find(cx, &name).await {
        Ok(found) => Ok(found.name),
        Err(Failure::BadRequest(_) | Failure::Away(_)) => Ok(String::new()),
        Err(failure) => Err(failure),
    }
}

/// What a login has kept.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Renewal {
    name: String,
    common_name: String,
    policies: String,
    /// `None`: the token was issued at feature level 1.
    #[serde(default)]
    key_ids: Option<String>,
}

/// A token lives on as its role says now, for who still has a certificate for it. It may be a newer one for the same name, key and CA.
pub(super) async fn renew(cx: Cx<'_>, kept: Renewal) -> Result<TokenSettings, Failure> {
    let settings: config::Settings = cx.store.get("").await?.unwrap_or_default();
    let role = if settings.disable_binding {
        let gone = || Failure::bad("the role no longer exists, not renewing");
        role::find(cx, &kept.name).await?.ok_or_else(gone)?
    } else {
        let found = find(cx, &kept.name).await?;
        let has_other_key = kept
            .key_ids
            .is_some_and(|ids| ids != key_ids(&found.client));
        if found.client.common_name != kept.common_name || has_other_key {
            return Err(Failure::bad(
                "the renewal's client certificate is not the one that logged in",
            ));
        }
        found.role
    };
    if !are_same_policies(&role.token_policies, &kept.policies) {
        return Err(Failure::bad("policies have changed, not renewing"));
    }
    Ok(role.token_settings())
}
