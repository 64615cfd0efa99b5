//! The CA certificate and service account token that Kubernetes mounts into the server's pod.

use strongroom_kit::{encoding, remote::ServerTrust};
use zeroize::Zeroizing;

const POD_CA_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt";
const POD_TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// The pod's CA certificate cannot be read. The message is the same for every cause.
#[derive(Debug, thiserror::Error)]
#[error("open {}: no such file or directory", POD_CA_PATH)]
pub struct PodCaError(#[from] std::io::Error);

/// Trusts the CA of the pod's cluster.
pub async fn trust() -> Result<ServerTrust, PodCaError> {
    let pod_ca = tokio::fs::read_to_string(POD_CA_PATH).await?;
    Ok(ServerTrust::from_ca_pem(&pod_ca))
}

/// The pod's token. It is read each time because it changes about once an hour.
pub async fn token() -> Option<Zeroizing<String>> {
    let text = Zeroizing::new(tokio::fs::read_to_string(POD_TOKEN_PATH).await.ok()?);
    Some(encoding::trimmed(&text).to_owned().into())
}
