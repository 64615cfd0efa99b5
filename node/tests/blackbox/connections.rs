//! How long a listener keeps a connection, on TLS and on a Unix socket.

use std::{
    io::{ErrorKind, Read, Write},
    net::{Shutdown, TcpStream},
    os::unix::net::UnixStream,
    path::Path,
    sync::Arc,
    time::Duration,
};

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use rustls::{ClientConnection, StreamOwned};
use strongroom_jepsen_tests::{Cluster, Options, cluster::read, machine::wait_for, run_cases};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const HEALTH: &[u8] = b"HEAD /v1/sys/health HTTP/1.1\r\nHost: a\r\n\r\n";
/// The client preface and an empty SETTINGS frame.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn prepare() -> Cluster {
    Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: true,
    })
}

fn unix_listener(socket: &Path, settings: &str) -> String {
    format!(
        "listener \"unix\" {{\naddress = \"{}\"\n{settings}\n}}\n",
        socket.display()
    )
}

/// One node whose two listeners have `settings`.
fn node(settings: &str) -> Cluster {
    let mut cluster = prepare();
    let socket = cluster.dir().join("api.sock");
    cluster.configure(1, |config| {
        config.listener_extra = settings.to_owned();
        config.extra = unix_listener(&socket, settings);
    });
    cluster.bring_up();
    cluster
}

fn tls(cluster: &Cluster) -> StreamOwned<ClientConnection, TcpStream> {
    let tcp = TcpStream::connect(cluster.api_socket(1)).unwrap();
    tcp.set_read_timeout(Some(TIMEOUT)).unwrap();
    let name = "localhost".try_into().unwrap();
    let session = ClientConnection::new(Arc::clone(&cluster.tls().client), name).unwrap();
    StreamOwned::new(session, tcp)
}

fn unix(cluster: &Cluster) -> UnixStream {
    connect(&cluster.dir().join("api.sock"))
}

fn connect(socket: &Path) -> UnixStream {
    let stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

fn send<S: Write>(mut stream: S, bytes: &[u8]) -> S {
    stream.write_all(bytes).unwrap();
    stream.flush().unwrap();
    stream
}

/// Sends a request, and reads the headers of its response, which must be a 200.
fn exchange<S: Read + Write>(stream: S, request: &[u8]) -> S {
    let mut stream = send(stream, request);
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte).unwrap();
        head.extend(byte);
    }
    assert!(head.starts_with(b"HTTP/1.1 200"));
    stream
}

/// Waits until the server closes the connection, and returns what it has sent.
#[track_caller]
fn until_closed(mut stream: impl Read) -> String {
    let mut received = Vec::new();
    if let Err(error) = stream.read_to_end(&mut received) {
        assert_ne!(error.kind(), ErrorKind::WouldBlock, "it is still open");
    }
    String::from_utf8_lossy(&received).into_owned()
}

