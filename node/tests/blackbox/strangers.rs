//! Those who knock without belonging there: at the cluster port only nodes come in, and nobody
//! keeps others out by holding connections.

use std::{
    net::{SocketAddr, TcpStream},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster, Options,
    cluster::{read, write},
    haproxy::Haproxy,
    logs::{HSM_AWAY, NODES_AWAY, STARTING},
    machine::wait_for,
    stranger::Knock,
};

use crate::{BINARY, limits::prometheus};

#[test]
#[ignore = "needs SoftHSM"]
fn only_nodes_come_in_at_the_cluster_port() {
    let mut cluster = Cluster::initialized(3, BINARY);
    let tls = cluster.tls().clone();
    let port = cluster.cluster_socket(cluster.leader());
    let raft = Some("strongroom-raft/1");
    let forward = Some("strongroom-forward/1");
    // The API port lets a client without a certificate in: knocking itself works.
    let api = Knock {
        tls12: false,
        alpn: None,
        certificate: None,
    };
    assert_eq!(api.at(cluster.api_socket(1)), Ok(()));
    for (who, knock) in [
        (
            "no certificate",
            Knock {
                tls12: false,
                alpn: raft,
                certificate: None,
            },
        ),
        (
            "no certificate, to forward",
            Knock {
                tls12: false,
                alpn: forward,
                certificate: None,
            },
        ),
        (
            "another CA's certificate",
            Knock {
                tls12: false,
                alpn: raft,
                certificate: Some(&tls),
            },
        ),
        (
            "another CA's certificate, to forward",
            Knock {
                tls12: false,
                alpn: forward,
                certificate: Some(&tls),
            },
        ),
        (
            "TLS 1.2",
            Knock {
                tls12: true,
                alpn: raft,
                certificate: None,
            },
        ),
        (
            "another protocol",
            Knock {
                tls12: false,
                alpn: Some("h2"),
                certificate: None,
            },
        ),
        (
            "no protocol",
            Knock {
                tls12: false,
                alpn: None,
                certificate: None,
            },
        ),
    ] {
        let refused = knock.at(port).expect_err(who);
        println!("{who}: {refused}");
    }

    // A sealed node takes no part in the cluster's traffic.
    let node = cluster.follower();
    let port = cluster.cluster_socket(node);
    assert!(TcpStream::connect(port).is_ok());
    assert!(cluster.terminate(node).success());
    cluster.token(node).take_away();
    cluster.start_node(node);
    assert!(
        TcpStream::connect(port).is_err(),
        "the cluster port of a sealed node is open"
    );
    cluster.token(node).give_back();
    cluster.wait_unsealed(node);
    cluster.assert_logs_clean(&[
        STARTING,
        NODES_AWAY,
        HSM_AWAY,
        &["handshake", "TLS", "certificate"],
    ]);
}

/// Hundreds of connections that never say anything, at both ports of every node.
#[test]
#[ignore = "needs SoftHSM"]
fn silent_connections_keep_nobody_out() {
    let cluster = Cluster::initialized(3, BINARY);
    assert_eq!(
        cluster
            .client(1)
            .put("sys/mounts/kv", &json!({"type": "kv"}))
            .status,
        204
    );
    let ports: Vec<SocketAddr> = (1..=3)
        .flat_map(|node| [cluster.api_socket(node), cluster.cluster_socket(node)])
        .collect();
    let silent: Vec<TcpStream> = (0..100)
        .flat_map(|_| &ports)
        .filter_map(|port| TcpStream::connect(port).ok())
        .collect();
    println!("{} silent connections", silent.len());
    for number in 0..9 {
        let (writer, reader) = (number % 3 + 1, (number + 1) % 3 + 1);
        write(&cluster.client(writer), "kv/a", &number.to_string());
        assert_eq!(
            read(&cluster.client(reader), "kv/a"),
            Some(number.to_string())
        );
    }
    for node in 1..=3 {
        assert_eq!(cluster.health(node), 200);
    }
    drop(silent);
    cluster.assert_no_panics();
}

