//! Certificate roles: which certificates they trust, and the settings of their tokens.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{
    Cx, Failure, Feature, NamePath, PartialUpdate, Response, Seconds, StoredRecord,
    case::Case as _, record, settings::normalize_policies, with_token_settings,
};

use super::{
    chain::{self, CertificateAttributes},
    ocsp,
};
use crate::response::response_with_defaults;
use strongroom_kit::glob;
use strongroom_responses::phrases::SOME_LOGINS_FAIL;

/// Vault's default for `ocsp_max_retries`.
const DEFAULT_OCSP_MAX_RETRIES: u64 = 4;

with_token_settings! {
    /// Settings of a certificate role.
    #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct CertRole {
        /// Allowed common names of the client certificate. Supports `*` globs. Empty allows any.
        allowed_common_names: Vec<String>,
        /// Allowed DNS SANs, at least one of which the client certificate must have. Supports `*`
        /// globs. Empty allows any.
        allowed_dns_sans: Vec<String>,
        /// Allowed email SANs, at least one of which the client certificate must have. Supports `*`
        /// globs. Empty allows any.
        allowed_email_sans: Vec<String>,
        /// OIDs of certificate extensions whose string values are added to the token's metadata.
        /// The key is the OID with dashes instead of dots.
        pub(super) allowed_metadata_extensions: Vec<String>,
        /// Allowed names, at least one of which the client certificate must have as its common
        /// name, DNS SAN or email SAN. Supports `*` globs. Empty allows any.
        allowed_names: Vec<String>,
        /// Allowed organizational units (`OU`), at least one of which the client certificate must
        /// have. Supports `*` globs. Empty allows any.
        allowed_organizational_units: Vec<String>,
        /// Allowed organizations (`O`), at least one of which the client certificate must have.
        /// Supports `*` globs. Empty allows any.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        allowed_organizations: Vec<String>,
        /// Allowed URI SANs, at least one of which the client certificate must have. Supports `*`
        /// globs. Empty allows any.
        allowed_uri_sans: Vec<String>,
        /// Older name of `token_bound_cidrs`.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_cidrs: Option<Vec<String>>,
        /// Trusted certificates in PEM format: CA certificates or individual client certificates.
        /// If the first is a client certificate, CA certificates after it are used only for
        /// revocation checks.
        certificate: String,
        /// Display name of issued tokens. Empty uses the role's name.
        pub(super) display_name: String,
        /// Older name of `token_max_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        max_ttl: Option<Seconds>,
        /// Certificates in PEM format that are trusted to sign OCSP responses, in addition to the
        /// client certificate's issuer.
        ocsp_ca_certificates: String,
        /// Checks the revocation status of the client certificate with OCSP at login.
        ocsp_enabled: bool,
        /// Allows the login if the OCSP servers are unreachable or do not know the certificate. An
        /// invalid response still rejects the login.
        ocsp_fail_open: bool,
        /// Maximum number of retries when an OCSP server is unavailable.
        #[schemars(extend("default" = DEFAULT_OCSP_MAX_RETRIES))]
        #[serde(skip_serializing_if = "Option::is_none")]
        ocsp_max_retries: Option<u64>,
        /// Queries every OCSP server and requires all of them to report the certificate as good.
        ocsp_query_all_servers: bool,
        /// URLs of the OCSP servers to query. Empty uses the URLs in the client certificate.
        ocsp_servers_override: Vec<String>,
        /// Maximum age of an OCSP response, measured from its `thisUpdate` time. 0 means no limit.
        #[serde(skip_serializing_if = "is_zero")]
        ocsp_this_update_max_age: Seconds,
        /// Older name of `token_period`.
        #[serde(skip_serializing_if = "Option::is_none")]
        period: Option<Seconds>,
        /// Older name of `token_policies`.
        #[serde(skip_serializing_if = "Option::is_none")]
        policies: Option<Vec<String>>,
        /// Extensions that the client certificate must have, each as `oid:value`. The value
        /// supports `*` globs.
        required_extensions: Vec<String>,
        /// Older name of `token_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<Seconds>,
    }
}

fn is_zero(seconds: &Seconds) -> bool {
    seconds.0 == 0
}

/// A role as it is stored.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct CertRoleRecord(CertRole);

impl StoredRecord for CertRoleRecord {
    const FOLDER: &str = "cert";
    // A login without a role name lists these records, and commits only if none has changed since.
    const VERSIONED: bool = true;
}

impl CertRole {
    /// Returns the chain from the client's certificate up to one that the role trusts, or `None` if
    /// there is none. If the role lists the client's certificate itself and uses OCSP, the issuer
    /// is appended if it can be found.
    pub(super) fn verify_chain(&self, presented: &[Vec<u8>], now: u64) -> Option<Vec<Vec<u8>>> {
        let trusted = chain::parse_pem_certificates(&self.certificate);
        let mut chain = chain::verify_chain(presented, &trusted, now)?;
        if let [leaf] = chain.as_slice()
            && self.ocsp_enabled
        {
            let configured = [
                trusted,
                chain::parse_pem_certificates(&self.ocsp_ca_certificates),
            ]
            .concat();
            let issuer = chain::find_issuer(leaf, &configured, presented);
            chain.extend(issuer);
        }
        Some(chain)
    }

