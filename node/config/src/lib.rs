//! Internal: the node's configuration. Files and environment in, one checked structure out.
//!
//! Names and defaults are Vault's, so that its files work here. Every mistake is reported at once, each with file, line
//! and column and in the operator's own key names; what Vault knows and this server does not need is a warning; what
//! neither knows is a mistake.
//!
//! Invariants
//! - Nothing is written and nothing is connected to; only files that are named are read.
//! - No input panics. The PIN is wiped on drop and is in no message.
//!
//! Source: the configuration pages of Vault 1.21 and OpenBao 2.7.
#![allow(missing_docs, reason = "an internal crate")]
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

mod addresses;
mod aws_seal;
mod azure_seal;
mod check;
mod cloud_seal;
pub mod discovery;
mod entropy;
mod google_seal;
mod json_limits;
mod kms;
mod known;
mod listener;
mod load;
mod log;
pub mod pem;
mod pkcs11_uri;
mod public;
mod report;
mod seal;
mod seals;
mod section;
mod setting;
mod sockaddr;
mod source_seal;
mod static_seal;
mod storage;
mod syntax;
mod telemetry;
mod transit_seal;
mod unix_listener;
mod values;

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use ipnet::IpNet;
use strongroom_client::{TlsError, TlsParameters};
use strongroom_core::{ForwardedFor, MetricsAccess, SharesSuffice, mounts::LeaseLimits};
use strongroom_raft::{ScrubOptions, SnapshotOptions};
use strongroom_seal::hsm::{StaticKey, TokenFilter};
use strongroom_telemetry::log_file::LogFileOptions;
use zeroize::Zeroizing;

pub use self::{
    addresses::without_path,
    aws_seal::AwsKey,
    azure_seal::AzureKey,
    cloud_seal::{CloudKey, CloudSeal},
    google_seal::GoogleKey,
    load::{Loaded, load, load_development},
    report::{ConfigError, Finding},
    seals::{NamedSeal, Seals},
    source_seal::source_seal,
    telemetry::Telemetry,
    transit_seal::TransitSeal,
    unix_listener::{SocketFile, UnixListener},
    values::parse_duration,
};
use crate::discovery::Provider;

/// Everything a node is told by its operator, checked.
#[derive(Debug)]
pub struct Config {
    /// What it was read from; nothing for a development server.
    pub paths: Vec<PathBuf>,
    /// Where clients connect by TCP; at least one, unless there is a Unix socket.
    pub listeners: Vec<Listener>,
    /// `listener "unix"`.
    pub unix_listeners: Vec<UnixListener>,
    /// `storage "raft"`.
    pub storage: RaftStorage,
    /// What protects the root key; of several seals, the first.
    pub seal: Seal,
    /// Its name.
    pub seal_name: String,
    /// The other enabled seals by priority, then those with `disabled = true`.
    pub other_seals: Vec<NamedSeal>,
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
    pub telemetry: Telemetry,
}

impl Config {
    /// All seals together. A running node may have reloaded others since.
    pub fn seals(&self) -> Seals {
        Seals {
            first: NamedSeal {
                name: self.seal_name.clone(),
                seal: self.seal.clone(),
                disabled: false,
            },
            others: self.other_seals.clone(),
            break_glass: self.break_glass,
        }
    }

    /// The settings for requests of all listeners, Unix sockets included.
    pub fn all_listeners(&self) -> impl Iterator<Item = &Listener> {
        let unix = self.unix_listeners.iter().map(|listener| &listener.http);
        self.listeners.iter().chain(unix)
    }

    /// `host:port` of [`Config::cluster_addr`].
    pub fn cluster_host_port(&self) -> String {
        self.cluster_addr
            .split_once("://")
            .map_or(self.cluster_addr.as_str(), |(_, rest)| rest)
            .to_owned()
    }

    /// The addresses to accept other nodes on, each once.
    pub fn cluster_listeners(&self) -> Vec<SocketAddr> {
        let mut addresses: Vec<SocketAddr> = Vec::new();
        for listener in &self.listeners {
            if !addresses.contains(&listener.cluster_address) {
                addresses.push(listener.cluster_address);
            }
        }
        addresses
    }
}

