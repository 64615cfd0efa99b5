//! `operator dr switchover`: its flags, the connections to both clusters, and signals.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use clap::Args;
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM},
    flag,
};
use strongroom_client::address::host_and_port;
use url::{Host, Url};
use zeroize::Zeroizing;

use super::{session::Session, site::Site};
use crate::{
    Context, Failure,
    api::Api,
    options::{Run, ServerOptions, parsed_duration},
};

/// `operator dr switchover`.
#[derive(Args)]
pub struct Switchover {
    /// API address of the secondary that becomes the primary.
    ///
    /// Its certificate is always verified. http:// is accepted only for a loopback address.
    #[arg(long, value_name = "URL", value_parser = secondary_address)]
    secondary_address: String,
    /// File with the CA certificates (PEM) to verify the secondary's certificate with [default: as for the primary].
    #[arg(long, value_name = "FILE")]
    secondary_ca_cert: Option<String>,
    /// Name to verify the secondary's certificate against, instead of the host in its address.
    #[arg(long, value_name = "NAME")]
    secondary_tls_server_name: Option<String>,
    /// Batch token of the primary to use instead of a temporary one; "-" reads it from standard input.
    ///
    /// To continue an interrupted switchover, it can also be a DR operation token of the demoted cluster.
    #[arg(long, value_name = "TOKEN")]
    dr_token: Option<String>,
    /// Accept an -address that is not the api_addr of one node, such as a tunnel.
    ///
    /// It must still reach the cluster after the demotion, which a load balancer with a health check does not.
    #[arg(long)]
    pub(super) direct_address: bool,
    /// Only run the checks.
    #[arg(long)]
    pub check: bool,
    /// Refuse to start if the secondary is further behind than this.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parsed_duration)]
    pub(super) max_lag: Duration,
    /// How long to retry or wait for each step.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = step_timeout)]
    pub timeout: Duration,
    /// Cluster address at which secondaries reach the new primary [default: the cluster_addr of each of its nodes].
    #[arg(long, value_name = "ADDRESS", value_parser = cluster_address)]
    pub primary_cluster_addr: Option<String>,
    /// Let a new primary with an HSM send its data to a former primary without one, or with a break-glass key.
    #[arg(long)]
    pub allow_without_hsm: bool,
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
    let timeout = Some(parsed_duration(text)?).filter(|timeout| timeout.as_secs() > 0);
    timeout.ok_or("expected at least 1s")
}

impl Run for Switchover {
    fn run(mut self, cx: &mut Context<'_>) -> Result<(), Failure> {
        if cx.server.output_curl_string || cx.server.output_policy {
            let why =
                "A switchover does not support -output-curl-string or -output-policy; use -check";
            return Err(Failure::Local(why.to_owned()));
        }
        let old = cx.api()?;
        let caller = old.token().map(|token| Zeroizing::new(token.to_owned()));
        let caller = caller.ok_or_else(|| {
            Failure::Local("A switchover requires a token of the primary".to_owned())
        })?;
        let given = self.dr_token.take();
        let given = given.map(|token| cx.secret(Some(token), "DR token"));
        let given = given
            .transpose()
            .map_err(|error| Failure::Local(format!("Error reading -dr-token: {error}")))?;
        let given = given.map(|token| Zeroizing::new(token.trim().to_owned()));
        // Empty values override the environment, which describes the primary.
        let options = ServerOptions {
            address: Some(self.secondary_address.clone()),
            agent_address: Some(String::new()),
            ca_cert: self.secondary_ca_cert.clone().or(cx.server.ca_cert.clone()),
            tls_server_name: Some(self.secondary_tls_server_name.clone().unwrap_or_default()),
            must_verify: true,
            ..cx.server.clone()
        };
        let new = Api::new(&options, cx.environment)?;
        let mut session = Session {
            cx,
            flags: self,
            old: Site::new(old),
            new: Site::new(new),
            caller,
            operator: given.filter(|token| !token.is_empty()),
            policies: Vec::new(),
            set_id: String::new(),
            interrupted: catch_signals()?,
        };
        let outcome = session.run();
        session.delete_policies();
        outcome.map_err(Failure::Remote)
    }
}

/// A flag that the first signal sets. A second Ctrl-C ends the process.
fn catch_signals() -> Result<Arc<AtomicBool>, Failure> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let failed = |error: std::io::Error| Failure::Local(format!("Error handling signals: {error}"));
    flag::register_conditional_shutdown(SIGINT, 130, Arc::clone(&interrupted)).map_err(failed)?;
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        flag::register(signal, Arc::clone(&interrupted)).map_err(failed)?;
    }
    Ok(interrupted)
}
