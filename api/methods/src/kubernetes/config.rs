//! Address and credentials of the Kubernetes API.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Feature, Fields, Kept, Secret, remote::Trust};
use zeroize::Zeroizing;

use crate::jose::{compact, key_of_pem};

/// What a pod knows of its own cluster.
const LOCAL_CA: &str = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt";
const LOCAL_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// Configuration of the Kubernetes auth method. A write replaces the whole configuration.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Settings {
    /// Skips the comparison of the JWT's `iss` claim with `issuer`.
    pub(super) disable_iss_validation: bool,
    /// Prevents the use of the CA certificate and service account token of the pod in which the server runs.
    disable_local_ca_jwt: bool,
    /// Issuer (`iss`) that a JWT must have if `disable_iss_validation` is false. Empty accepts any issuer.
    pub(super) issuer: String,
    /// CA certificates in PEM format for verifying the Kubernetes API. Empty uses the CA certificate of the server's pod, or the system's
    /// if `disable_local_ca_jwt` is true.
    kubernetes_ca_cert: String,
    /// Address of the Kubernetes API, such as `https://host:port`. Required.
    pub(super) kubernetes_host: String,
    /// Public keys or certificates in PEM format, one of which must have signed the JWT. If empty, only the TokenReview API validates the
    /// JWT.
    pub(super) pem_keys: Vec<String>,
    /// Service account token for calls to the Kubernetes API. Empty uses the token of the server's pod or, failing that, the JWT of the
    /// client that logs in. Never returned.
    token_reviewer_jwt: Secret,
    /// Copies the service account's `vault.hashicorp.com/alias-metadata-KEY` annotations to the alias metadata at each login.
    #[schemars(extend("default" = false))]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) use_annotations_as_alias_metadata: bool,
}

impl Default for Settings {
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

impl Kept for Settings {
    const FOLDER: &str = "config";
    const WRAPPED: bool = true;
}

/// Configuration of the Kubernetes auth method, without the reviewer token.
#[derive(Serialize, JsonSchema)]
pub(super) struct Shown {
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

pub(super) async fn show(cx: Cx<'_>, (): ()) -> Result<Data<Shown>, Failure> {
    let settings: Settings = cx.store.need("").await?;
    Ok(Data(Shown {
        disable_iss_validation: settings.disable_iss_validation,
        disable_local_ca_jwt: settings.disable_local_ca_jwt,
        issuer: settings.issuer,
        kubernetes_ca_cert: settings.kubernetes_ca_cert,
        kubernetes_host: settings.kubernetes_host,
        pem_keys: settings.pem_keys,
        token_reviewer_jwt_set: !settings.token_reviewer_jwt.reveal().is_empty(),
        use_annotations_as_alias_metadata: settings.use_annotations_as_alias_metadata,
    }))
}

pub(super) async fn change(cx: Cx<'_>, mut new: Settings) -> Result<Answer, Failure> {
    settle(cx, &mut new)?;
    let trust = new.trust().await.map_err(Failure::BadRequest)?;
    let mut answer = Answer::default();
    if let Err(why) = trust.check() {
        // Vault takes it, and every login fails then.
        answer = answer.warn(format!("kubernetes_ca_cert cannot be used: {why}"));
    }
    cx.store.put("", &new)?;
    Ok(answer)
}

/// Normalizes and checks `new`.
fn settle(cx: Cx<'_>, new: &mut Settings) -> Result<(), Failure> {
    new.kubernetes_host = new.kubernetes_host.trim().to_owned();
    new.token_reviewer_jwt = compact(new.token_reviewer_jwt.reveal()).into_owned().into();
    if new.kubernetes_host.is_empty() {
        return Err(Failure::bad("no host provided"));
    }
    Feature::RoleConstraints.require_for(
        "use_annotations_as_alias_metadata",
        new.use_annotations_as_alias_metadata,
        cx.store.feature_level(),
    )?;
    let has_ca = !new.kubernetes_ca_cert.is_empty();
    // Version 0.1.0 would trust the pod's CA instead of the system's.
    Feature::VaultSettings.require_for(
        "disable_local_ca_jwt without kubernetes_ca_cert",
        new.disable_local_ca_jwt && !has_ca,
        cx.store.feature_level(),
    )?;
    // The pod's token would be sent to a host of a tenant's choice.
    if !new.disable_local_ca_jwt && !cx.request.mounts.may_use_host() {
        crate::check::require(
            has_ca,
            "in a namespace, kubernetes_ca_cert must be given unless disable_local_ca_jwt is true",
        )?;
        new.disable_local_ca_jwt = true;
    }
    if new.pem_keys.iter().any(|pem| key_of_pem(pem).is_none()) {
        return Err(Failure::bad("data does not contain any valid public keys"));
    }
    Ok(())
}

/// Stores the configuration without reading the pod's CA certificate.
pub fn import_config(cx: Cx<'_>, fields: &Fields) -> Result<(), Failure> {
    let mut new: Settings = crate::import::parse(fields)?;
    settle(cx, &mut new)?;
    cx.store.put("", &new)
}

impl Settings {
    /// How the API is known.
    pub(super) async fn trust(&self) -> Result<Trust, String> {
        if self.disable_local_ca_jwt || !self.kubernetes_ca_cert.is_empty() {
            return Ok(Trust::in_ca(&self.kubernetes_ca_cert));
        }
        let local = tokio::fs::read_to_string(LOCAL_CA).await;
        let local = local.map_err(|_| format!("open {LOCAL_CA}: no such file or directory"))?;
        Ok(Trust::in_ca(&local))
    }

    /// The token that the API is asked with, if who logs in has given `own`. A pod's own token changes about once an hour.
    pub(super) async fn bearer(&self, own: &str) -> Zeroizing<String> {
        // Version 0.1.0 stored it with its white space.
        let given = compact(self.token_reviewer_jwt.reveal());
        if !given.is_empty() {
            return given.into_owned().into();
        }
        let local = if self.disable_local_ca_jwt {
            None
        } else {
            tokio::fs::read_to_string(LOCAL_TOKEN).await.ok()
        };
        local.map_or_else(
            || own.to_owned().into(),
            |local| Zeroizing::new(local).trim().to_owned().into(),
        )
    }
}