/// One `listener "tcp"`.
#[derive(Clone, Debug)]
pub struct Listener {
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
    pub metrics: MetricsAccess,
    /// `disable_replication_status_endpoints`.
    pub hides_replication_status: bool,
    /// What recovery shares can do here without a token.
    pub shares_suffice: SharesSuffice,
    /// Whose `X-Forwarded-For` is believed.
    pub forwarded_for: ForwardedFor,
    /// Whose PROXY protocol is believed; `None`: nobody speaks it here.
    pub proxies: Option<Proxies>,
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
pub enum Proxies {
    /// Everybody: `use_always`.
    Everybody,
    /// Those at these addresses: `allow_authorized`, and with `only` `deny_unauthorized`.
    At {
        addresses: Vec<IpNet>,
        /// Nobody else may connect.
        only: bool,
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
    pub client_auth: ClientAuth,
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
pub enum ClientAuth {
    /// Nothing.
    Off,
    /// A certificate, if they have one. It is taken as it is: who uses it looks at it.
    Asked,
    /// A certificate is checked against the CA if there is one.
    Optional {
        /// PEM.
        ca_file: PathBuf,
    },
    /// No certificate, no connection.
    Required {
        /// PEM.
        ca_file: PathBuf,
    },
}

/// `storage "raft"`.
#[derive(Debug)]
pub struct RaftStorage {
    /// The data directory; may not exist yet.
    pub path: PathBuf,
    /// `storage "inmem"`: a data directory is made at the start and goes at the end. `path` is empty until then.
    pub temporary: bool,
    /// The operator's name for this node. Generated when absent: see `node_id_is_new`.
    pub node_id: String,
    /// The name was generated just now and must be kept by [`RaftStorage::keep_node_id`].
    pub node_id_is_new: bool,
    /// Stretches Raft's time-outs: 1 (fastest, and the default) to 10.
    pub performance_multiplier: u32,
    /// Largest entry, bytes.
    pub max_entry_size: usize,
    /// Bytes to keep free on the disk of `path`; `None`: chosen by its size.
    pub disk_reserve: Option<u64>,
    /// When to take snapshots, and how much log to keep.
    pub snapshots: SnapshotOptions,
    /// How often and how fast all data is verified.
    pub scrub: ScrubOptions,
    /// Nodes to join, tried until one takes this node in.
    pub retry_join: Vec<RetryJoin>,
    /// Join without a vote.
    pub retry_join_as_non_voter: bool,
    /// Do not lead while another voter can.
    pub leader_ineligible: bool,
    /// Leave the cluster at each orderly stop, and join it anew at the next start.
    pub leave_on_shutdown: bool,
    /// Counts in the program version's place when nodes of a new version take over; may be empty.
    pub autopilot_upgrade_version: String,
    /// Of the nodes of one zone one votes; empty: in no zone.
    pub autopilot_redundancy_zone: String,
    /// Pause between autopilot's looks at the cluster; `None`: several times a second.
    pub autopilot_update_interval: Option<Duration>,
    /// Least time between two of its changes; `None`: none.
    pub autopilot_reconcile_interval: Option<Duration>,
}

/// One `retry_join`.
#[derive(Clone, Debug)]
pub struct RetryJoin {
    /// Whom to join.
    pub peers: Peers,
    /// How to verify them.
    pub tls: TlsParameters,
}

/// The nodes that a `retry_join` stands for.
#[derive(Clone, Debug)]
pub enum Peers {
    /// `leader_api_addr`: `scheme://host:port` of one node's client port.
    Listed(String),
    /// `auto_join`: those that the provider knows when it is asked.
    Discovered {
        provider: Arc<Provider>,
        scheme: String,
        port: u16,
    },
}

impl Peers {
    /// Whether this is the one node at `url`.
    pub fn is(&self, url: &str) -> bool {
        matches!(self, Self::Listed(listed) if listed == url.trim_end_matches('/') || listed == without_path(url))
    }
}

impl RetryJoin {
    /// How to verify the other node.
    ///
    /// # Errors
    /// A certificate file that cannot be read any more.
    pub fn tls_parameters(&self) -> Result<TlsParameters, TlsError> {
        self.tls.check()?;
        Ok(self.tls.clone())
    }
}

/// Where the seal key is.
#[derive(Clone, Debug, PartialEq)]
pub enum Seal {
    /// `seal "pkcs11"`: in an HSM.
    Pkcs11(Box<HsmSeal>),
    /// `seal "static"`: in the configuration. The current key comes first.
    Static(Vec<Arc<StaticKey>>),
    /// `seal "transit"`: another cluster has the key that encrypts it.
    Transit(Arc<TransitSeal>),
    /// `seal "awskms"`, `"gcpckms"` or `"azurekeyvault"`: a cloud's key service has the key that encrypts it.
    Cloud(Arc<CloudSeal>),
    /// `seal "shamir"`, or no stanza: operators have the key, in shares.
    Shamir,
}

impl Seal {
    /// The settings, if it is an HSM.
    pub fn hsm(&self) -> Option<&HsmSeal> {
        match self {
            Self::Pkcs11(seal) => Some(seal),
            Self::Static(_) | Self::Transit(_) | Self::Cloud(_) | Self::Shamir => None,
        }
    }

    /// As clients know it.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Pkcs11(_) => "pkcs11",
            Self::Static(_) => "static",
            Self::Transit(_) => "transit",
            Self::Cloud(seal) => seal.kind().seal_type(),
            Self::Shamir => "shamir",
        }
    }