    /// Whether the certificate meets the role's constraints on names and extensions.
    pub(super) fn matches_constraints(&self, client: &CertificateAttributes) -> bool {
        let common_names = std::slice::from_ref(&client.common_name);
        let all_names = [common_names, &client.dns_sans, &client.email_sans].concat();
        let is_allowed = |allowed: &[String], names: &[String]| {
            allowed.is_empty() || names.iter().any(|name| glob::any_matches(allowed, name))
        };
        let has_extension = |required: &String| {
            let (oid, pattern) = required.split_once(':').unwrap_or((required, ""));
            let mut extensions = client.extensions.iter();
            extensions
                .any(|(extension_oid, value)| extension_oid == oid && glob::matches(pattern, value))
        };
        is_allowed(&self.allowed_names, &all_names)
            && is_allowed(&self.allowed_common_names, common_names)
            && is_allowed(&self.allowed_dns_sans, &client.dns_sans)
            && is_allowed(&self.allowed_email_sans, &client.email_sans)
            && is_allowed(&self.allowed_uri_sans, &client.uri_sans)
            && is_allowed(
                &self.allowed_organizational_units,
                &client.organizational_units,
            )
            && is_allowed(&self.allowed_organizations, &client.organizations)
            && self.required_extensions.iter().all(has_extension)
    }

    /// Whether the certificate passes the OCSP check. Always true if the role does not enable OCSP.
    pub(super) async fn passes_ocsp(
        &self,
        chain: &[Vec<u8>],
        now: u64,
    ) -> Result<bool, ocsp::OcspError> {
        if !self.ocsp_enabled {
            return Ok(true);
        }
        let options = ocsp::OcspCheckOptions {
            server_overrides: &self.ocsp_servers_override,
            trusted_signers: chain::parse_pem_certificates(&self.ocsp_ca_certificates),
            query_all_servers: self.ocsp_query_all_servers,
            fail_open: self.ocsp_fail_open,
            max_age_seconds: self.ocsp_this_update_max_age.0,
            max_retries: self.ocsp_max_retries.unwrap_or(DEFAULT_OCSP_MAX_RETRIES),
        };
        ocsp::is_good(chain, &options, now).await
    }

    /// The rank of this role when a client with the certificate `leaf` logs in without naming a
    /// role.
    fn precedence(&self, leaf: &[u8]) -> CertRolePrecedence {
        let certificates = chain::parse_pem_certificates(&self.certificate);
        let position = certificates
            .iter()
            .position(|certificate| certificate.as_ref() == leaf);
        let is_for_ca = certificates
            .first()
            .is_some_and(|first| chain::is_ca(first));
        match position {
            Some(_) if is_for_ca => CertRolePrecedence::ListedWithCa,
            Some(0) => CertRolePrecedence::ListedFirst,
            Some(_) => CertRolePrecedence::ListedAfterOtherClient,
            None => CertRolePrecedence::NotListed,
        }
    }

    /// Whether OCSP is enabled and the role trusts an individual certificate whose issuer it does
    /// not have.
    fn lacks_ocsp_issuer(&self) -> bool {
        let trusted = chain::parse_pem_certificates(&self.certificate);
        let configured = [
            trusted.clone(),
            chain::parse_pem_certificates(&self.ocsp_ca_certificates),
        ]
        .concat();
        let mut clients = trusted
            .iter()
            .filter(|certificate| !chain::is_ca(certificate));
        self.ocsp_enabled
            && clients
                .any(|certificate| chain::find_issuer(certificate, &configured, &[]).is_none())
    }

    fn validate(&self, feature_level: u32) -> Result<(), Failure> {
        for (field, is_set) in [
            (
                "allowed_organizations",
                !self.allowed_organizations.is_empty(),
            ),
            (
                "ocsp_this_update_max_age",
                self.ocsp_this_update_max_age.0 > 0,
            ),
        ] {
            Feature::RoleConstraints.require_for(field, is_set, feature_level)?;
        }

        let certificates = chain::parse_pem_certificates(&self.certificate);
        let Some(first) = certificates.first() else {
            return Err(Failure::bad_request("failed to parse certificate"));
        };
        let parsed = x509_parser::parse_x509_certificate(first).ok();
        let usage = parsed
            .as_ref()
            .and_then(|(_, parsed)| match parsed.extended_key_usage() {
                Ok(Some(usage)) if !parsed.is_ca() => Some(usage.value),
                _ => None,
            });
        if usage.is_some_and(|usage| !usage.client_auth && !usage.any) {
            return Err(Failure::bad_request(
                "a certificate that is not a CA needs the extended key usage clientAuth",
            ));
        }
        Ok(())
    }
}

/// How a role lists the client's own certificate, in the order in which Vault tries roles.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum CertRolePrecedence {
    /// It is the first certificate of a role for individual clients.
    ListedFirst,
    /// It is listed in a role whose first certificate is a CA.
    ListedWithCa,
    NotListed,
    /// Vault never chooses such a role.
    ListedAfterOtherClient,
}

