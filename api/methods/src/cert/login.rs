//! Login with a TLS client certificate, and token renewal, for which the certificate must be
//! presented again.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Cx, Failure, Feature, LoginAlias, LoginGrant, TokenSettings, addresses, case::Case as _,
    fields::StringMap,
};

use super::{
    chain::CertificateAttributes,
    config, crl,
    ocsp::OcspError,
    role::{self, CertRole},
};
use crate::policies::{are_same_policies, policies_as_text};

/// Parameters of a login with a TLS client certificate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct CertLoginRequest {
    /// Name of the role to log in with. Empty uses a matching role, preferably one that holds the
    /// client's own certificate.
    name: String,
}

/// A client certificate and the role that accepts it.
struct CertRoleMatch {
    role_name: String,
    role: CertRole,
    client: CertificateAttributes,
}

/// Finds the role that trusts the client's certificate and whose constraints it meets: the role
/// `name` or, if `name` is empty, the first by precedence, which prefers roles that list the
/// client's own certificate.
async fn match_role(cx: Cx<'_>, name: &str) -> Result<CertRoleMatch, Failure> {
    let presented = cx.request.certificates;
    let Some(leaf) = presented.first() else {
        return Err(Failure::bad_request("client certificate must be supplied"));
    };
    let invalid_certificate =
        || Failure::bad_request("invalid certificate or no client certificate supplied");
    let client = CertificateAttributes::from_der(leaf).ok_or_else(invalid_certificate)?;
    let names = match name {
        "" => role::names_by_precedence(cx, leaf).await?,
        name => vec![name.fold_case()],
    };

    let mut is_trusted = false;
    let mut ocsp_error = None;
    for name in names {
        let Some(role) = role::find_role(cx, &name).await? else {
            continue;
        };
        let Some(chain) = role.verify_chain(presented, cx.now()) else {
            continue;
        };
        is_trusted = true;

        let chain_attributes: Option<Vec<_>> = chain
            .iter()
            .map(|der| CertificateAttributes::from_der(der))
            .collect();
        let chain_attributes = chain_attributes.ok_or_else(invalid_certificate)?;
        if !role.matches_constraints(&client) || crl::is_revoked(cx, &chain_attributes).await? {
            continue;
        }

        match role.passes_ocsp(&chain, cx.now()).await {
            Ok(true) => {
                return Ok(CertRoleMatch {
                    role_name: name,
                    role,
                    client,
                });
            }
            Ok(false) => {}
            // Keep an earlier role's OCSP outage as the error: that role may admit the client once
            // the outage is over.
            Err(_) if ocsp_error == Some(OcspError::Unavailable) => {}
            Err(error) => ocsp_error = Some(error),
        }
    }

    let no_match =
        "no chain matching all constraints of a role was found for the client certificate";
    Err(match (is_trusted, ocsp_error) {
        (false, _) => invalid_certificate(),
        (true, None) => Failure::bad_request(no_match),
        (true, Some(error @ OcspError::Unavailable)) => Failure::Away(error.to_string()),
        (true, Some(error)) => Failure::BadRequest(format!(
            "{no_match}; additionally got errors during verification: {error}"
        )),
    })
}

pub(super) async fn login(
    cx: Cx<'_>,
    CertLoginRequest { name }: CertLoginRequest,
) -> Result<Result<LoginGrant, Failure>, Failure> {
    match match_role(cx, &name).await {
        Ok(matched) => build_grant(cx, matched).await.map(Ok),
        // `Ok(Err(…))` rejects the login but commits the revocation that `crl::is_revoked` may have
        // stored.
        Err(Failure::BadRequest(reason)) => Ok(Err(rejection_with_metadata(cx, reason).await?)),
        Err(failure) => Err(failure),
    }
}

/// The error for a rejected certificate, with its metadata if `enable_metadata_on_failures` is set.
async fn rejection_with_metadata(cx: Cx<'_>, reason: String) -> Result<Failure, Failure> {
    let config: config::CertAuthConfig = cx.store.get("").await?.unwrap_or_default();
    if !config.enable_metadata_on_failures {
        return Ok(Failure::BadRequest(reason));
    }
    let leaf = cx.request.certificates.first();
    let Some(client) = leaf.and_then(|leaf| CertificateAttributes::from_der(leaf)) else {
        return Ok(Failure::BadRequest(reason));
    };
    // The certificate is untrusted, so its fields are truncated.
    let [name, serial, subject, authority] = [
        client.common_name,
        client.serial,
        client.subject_key_id,
        client.authority_key_id,
    ]
    .map(|text| text.chars().take(100).collect::<String>());
    Ok(Failure::BadRequest(format!(
        "{reason} (common_name={name:?} serial_number={serial} subject_key_id={subject} \
         authority_key_id={authority})"
    )))
}

