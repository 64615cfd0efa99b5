//! The complete server configuration.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use crate::{
    InitializePlan, InvalidPlanError, ListenerConfig, LogFormat, LogLevel, NamedSealSettings,
    RaftStorageConfig, RequestHandlingConfig, SealHealthCheck, SealSettings, SealStanzas,
    TelemetryConfig, UnixListenerConfig,
};
use strongroom_core::{
    audit::NodeAuditConfig,
    mounts::{LeaseLimits, NodeLockoutConfig},
};
use strongroom_telemetry::log_file::LogFileOptions;

/// A node's validated configuration.
#[derive(Debug)]
pub struct ServerConfig {
    /// The files and directories that it was loaded from. Empty for a development server.
    pub paths: Vec<PathBuf>,
    /// The TCP listeners. There is at least one, unless there is a Unix listener.
    pub listeners: Vec<ListenerConfig>,
    /// `listener "unix"`.
    pub unix_listeners: Vec<UnixListenerConfig>,
    /// `listener "kmip"`. These do not serve the HTTP API.
    pub kmip_listeners: Vec<crate::KmipListenerConfig>,
    /// `storage "raft"`.
    pub storage: RaftStorageConfig,
    /// The seal that protects the root key. With multi-seal, the first by priority.
    pub seal: SealSettings,
    /// The name of `seal`.
    pub seal_name: String,
    /// The other enabled seals by priority, then those with `disabled = true`.
    pub other_seals: Vec<NamedSealSettings>,
    /// The operator has declared the cluster's seal keys lost: the node waits for the shares of the
    /// break-glass key.
    pub break_glass: bool,
    pub seal_health_check: SealHealthCheck,
    /// While this node is the leader, mount data is written without seal wrap.
    pub disable_sealwrap: bool,
    /// Whether the rules of strict policies apply (`docs/concepts/policies.md`). If `None`, they
    /// apply from feature level 3, or after an import.
    pub strict_policies: Option<bool>,
    /// How long a DR primary that starts waits for its secondaries. `None`: without a limit.
    pub dr_startup_wait: Option<std::time::Duration>,
    /// The URL that clients use: `scheme://host:port`, with an optional path and no trailing slash.
    pub api_addr: String,
    /// The URL that other nodes use: `https://host:port`.
    pub cluster_addr: String,
    /// The cluster's name; one is generated when absent.
    pub cluster_name: Option<String>,
    /// Least severe level that is logged.
    pub log_level: LogLevel,
    /// Size of the storage cache, in entries that count as 512 bytes each. If `None`, it is derived
    /// from the available memory. 0 is `disable_cache`.
    pub cache_size: Option<u64>,
    /// The number of threads that each kind of CPU-intensive work may use at a time. If `None`, it
    /// is derived from the number of processors.
    pub cpu_pool_threads: Option<usize>,
    /// How long a stopping node serves after its health check fails, if that is configured.
    pub shutdown_delay: Option<Duration>,
    /// Format of the log lines.
    pub log_format: LogFormat,
    /// `log_file` and its rotation.
    pub log_file: LogFileOptions,
    /// `service_registration`.
    pub service_registration: Option<crate::ServiceRegistration>,
    /// Whether `entropy "seal"` is configured.
    pub augments_entropy: bool,
    /// PKCS#11 modules for managed keys.
    pub kms_libraries: Vec<strongroom_seal::hsm::managed::Library>,
    pub plugins: crate::PluginConfig,
    /// Do not lock memory.
    pub disable_mlock: bool,
    /// Whether the web console is served.
    pub ui: bool,
    /// The file to write the process ID to.
    pub pid_file: Option<PathBuf>,
    /// `default_lease_ttl` and `max_lease_ttl`.
    pub lease_limits: LeaseLimits,
    /// How long after its end a lease that cannot be revoked is discarded. `None`: never.
    pub remove_irrevocable_lease_after: Option<std::time::Duration>,
    /// The audit settings at load time. A running node may have reloaded different ones since.
    pub audit: NodeAuditConfig,
    /// The `initialize` blocks, if there are any.
    pub initialize: Option<Result<InitializePlan, InvalidPlanError>>,
    pub user_lockout: NodeLockoutConfig,
    pub requests: RequestHandlingConfig,
    /// The suites that the cluster port may use. Empty means all.
    pub cluster_cipher_suites: Vec<rustls::SupportedCipherSuite>,
    /// `telemetry`.
    pub telemetry: TelemetryConfig,
}

impl ServerConfig {
    /// All seals as configured at load time. A running node may have reloaded different ones since.
    pub fn seals(&self) -> SealStanzas {
        SealStanzas {
            preferred: NamedSealSettings {
                name: self.seal_name.clone(),
                seal: self.seal.clone(),
                disabled: false,
            },
            others: self.other_seals.clone(),
            break_glass: self.break_glass,
            health_check: self.seal_health_check,
        }
    }

    /// The HTTP settings of all listeners, including Unix sockets.
    pub fn all_listeners(&self) -> impl Iterator<Item = &ListenerConfig> {
        let unix = self.unix_listeners.iter().map(|listener| &listener.http);
        self.listeners.iter().chain(unix)
    }

    /// `host:port` of [`ServerConfig::cluster_addr`].
    pub fn cluster_host_port(&self) -> String {
        self.cluster_addr
            .split_once("://")
            .map_or(self.cluster_addr.as_str(), |(_, rest)| rest)
            .to_owned()
    }

    /// The addresses to listen on for other nodes, without duplicates.
    pub fn cluster_listen_addresses(&self) -> Vec<SocketAddr> {
        let mut addresses: Vec<SocketAddr> = Vec::new();
        for listener in &self.listeners {
            if !addresses.contains(&listener.cluster_address) {
                addresses.push(listener.cluster_address);
            }
        }
        addresses
    }
}
