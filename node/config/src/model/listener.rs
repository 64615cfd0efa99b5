//! The settings of a TCP listener.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use ipnet::IpNet;
use strongroom_core::{ForwardedFor, MetricsAccess, UnauthenticatedShareAccess};

/// One `listener "tcp"`.
#[derive(Clone, Debug)]
pub struct ListenerConfig {
    /// Where clients connect.
    pub address: SocketAddr,
    /// Where other nodes connect; one port above `address` unless set.
    pub cluster_address: SocketAddr,
    /// `None`: plain HTTP, asked for by `tls_disable`.
    pub tls: Option<ListenerTls>,
    /// Largest request body, bytes; `None` is unlimited.
    pub max_request_size: Option<usize>,
    /// What a request body may hold.
    pub json_limits: strongroom_core::JsonLimits,
    /// Longest a request may take.
    pub max_request_duration: Duration,
    /// The `http_*_timeout` settings.
    pub timeouts: HttpTimeouts,
    /// Who may read `sys/metrics` here.
    pub metrics_access: MetricsAccess,
    /// `disable_replication_status_endpoints`.
    pub hides_replication_status: bool,
    /// What recovery shares can do here without a token.
    pub unauthenticated_recovery: UnauthenticatedShareAccess,
    /// Whose `X-Forwarded-For` is believed.
    pub forwarded_for: ForwardedFor,
    /// Whose PROXY protocol is believed; `None`: nobody speaks it here.
    pub proxy_protocol: Option<ProxyProtocolPolicy>,
}

/// How long a listener waits for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpTimeouts {
    /// For a request's headers.
    pub read_header: Duration,
    /// For the next request, or for the client to read more of a response.
    pub idle: Duration,
    /// From a request's headers to the end of its body.
    pub read: Option<Duration>,
    /// From a request's headers to its response.
    pub write: Option<Duration>,
}

/// Load balancers that say at the start of a connection for whom they make it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProxyProtocolPolicy {
    /// Everybody: `use_always`.
    UseAlways,
    /// Those at these addresses: `allow_authorized`, and with `only` `deny_unauthorized`.
    Authorized {
        addresses: Vec<IpNet>,
        /// Nobody else may connect.
        deny_unauthorized: bool,
    },
}

/// TLS of one listener. The files were readable and parsed when they were checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerTls {
    /// PEM, the node's own certificate first.
    pub cert_file: PathBuf,
    /// PEM, unencrypted.
    pub key_file: PathBuf,
    /// Oldest version taken.
    pub min_version: TlsVersion,
    /// Newest version offered; not older than the oldest.
    pub max_version: TlsVersion,
    /// Whether clients are asked for a certificate.
    pub client_auth: TlsClientAuth,
}

/// A TLS version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// 1.2.
    Tls12,
    /// 1.3.
    Tls13,
}

/// What a listener wants of clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TlsClientAuth {
    /// Nothing.
    Off,
    /// A certificate, if they have one. It is taken as it is: who uses it looks at it.
    Requested,
    /// A certificate is checked against the CA if there is one.
    VerifiedIfGiven {
        /// PEM.
        ca_file: PathBuf,
    },
    /// No certificate, no connection.
    Required {
        /// PEM.
        ca_file: PathBuf,
    },
}