/// The names of all roles, by [`CertRolePrecedence`] and then alphabetically.
pub(super) async fn names_by_precedence(cx: Cx<'_>, leaf: &[u8]) -> Result<Vec<String>, Failure> {
    let mut roles = Vec::new();
    for name in cx.store.names::<CertRoleRecord>("").await? {
        // This read need not be a precondition of the commit: after the listing, the commit
        // requires an unchanged folder version, which every write of a role changes.
        let path = [<CertRoleRecord as StoredRecord>::FOLDER, "/", &name].concat();
        let stored = cx.store.read_untracked(&path, false).await?;
        let role = stored.and_then(|stored| record::decode::<CertRoleRecord>(&stored).ok());
        // A role that cannot be decoded fails the login only if it is tried.
        let precedence = role.map_or(CertRolePrecedence::NotListed, |CertRoleRecord(role)| {
            role.precedence(leaf)
        });
        roles.push((precedence, name));
    }
    roles.sort_unstable();
    Ok(roles.into_iter().map(|(_, name)| name).collect())
}

/// Finds a role by name, ignoring case.
pub(super) async fn find_role(cx: Cx<'_>, name: &str) -> Result<Option<CertRole>, Failure> {
    let role = cx.store.get::<CertRoleRecord>(&name.fold_case()).await?;
    Ok(role.map(|CertRoleRecord(settings)| settings))
}

/// The certificates that the mount's roles trust, in DER.
pub(super) async fn trusted_certificates(cx: Cx<'_>) -> Result<Vec<Vec<u8>>, Failure> {
    // A transaction of its own, so that the caller's commit does not depend on every role.
    let store = cx.store.independent();
    let mut certificates = Vec::new();
    for name in store.names::<CertRoleRecord>("").await? {
        if let Some(CertRoleRecord(role)) = store.get::<CertRoleRecord>(&name).await? {
            let parsed = chain::parse_pem_certificates(&role.certificate);
            certificates.extend(parsed.iter().map(|certificate| certificate.to_vec()));
        }
    }
    certificates.sort_unstable();
    certificates.dedup();
    Ok(certificates)
}

pub(super) async fn read_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Response, Failure> {
    let role = find_role(cx, &name).await?.ok_or(Failure::NotFound)?;
    let defaults = json!({
        "allowed_organizations": [],
        "ocsp_max_retries": DEFAULT_OCSP_MAX_RETRIES,
        "ocsp_this_update_max_age": 0,
    });
    response_with_defaults(&role, defaults)
}

pub(super) async fn write_role(
    cx: Cx<'_>,
    change: PartialUpdate<CertRole>,
) -> Result<Response, Failure> {
    let name = change.name.fold_case();
    let mut role = change.apply_to(find_role(cx, &name).await?)?;
    role.policies.iter_mut().for_each(normalize_policies);
    sync_deprecated_fields!(change, role:
        policies => token_policies, ttl => token_ttl, max_ttl => token_max_ttl,
        period => token_period, bound_cidrs => token_bound_cidrs);
    // Normalize and validate the token settings.
    role.settle_at(cx.store.feature_level())?;
    if let Some(legacy_cidrs) = &mut role.bound_cidrs {
        legacy_cidrs.clone_from(&role.token_bound_cidrs);
    }
    role.validate(cx.store.feature_level())?;
    if role.display_name.is_empty() {
        role.display_name.clone_from(&name);
    }

    let mount = cx.request.mount;
    let mut response = Response::default();
    role.ocsp_max_retries
        .take_if(|retries| *retries == DEFAULT_OCSP_MAX_RETRIES);
    let is_set = role.ocsp_max_retries.is_some();
    // Only a warning below feature level 2: the setting restricts no login, and clients send it
    // with every role.
    if let Err(reason) =
        Feature::VaultSettings.require_for("ocsp_max_retries", is_set, cx.store.feature_level())
    {
        role.ocsp_max_retries = None;
        response = response.with_warning(format!("ignored {reason}"));
    }

    if role.lacks_ocsp_issuer() {
        response = response.with_warning(format!(
            "OCSP needs the CA that issued the client's certificate: add it to certificate or \
             ocsp_ca_certificates. Without it, {SOME_LOGINS_FAIL} unless the client presents it"
        ));
    }
    for (field, seconds, limit_name, limit) in [
        (
            "ttl",
            role.token_ttl.0,
            "current mount/system default",
            mount.default_lease_ttl,
        ),
        (
            "max_ttl",
            role.token_max_ttl.0,
            "current mount/system default",
            mount.max_lease_ttl,
        ),
        (
            "period",
            role.token_period.0,
            "backend's maximum TTL",
            mount.max_lease_ttl,
        ),
    ] {
        if seconds > limit {
            response = response.with_warning(format!(
                "Given {field} of {seconds} seconds is greater than {limit_name} of {limit} seconds"
            ));
        }
    }

    cx.store.put(&name, &CertRoleRecord(role))?;
    Ok(response)
}
