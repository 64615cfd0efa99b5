//! The stored configuration of a mount, which names the trusted keys: static keys, JWKS URLs, or
//! OIDC discovery.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{Cx, Failure, Feature, Secret, StoredRecord, remote::ServerTrust};

use super::keys::JwtKeySource;
use crate::jose::{JwsAlgorithm, parse_pem_key};

/// Configuration of the JWT/OIDC auth method. A write replaces the whole configuration.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct JwtAuthConfig {
    /// Issuer (`iss`) that a JWT must have at `login`. Empty accepts any issuer.
    pub(crate) bound_issuer: String,
    /// Role to use when a login does not specify one.
    pub(crate) default_role: String,
    /// CA certificates in PEM format for verifying `jwks_url`. Empty uses the system's CA
    /// certificates.
    jwks_ca_pem: String,
    /// Several JWKS endpoints, each an object with `jwks_url` and an optional `jwks_ca_pem`. Cannot
    /// be combined with another key source.
    jwks_pairs: Vec<JwksEndpoint>,
    /// URL of the JWK set that verifies signatures. Exactly one of `jwks_url`, `jwks_pairs`,
    /// `jwt_validation_pubkeys` and `oidc_discovery_url` must be set.
    jwks_url: String,
    /// Allowed signing algorithms. Empty allows all supported algorithms.
    #[schemars(extend("items" = {"type": "string", "enum": ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"]}))]
    pub(crate) jwt_supported_algs: Vec<String>,
    /// Public keys or certificates in PEM format that verify signatures. Cannot be combined with
    /// another key source.
    pub(super) jwt_validation_pubkeys: Vec<String>,
    /// Stored for compatibility and has no effect: the OIDC `state` parameter never contains the
    /// namespace.
    namespace_in_state: bool,
    /// OAuth client ID registered with the OIDC provider. Required for OIDC logins.
    pub(crate) oidc_client_id: String,
    /// OAuth client secret for `oidc_client_id`. Never returned.
    #[serde(skip_serializing_if = "is_empty")]
    pub(crate) oidc_client_secret: Secret,
    /// CA certificates in PEM format for verifying the OIDC provider. Empty uses the system's CA
    /// certificates.
    pub(super) oidc_discovery_ca_pem: String,
    /// Issuer URL of the OIDC provider, without `/.well-known/openid-configuration`. Required for
    /// OIDC logins. Cannot be combined with another key source.
    pub(crate) oidc_discovery_url: String,
    /// OAuth response mode. `form_post` lets the provider post its response, and is required for
    /// the response type `id_token`. Empty means `query`.
    #[schemars(extend("enum" = ["query", "form_post"]))]
    pub(crate) oidc_response_mode: String,
    /// OAuth response types. With `id_token`, logins use the implicit flow instead of the
    /// authorization code flow. Empty means `code`.
    #[schemars(extend("items" = {"type": "string", "enum": ["code", "id_token"]}))]
    pub(crate) oidc_response_types: Vec<String>,
    /// Host names to accept in the TLS certificates of the OIDC provider and JWKS endpoints,
    /// instead of the host names in their URLs.
    override_allowed_server_names: Vec<String>,
    /// Provider-specific options for fetching groups and claims. The key `provider` selects
    /// `azure`, `gsuite`, `ibmisam` or `secureauth`.
    pub(super) provider_config: Map<String, Value>,
    /// Stores the configuration with a warning even if the signing keys cannot be fetched.
    #[serde(skip_serializing)]
    pub(super) skip_jwks_validation: bool,
    /// OIDs of unknown critical extensions to ignore in the TLS certificates of the OIDC provider
    /// and JWKS endpoints, such as `2.5.29.54`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unsupported_critical_cert_extensions: Vec<String>,
    /// Set if `oidc_response_types` had `id_token` in a write at feature level 2 or higher. Version
    /// 0.1.0 ignored `id_token`, so its configurations keep the authorization code flow.
    #[schemars(skip)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) uses_implicit_flow: bool,
}

