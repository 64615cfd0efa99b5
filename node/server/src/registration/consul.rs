//! A node's service instance and TTL check in Consul, with the IDs and tags that Vault uses.

use http::Method;
use serde_json::{Value, json};
use strongroom_config::ConsulService;

use super::{
    client::{RegistryClient, RegistryError},
    state::PublishedState,
};

const CLUSTER_META_KEY: &str = "strongroom-cluster-id";

#[derive(Default)]
pub(super) struct ConsulInstance {
    /// The state that the agent is known to have.
    registered: Option<PublishedState>,
    /// Whether no other cluster had the service when this node became healthy. It is not checked
    /// again, so that a newcomer cannot displace a cluster that serves.
    is_admitted: bool,
    /// Whether the instance's ID was free. It derives from `api_addr`, so a copied configuration
    /// has the ID of the original server.
    owns_id: bool,
}

impl ConsulInstance {
    pub(super) async fn publish(
        &mut self,
        client: &mut RegistryClient<'_>,
        service: &ConsulService,
        mut state: PublishedState,
    ) -> Result<(), RegistryError> {
        let check_id = format!("{}:vault-sealed-check", service.id);
        if !self.owns_id {
            require_unused_id(client, service, &check_id).await?;
            self.owns_id = true;
        }

        let mut admission = Ok(());
        // Also while the node cannot pass, so that a rehearsal reveals an insufficient token.
        if !state.sealed && !self.is_admitted {
            admission = match require_no_other_cluster(client, service, &state.cluster_id).await {
                Err(RegistryError::OtherCluster(_)) if state.problem.is_some() => Ok(()),
                outcome => outcome,
            };
        }
        if let Err(error) = &admission {
            state.problem.get_or_insert_with(|| error.to_string());
        }
        self.is_admitted = state.problem.is_none();

        let status = if self.is_admitted {
            "passing"
        } else {
            "critical"
        };
        if self.registered.take().as_ref() != Some(&state) {
            let mut tags: Vec<_> = service.tags.iter().map(String::as_str).collect();
            tags.push(if state.is_active() {
                "active"
            } else {
                "standby"
            });
            tags.extend(state.initialized.then_some("initialized"));
            let mut meta = service.meta.clone();
            meta.insert(CLUSTER_META_KEY.to_owned(), state.cluster_id.clone());
            let body = json!({
                "ID": service.id, "Name": service.name, "Tags": tags, "Meta": meta,
                "Address": service.address, "Port": service.port,
                "Check": {
                    "CheckID": check_id, "Name": "Strongroom health", "Status": status,
                    "TTL": format!("{}ms", service.check_ttl.as_millis()),
                },
            });
            client
                .call(Method::PUT, "v1/agent/service/register", Some(body))
                .await?;
        }

        let report =
            json!({"Status": status, "Output": state.problem.as_deref().unwrap_or("healthy")});
        let path = format!("v1/agent/check/update/{check_id}");
        client.call(Method::PUT, &path, Some(report)).await?;
        self.registered = Some(state);
        admission
    }

    pub(super) async fn deregister(
        &self,
        client: &mut RegistryClient<'_>,
        service: &ConsulService,
    ) -> Result<(), RegistryError> {
        if !self.owns_id {
            return Ok(());
        }
        let path = format!("v1/agent/service/deregister/{}", service.id);
        client.call(Method::PUT, &path, None).await.map(drop)
    }
}

/// After a crash, this node's own check passes too, but only until its TTL ends.
async fn require_unused_id(
    client: &mut RegistryClient<'_>,
    service: &ConsulService,
    check_id: &str,
) -> Result<(), RegistryError> {
    let listing = client.call(Method::GET, "v1/agent/checks", None).await?;
    let checks: Value = serde_json::from_slice(&listing)?;
    let status = checks.get(check_id).and_then(|check| check.get("Status"));
    if status.is_some_and(|status| status == "passing") {
        return Err(RegistryError::IdInUse(service.id.clone()));
    }
    Ok(())
}

/// A copied configuration must not send another cluster's clients to this one.
async fn require_no_other_cluster(
    client: &mut RegistryClient<'_>,
    service: &ConsulService,
    cluster_id: &str,
) -> Result<(), RegistryError> {
    let path = format!("v1/health/service/{}", service.name);
    let listing = client.call(Method::GET, &path, None).await?;
    let instances: Vec<Value> = serde_json::from_slice(&listing)?;
    // Consul omits what a token cannot read. Once this node is registered, it must see itself.
    if instances.is_empty() {
        return Err(RegistryError::InstancesHidden);
    }

    let pointer = format!("/Service/Meta/{CLUSTER_META_KEY}");
    for instance in &instances {
        let text = |pointer| {
            instance
                .pointer(pointer)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        let checks = instance.get("Checks").and_then(Value::as_array);
        let mut statuses = checks
            .into_iter()
            .flatten()
            .filter_map(|check| check.get("Status"));
        if text(&pointer) != cluster_id && statuses.all(|status| status != "critical") {
            return Err(RegistryError::OtherCluster(text("/Service/ID").to_owned()));
        }
    }
    Ok(())
}
