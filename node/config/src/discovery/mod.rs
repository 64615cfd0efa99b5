//! `auto_join`: finds the addresses of other nodes in DNS, in Kubernetes, or by the tags of EC2
//! instances.
//!
//! The setting has the form `provider=… key=value …`, with the key names of HashiCorp's
//! go-discover. The result is a set of IP addresses.
//!
//! Invariants
//! - A discovered node gets no extra trust: its certificate and seal key are checked like those of
//!   an explicitly listed node.
//! - Only the configuration can specify a provider. `sys/storage/raft/join` is unauthenticated, so
//!   it must not control how the host's credentials are used.
//! - No message contains a value from the setting that may be a secret.

pub(crate) mod aws;
mod error;
pub(crate) mod kubernetes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use strongroom_base::environment::Environment;
use strongroom_kit::Secret;

pub use self::error::DiscoveryError;
use self::error::QueryError;

/// No cluster has more nodes, and each unresponsive address costs seconds.
const MAX_ADDRESSES: usize = 64;
/// Maximum size of a response that lists pods or instances.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The service that is queried for the addresses of other nodes.
pub enum AutoJoinProvider {
    /// Every address that this DNS name resolves to.
    Dns(String),
    Kubernetes(kubernetes::KubernetesDiscovery),
    Aws(aws::Ec2Discovery),
}

/// Omits the arguments, which may contain credentials.
impl std::fmt::Debug for AutoJoinProvider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Dns(_) => "provider=dns",
            Self::Kubernetes(_) => "provider=k8s",
            Self::Aws(_) => "provider=aws",
        })
    }
}

impl AutoJoinProvider {
    /// Parses the setting without querying the provider.
    ///
    /// # Errors
    /// The first error in the setting.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut arguments = AutoJoinArguments::parse(text)?;
        let provider = match arguments.take_required("provider")?.as_str() {
            "dns" => Self::Dns(arguments.take_required("name")?),
            "k8s" => Self::Kubernetes(kubernetes::KubernetesDiscovery::parse(&mut arguments)?),
            "aws" => Self::Aws(aws::Ec2Discovery::parse(&mut arguments)?),
            _ => return Err("provider must be dns, k8s or aws".to_owned()),
        };
        if !arguments.remaining.is_empty() {
            return Err(format!(
                "the only keys of {provider:?} are {}",
                arguments.supported_keys.join(", ")
            ));
        }
        Ok(provider)
    }

    /// Queries the current addresses of the nodes, which usually include this node's.
    ///
    /// # Errors
    /// The provider times out, returns an error, or lists more than [`MAX_ADDRESSES`] addresses.
    pub async fn addresses(&self) -> Result<BTreeSet<IpAddr>, DiscoveryError> {
        let source = match tokio::time::timeout(DISCOVERY_TIMEOUT, Box::pin(self.query())).await {
            Ok(Ok(discovered)) if discovered.len() <= MAX_ADDRESSES => return Ok(discovered),
            Ok(Ok(_)) => QueryError::Misconfigured(format!(
                "more than {MAX_ADDRESSES} addresses; select the nodes of this cluster only"
            )),
            Ok(Err(error)) => error,
            Err(_elapsed) => QueryError::Timeout,
        };
        let provider = format!("{self:?}");
        Err(DiscoveryError { provider, source })
    }

    async fn query(&self) -> Result<BTreeSet<IpAddr>, QueryError> {
        match self {
            Self::Dns(name) => match tokio::net::lookup_host((name.as_str(), 0)).await {
                Ok(resolved) => Ok(resolved.map(|address| address.ip()).collect()),
                Err(source) => Err(QueryError::Io {
                    name: name.clone(),
                    source,
                }),
            },
            Self::Kubernetes(pods) => pods.addresses(&Environment::from_process()).await,
            Self::Aws(instances) => instances.addresses(&Environment::from_process()).await,
        }
    }
}

/// The key-value pairs that have not been taken yet, and the keys that the provider has looked up.
#[derive(Default)]
struct AutoJoinArguments {
    remaining: BTreeMap<String, Secret>,
    supported_keys: Vec<&'static str>,
}

impl AutoJoinArguments {
    fn parse(text: &str) -> Result<Self, &'static str> {
        const SYNTAX_ERROR: &str =
            "must be pairs such as key=value key=\"another value\", each key once";
        let mut arguments = Self::default();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let (key, after) = rest.split_once('=').ok_or(SYNTAX_ERROR)?;
            let (value, after) = match after.strip_prefix('"') {
                Some(quoted) => quoted.split_once('"').ok_or(SYNTAX_ERROR)?,
                None => after.split_once(char::is_whitespace).unwrap_or((after, "")),
            };
            if arguments
                .remaining
                .insert(key.to_owned(), value.to_owned().into())
                .is_some()
            {
                return Err(SYNTAX_ERROR);
            }
            rest = after.trim_start();
        }
        Ok(arguments)
    }

    fn take_secret(&mut self, key: &'static str) -> Option<Secret> {
        self.supported_keys.push(key);
        self.remaining
            .remove(key)
            .filter(|value| !value.reveal().is_empty())
    }

    fn take_optional(&mut self, key: &'static str) -> Option<String> {
        self.take_secret(key).map(|value| value.reveal().to_owned())
    }

    fn take_required(&mut self, key: &'static str) -> Result<String, String> {
        self.take_optional(key)
            .ok_or_else(|| format!("{key} must be set"))
    }
}
