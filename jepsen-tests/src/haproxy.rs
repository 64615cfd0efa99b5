//! HAProxy in front of a cluster, with the configuration that `deploy/` ships.

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::Command,
    time::Duration,
};

use crate::{
    client::Client,
    cluster::Cluster,
    machine::{free_port, in_repository, program, wait_for},
    process::Process,
};

/// A running HAProxy.
#[derive(Debug)]
pub struct Haproxy {
    process: Process,
    addr: SocketAddr,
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
        Self::spawn(cluster, "haproxy-passthrough.cfg").when_ready(cluster)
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
        Self::spawn(cluster, "haproxy.cfg")
    }

    fn spawn(cluster: &Cluster, configuration: &str) -> Self {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let tls = cluster.tls();
        let mut command = Command::new(program("haproxy", "haproxy"));

        let template = in_repository("deploy/haproxy").join(configuration);
        let text = std::fs::read_to_string(template).expect("HAProxy's configuration");
        // The template lists three nodes. Each further node gets a copy of the third line.
        let third = text
            .lines()
            .rfind(|line| line.contains("STRONGROOM_NODE_3"))
            .expect("a third server");
        let like = |number| {
            third
                .replace("NODE_3", &format!("NODE_{number}"))
                .replace("node-3", &format!("node-{number}"))
        };
        let lines: Vec<_> = (3..=cluster.len()).map(like).collect();
        let file = cluster.dir().join(configuration);
        std::fs::write(&file, text.replace(third, &lines.join("\n"))).expect("a file");

        command.arg("-db").arg("-f").arg(file);
        command.env("STRONGROOM_LB_BIND", addr.to_string());
        command
            .env("STRONGROOM_LB_CERT", &tls.both_file)
            .env("STRONGROOM_LB_CA", &tls.ca_file);
        for number in 1..=cluster.len() {
            command.env(
                format!("STRONGROOM_NODE_{number}"),
                cluster.api_socket(number).to_string(),
            );
        }

        let process = Process::start("haproxy", &mut command, &cluster.dir().join("haproxy.log"));
        Self { process, addr }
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
    use super::*;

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
            assert_eq!((servers.count(), limited.count()), (3, 3), "{file}");
        }
    }
}
