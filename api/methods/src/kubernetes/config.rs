//! Address and credentials of the Kubernetes API.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_external::kubernetes::pod::{self, PodCaError};
use strongroom_kit::{
    Cx, Data, Failure, Feature, RequestFields, Response, Secret, StoredRecord, remote::ServerTrust,
};
use zeroize::Zeroizing;

use crate::jose::{parse_pem_key, strip_whitespace};

/// Configuration of the Kubernetes auth method. A write replaces the whole configuration.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct KubernetesAuthConfig {
    /// Skips the comparison of the JWT's `iss` claim with `issuer`.
    pub(super) disable_iss_validation: bool,
    /// Prevents the use of the CA certificate and service account token of the pod in which the
    /// server runs.
    disable_local_ca_jwt: bool,
    /// Issuer (`iss`) that a JWT must have if `disable_iss_validation` is false. Empty accepts any
    /// issuer.
    pub(super) issuer: String,
    /// CA certificates in PEM format for verifying the Kubernetes API. Empty uses the CA
    /// certificate of the server's pod, or the system's if `disable_local_ca_jwt` is true.
    kubernetes_ca_cert: String,
    /// Address of the Kubernetes API, such as `https://host:port`. Required.
    pub(super) kubernetes_host: String,
    /// Public keys or certificates in PEM format, one of which must have signed the JWT. If empty,
    /// only the TokenReview API validates the JWT.
    pub(super) pem_keys: Vec<String>,
    /// Service account token for calls to the Kubernetes API. Empty uses the token of the server's
    /// pod or, failing that, the JWT of the client that logs in. Never returned.
    token_reviewer_jwt: Secret,
    /// Copies the service account's `vault.hashicorp.com/alias-metadata-KEY` annotations to the
    /// alias metadata at each login.
    #[schemars(extend("default" = false))]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) use_annotations_as_alias_metadata: bool,
}

impl Default for KubernetesAuthConfig {
    fn default() -> Self {
        Self {
            disable_iss_validation: true,
            disable_local_ca_jwt: false,
            issuer: String::new(),
            kubernetes_ca_cert: String::new(),
            kubernetes_host: String::new(),
            pem_keys: Vec::new(),
            token_reviewer_jwt: Secret::default(),
            use_annotations_as_alias_metadata: false,
        }
    }
}

