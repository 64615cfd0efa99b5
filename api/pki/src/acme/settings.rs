//! The stored ACME settings.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Response, Seconds, StoredRecord, fields};

use crate::authorities::IssuerKeyRegistry;

const DEFAULT_MAX_TTL: Seconds = Seconds(90 * 24 * 3600);

/// ACME configuration of the mount.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct AcmeConfig {
    /// Enables ACME on this mount. Requires `path` in `config/cluster`.
    pub(super) enabled: bool,
    /// Applies the role's extended key usages to ACME certificates. If false, they only have
    /// `ServerAuth`.
    pub(super) allow_role_ext_key_usage: bool,
    /// Issuers that may sign ACME certificates, in any directory. `*` allows all.
    pub(super) allowed_issuers: Vec<String>,
    /// Roles that may be used through ACME. `*` allows all.
    pub(super) allowed_roles: Vec<String>,
    /// CIDR ranges or IP addresses that challenge validation never connects to. Overrides
    /// `challenge_permitted_ip_ranges`.
    pub(super) challenge_excluded_ip_ranges: Vec<String>,
    /// CIDR ranges or IP addresses that challenge validation may connect to. Empty allows all
    /// except loopback, link-local, multicast and cloud metadata addresses. If ACME was configured
    /// by version 0.2.0 or earlier, empty allows those too.
    pub(super) challenge_permitted_ip_ranges: Vec<String>,
    /// Policy for ACME directories whose path has no role: `sign-verbatim`, `forbid` or
    /// `role:NAME`.
    pub(super) default_directory_policy: String,
    /// IP address and port of the DNS server for challenge validation. Empty uses the system
    /// resolver.
    pub(super) dns_resolver: String,
    /// Whether ACME accounts need an external account binding (EAB): never, only new accounts, or
    /// all accounts.
    #[schemars(extend("enum" = ["not-required", "new-account-required", "always-required"]))]
    pub(super) eab_policy: String,
    /// Maximum validity period of a certificate issued through ACME.
    #[serde(skip_serializing_if = "is_default_max_ttl")]
    #[schemars(extend("default" = 7776000))]
    pub(super) max_ttl: Seconds,
}

pub(super) fn is_default_max_ttl(max_ttl: &Seconds) -> bool {
    *max_ttl == DEFAULT_MAX_TTL
}

impl StoredRecord for AcmeConfig {
    const FOLDER: &str = "config/acme";
}

impl Default for AcmeConfig {
    fn default() -> Self {
        let wildcard = || vec!["*".to_owned()];
        Self {
            enabled: false,
            allow_role_ext_key_usage: false,
            allowed_issuers: wildcard(),
            allowed_roles: wildcard(),
            challenge_excluded_ip_ranges: Vec::new(),
            challenge_permitted_ip_ranges: Vec::new(),
            default_directory_policy: "sign-verbatim".to_owned(),
            dns_resolver: String::new(),
            eab_policy: "not-required".to_owned(),
            max_ttl: DEFAULT_MAX_TTL,
        }
    }
}

impl AcmeConfig {
    pub(super) fn allows_role(&self, name: &str) -> bool {
        let mut allowed = self.allowed_roles.iter();
        allowed.any(|allowed| allowed == "*" || allowed == name)
    }

    /// Whether the issuer is allowed under any of its references: ID, name or `default`.
    pub(super) async fn allows_issuer(
        &self,
        cx: Cx<'_>,
        issuer_ref: &str,
    ) -> Result<bool, Failure> {
        if self.allowed_issuers.iter().any(|allowed| allowed == "*") {
            return Ok(true);
        }
        let registry = IssuerKeyRegistry::load(cx).await?;
        let is_allowed = |id| {
            let mut allowed = self.allowed_issuers.iter();
            allowed.any(|allowed| !allowed.is_empty() && registry.resolve_issuer(allowed) == Ok(id))
        };
        Ok(registry.resolve_issuer(issuer_ref).is_ok_and(is_allowed))
    }

    pub(super) fn to_response(&self) -> Result<Response, Failure> {
        let mut data = fields::to_object(self)?;
        data.insert("max_ttl".to_owned(), self.max_ttl.0.into());
        Response::from_data(&data)
    }
}
