//! The whole configuration.

use std::{net::SocketAddr, path::PathBuf};

use crate::{
    ListenerConfig, LogFormat, LogLevel, NamedSealSettings, RaftStorageConfig, SealSettings,
    SealStanzas, TelemetryConfig, UnixListenerConfig,
};
use strongroom_core::mounts::LeaseLimits;
use strongroom_telemetry::log_file::LogFileOptions;

/// Everything a node is told by its operator, checked.
#[derive(Debug)]
pub struct ServerConfig {
    /// What it was read from; nothing for a development server.
    pub paths: Vec<PathBuf>,
    /// Where clients connect by TCP; at least one, unless there is a Unix socket.
    pub listeners: Vec<ListenerConfig>,
    /// `listener "unix"`.
    pub unix_listeners: Vec<UnixListenerConfig>,
    /// `storage "raft"`.
    pub storage: RaftStorageConfig,
    /// What protects the root key; of several seals, the first.
    pub seal: SealSettings,
    /// Its name.
    pub seal_name: String,
    /// The other enabled seals by priority, then those with `disabled = true`.
    pub other_seals: Vec<NamedSealSettings>,
    /// The seals are lost: the node waits for the shares of the break-glass key.
    pub break_glass: bool,
    /// While this node leads, mounts write without seal wrap.
    pub disable_sealwrap: bool,
    /// `None` leaves it to the feature level and the import's state.
    pub strict_policies: Option<bool>,
    /// How clients reach this node: `scheme://host:port`, perhaps with a path; no trailing slash.
    pub api_addr: String,
    /// How other nodes reach this node: `https://host:port`.
    pub cluster_addr: String,
    /// The cluster's name; one is generated when absent.
    pub cluster_name: Option<String>,
    /// Least severe level that is logged.
    pub log_level: LogLevel,
    /// Entries of the cache of stored values; `None`: by the memory there is.
    pub cache_size: Option<u64>,
    /// Threads for one kind of CPU-heavy work; `None`: by the number of processors.
    pub cpu_pool_threads: Option<usize>,
    /// Form of the log lines.
    pub log_format: LogFormat,
    /// `log_file` and its rotation.
    pub log_file: LogFileOptions,
    /// `entropy "seal"`.
    pub augments_entropy: bool,
    /// Modules for managed keys.
    pub kms_libraries: Vec<strongroom_seal::hsm::managed::Library>,
    /// Do not lock memory.
    pub disable_mlock: bool,
    /// Whether browsers get the console.
    pub ui: bool,
    /// Where to write the process id.
    pub pid_file: Option<PathBuf>,
    /// `default_lease_ttl` and `max_lease_ttl`.
    pub lease_limits: LeaseLimits,
    /// `telemetry`.
    pub telemetry: TelemetryConfig,
}

impl ServerConfig {
    /// All seals together. A running node may have reloaded others since.
    pub fn seals(&self) -> SealStanzas {
        SealStanzas {
            first: NamedSealSettings {
                name: self.seal_name.clone(),
                seal: self.seal.clone(),
                disabled: false,
            },
            others: self.other_seals.clone(),
            break_glass: self.break_glass,
        }
    }

    /// The settings for requests of all listeners, Unix sockets included.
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

    /// The addresses to accept other nodes on, each once.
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
