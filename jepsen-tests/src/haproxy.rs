//! HAProxy in front of a cluster, with the configuration that `deploy/` ships.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use serde_json::json;

use crate::{
    cli,
    client::Client,
    cluster::Cluster,
    launcher,
    machine::{free_port, wait_for},
    process::Process,
};

/// A running HAProxy.
#[derive(Debug)]
pub struct Haproxy {
    process: Process,
    addr: SocketAddr,
    log: PathBuf,
}

impl Haproxy {
    /// Starts HAProxy in front of the nodes of `cluster` and waits until it forwards requests.
    #[must_use]
    pub fn start(cluster: &Cluster) -> Self {
        Self::start_without_waiting(cluster).when_ready(cluster)
    }

    /// As [`Haproxy::start`], with TLS passthrough. The nodes must accept the PROXY protocol from
    /// it.
    #[must_use]
    pub fn start_passthrough(cluster: &Cluster) -> Self {
        Self::spawn(cluster, "haproxy-passthrough.cfg", None).when_ready(cluster)
    }

    fn when_ready(self, cluster: &Cluster) -> Self {
        let haproxy = self;
        let client = haproxy.client(cluster);
        wait_for(
            "HAProxy to find a node that serves",
            Duration::from_secs(15),
            || {
                client
                    .request("GET", "/v1/sys/health?standbyok=true", None)
                    .ok()
                    .filter(|answer| answer.status == 200)
            },
        );
        haproxy
    }

    /// Starts HAProxy without waiting for the nodes to serve.
    #[must_use]
    pub fn start_without_waiting(cluster: &Cluster) -> Self {
        Self::spawn(cluster, "haproxy.cfg", None)
    }

    /// As [`Haproxy::start_without_waiting`], with the configuration `text`. It may use the
    /// variables of the shipped file, and must end in a section `nodes` that has no servers.
    pub(crate) fn start_custom(cluster: &Cluster, text: &str) -> Self {
        let server = |node| format!("    server node-{node} {}\n", cluster.api_socket(node));
        let servers: String = (1..=cluster.len()).map(server).collect();
        Self::spawn(cluster, "haproxy.cfg", Some(format!("{text}{servers}")))
    }

    fn spawn(cluster: &Cluster, configuration: &str, custom: Option<String>) -> Self {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let nodes = (1..=cluster.len()).map(|number| cluster.api_socket(number));
        let arguments = json!({
            "directory": cluster.dir(),
            "template": configuration,
            "port": addr.port(),
            "tls": cluster.tls().dir(),
            "addresses": nodes.collect::<Vec<_>>(),
        });
        let mut haproxy = launcher::call("haproxy_command", &arguments);
        if let Some(text) = custom {
            let file = cluster.dir().join("custom-haproxy.cfg");
            fs::write(&file, text).expect("HAProxy's configuration");
            haproxy["argv"] = json!([haproxy["argv"][0], "-db", "-f", file]);
        }
        // If HAProxy waits for the CPU behind the nodes, all its checks time out together. Without
        // the permission to raise the priority, `nice` only warns.
        let mut command = launcher::command(&haproxy, |program| {
            let mut nice = cli::clean("nice".as_ref());
            nice.args(["-n", "-10"]).arg(program);
            nice
        });
        let log = launcher::text(&haproxy["log"]).into();
        let process = Process::start("haproxy", &mut command, &log);
        Self { process, addr, log }
    }

    /// Whether HAProxy considers `node` healthy, as it does until its first check.
    pub(crate) fn routes_to(&self, node: usize) -> bool {
        let log = self.log_text();
        let last = |state: &str| log.rfind(&format!("nodes/node-{node} is {state}"));
        last("UP") >= last("DOWN")
    }

    /// How often HAProxy has removed its last node.
    pub(crate) fn outages(&self) -> usize {
        self.log_text()
            .matches("backend nodes has no server available")
            .count()
    }

    pub(crate) fn log_text(&self) -> String {
        fs::read_to_string(&self.log).expect("HAProxy's log")
    }

    /// The address to which clients connect.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The base URL for clients.
    #[must_use]
    pub fn url(&self) -> String {
        format!("https://{}", self.addr)
    }

    /// A client of whichever node HAProxy chooses.
    #[must_use]
    pub fn client(&self, cluster: &Cluster) -> Client {
        let client = Client::new(self.addr, cluster.tls().client.clone());
        match cluster.root_token() {
            Some(token) => client.with_token(token),
            None => client,
        }
    }

    /// Whether the HAProxy process is still running.
    pub fn runs(&mut self) -> bool {
        self.process.ended().is_none()
    }
}

#[cfg(test)]
mod tests {
    use crate::machine::in_repository;

    /// HAProxy 2.6 silently ignores `tcp-ut` in a `default-server` line. Requests to a vanished
    /// machine then take 13 s instead of 3.
    #[test]
    fn every_server_line_says_when_a_machine_has_vanished() {
        for file in ["haproxy.cfg", "haproxy-passthrough.cfg"] {
            let path = in_repository("deploy/haproxy").join(file);
            let text = std::fs::read_to_string(path).unwrap();
            let words = text.lines().map(str::split_whitespace);
            let servers = words.filter(|line| line.clone().next() == Some("server"));
            let limited = servers
                .clone()
                .filter(|line| line.clone().any(|word| word == "tcp-ut"));
            let count = servers.count();
            assert!(count >= 3 && limited.count() == count, "{file}");
        }
    }
}