/// One HTTP/2 connection with `streams` requests to `uri` whose bodies never end; they last as long
/// as the runtime.
async fn hold_bodies(
    address: SocketAddr,
    tls: Arc<rustls::ClientConfig>,
    streams: usize,
    uri: &str,
) {
    let tcp = tokio::net::TcpStream::connect(address).await.unwrap();
    let name = rustls_pki_types::ServerName::try_from("localhost").unwrap();
    let tls = tokio_rustls::TlsConnector::from(tls);
    let stream = TokioIo::new(tls.connect(name, tcp).await.unwrap());
    let http = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (sender, connection) = http.await.unwrap();
    tokio::spawn(connection);
    for _ in 0..streams {
        let body = futures_util::stream::pending::<Result<Frame<Bytes>, !>>();
        let request = http::Request::put(uri).body(StreamBody::new(body)).unwrap();
        let mut sender = sender.clone();
        tokio::spawn(async move {
            if sender.ready().await.is_ok() {
                // Refused, or cut off: that is what this is about.
                let _ = sender.send_request(request).await;
            }
        });
    }
}

/// More bodies that never end than a node has places for requests, from somebody without a token.
#[test]
#[ignore = "needs SoftHSM"]
fn endless_bodies_keep_nobody_out() {
    let cluster = Cluster::initialized(1, BINARY);
    cluster.mount_kv("kv", false);
    let mut tls = (*cluster.tls().client).clone();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let tls = Arc::new(tls);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        for number in 0..34 {
            let path = ["kv/a", "sys/init", "sys/storage/raft/bootstrap/challenge"][number % 3];
            let uri = format!("https://localhost/v1/{path}");
            hold_bodies(cluster.api_socket(1), Arc::clone(&tls), 256, &uri).await;
        }
    });
    wait_for(
        "unauthenticated requests to be rejected",
        Duration::from_secs(60),
        || {
            let page = prometheus(&cluster.client(1));
            let mut rejected = page
                .lines()
                .filter(|line| line.starts_with("strongroom_refused_total{why=\"strangers"));
            rejected.any(|line| !line.ends_with(" 0")).then_some(())
        },
    );
    for number in 0..20 {
        write(&cluster.client(1), "kv/a", &number.to_string());
        assert_eq!(read(&cluster.client(1), "kv/a"), Some(number.to_string()));
        assert_eq!(cluster.health(1), 200);
    }
    runtime.shutdown_background();
    cluster.assert_no_panics();
}

/// What a load balancer says of its clients' addresses, in both ways that `deploy/haproxy` has.
#[test]
#[ignore = "needs SoftHSM"]
fn load_balancers_name_their_clients() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 3,
        key_made_before: true,
    });
    for number in 1..=3 {
        cluster.configure(number, |node| {
            node.listener_extra = r#"
  proxy_protocol_behavior = "allow_authorized"
  proxy_protocol_authorized_addrs = "127.0.0.1"
  x_forwarded_for_authorized_addrs = "127.0.0.1"
"#
            .to_owned();
        });
    }
    cluster.bring_up();
    cluster.mount_kv("kv", false);
    let ways: [fn(&Cluster) -> Haproxy; 2] = [Haproxy::start, Haproxy::start_passthrough];
    for (number, haproxy) in ways.into_iter().enumerate() {
        let haproxy = haproxy(&cluster);
        write(&haproxy.client(&cluster), "kv/a", &number.to_string());
        assert_eq!(
            read(&haproxy.client(&cluster), "kv/a"),
            Some(number.to_string())
        );
    }
    // It is read: what names no address is refused.
    let odd = cluster.client(1).with_header("X-Forwarded-For", "nobody");
    let refused = odd.get("sys/mounts").expect(400);
    assert!(refused.text().contains("is not an IP address"));
}
