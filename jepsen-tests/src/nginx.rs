//! nginx in front of a cluster, with the configuration that `deploy/` ships.

use std::{
    fs,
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

/// The main `nginx.conf`, which includes the sample. It has no master process, so no worker
/// outlives the killed process.
const MAIN: &str = "
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path temp;
    proxy_temp_path temp;
    fastcgi_temp_path temp;
    uwsgi_temp_path temp;
    scgi_temp_path temp;
    include strongroom.conf;
}";

/// A running nginx.
#[derive(Debug)]
pub struct Nginx {
    _process: Process,
    client: Client,
}

impl Nginx {
    /// Starts nginx in front of the first three nodes of an initialized `cluster`, and waits until
    /// it forwards requests.
    #[must_use]
    pub fn start(cluster: &Cluster) -> Self {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let tls = cluster.tls();

        let sample = in_repository("deploy/nginx/strongroom.conf");
        let mut text = fs::read_to_string(sample).expect("nginx's configuration");
        for (placeholder, value) in [
            ("192.0.2.10:8200", addr.to_string()),
            ("192.0.2.11:8200", cluster.api_socket(1).to_string()),
            ("192.0.2.12:8200", cluster.api_socket(2).to_string()),
            ("192.0.2.13:8200", cluster.api_socket(3).to_string()),
            ("strongroom.example.com", "localhost".to_owned()),
            (
                "/etc/strongroom/tls/lb.pem",
                tls.both_file.display().to_string(),
            ),
            (
                "/etc/strongroom/tls/ca.pem",
                tls.ca_file.display().to_string(),
            ),
            ("stderr crit", "stderr warn".to_owned()),
        ] {
            assert!(text.contains(placeholder), "the sample lacks {placeholder}");
            text = text.replace(placeholder, &value);
        }

        let dir = cluster.dir().join("nginx");
        fs::create_dir_all(&dir).expect("a directory");
        fs::write(dir.join("strongroom.conf"), text).expect("a file");
        fs::write(dir.join("nginx.conf"), MAIN).expect("a file");
        let mut command = Command::new(program("nginx", "nginx"));
        command
            .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
            .arg(&dir);
        let process = Process::start("nginx", &mut command, &cluster.dir().join("nginx.log"));

        let token = cluster.root_token().expect("an initialized cluster");
        let client = Client::new(addr, tls.client.clone()).with_token(token);
        wait_for("nginx to reach a node", Duration::from_secs(30), || {
            let health = client.request("GET", "/v1/sys/health?standbyok=true", None);
            health.ok().filter(|response| response.status == 200)
        });
        Self {
            _process: process,
            client,
        }
    }

    /// A client with the root token, of whichever node nginx chooses.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }
}
