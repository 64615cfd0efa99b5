//! Lists pods by label, using the service account of the pod that this node runs in.
//!
//! Pods that are not ready are included: two nodes that are initialized at the same time must
//! discover each other.

use std::{collections::BTreeSet, net::IpAddr, path::PathBuf};

use serde_json::Value;
use strongroom_base::environment::{Environment, parse_bool};
use strongroom_kit::{
    encoding, external_json,
    remote::{OutboundRequest, ServerTrust},
};
use url::Url;
use zeroize::Zeroizing;

use super::{AutoJoinArguments, MAX_RESPONSE_BYTES, error::QueryError};

pub(crate) const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The URL of the API server, if this process runs in a pod.
pub(crate) fn api_server_url(environment: &Environment) -> Option<String> {
    let host = environment.get("KUBERNETES_SERVICE_HOST")?;
    let port = environment.get("KUBERNETES_SERVICE_PORT")?;
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host
    };
    Some(format!("https://{host}:{port}"))
}

/// `provider=k8s`.
pub struct KubernetesDiscovery {
    namespace: String,
    label_selector: String,
    field_selector: String,
    host_network: bool,
    pub(crate) service_account_dir: PathBuf,
}

impl KubernetesDiscovery {
    pub(super) fn parse(arguments: &mut AutoJoinArguments) -> Result<Self, String> {
        let label_selector = arguments.take_required("label_selector")?;
        let mut take_or = |key, default: &str| {
            arguments
                .take_optional(key)
                .unwrap_or_else(|| default.to_owned())
        };
        Ok(Self {
            label_selector,
            namespace: take_or("namespace", "default"),
            field_selector: take_or("field_selector", ""),
            host_network: parse_bool(&take_or("host_network", "false"))
                .ok_or("host_network must be true or false")?,
            service_account_dir: take_or("service_account_dir", SERVICE_ACCOUNT_DIR).into(),
        })
    }

    pub(super) async fn addresses(
        &self,
        environment: &Environment,
    ) -> Result<BTreeSet<IpAddr>, QueryError> {
        let Some(url) = self.list_pods_url(environment) else {
            let reason = "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT do not specify a \
                server; the k8s provider works only inside a pod";
            return Err(QueryError::Misconfigured(reason.to_owned()));
        };
        // Reread every time, because Kubernetes rotates the token.
        let token = self.read_service_account_file("token").await?;
        let trust = ServerTrust::from_ca_pem(&self.read_service_account_file("ca.crt").await?);
        let request = OutboundRequest::get(url.as_str(), &trust)
            .bearer(encoding::trimmed(&token))
            .max_response_bytes(MAX_RESPONSE_BYTES);
        let response = request.send().await?;
        if !response.is_success() {
            return Err(QueryError::Response(format!(
                "Kubernetes returned {}; check that the service account can list pods in {}",
                response.status, self.namespace
            )));
        }
        self.running_pod_addresses(&response.body)
            .ok_or_else(|| QueryError::Response("the response is not a list of pods".to_owned()))
    }

    fn list_pods_url(&self, environment: &Environment) -> Option<Url> {
        let server = api_server_url(environment)?;
        let url = format!("{server}/api/v1/namespaces/{}/pods", self.namespace);
        let selectors = [
            ("labelSelector", &self.label_selector),
            ("fieldSelector", &self.field_selector),
        ];
        Url::parse_with_params(&url, selectors).ok()
    }

    async fn read_service_account_file(&self, name: &str) -> Result<Zeroizing<String>, QueryError> {
        let path = self.service_account_dir.join(name);
        let text = tokio::fs::read_to_string(&path).await;
        text.map(Zeroizing::new).map_err(|source| QueryError::Io {
            name: path.display().to_string(),
            source,
        })
    }

    fn running_pod_addresses(&self, body: &[u8]) -> Option<BTreeSet<IpAddr>> {
        let list: Value = external_json::decode(body).ok()?;
        let field = if self.host_network { "hostIP" } else { "podIP" };
        let address = |pod: &Value| {
            let status = pod.get("status")?;
            let address = status.get(field)?.as_str()?.parse().ok()?;
            (status.get("phase")? == "Running").then_some(address)
        };
        let pods = list.get("items")?;
        if pods.is_null() {
            return Some(BTreeSet::new());
        }
        Some(pods.as_array()?.iter().filter_map(address).collect())
    }
}
