//! The flags of `operator dr switchover`.

use std::time::Duration;

use clap::Args;
use strongroom_client::address::host_and_port;
use url::{Host, Url};

use crate::flag_values::parse_duration;

/// `operator dr switchover`.
#[derive(Args)]
pub struct Switchover {
    /// API address of the secondary that becomes the primary.
    ///
    /// Its certificate is always verified. http:// is accepted only for a loopback address.
    #[arg(long, value_name = "URL", value_parser = secondary_address)]
    pub(super) secondary_address: String,
    /// File with the CA certificates (PEM) to verify the secondary's certificate with [default:
    /// those used for the primary].
    #[arg(long, value_name = "FILE")]
    pub(super) secondary_ca_cert: Option<String>,
    /// Name to verify the secondary's certificate against, instead of the host in its address.
    #[arg(long, value_name = "NAME")]
    pub(super) secondary_tls_server_name: Option<String>,
    /// Batch token of the primary to use instead of a temporary one; "-" reads it from standard
    /// input.
    ///
    /// To continue an interrupted switchover, it can also be a DR operation token of the demoted
    /// cluster.
    #[arg(long, value_name = "TOKEN")]
    pub(super) dr_token: Option<String>,
    /// Accept an -address that is not the api_addr of one node, such as a tunnel.
    ///
    /// The address must still reach the cluster after the demotion, which a load balancer with a
    /// health check does not.
    #[arg(long)]
    pub(super) direct_address: bool,
    /// Only run the checks.
    #[arg(long)]
    pub(super) check: bool,
    /// Refuse to start if the secondary is further behind than this.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    pub(super) max_lag: Duration,
    /// How long to retry or wait for each step.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = step_timeout)]
    pub(super) timeout: Duration,
    /// Cluster address at which secondaries reach the new primary [default: the cluster_addr of
    /// each of its nodes].
    #[arg(long, value_name = "ADDRESS", value_parser = cluster_address)]
    pub(super) primary_cluster_addr: Option<String>,
    /// Let a new primary with an HSM send its data to a former primary that has no HSM or has a
    /// break-glass key.
    #[arg(long)]
    pub(super) allow_without_hsm: bool,
}

fn secondary_address(text: &str) -> Result<String, &'static str> {
    let url = Url::parse(text).map_err(|_| "expected a URL such as https://dr.example.com:8200")?;
    let is_loopback = match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    };
    if url.scheme() == "https" || (url.scheme() == "http" && is_loopback) {
        return Ok(text.to_owned());
    }
    Err("expected https://, because tokens are sent to this address")
}

fn cluster_address(text: &str) -> Result<String, String> {
    host_and_port(text).map(|_| text.to_owned())
}

fn step_timeout(text: &str) -> Result<Duration, &'static str> {
    let timeout = Some(parse_duration(text)?).filter(|timeout| timeout.as_secs() > 0);
    timeout.ok_or("expected at least 1s")
}
