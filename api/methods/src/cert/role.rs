//! Roles: which certificates they trust, and what those get.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{
    Answer, Change, Cx, Failure, Feature, Kept, Name, Seconds, case::Case as _, record,
    settings::normalize_policies, with_token_settings,
};

use super::{
    chain::{self, Facts},
    ocsp,
};
use crate::response::with_defaults;
use strongroom_kit::glob;

/// Vault's default for `ocsp_max_retries`.
const OCSP_RETRIES: u64 = 4;

with_token_settings! {
    /// Settings of a certificate role.
    #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct Settings {
        /// Allowed common names of the client certificate. Supports `*` globs. Empty allows any.
        allowed_common_names: Vec<String>,
        /// Allowed DNS SANs, at least one of which the client certificate must have. Supports `*` globs. Empty allows any.
        allowed_dns_sans: Vec<String>,
        /// Allowed email SANs, at least one of which the client certificate must have. Supports `*` globs. Empty allows any.
        allowed_email_sans: Vec<String>,
        /// OIDs of certificate extensions whose string values are added to the token's metadata. The key is the OID with dashes instead of
        /// dots.
        pub(super) allowed_metadata_extensions: Vec<String>,
        /// Allowed names, at least one of which the client certificate must have as its common name, DNS SAN or email SAN. Supports `*`
        /// globs. Empty allows any.
        allowed_names: Vec<String>,
        /// Allowed organizational units (`OU`), at least one of which the client certificate must have. Supports `*` globs. Empty allows
        /// any.
        allowed_organizational_units: Vec<String>,
        /// Allowed organizations (`O`), at least one of which the client certificate must have. Supports `*` globs. Empty allows any.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        allowed_organizations: Vec<String>,
        /// Allowed URI SANs, at least one of which the client certificate must have. Supports `*` globs. Empty allows any.
        allowed_uri_sans: Vec<String>,
        /// Older name of `token_bound_cidrs`.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_cidrs: Option<Vec<String>>,
        /// Trusted certificates in PEM format: CA certificates or individual client certificates. If the first is a client certificate, CA
        /// certificates after it are used only for revocation checks.
        certificate: String,
        /// Display name of issued tokens. Empty uses the role's name.
        pub(super) display_name: String,
        /// Older name of `token_max_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        max_ttl: Option<Seconds>,
        /// Certificates in PEM format that are trusted to sign OCSP responses, in addition to the client certificate's issuer.
        ocsp_ca_certificates: String,
        /// Checks the revocation status of the client certificate with OCSP at login.
        ocsp_enabled: bool,
        /// Allows the login if the OCSP servers are unreachable or do not know the certificate. An invalid response still rejects the
        /// login.
        ocsp_fail_open: bool,
        /// Maximum number of retries when an OCSP server is unavailable.
        #[schemars(extend("default" = OCSP_RETRIES))]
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
        /// Extensions that the client certificate must have, each as `oid:value`. The value supports `*` globs.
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
pub(crate) struct Role(Settings);

impl Kept for Role {
    const FOLDER: &str = "cert";
    const VERSIONED: bool = true;
}

impl Settings {
    /// The certificates from the client's up to one that the role trusts; `None`: it trusts none of them.
    pub(super) fn trusts(&self, shown: &[Vec<u8>], now: u64) -> Option<Vec<Vec<u8>>> {
        let trusted = chain::of_pem(&self.certificate);
        let mut chain = chain::trusted(shown, &trusted, now)?;
        if let [own] = chain.as_slice()
            && self.ocsp_enabled
        {
            let configured = [trusted, chain::of_pem(&self.ocsp_ca_certificates)].concat();
            let issuer = chain::issuer_of(own, &configured, shown);
            chain.extend(issuer);
        }
        Some(chain)
    }

    /// Whether the role is for this client.
    pub(super) fn is_for(&self, client: &Facts) -> bool {
        let own = std::slice::from_ref(&client.common_name);
        let any = [own, &client.dns, &client.emails].concat();
        let one_of = |allowed: &[String], names: &[String]| {
            allowed.is_empty() || names.iter().any(|name| glob::any_matches(allowed, name))
        };
        let has = |wanted: &String| {
            let (oid, text) = wanted.split_once(':').unwrap_or((wanted, ""));
            let mut extensions = client.extensions.iter();
            extensions.any(|(other, is)| other == oid && glob::matches(text, is))
        };
        one_of(&self.allowed_names, &any)
            && one_of(&self.allowed_common_names, own)
            && one_of(&self.allowed_dns_sans, &client.dns)
            && one_of(&self.allowed_email_sans, &client.emails)
            && one_of(&self.allowed_uri_sans, &client.uris)
            && one_of(&self.allowed_organizational_units, &client.units)
            && one_of(&self.allowed_organizations, &client.organizations)
            && self.required_extensions.iter().all(has)
    }

    /// Whether the certificate was not revoked, as far as the role wants to know.
    pub(super) async fn takes(&self, chain: &[Vec<u8>], now: u64) -> Result<bool, ocsp::OcspError> {
        if !self.ocsp_enabled {
            return Ok(true);
        }
        let wanted = ocsp::Wanted {
            servers: &self.ocsp_servers_override,
            signers: chain::of_pem(&self.ocsp_ca_certificates),
            all: self.ocsp_query_all_servers,
            fail_open: self.ocsp_fail_open,
            max_age: self.ocsp_this_update_max_age.0,
            retries: self.ocsp_max_retries.unwrap_or(OCSP_RETRIES),
        };
        ocsp::is_good(chain, &wanted, now).await
    }

    /// Which of several roles a login without a name tries first, for a client with the certificate `own`.
    fn precedence(&self, own: &[u8]) -> Precedence {
        let certificates = chain::of_pem(&self.certificate);
        let position = certificates.iter().position(|one| one.as_ref() == own);
        let is_for_ca = certificates
            .first()
            .is_some_and(|first| chain::is_ca(first));
        match position {
            Some(_) if is_for_ca => Precedence::ListedWithCa,
            Some(0) => Precedence::Pinned,
            Some(_) => Precedence::ListedAfterOtherClient,
            None => Precedence::NotListed,
        }
    }

    /// Whether OCSP is enabled for a single client whose issuer the role does not have.
    fn lacks_issuer(&self) -> bool {
        let own = chain::of_pem(&self.certificate);
        let configured = [own.clone(), chain::of_pem(&self.ocsp_ca_certificates)].concat();
        let mut clients = own.iter().filter(|one| !chain::is_ca(one));
        self.ocsp_enabled && clients.any(|one| chain::issuer_of(one, &configured, &[]).is_none())
    }

    fn check(&self, feature_level: u32) -> Result<(), Failure> {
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
        let certificates = chain::of_pem(&self.certificate);
        let Some(first) = certificates.first() else {
            return Err(Failure::bad("failed to parse certificate"));
        };
        let parsed = x509_parser::parse_x509_certificate(first).ok();
        let usage = parsed
            .as_ref()
            .and_then(|(_, parsed)| match parsed.extended_key_usage() {
                Ok(Some(usage)) if !parsed.is_ca() => Some(usage.value),
                _ => None,
            });
        if usage.is_some_and(|usage| !usage.client_auth && !usage.any) {
            return Err(Failure::bad(
                "a certificate that is not a CA needs the extended key usage clientAuth",
            ));
        }
        Ok(())
    }
}

/// Where a role has the client's own certificate, in the order in which Vault tries roles.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Pinned,
    ListedWithCa,
    NotListed,
    /// Vault never chooses such a role.
    ListedAfterOtherClient,
}

