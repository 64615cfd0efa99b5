//! `service_registration`: publishes the node's state in Consul or in the labels of its pod.
//!
//! Invariants
//! - A registry sends clients only to a node that a load balancer would use, and never to a
//!   rehearsal or a drill.
//! - A failing registry does not affect the node.

mod client;
mod consul;
mod state;

use std::{sync::Arc, time::Duration};

use http::Method;
use serde_json::json;
use strongroom_base::errors::format_chain;
use strongroom_config::RegistryEntry;
use strongroom_core::{HttpSettings, Service};

use self::{
    client::{RegistryClient, RegistryError},
    state::PublishedState,
};
use crate::{failure_log::FailureLog, port::NodePort, shared::SharedNodeState};

const INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the registry current until the node stops, and then withdraws the node.
pub(crate) async fn run(shared: Arc<SharedNodeState>) {
    let Some(config) = &shared.config.service_registration else {
        return;
    };
    let api = Service::client_api(
        Arc::new(NodePort(Arc::clone(&shared))),
        HttpSettings::default(),
    );
    let mut client = RegistryClient::new(config);
    let mut consul = consul::ConsulInstance::default();
    let mut labelled = None;
    let mut failure_log = FailureLog::default();
    loop {
        let is_stopping = shared.stop_requested.is_cancelled();
        let state = Box::pin(PublishedState::read(&shared, &api)).await;
        let outcome = match &config.entry {
            RegistryEntry::Consul(service) if is_stopping => {
                consul.deregister(&mut client, service).await
            }
            RegistryEntry::Consul(service) => consul.publish(&mut client, service, state).await,
            RegistryEntry::KubernetesPod { .. } if labelled.as_ref() == Some(&state) => Ok(()),
            RegistryEntry::KubernetesPod { namespace, name } => {
                let outcome = label_pod(&mut client, namespace, name, &state).await;
                labelled = outcome.is_ok().then_some(state);
                outcome
            }
        };

        let error = outcome.err().map(|error| format_chain(&error));
        if error.is_none() && failure_log.clear() && !is_stopping {
            tracing::info!("the service registration works again");
        } else if let Some(error) = failure_log.failure_to_report(error) {
            tracing::warn!(%error, "the service registration has failed");
        }
        if is_stopping {
            return;
        }
        shared
            .stop_requested
            .run_until_cancelled(tokio::time::sleep(INTERVAL))
            .await;
    }
}

async fn label_pod(
    client: &mut RegistryClient<'_>,
    namespace: &str,
    name: &str,
    state: &PublishedState,
) -> Result<(), RegistryError> {
    let patch = json!({"metadata": {"labels": {
        "vault-active": state.is_active().to_string(),
        "vault-initialized": state.initialized.to_string(),
        "vault-sealed": state.sealed.to_string(),
        "vault-perf-standby": "false",
        "vault-version": state.version.replace('+', "-"),
    }}});
    let path = format!("api/v1/namespaces/{namespace}/pods/{name}");
    client
        .call(Method::PATCH, &path, Some(patch))
        .await
        .map(drop)
}