/// A JWKS endpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct JwksEndpoint {
    /// URL of the JWK set.
    jwks_url: String,
    /// CA certificates in PEM format for verifying `jwks_url`. Empty uses the system's CA
    /// certificates.
    jwks_ca_pem: String,
}

fn is_empty(secret: &Secret) -> bool {
    secret.reveal().is_empty()
}

impl Default for JwtAuthConfig {
    fn default() -> Self {
        Self {
            namespace_in_state: true,
            bound_issuer: String::new(),
            default_role: String::new(),
            jwks_ca_pem: String::new(),
            jwks_pairs: Vec::new(),
            jwks_url: String::new(),
            jwt_supported_algs: Vec::new(),
            jwt_validation_pubkeys: Vec::new(),
            oidc_client_id: String::new(),
            oidc_client_secret: Secret::default(),
            oidc_discovery_ca_pem: String::new(),
            oidc_discovery_url: String::new(),
            oidc_response_mode: String::new(),
            oidc_response_types: Vec::new(),
            override_allowed_server_names: Vec::new(),
            provider_config: Map::new(),
            skip_jwks_validation: false,
            unsupported_critical_cert_extensions: Vec::new(),
            uses_implicit_flow: false,
        }
    }
}

impl StoredRecord for JwtAuthConfig {
    const FOLDER: &str = "config";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

/// Loads the mount's configuration, or fails with status 400.
pub(super) async fn require_config(cx: Cx<'_>) -> Result<JwtAuthConfig, Failure> {
    let missing = || Failure::bad_request("could not load configuration");
    cx.store.get("").await?.ok_or_else(missing)
}

impl JwtAuthConfig {
    /// The TLS trust settings for a server whose CA certificates are `ca_pem`.
    fn trust(&self, ca_pem: &str) -> ServerTrust {
        ServerTrust {
            ca_pem: ca_pem.to_owned(),
            server_names: self.override_allowed_server_names.clone(),
            ignored_extensions: self.unsupported_critical_cert_extensions.clone(),
        }
    }

    /// The TLS trust settings for the OIDC provider.
    pub(super) fn provider_trust(&self) -> ServerTrust {
        self.trust(&self.oidc_discovery_ca_pem)
    }

    /// The source of the keys that verify tokens.
    pub(super) fn key_source(&self) -> JwtKeySource<'_> {
        if !self.jwt_validation_pubkeys.is_empty() {
            return JwtKeySource::StaticPem(&self.jwt_validation_pubkeys);
        }
        if !self.oidc_discovery_url.is_empty() {
            return JwtKeySource::OidcDiscovery(&self.oidc_discovery_url, self.provider_trust());
        }
        let single_endpoint = (self.jwks_url.as_str(), self.jwks_ca_pem.as_str());
        let pairs = self.jwks_pairs.iter();
        let pairs = pairs.map(|pair| (pair.jwks_url.as_str(), pair.jwks_ca_pem.as_str()));
        let endpoints = pairs
            .chain([single_endpoint])
            .filter(|(url, _)| !url.is_empty());
        JwtKeySource::JwksUrls(
            endpoints
                .map(|(url, ca_pem)| (url, self.trust(ca_pem)))
                .collect(),
        )
    }

    /// Whether `jwt_supported_algs` allows `algorithm`. An empty list allows all.
    pub(super) fn allows_algorithm(&self, algorithm: JwsAlgorithm) -> bool {
        let mut names = self.jwt_supported_algs.iter();
        self.jwt_supported_algs.is_empty()
            || names.any(|name| JwsAlgorithm::from_name(name) == Some(algorithm))
    }

    /// Whether the mount is configured for OIDC logins.
    pub(super) fn is_oidc_enabled(&self) -> bool {
        !self.oidc_discovery_url.is_empty() && !self.oidc_client_id.is_empty()
    }

    pub(super) fn is_form_post(&self) -> bool {
        self.oidc_response_mode == "form_post"
    }

    fn wants_id_token(&self) -> bool {
        self.oidc_response_types
            .iter()
            .any(|response_type| response_type == "id_token")
    }

