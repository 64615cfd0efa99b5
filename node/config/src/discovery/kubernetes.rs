//! Lists pods by their labels, as the service account of the pod that this node runs in.
//!
//! Pods that are not ready count too: two nodes that are initialized at the same time must hear of each other.

use std::{collections::BTreeSet, net::IpAddr, path::PathBuf};

use serde_json::Value;
use strongroom_base::environment::{Environment, parse_bool};
use strongroom_kit::remote::{Call, Trust};
use url::Url;
use zeroize::Zeroizing;

use super::{Arguments, MAX_ANSWER};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// `provider=k8s`.
pub struct Pods {
    namespace: String,
    label_selector: String,
    field_selector: String,
    host_network: bool,
    service_account_dir: PathBuf,
}

impl Pods {
    pub(super) fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let label_selector = arguments.required("label_selector")?;
        let mut or = |key, default: &str| {
            arguments
                .optional(key)
                .unwrap_or_else(|| default.to_owned())
        };
        Ok(Self {
            label_selector,
            namespace: or("namespace", "default"),
            field_selector: or("field_selector", ""),
            host_network: parse_bool(&or("host_network", "false"))
                .ok_or("host_network must be true or false")?,
            service_account_dir: or("service_account_dir", SERVICE_ACCOUNT).into(),
        })
    }

    pub async fn addresses(&self, environment: &Environment) -> Result<BTreeSet<IpAddr>, String> {
        let url = self.url(environment).ok_or(
            "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT do not specify a server; the k8s provider works only inside a pod",
        )?;
        // Read every time: Kubernetes replaces the token.
        let token = self.read("token").await?;
        let trust = Trust::in_ca(&self.read("ca.crt").await?);
        let call = Call::get(url.as_str(), &trust)
            .bearer(token.trim())
            .at_most(MAX_ANSWER);
        let answer = call.send().await.map_err(|error| error.to_string())?;
        if !answer.is_success() {
            return Err(format!(
                "Kubernetes returned {}; check that the service account can list pods in {}",
                answer.status, self.namespace
            ));
        }
        self.running(&answer.body)
            .ok_or_else(|| "the response is not a list of pods".to_owned())
    }

    fn url(&self, environment: &Environment) -> Option<Url> {
        let host = environment.get("KUBERNETES_SERVICE_HOST")?;
        let port = environment.get("KUBERNETES_SERVICE_PORT")?;
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host
        };
        let url = format!(
            "https://{host}:{port}/api/v1/namespaces/{}/pods",
            self.namespace
        );
        let selectors = [
            ("labelSelector", &self.label_selector),
            ("fieldSelector", &self.field_selector),
        ];
        Url::parse_with_params(&url, selectors).ok()
    }

    async fn read(&self, name: &str) -> Result<Zeroizing<String>, String> {
        let path = self.service_account_dir.join(name);
        let text = tokio::fs::read_to_string(&path).await;
        text.map(Zeroizing::new)
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    fn running(&self, answer: &[u8]) -> Option<BTreeSet<IpAddr>> {
        let list: Value = serde_json::from_slice(answer).ok()?;
        let field = if self.host_network { "hostIP" } else { "podIP" };
        let address = |pod: &Value| {
            let status = pod.get("status")?;
            let address = status.get(field)?.as_str()?.parse().ok()?;
            (status.get("phase")? == "Running").then_some(address)
        };
        Some(
            list.get("items")?
                .as_array()?
                .iter()
                .filter_map(address)
                .collect(),
        )
    }
}
