//! The optional behavior of a listener. All of it is off by default.

use http::{HeaderMap, HeaderValue};

use super::{ChrootNamespace, CustomResponseHeaders};

/// The optional settings in a listener's stanza, under their names there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListenerApiOptions {
    /// The namespace that all requests are relative to.
    pub chroot_namespace: Option<ChrootNamespace>,
    /// Withhold the addresses of nodes from clients without a valid token.
    pub redact_addresses: bool,
    /// Withhold the cluster's name from clients without a valid token.
    pub redact_cluster_name: bool,
    /// Withhold versions and the build date from clients without a valid token.
    pub redact_version: bool,
    /// Headers to set on responses.
    pub custom_response_headers: CustomResponseHeaders,
    /// Longest token, bytes. Without it, only the limit on a request's whole head applies.
    pub max_token_header_size: Option<usize>,
    /// Serve nothing but the metrics.
    pub metrics_only: bool,
    /// Another URL path for `/v1/sys/metrics`, such as `/metrics`.
    pub metrics_path: Option<String>,
}

/// The optional top-level settings, which apply to all listeners of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeApiOptions {
    /// The value of `X-Vault-Hostname`: `enable_response_header_hostname`.
    pub hostname_header: Option<HeaderValue>,
    /// The value of `X-Vault-Raft-Node-ID`: `enable_response_header_raft_node_id`.
    pub node_id_header: Option<HeaderValue>,
    /// The level at which each completed request is logged.
    pub log_requests_level: Option<tracing::Level>,
    /// As a follower, forward requests to the leader instead of executing them.
    pub disable_standby_reads: bool,
    /// Some listener of this node has `chroot_namespace`, so the leader's `api_addr` may too.
    pub has_confined_listener: bool,
}

impl NodeApiOptions {
    /// Adds the response headers that identify this node.
    pub(super) fn set_headers(&self, headers: &mut HeaderMap) {
        if let Some(hostname) = &self.hostname_header {
            headers.insert("x-vault-hostname", hostname.clone());
        }
        if let Some(node_id) = &self.node_id_header {
            headers.insert("x-vault-raft-node-id", node_id.clone());
        }
    }
}
