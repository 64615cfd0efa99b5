//! Prepares a development server (`server -dev`).
//!
//! It turns a node that has just started with an empty data directory into a serving single-node
//! cluster, with a known root token and a KV mount at `secret/`.

use std::{net::Ipv4Addr, sync::Arc};

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use serde_json::json;
use strongroom_core::{
    ApiConnection, HttpSettings, Service,
    ports::{InitRequest, InitResult},
};
use zeroize::Zeroizing;

use super::stage::{DevServerError, FatalError};
use crate::{port::NodePort, shared::SharedNodeState};

/// The options of a development server.
pub struct DevServerOptions<'a> {
    /// The root token; one is generated when absent.
    pub root_token: Option<Zeroizing<String>>,
    /// Version of the key-value engine at `secret/`.
    pub kv_version: &'static str,
    /// Called with the root token and the recovery key as soon as the server is ready.
    pub on_ready: Box<dyn FnOnce(&InitResult) + 'a>,
}

/// Prepares the server if `development` is set. Resolves only if that fails.
pub(crate) async fn prepare(
    shared: &Arc<SharedNodeState>,
    development: Option<DevServerOptions<'_>>,
) -> FatalError {
    if let Some(development) = development
        && let Err(error) = Box::pin(initialize_and_mount(shared, development)).await
    {
        return FatalError::Development(error);
    }
    std::future::pending().await
}

async fn initialize_and_mount(
    shared: &Arc<SharedNodeState>,
    development: DevServerOptions<'_>,
) -> Result<(), DevServerError> {
    let DevServerOptions {
        root_token,
        kv_version,
        on_ready,
    } = development;
    let request = InitRequest {
        recovery_shares: Some(1),
        recovery_threshold: Some(1),
        ..InitRequest::default()
    };
    let init_result = shared.init(request.into(), root_token).await?;
    mount_kv_engine(shared, &init_result.root_token, kv_version).await?;
    on_ready(&init_result);
    Ok(())
}

/// Mounts the KV engine at `secret/` through the API, as a client would.
async fn mount_kv_engine(
    shared: &Arc<SharedNodeState>,
    token: &str,
    version: &str,
) -> Result<(), DevServerError> {
    let settings = HttpSettings {
        limits: shared.limits.clone(),
        ..HttpSettings::default()
    };
    let api = Service::client_api(Arc::new(NodePort(Arc::clone(shared))), settings);

    let mount = json!({
        "type": "kv",
        "description": "key/value secret storage",
        "options": {"version": version},
    });
    let request = Request::post("/v1/sys/mounts/secret")
        .header("x-vault-token", token)
        .body(Full::new(Bytes::from(mount.to_string())))
        .map_err(|error| DevServerError::Mount(error.into()))?;

    let client = ApiConnection::new(Ipv4Addr::LOCALHOST.into(), None);
    let response = api.handle(request, &client).await;
    if response.status().is_success() {
        return Ok(());
    }
    let body = response.into_body().collect().await;
    let body = body.map_err(DevServerError::Mount)?;
    let reason = String::from_utf8_lossy(&body.to_bytes()).trim().to_owned();
    Err(DevServerError::MountRefused(reason))
}