impl StoredRecord for KubernetesAuthConfig {
    const FOLDER: &str = "config";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

/// Configuration of the Kubernetes auth method, without the reviewer token.
#[derive(Serialize, JsonSchema)]
pub(super) struct KubernetesAuthConfigResponse {
    /// Whether the comparison of the JWT's `iss` claim with `issuer` is skipped.
    disable_iss_validation: bool,
    /// Whether the CA certificate and service account token of the server's pod are left unused.
    disable_local_ca_jwt: bool,
    /// Issuer (`iss`) that a JWT must have if `disable_iss_validation` is false.
    issuer: String,
    /// CA certificates in PEM format for verifying the Kubernetes API.
    kubernetes_ca_cert: String,
    /// Address of the Kubernetes API.
    kubernetes_host: String,
    /// Public keys or certificates in PEM format that verify the signature of a JWT.
    pem_keys: Vec<String>,
    /// Whether `token_reviewer_jwt` is set.
    token_reviewer_jwt_set: bool,
    /// Whether annotations of the service account are copied to the alias metadata.
    use_annotations_as_alias_metadata: bool,
}

pub(super) async fn read_config(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<KubernetesAuthConfigResponse>, Failure> {
    let config: KubernetesAuthConfig = cx.store.get_or_not_found("").await?;
    Ok(Data(KubernetesAuthConfigResponse {
        disable_iss_validation: config.disable_iss_validation,
        disable_local_ca_jwt: config.disable_local_ca_jwt,
        issuer: config.issuer,
        kubernetes_ca_cert: config.kubernetes_ca_cert,
        kubernetes_host: config.kubernetes_host,
        pem_keys: config.pem_keys,
        token_reviewer_jwt_set: !config.token_reviewer_jwt.reveal().is_empty(),
        use_annotations_as_alias_metadata: config.use_annotations_as_alias_metadata,
    }))
}

pub(super) async fn write_config(
    cx: Cx<'_>,
    mut config: KubernetesAuthConfig,
) -> Result<Response, Failure> {
    normalize_config(cx, &mut config)?;
    let trust = config
        .trust()
        .await
        .map_err(|error| Failure::BadRequest(error.to_string()))?;
    let mut response = Response::default();
    if let Err(error) = trust.check() {
        // Only a warning, because Vault accepts such a value. Every login will fail.
        response = response.with_warning(format!("kubernetes_ca_cert cannot be used: {error}"));
    }
    cx.store.put("", &config)?;
    Ok(response)
}

/// Normalizes and validates `config`.
fn normalize_config(cx: Cx<'_>, config: &mut KubernetesAuthConfig) -> Result<(), Failure> {
    config.kubernetes_host = config.kubernetes_host.trim().to_owned();
    config.token_reviewer_jwt = strip_whitespace(config.token_reviewer_jwt.reveal())
        .into_owned()
        .into();
    if config.kubernetes_host.is_empty() {
        return Err(Failure::bad_request("no host provided"));
    }

    Feature::RoleConstraints.require_for(
        "use_annotations_as_alias_metadata",
        config.use_annotations_as_alias_metadata,
        cx.store.feature_level(),
    )?;
    let has_ca = !config.kubernetes_ca_cert.is_empty();
    // Version 0.1.0 would trust the pod's CA instead of the system's.
    Feature::VaultSettings.require_for(
        "disable_local_ca_jwt without kubernetes_ca_cert",
        config.disable_local_ca_jwt && !has_ca,
        cx.store.feature_level(),
    )?;

    // Otherwise the pod's token would be sent to a host that a namespace's administrator chose.
    if !config.disable_local_ca_jwt && !cx.request.mounts.may_use_host() {
        crate::check::require(
            has_ca,
            "in a namespace, kubernetes_ca_cert must be given unless disable_local_ca_jwt is true",
        )?;
        config.disable_local_ca_jwt = true;
    }

    if config
        .pem_keys
        .iter()
        .any(|pem| parse_pem_key(pem).is_none())
    {
        return Err(Failure::bad_request(
            "data does not contain any valid public keys",
        ));
    }
    Ok(())
}

/// Stores the configuration without reading the pod's CA certificate.
pub fn import_config(cx: Cx<'_>, fields: &RequestFields) -> Result<(), Failure> {
    let mut config: KubernetesAuthConfig = crate::import::parse_fields(fields)?;
    normalize_config(cx, &mut config)?;
    cx.store.put("", &config)
}

impl KubernetesAuthConfig {
    /// The TLS trust settings for the Kubernetes API.
    pub(super) async fn trust(&self) -> Result<ServerTrust, PodCaError> {
        if self.disable_local_ca_jwt || !self.kubernetes_ca_cert.is_empty() {
            return Ok(ServerTrust::from_ca_pem(&self.kubernetes_ca_cert));
        }
        pod::trust().await
    }

    /// The bearer token for the Kubernetes API: the configured one, else the pod's, else
    /// `client_jwt`.
    pub(super) async fn reviewer_token(&self, client_jwt: &str) -> Zeroizing<String> {
        // Version 0.1.0 stored the token with its whitespace.
        let configured = strip_whitespace(self.token_reviewer_jwt.reveal());
        if !configured.is_empty() {
            return configured.into_owned().into();
        }
        let pod_token = if self.disable_local_ca_jwt {
            None
        } else {
            pod::token().await
        };
        pod_token.unwrap_or_else(|| client_jwt.to_owned().into())
    }
}