/// The names of all roles, by [`Precedence`] and then alphabetically.
pub(super) async fn names_in_order(cx: Cx<'_>, own: &[u8]) -> Result<Vec<String>, Failure> {
    let mut roles = Vec::new();
    for name in cx.store.names::<Role>("").await? {
        // The request is conditional on the folder's version, which covers every role.
        let path = [<Role as Kept>::FOLDER, "/", &name].concat();
        let stored = cx.store.glance(&path, false).await?;
        let role = stored.and_then(|stored| record::decode::<Role>(&stored).ok());
        // A role that cannot be decoded fails the login when its turn comes.
        let precedence = role.map_or(Precedence::NotListed, |Role(role)| role.precedence(own));
        roles.push((precedence, name));
    }
    roles.sort_unstable();
    Ok(roles.into_iter().map(|(_, name)| name).collect())
}

/// The role of this name, in whatever case it is written.
pub(super) async fn find(cx: Cx<'_>, name: &str) -> Result<Option<Settings>, Failure> {
    let role = cx.store.get::<Role>(&name.fold_case()).await?;
    Ok(role.map(|Role(settings)| settings))
}

pub(super) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Answer, Failure> {
    let role = find(cx, &name).await?.ok_or(Failure::NotFound)?;
    let defaults = json!({"allowed_organizations": [], "ocsp_max_retries": OCSP_RETRIES, "ocsp_this_update_max_age": 0});
    with_defaults(&role, defaults)
}

pub(super) async fn remove(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    cx.store.remove::<Role>(&name.fold_case());
    Ok(())
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let name = change.name.fold_case();
    let mut role = change.onto(find(cx, &name).await?)?;
    role.policies.iter_mut().for_each(normalize_policies);
    renamed!(change, role: policies token_policies, ttl token_ttl, max_ttl token_max_ttl, period token_period,
        bound_cidrs token_bound_cidrs);
    role.settle_at(cx.store.feature_level())?;
    if let Some(older) = &mut role.bound_cidrs {
        older.clone_from(&role.token_bound_cidrs);
    }
    role.check(cx.store.feature_level())?;
    if role.display_name.is_empty() {
        role.display_name.clone_from(&name);
    }
    let mount = cx.request.mount;
    let mut answer = Answer::default();
    role.ocsp_max_retries
        .take_if(|retries| *retries == OCSP_RETRIES);
    let is_set = role.ocsp_max_retries.is_some();
    // Not an error: it restricts nothing, and clients send it with every role.
    if let Err(why) =
        Feature::VaultSettings.require_for("ocsp_max_retries", is_set, cx.store.feature_level())
    {
        role.ocsp_max_retries = None;
        answer = answer.warn(format!("ignored {why}"));
    }
    if role.lacks_issuer() {
        answer = answer.warn(
            "OCSP needs the CA that issued the client's certificate: add it to certificate or ocsp_ca_certificates. Without it, logins fail unless the client presents it",
        );
    }
    for (field, given, what, most) in [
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
        if given > most {
            answer = answer.warn(format!(
                "Given {field} of {given} seconds is greater than {what} of {most} seconds"
            ));
        }
    }
    cx.store.put(&name, &Role(role))?;
    Ok(answer)
}