    /// What a sealed node waits for, for people.
    pub fn awaited(&self) -> &'static str {
        match self {
            Self::Pkcs11(_) => "waiting for the HSM",
            Self::Transit(_) => "waiting for the transit seal's server",
            Self::Cloud(_) => "waiting for the cloud's key service",
            Self::Static(_) => "initializing the seal",
            Self::Shamir => "the node is waiting for unseal keys (`operator unseal`)",
        }
    }

    /// Whether operators unseal each node, by their shares of a key.
    pub fn is_opened_by_hand(&self) -> bool {
        match self {
            Self::Pkcs11(_) | Self::Static(_) | Self::Transit(_) | Self::Cloud(_) => false,
            Self::Shamir => true,
        }
    }
}

/// `seal "pkcs11"`.
#[derive(Clone, PartialEq)]
pub struct HsmSeal {
    /// The PKCS#11 module; its path holds a `/`.
    pub lib: PathBuf,
    /// A text for C_Initialize.
    pub module_parameters: Option<String>,
    /// Slot number. At least one of slot, token label and serial is set.
    pub slot: Option<u64>,
    /// Label of the token.
    pub token_label: Option<String>,
    /// What else the token must say of itself.
    pub token_filter: TokenFilter,
    /// The user PIN; not empty.
    pub pin: Zeroizing<String>,
    /// Label of the key.
    pub key_label: String,
    /// `CKA_ID` of the key.
    pub key_id: Option<Vec<u8>>,
    /// Label of the HMAC key that a CBC mechanism needs.
    pub hmac_key_label: Option<String>,
    /// `CKA_ID` of that key.
    pub hmac_key_id: Option<Vec<u8>>,
    /// `None`: the best one the token offers.
    pub mechanism: Option<Mechanism>,
    /// Hash of RSA-OAEP.
    pub rsa_oaep_hash: OaepHash,
    /// Whether RSA encrypts outside the HSM; `None`: if the HSM does not.
    pub rsa_encrypt_local: Option<bool>,
    /// Make the key at initialization if there is none.
    pub generate_key: bool,
    /// Read-write sessions always.
    pub force_rw_session: bool,
    /// Calls to the HSM at one time; 1 to 64.
    pub max_parallel: usize,
    /// A call that takes longer is given up.
    pub call_deadline: Duration,
    /// Log in even if the token says that a wrong PIN was tried.
    pub ignore_pin_flags: bool,
    /// With `isolation = "process"`: the bytes that the helper may take.
    pub helper_memory: Option<u64>,
    /// Remembers a refused PIN across restarts.
    pub pin_guard: PathBuf,
}

/// Leaves the PIN out.
impl std::fmt::Debug for HsmSeal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HsmSeal")
            .field("lib", &self.lib)
            .field("slot", &self.slot)
            .field("token_label", &self.token_label)
            .field("key_label", &self.key_label)
            .field("mechanism", &self.mechanism)
            .field("generate_key", &self.generate_key)
            .finish_non_exhaustive()
    }
}

/// How the HSM wraps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// `CKM_AES_CBC_PAD` (0x1085) with HMAC-SHA256 over IV and ciphertext.
    AesCbcPadHmac,
    /// `CKM_AES_GCM` (0x1087).
    AesGcm,
    /// `CKM_RSA_PKCS_OAEP` (0x0009).
    RsaOaep,
}

/// Hash of RSA-OAEP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OaepHash {
    /// SHA-1.
    Sha1,
    /// SHA-224.
    Sha224,
    /// SHA-256.
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
}

/// Least severe level that is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// Everything.
    Trace,
    /// For finding a fault.
    Debug,
    /// What happens.
    Info,
    /// Odd but carried on.
    Warn,
    /// A person must look.
    Error,
}

impl LogLevel {
    /// Vault's names, any case.
    pub fn parse(text: &str) -> Option<Self> {
        Some(match text.trim().to_ascii_lowercase().as_str() {
            "trace" => Self::Trace,
            "debug" => Self::Debug,
            "info" | "notice" => Self::Info,
            "warn" | "warning" => Self::Warn,
            "error" | "err" => Self::Error,
            _ => return None,
        })
    }

    /// As in the configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Trace => "trace",
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

/// Form of the log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Standard,
    /// One JSON object per line.
    Json,
}

impl LogFormat {
    /// Vault's names, any case.
    pub fn parse(text: &str) -> Option<Self> {
        match text.trim().to_ascii_lowercase().as_str() {
            "standard" => Some(Self::Standard),
            "json" => Some(Self::Json),
            _ => None,
        }
    }
}