/// The headers of a request with the root token.
fn head(cluster: &Cluster, line: &str, length: usize) -> String {
    let token = cluster.root_token().unwrap();
    format!(
        "{line} HTTP/1.1\r\nHost: a\r\nX-Vault-Token: {token}\r\nContent-Length: {length}\r\n\r\n"
    )
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_idle_connection_outlasts_the_header_timeout_but_not_a_shutdown() {
    let mut cluster = node(r#"http_read_header_timeout = "2s""#);
    let idle_tls = exchange(tls(&cluster), HEALTH);
    let idle_unix = exchange(unix(&cluster), HEALTH);
    let http2 = send(unix(&cluster), HTTP2);
    // Twice, so that the idle ones are well past the header timeout.
    for _ in 0..2 {
        let silent = unix(&cluster);
        let first = send(tls(&cluster), b"GET /v1/sys/health HTTP/1.1\r\n");
        let second = send(exchange(tls(&cluster), HEALTH), b"G");
        until_closed(silent);
        until_closed(first);
        until_closed(second);
    }
    let idle = (exchange(idle_tls, HEALTH), exchange(idle_unix, HEALTH));

    assert!(cluster.terminate(1).success());
    assert!(!cluster.log_text(1).contains("shutdown timeout"));
    drop((idle, http2));
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_idle_timeout_closes_both_versions_of_http_but_no_open_response() {
    let cluster = node(r#"http_idle_timeout = "1s" http_read_header_timeout = "10m""#);
    let request = head(&cluster, "GET /v1/sys/monitor", 0);
    let mut monitor = exchange(unix(&cluster), request.as_bytes());
    until_closed(exchange(tls(&cluster), HEALTH));
    until_closed(exchange(unix(&cluster), HEALTH));
    let goaway = "\0\0\x08\x07\0\0\0\0\0";
    assert!(until_closed(send(unix(&cluster), HTTP2)).contains(goaway));

    let _ = cluster.reload(1);
    let (mut log, mut byte) = (Vec::new(), [0]);
    while !log.ends_with(b"reloading the seals") {
        monitor.read_exact(&mut byte).unwrap();
        log.extend(byte);
    }
    // Its slot is freed when the client leaves.
    monitor.shutdown(Shutdown::Write).unwrap();
    until_closed(monitor);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_crowded_listener_closes_idle_connections_early() {
    let cluster = node(r#"http_read_header_timeout = "2s""#);
    let limit = Rlimit {
        current: Some(400),
        maximum: Some(400),
    };
    let pid = Pid::from_raw(cluster.pid(1).try_into().unwrap());
    prlimit(pid, Resource::Nofile, limit).unwrap();
    let idle: Vec<_> = (0..220).map(|_| exchange(unix(&cluster), HEALTH)).collect();
    wait_for("an idle connection to be closed", TIMEOUT, || {
        let is_closed = |mut stream: &UnixStream| {
            stream.set_nonblocking(true).unwrap();
            matches!(stream.read(&mut [0]), Ok(0))
        };
        idle.iter().any(is_closed).then_some(())
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn stalled_and_half_closed_requests() {
    let mut cluster = prepare();
    let mut listeners = unix_listener(&cluster.dir().join("api.sock"), "");
    for setting in ["read", "write"] {
        let settings = format!(r#"http_{setting}_timeout = "8s" max_request_duration = "10m""#);
        listeners += &unix_listener(&cluster.dir().join(format!("{setting}.sock")), &settings);
    }
    cluster.configure(1, |config| config.extra = listeners);
    cluster.bring_up();
    run_cases!(
        cluster,
        [
            read_and_write_timeouts_end_a_stalled_request,
            a_client_that_shuts_down_its_sending_side_gets_a_response,
        ]
    );
}

fn read_and_write_timeouts_end_a_stalled_request(cluster: &mut Cluster) {
    let sockets = ["read.sock", "write.sock"].map(|name| cluster.dir().join(name));
    let request = head(cluster, "PUT /v1/sys/policy/a", 100);
    // Both at once, so that the timeouts run together.
    let stalled = sockets.map(|socket| send(connect(&socket), request.as_bytes()));
    for (stream, begins) in stalled.into_iter().zip(["HTTP/1.1 400", ""]) {
        assert_eq!(until_closed(stream).get(..12).unwrap_or_default(), begins);
    }
}

fn a_client_that_shuts_down_its_sending_side_gets_a_response(cluster: &mut Cluster) {
    cluster.mount_kv("kv", false);
    let piped = |request: &str| {
        let plain = send(unix(cluster), request.as_bytes());
        plain.shutdown(Shutdown::Write).unwrap();
        let [abrupt, mut orderly] = [(); 2].map(|()| tls(cluster));
        let abrupt = send(abrupt, request.as_bytes());
        abrupt.sock.shutdown(Shutdown::Write).unwrap();
        orderly.write_all(request.as_bytes()).unwrap();
        orderly.conn.send_close_notify();
        orderly.flush().unwrap();
        [
            until_closed(plain),
            until_closed(abrupt),
            until_closed(orderly),
        ]
    };
    let mounts = head(cluster, "GET /v1/sys/mounts", 0);
    for request in ["GET /v1/sys/health HTTP/1.0\r\n\r\n", &mounts] {
        for response in piped(request) {
            assert!(response.contains(" 200 OK\r\n"), "{response:?}");
        }
    }
    let body = r#"{"value":"piped"}"#;
    // A body that ends early is not waited for.
    let cut = head(cluster, "PUT /v1/kv/b", body.len() + 1) + body;
    drop(piped(&cut));
    assert_eq!(read(&cluster.client(1), "kv/b"), None);
}
