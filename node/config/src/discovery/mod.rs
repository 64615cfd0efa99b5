//! `auto_join`: finds the addresses of other nodes in DNS, in Kubernetes, or by the tags of EC2 instances.
//!
//! In: `provider=… key=value …`, with the names of HashiCorp's go-discover. Out: IP addresses.
//!
//! Invariants
//! - Being found earns no trust: certificate and seal key are checked as for a node that is listed.
//! - Only the configuration names a provider. `sys/storage/raft/join` needs no token, so it must not direct the machine's credentials.
//! - No message repeats a value of the setting that may be a key.

pub(crate) mod aws;
mod kubernetes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use strongroom_base::environment::Environment;
use strongroom_kit::Secret;

/// No cluster has more nodes, and each that does not answer costs seconds.
const MAX_FOUND: usize = 64;
/// Largest list of pods or instances, bytes.
const MAX_ANSWER: usize = 4 << 20;
const TIMEOUT: Duration = Duration::from_secs(20);

/// Who knows the nodes.
pub enum Provider {
    /// Every address of this name.
    Dns(String),
    Kubernetes(kubernetes::Pods),
    Aws(aws::Instances),
}

/// Leaves keys out.
impl std::fmt::Debug for Provider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Dns(_) => "provider=dns",
            Self::Kubernetes(_) => "provider=k8s",
            Self::Aws(_) => "provider=aws",
        })
    }
}

impl Provider {
    /// Parses the setting; nothing is asked yet.
    ///
    /// # Errors
    /// The first mistake in it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut arguments = Arguments::parse(text)?;
        let provider = match arguments.required("provider")?.as_str() {
            "dns" => Self::Dns(arguments.required("name")?),
            "k8s" => Self::Kubernetes(kubernetes::Pods::parse(&mut arguments)?),
            "aws" => Self::Aws(aws::Instances::parse(&mut arguments)?),
            _ => return Err("provider must be dns, k8s or aws".to_owned()),
        };
        if !arguments.left.is_empty() {
            return Err(format!(
                "the only keys of {provider:?} are {}",
                arguments.known.join(", ")
            ));
        }
        Ok(provider)
    }

    /// The nodes that there are now, this one among them as a rule.
    ///
    /// # Errors
    /// The provider does not answer, refuses, or names more than [`MAX_FOUND`].
    pub async fn addresses(&self) -> Result<BTreeSet<IpAddr>, String> {
        let why = match tokio::time::timeout(TIMEOUT, Box::pin(self.ask())).await {
            Ok(Ok(found)) if found.len() <= MAX_FOUND => return Ok(found),
            Ok(Ok(_)) => {
                format!("more than {MAX_FOUND} addresses; select the nodes of this cluster only")
            }
            Ok(Err(why)) => why,
            Err(_elapsed) => "the request timed out".to_owned(),
        };
        Err(format!("auto_join {self:?}: {why}"))
    }

    async fn ask(&self) -> Result<BTreeSet<IpAddr>, String> {
        match self {
            Self::Dns(name) => match tokio::net::lookup_host((name.as_str(), 0)).await {
                Ok(found) => Ok(found.map(|address| address.ip()).collect()),
                Err(error) => Err(format!("{name}: {error}")),
            },
            Self::Kubernetes(pods) => pods.addresses(&Environment::process()).await,
            Self::Aws(instances) => instances.addresses(&Environment::process()).await,
        }
    }
}

/// The pairs of the setting that have not been taken yet, and the keys that were asked for.
#[derive(Default)]
struct Arguments {
    left: BTreeMap<String, Secret>,
    known: Vec<&'static str>,
}

impl Arguments {
    fn parse(text: &str) -> Result<Self, &'static str> {
        const FORM: &str = "must be pairs such as key=value key=\"another value\", each key once";
        let mut arguments = Self::default();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let (key, after) = rest.split_once('=').ok_or(FORM)?;
            let (value, after) = match after.strip_prefix('"') {
                Some(quoted) => quoted.split_once('"').ok_or(FORM)?,
                None => after.split_once(char::is_whitespace).unwrap_or((after, "")),
            };
            if arguments
                .left
                .insert(key.to_owned(), value.to_owned().into())
                .is_some()
            {
                return Err(FORM);
            }
            rest = after.trim_start();
        }
        Ok(arguments)
    }

    fn secret(&mut self, key: &'static str) -> Option<Secret> {
        self.known.push(key);
        self.left
            .remove(key)
            .filter(|value| !value.reveal().is_empty())
    }

    fn optional(&mut self, key: &'static str) -> Option<String> {
        self.secret(key).map(|value| value.reveal().to_owned())
    }

    fn required(&mut self, key: &'static str) -> Result<String, String> {
        self.optional(key)
            .ok_or_else(|| format!("{key} must be set"))
    }
}