    /// Whether logins use the implicit flow.
    pub(super) fn is_implicit_flow(&self) -> bool {
        self.uses_implicit_flow
    }

    /// Clears the settings that cannot be stored at `feature_level`, sets `uses_implicit_flow`, and
    /// returns warnings about settings that have no effect.
    pub(super) fn adapt_to_feature_level(&mut self, feature_level: u32) -> Vec<String> {
        let mut warnings = Vec::new();
        let required_level = Feature::VaultSettings.level();
        self.uses_implicit_flow = feature_level >= required_level && self.wants_id_token();
        if feature_level < required_level {
            if !std::mem::take(&mut self.unsupported_critical_cert_extensions).is_empty() {
                warnings.push(format!(
                    "unsupported_critical_cert_extensions is ignored: it needs feature level \
                     {required_level}"
                ));
            }
            if self.wants_id_token() {
                warnings.push(format!(
                    "the response type id_token needs feature level {required_level}; until it is \
                     written at that level, logins use the authorization code flow"
                ));
            }
        }

        // An arc is one of the numbers of an OID.
        let is_arc = |arc: &str| {
            arc.parse::<u128>()
                .is_ok_and(|number| number.to_string() == arc)
        };
        for oid in &self.unsupported_critical_cert_extensions {
            if !oid.contains('.') || !oid.split('.').all(is_arc) {
                warnings.push(format!(
                    "{oid:?} in unsupported_critical_cert_extensions is ignored: it is not an OID \
                     in dotted decimal notation"
                ));
            }
        }
        warnings
    }

    /// Rejects an invalid configuration, with Vault's error messages.
    pub(super) fn validate(&self) -> Result<(), Failure> {
        let sources = [
            !self.oidc_discovery_url.is_empty(),
            !self.jwt_validation_pubkeys.is_empty(),
            !self.jwks_url.is_empty(),
            !self.jwks_pairs.is_empty(),
        ];
        let reason = if sources.into_iter().filter(|is_set| *is_set).count() != 1 {
            "set exactly one of jwks_url, jwks_pairs, jwt_validation_pubkeys and oidc_discovery_url"
        } else if self.oidc_client_id.is_empty() != self.oidc_client_secret.reveal().is_empty() {
            "both 'oidc_client_id' and 'oidc_client_secret' must be set for OIDC"
        } else if !self.oidc_client_id.is_empty() && self.oidc_discovery_url.is_empty() {
            "'oidc_discovery_url' must be set for OIDC"
        } else if self.jwks_pairs.iter().any(|pair| pair.jwks_url.is_empty()) {
            "each of 'jwks_pairs' needs a 'jwks_url'"
        } else if self
            .jwt_validation_pubkeys
            .iter()
            .any(|pem| parse_pem_key(pem).is_none())
        {
            "error parsing public key: data does not contain any valid public keys"
        } else {
            return self.validate_enum_values();
        };
        Err(Failure::bad_request(reason))
    }

    fn validate_enum_values(&self) -> Result<(), Failure> {
        let reject = |reason: String| Err(Failure::BadRequest(reason));
        let mut algorithms = self.jwt_supported_algs.iter();
        if let Some(other) = algorithms.find(|name| JwsAlgorithm::from_name(name).is_none()) {
            return reject(format!(
                "invalid jwt_supported_algs: unsupported signing algorithm {other:?}"
            ));
        }

        let types = &self.oidc_response_types;
        if !types
            .iter()
            .all(|response_type| response_type == "code" || response_type == "id_token")
        {
            return reject(format!(
                "invalid response_types [{}]. 'code' and 'id_token' are allowed",
                types.join(" ")
            ));
        }

        match self.oidc_response_mode.as_str() {
            "" | "query" if self.wants_id_token() => {
                return reject(
                    "the response type id_token needs oidc_response_mode=form_post".to_owned(),
                );
            }
            "" | "query" | "form_post" => {}
            other => return reject(format!("invalid response_mode: {other:?}")),
        }
        Ok(())
    }
}
