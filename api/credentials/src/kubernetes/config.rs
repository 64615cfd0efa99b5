//! Address and credentials of the Kubernetes API.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_external::kubernetes::{KubernetesApi, pod};
use strongroom_kit::{
    Cx, Data, Failure, PartialUpdate, Response, Secret, StoredRecord, encoding, remote::ServerTrust,
};

use super::origin::{ImportedKubernetesOrigin, KubernetesOrigin, SYSTEM_NAMESPACE};

/// Configuration of the Kubernetes secrets engine.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct KubernetesEngineConfig {
    /// Address of the Kubernetes API, such as `https://host:port`. Empty uses that of the cluster
    /// in which the server runs.
    kubernetes_host: String,
    /// CA certificates in PEM format for verifying the Kubernetes API. Empty uses the CA
    /// certificate of the server's pod, or the system's if `disable_local_ca_jwt` is true.
    kubernetes_ca_cert: String,
    /// Service account token for calls to the Kubernetes API. Empty uses the token of the server's
    /// pod. Never returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    service_account_jwt: Option<Secret>,
    /// Prevents the use of the CA certificate and service account token of the server's pod. In a
    /// namespace they are never used.
    disable_local_ca_jwt: bool,
}

impl StoredRecord for KubernetesEngineConfig {
    const FOLDER: &str = "config";
    const WRAPPED: bool = true;
}

impl KubernetesEngineConfig {
    fn host(&self, cx: Cx<'_>) -> Result<String, Failure> {
        match self.kubernetes_host.trim() {
            "" => host_from_environment(cx),
            host => Ok(host.to_owned()),
        }
    }
}

fn host_from_environment(cx: Cx<'_>) -> Result<String, Failure> {
    if !cx.request.mounts.may_use_host() {
        return Err(Failure::bad_request(
            "in a namespace, kubernetes_host is required",
        ));
    }
    let [host, port] = ["KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT_HTTPS"].map(|name| {
        let value = std::env::var(name).ok().filter(|value| !value.is_empty());
        value.ok_or_else(|| {
            Failure::BadRequest(format!(
                "kubernetes_host is required, because the server's environment lacks {name}"
            ))
        })
    });
    Ok(match (host?, port?) {
        (host, port) if host.contains(':') => format!("https://[{host}]:{port}"),
        (host, port) => format!("https://{host}:{port}"),
    })
}

/// The client for the configured cluster.
pub(super) async fn load_api(cx: Cx<'_>) -> Result<KubernetesApi, Failure> {
    let config = cx.store.get::<KubernetesEngineConfig>("").await?;
    let config =
        config.ok_or_else(|| Failure::bad_request("the engine is not configured; write config"))?;
    // Otherwise the pod's token would be sent to a host that a namespace's administrator chose.
    let may_use_pod = !config.disable_local_ca_jwt && cx.request.mounts.may_use_host();
    let token = match &config.service_account_jwt {
        Some(token) => Some(encoding::trimmed(token.reveal()).to_owned().into()),
        None if may_use_pod => pod::token().await,
        None => None,
    };
    let bearer_token = token.ok_or_else(|| {
        Failure::bad_request("config needs service_account_jwt, because no pod's token can be used")
    })?;
    let trust = if may_use_pod && config.kubernetes_ca_cert.is_empty() {
        pod::trust().await.map_err(|error| {
            Failure::BadRequest(format!(
                "config needs kubernetes_ca_cert or disable_local_ca_jwt: {error}"
            ))
        })?
    } else {
        ServerTrust::from_ca_pem(&config.kubernetes_ca_cert)
    };
    Ok(KubernetesApi {
        host: config.host(cx)?,
        trust,
        bearer_token,
    })
}

pub(super) async fn check_environment(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    host_from_environment(cx).map(drop)
}

pub(super) async fn read_config(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<KubernetesEngineConfig>, Failure> {
    Ok(Data(KubernetesEngineConfig {
        service_account_jwt: None,
        ..cx.store.get_or_not_found("").await?
    }))
}

pub(super) async fn write_config(
    cx: Cx<'_>,
    change: PartialUpdate<KubernetesEngineConfig>,
) -> Result<Response, Failure> {
    let old = cx.store.get::<KubernetesEngineConfig>("").await?;
    let old_host = old.as_ref().and_then(|old| old.host(cx).ok());
    let config = change.apply_to(old)?;
    let host = config.host(cx)?;
    pin_imported_origin(cx).await?;
    let mut response = Response::default();
    if old_host.is_some_and(|old_host| old_host != host) {
        response = response.with_warning(
            "kubernetes_host has changed: if it is another cluster, existing leases cannot be \
             revoked until you change it back",
        );
    }
    if !config.kubernetes_ca_cert.is_empty()
        && let Err(error) = ServerTrust::from_ca_pem(&config.kubernetes_ca_cert).check()
    {
        // Only a warning, because Vault accepts such a value.
        response = response.with_warning(format!("kubernetes_ca_cert cannot be used: {error}"));
    }
    store(cx, config)?;
    Ok(response)
}

pub(super) async fn delete_config(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    pin_imported_origin(cx).await?;
    cx.store.remove::<KubernetesEngineConfig>("");
    Ok(())
}

/// Records the cluster of imported leases, before the imported configuration is replaced.
async fn pin_imported_origin(cx: Cx<'_>) -> Result<(), Failure> {
    let Some(ImportedKubernetesOrigin { origin: None }) = cx.store.get("").await? else {
        return Ok(());
    };
    let old: KubernetesEngineConfig = cx.store.get("").await?.unwrap_or_default();
    let identify =
        async { KubernetesOrigin::identify(&load_api(cx).await?, &[SYSTEM_NAMESPACE]).await };
    // The configuration may be replaced because it no longer works.
    let origin = Box::pin(identify).await.unwrap_or_else(|_| {
        KubernetesOrigin::new(&old.host(cx).unwrap_or_default(), &old.kubernetes_ca_cert)
    });
    cx.store.put(
        "",
        &ImportedKubernetesOrigin {
            origin: Some(origin),
        },
    )
}

/// Stores the configuration without reading the server's environment.
pub(super) fn store(cx: Cx<'_>, mut config: KubernetesEngineConfig) -> Result<(), Failure> {
    config
        .service_account_jwt
        .take_if(|token| token.reveal().is_empty());
    cx.store.put("", &config)
}