async fn build_grant(
    cx: Cx<'_>,
    CertRoleMatch {
        role_name,
        role,
        client,
    }: CertRoleMatch,
) -> Result<LoginGrant, Failure> {
    if !addresses::allows(&role.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    if client.common_name.is_empty() {
        return Err(Failure::bad_request(
            "the certificate has no common name, which is required as the entity alias name",
        ));
    }

    let config: config::CertAuthConfig = cx.store.get("").await?.unwrap_or_default();
    let mut metadata = StringMap::from([
        ("cert_name".to_owned(), role_name.clone()),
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
        if let Some((_, value)) = extensions.find(|(extension_oid, _)| extension_oid == oid) {
            // Policy templates do not allow dots in a metadata key.
            metadata.insert(oid.replace('.', "-"), value.clone());
        }
    }

    let alias = LoginAlias {
        name: client.common_name.clone(),
        metadata: if config.enable_identity_alias_metadata {
            metadata.clone()
        } else {
            StringMap::new()
        },
    };
    let mut internal = StringMap::from([
        ("name".to_owned(), role_name),
        ("common_name".to_owned(), client.common_name.clone()),
        (
            "policies".to_owned(),
            policies_as_text(&role.token_policies),
        ),
    ]);
    if cx.store.feature_level() >= Feature::RoleConstraints.level() {
        internal.insert("key_ids".to_owned(), key_ids(&client));
    }
    Ok(LoginGrant {
        display_name: role.display_name.clone(),
        alias: Some(alias),
        metadata,
        internal,
        token: role.token_settings(),
        ..LoginGrant::default()
    })
}

/// The subject and authority key IDs, which a renewal must present again.
fn key_ids(client: &CertificateAttributes) -> String {
    [&client.subject_key_id, " ", &client.authority_key_id].concat()
}

/// Returns the name of the role that the login would use, or an empty string if none accepts the
/// certificate.
pub(super) async fn resolve_role_name(
    cx: Cx<'_>,
    CertLoginRequest { name }: CertLoginRequest,
) -> Result<String, Failure> {
    match match_role(cx, &name).await {
        Ok(matched) => Ok(matched.role_name),
        Err(Failure::BadRequest(_) | Failure::Away(_)) => Ok(String::new()),
        Err(failure) => Err(failure),
    }
}

/// The data that a login stores with its token for renewals.
#[derive(Deserialize, JsonSchema)]
pub(super) struct CertRenewalData {
    name: String,
    common_name: String,
    policies: String,
    /// The subject and authority key IDs of the client certificate, which a renewal must match.
    /// `None` if the token was issued at feature level 1.
    #[serde(default)]
    key_ids: Option<String>,
}

/// Renews a token with the role's current token settings. Unless `disable_binding` is set, the
/// client must present a certificate that the role accepts; it may be a newer one with the same
/// common name, key and CA.
pub(super) async fn renew(cx: Cx<'_>, renewal: CertRenewalData) -> Result<TokenSettings, Failure> {
    let config: config::CertAuthConfig = cx.store.get("").await?.unwrap_or_default();
    let role = if config.disable_binding {
        let role_missing = || Failure::bad_request("the role no longer exists, not renewing");
        role::find_role(cx, &renewal.name)
            .await?
            .ok_or_else(role_missing)?
    } else {
        let matched = match_role(cx, &renewal.name).await?;
        let has_other_key = renewal
            .key_ids
            .is_some_and(|ids| ids != key_ids(&matched.client));
        if matched.client.common_name != renewal.common_name || has_other_key {
            return Err(Failure::bad_request(
                "the renewal's client certificate is not the one that logged in",
            ));
        }
        matched.role
    };
    if !are_same_policies(&role.token_policies, &renewal.policies) {
        return Err(Failure::bad_request("policies have changed, not renewing"));
    }
    Ok(role.token_settings())
}
