//! The settings of a TCP listener, for HTTP or KMIP.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use ipnet::IpNet;
use rustls::{SupportedCipherSuite, crypto::CryptoProvider, sign::CertifiedKey};
use strongroom_core::{
    ForwardedFor, MetricsAccess, UnauthenticatedShareAccess, http::ListenerApiOptions,
};

/// One `listener "tcp"`.
#[derive(Clone, Debug)]
pub struct ListenerConfig {
    /// The address to listen on for clients.
    pub address: SocketAddr,
    /// The address to listen on for other nodes. Defaults to `address` with the next port.
    pub cluster_address: SocketAddr,
    /// `None` with `tls_disable`.
    pub tls: Option<ListenerTls>,
    /// Maximum size of a request body, in bytes. `None` is unlimited.
    pub max_request_size: Option<usize>,
    /// Limits on the structure of a JSON request body.
    pub json_limits: strongroom_core::JsonLimits,
    /// Request timeout.
    pub max_request_duration: Duration,
    /// The `http_*_timeout` settings.
    pub timeouts: HttpTimeouts,
    /// Access control for `sys/metrics` on this listener.
    pub metrics_access: MetricsAccess,
    /// `disable_replication_status_endpoints`.
    pub hides_replication_status: bool,
    /// The operations for which this listener accepts recovery shares without a token.
    pub unauthenticated_share_access: UnauthenticatedShareAccess,
    /// Which load balancers are trusted to set `X-Forwarded-For`.
    pub forwarded_for: ForwardedFor,
    /// Which sources are trusted to send a PROXY header. `None` disables the protocol.
    pub proxy_protocol: Option<ProxyProtocolPolicy>,
    /// The settings that change what the API accepts and returns.
    pub api_options: ListenerApiOptions,
}

/// One `listener "kmip"`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KmipListenerConfig {
    /// The address to listen on for KMIP clients.
    pub address: SocketAddr,
    /// The full path of the KMIP mount, without a leading or trailing slash.
    pub mount: String,
    /// Time after which a connection without messages is closed.
    pub idle_timeout: Duration,
    pub max_connections: usize,
    /// Which sources are trusted to send a PROXY header. `None` disables the protocol.
    pub proxy_protocol: Option<ProxyProtocolPolicy>,
}

/// How long a listener waits for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpTimeouts {
    /// Timeout for reading a request's headers.
    pub read_header: Duration,
    /// Timeout for the next request, or for the client to read more of a response.
    pub idle: Duration,
    /// Maximum time from a request's headers to the end of its body.
    pub read: Option<Duration>,
    /// Maximum time from a request's headers to its response.
    pub write: Option<Duration>,
}

/// Which sources are trusted to report the client's address in a PROXY header at the start of a
/// connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProxyProtocolPolicy {
    /// `use_always`: every source is trusted.
    UseAlways,
    /// `allow_authorized` or `deny_unauthorized`: only these addresses are trusted.
    Authorized {
        addresses: Vec<IpNet>,
        /// Reject connections from all other addresses.
        deny_unauthorized: bool,
    },
}

/// The TLS settings of a listener. The files were readable and valid when the configuration was
/// loaded.
#[derive(Clone, Debug)]
pub struct ListenerTls {
    /// PEM certificate chain, starting with the node's own certificate.
    pub cert_file: PathBuf,
    /// Unencrypted PEM private key.
    pub key_file: PathBuf,
    pub min_version: TlsVersion,
    /// At least `min_version`.
    pub max_version: TlsVersion,
    pub client_auth: TlsClientAuth,
    /// The allowed key exchange groups, and the allowed cipher suites of the allowed versions.
    pub algorithms: Arc<CryptoProvider>,
    /// Whether the order of those suites decides, instead of the client's.
    pub prefers_server_cipher_suites: bool,
    /// The pause between two reads of the files. `None` rereads them only on SIGHUP.
    pub auto_reload_interval: Option<Duration>,
}

impl ListenerTls {
    /// The allowed cipher suites that work with the type of `identity`'s key.
    pub fn suites_for(&self, identity: &CertifiedKey) -> Vec<SupportedCipherSuite> {
        let mut suites = self.algorithms.cipher_suites.clone();
        suites.retain(|suite| suite.usable_for_signature_algorithm(identity.key.algorithm()));
        suites
    }
}

/// A TLS version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

/// How a listener handles client certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TlsClientAuth {
    /// No certificate is requested.
    Off,
    /// A certificate is optional and not verified in the handshake. The code that uses it must
    /// verify it.
    Requested,
    /// A certificate is optional, but is verified against the CA if presented.
    VerifiedIfGiven {
        /// PEM file with the trusted CA certificates.
        ca_file: PathBuf,
    },
    /// Connections without a valid certificate are rejected.
    Required {
        /// PEM file with the trusted CA certificates.
        ca_file: PathBuf,
    },
}
