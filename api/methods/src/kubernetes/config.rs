//! Address and credentials of the Kubernetes API.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Feature, Kept, Secret, remote::Trust};
use zeroize::Zeroizing;

use crate::jose::{compact, key_of_pem};

/// What a pod knows of its own cluster.
const LOCAL_CA: &str = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt";
const LOCAL_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// Settings of the mount. A write sets them all.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Settings {
    /// Leaves `issuer` out of account.
    pub(super) disable_iss_validation: bool,
    /// Uses neither the certificate authority nor the token of the pod that the server runs in.
    disable_local_ca_jwt: bool,
    /// Who must have issued the tokens, with `disable_iss_validation` off.
    pub(super) issuer: String,
    /// Certificate authorities of the Kubernetes API in PEM; empty: that of the pod that the server runs in, or the system's with
    /// `disable_local_ca_jwt`.
    kubernetes_ca_cert: String,
    /// The Kubernetes API, as `https://host:port`.
    pub(super) kubernetes_host: String,
    /// Public keys or certificates in PEM: tokens must be signed by one of them. None: only the API says whether they are valid.
    pub(super) pem_keys: Vec<String>,
    /// The token that the API is asked with. Empty: that of the pod that the server runs in, or else of who logs in.
    token_reviewer_jwt: Secret,
    /// Copies the service account's annotations `vault.hashicorp.com/alias-metadata-KEY` into the alias metadata at each login.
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

/// What is shown.
#[derive(Serialize, JsonSchema)]
pub(super) struct Shown {
    disable_iss_validation: bool,
    disable_local_ca_jwt: bool,
    issuer: String,
    kubernetes_ca_cert: String,
    kubernetes_host: String,
    pem_keys: Vec<String>,
    /// Whether there is a `token_reviewer_jwt`.
    token_reviewer_jwt_set: bool,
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
        crate::require(
            has_ca,
            "in a namespace, kubernetes_ca_cert must be given unless disable_local_ca_jwt is true",
        )?;
        new.disable_local_ca_jwt = true;
    }
    if new.pem_keys.iter().any(|pem| key_of_pem(pem).is_none()) {
        return Err(Failure::bad("data does not contain any valid public keys"));
    }
    let trust = new.trust().await.map_err(Failure::BadRequest)?;
    let mut answer = Answer::default();
    if let Err(why) = trust.check() {
        // Vault takes it, and every login fails then.
        answer = answer.warn(format!("kubernetes_ca_cert cannot be used: {why}"));
    }
    cx.store.put("", &new)?;
    Ok(answer)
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
