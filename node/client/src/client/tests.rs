//! The client against small servers: redirects, repetitions, limits, TLS.

use std::{
    io::{Read as _, Write as _},
    net::TcpListener,
    sync::Arc,
};

use http::HeaderValue;
use strongroom_base::errors::format_chain;

use super::*;
use crate::UNIX_SOCKET_URL;

/// A port of this test that refuses connections: bound, and not listening. It is free again when
/// the socket is dropped.
fn closed_port() -> (tokio::net::TcpSocket, String) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = format!("http://{}", socket.local_addr().unwrap());
    (socket, address)
}

fn client(tls: ClientTlsSettings, max_retries: u32) -> HttpClient {
    HttpClient::new(HttpClientSettings {
        tls,
        timeout: Duration::from_secs(20),
        max_retries,
    })
}

async fn get(client: &mut HttpClient, url: &str) -> Result<Response<Bytes>, HttpClientError> {
    let (headers, body) = (HeaderMap::new(), Bytes::new());
    client.send(&Method::GET, url, &headers, &body).await
}

/// Reads one request with its body.
fn read_request(stream: &mut impl std::io::Read) -> String {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        request.push(byte[0]);
    }
    let mut request = String::from_utf8(request).unwrap();
    let length = request
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "))
        .map_or(0, |length| length.parse().unwrap());
    stream.take(length).read_to_string(&mut request).unwrap();
    request
}

/// Answers each connection with the next text; `None` closes it unanswered. Gives back the heads of
/// the requests.
fn serve(answers: Vec<Option<String>>) -> (String, std::thread::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let handle = std::thread::spawn(move || {
        let mut seen = Vec::new();
        for answer in answers {
            let (mut stream, _) = listener.accept().unwrap();
            seen.push(read_request(&mut stream));
            if let Some(answer) = answer {
                stream.write_all(answer.as_bytes()).unwrap();
            }
        }
        seen
    });
    (address, handle)
}

fn answer(status: &str, headers: &str, body: &str) -> Option<String> {
    let length = body.len();
    Some(format!(
        "HTTP/1.1 {status}\r\n{headers}content-length: {length}\r\nconnection: close\r\n\r\n{body}"
    ))
}

async fn send(
    method: Method,
    url: &str,
    body: &'static str,
    max_retries: u32,
) -> Result<Response<Bytes>, HttpClientError> {
    let mut client = client(ClientTlsSettings::default(), max_retries);
    let mut headers = HeaderMap::new();
    headers.insert("x-vault-token", HeaderValue::from_static("hvs.t"));
    client
        .send(&method, url, &headers, &Bytes::from_static(body.as_bytes()))
        .await
}

#[tokio::test]
async fn follows_307_with_everything() {
    let (target, there) = serve(vec![answer("200 OK", "", "done")]);
    let (first, here) = serve(vec![answer(
        "307 X",
        &format!("location: {target}/v1/x?y=1\r\n"),
        "",
    )]);
    let response = send(Method::PUT, &format!("{first}/v1/x"), "{\"a\":1}", 0)
        .await
        .unwrap();
    assert_eq!(response.body(), "done");
    here.join().unwrap();
    let seen = there.join().unwrap().remove(0);
    assert!(seen.starts_with("PUT /v1/x?y=1 HTTP/1.1\r\n"), "{seen}");
    assert!(
        seen.contains("x-vault-token: hvs.t\r\n") && seen.ends_with("{\"a\":1}"),
        "{seen}"
    );
}

#[tokio::test]
async fn redirects_end() {
    let looping = vec![answer("307 X", "location: /again\r\n", ""); MAX_REDIRECTS + 1];
    let (url, server) = serve(looping);
    let error = send(Method::GET, &url, "", 0).await.unwrap_err();
    assert!(
        matches!(error, HttpClientError::TooManyRedirects),
        "{error:?}"
    );
    assert_eq!(server.join().unwrap().len(), MAX_REDIRECTS + 1);

    let (url, server) = serve(vec![answer("302 X", "location: /other\r\n", "")]);
    let response = send(Method::PUT, &url, "x", 0).await.unwrap();
    assert_eq!(response.status(), 302, "a write is not turned into a read");
    server.join().unwrap();
}

#[test]
fn tokens_stay_on_tls() {
    let response = |location: &str| {
        Response::builder()
            .status(307)
            .header(LOCATION, location)
            .body(Bytes::new())
            .unwrap()
    };
    let from: Url = "https://a:1/x".parse().unwrap();
    for (location, want) in [
        ("https://b:2/y", Some("https://b:2/y")),
        ("/y", Some("https://a:1/y")),
        ("http://b:2/y", None),
        ("ftp://b", None),
        ("//b:2/y", Some("https://b:2/y")),
    ] {
        let got = resolve_redirect(&from, &Method::GET, &response(location))
            .ok()
            .flatten();
        assert_eq!(
            got.map(|uri| uri.to_string()).as_deref(),
            want,
            "{location}"
        );
    }
}

#[tokio::test]
async fn repeats_reads_that_may_pass() {
    for (method, answers, retries, want, requests) in [
        (
            Method::GET,
            vec![answer("503 X", "", ""), answer("200 OK", "", "")],
            2,
            200,
            2,
        ),
        (Method::GET, vec![None, answer("200 OK", "", "")], 2, 200, 2),
        (Method::GET, vec![answer("412 X", "", ""); 3], 2, 412, 3),
        (Method::GET, vec![answer("501 X", "", "")], 2, 501, 1),
        (Method::GET, vec![answer("404 X", "", "")], 2, 404, 1),
        (
            Method::GET,
            vec![answer("503 X", "", "{\"errors\":[\"Vault is sealed\"]}")],
            2,
            503,
            1,
        ),
        (Method::PUT, vec![answer("503 X", "", "")], 2, 503, 1),
        (Method::GET, vec![answer("503 X", "", "")], 0, 503, 1),
    ] {
        let (url, server) = serve(answers);
        let response = send(method, &url, "", retries).await.unwrap();
        assert_eq!(response.status(), want);
        assert_eq!(server.join().unwrap().len(), requests);
    }
}

#[tokio::test]
async fn a_write_whose_connection_broke_is_not_sent_again() {
    let (url, server) = serve(vec![None]);
    let error = send(Method::PUT, &url, "x", 2).await.unwrap_err();
    assert!(
        matches!(error, HttpClientError::Interrupted(_)),
        "{error:?}"
    );
    assert_eq!(server.join().unwrap().len(), 1);
}

#[tokio::test]
async fn every_request_ends() {
    // Accepts in the kernel's backlog and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let none = ClientTlsSettings::default();
    let timeout = Duration::from_millis(100);
    let error = send_once(Method::GET, &url, None, &none, timeout)
        .await
        .unwrap_err();
    // On a busy machine the time may run out before the connection is seen.
    assert!(
        matches!(error, HttpClientError::Timeout) || format_chain(&error).contains("timed out"),
        "{error:?}"
    );
    for url in [
        "",
        "x",
        "/v1",
        "ftp://a",
        "http://",
        "http:// a",
        "http:///v1/x",
        "unix:///x",
    ] {
        let error = send_once(Method::GET, url, None, &none, timeout)
            .await
            .unwrap_err();
        assert!(
            matches!(error, HttpClientError::InvalidAddress(_)),
            "{url}: {error:?}"
        );
    }
}

/// A TLS server with a self-signed `CA:TRUE` certificate for `name`, as `openssl req -x509` writes
/// one. It responds with the SNI name and the request. Returns its port, and the certificate as
/// PEM.
async fn serve_tls(name: &str) -> (u16, String) {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let key = rustls_pki_types::PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let group = stream.get_ref().1.negotiated_key_exchange_group().unwrap();
                assert_eq!(group.name(), rustls::NamedGroup::X25519MLKEM768);
                let mut request = [0; 1024];
                let length = stream.read(&mut request).await.unwrap();
                let sni = stream.get_ref().1.server_name().unwrap_or("-");
                let body = format!("{sni} {}", String::from_utf8_lossy(&request[..length]));
                let text = answer("200 OK", "", &body).unwrap();
                stream.write_all(text.as_bytes()).await.unwrap();
                stream.shutdown().await.unwrap();
            }
        }
    });
    (port, certificate.pem())
}

#[tokio::test]
async fn verifies_the_server() {
    let (port, pem) = serve_tls("localhost").await;
    let trusting = ClientTlsSettings::from_pem(&pem, "", "", "").unwrap();
    let renamed = ClientTlsSettings {
        server_name: Some("localhost".to_owned()),
        ..trusting.clone()
    };
    let blind = ClientTlsSettings {
        skip_verify: true,
        ..ClientTlsSettings::default()
    };
    let other = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let foreign = ClientTlsSettings::from_pem(&other.cert.pem(), "", "", "").unwrap();
    let by_name = format!("https://localhost:{port}/");
    let by_address = format!("https://127.0.0.1:{port}/");
    for (url, tls, works) in [
        (&by_name, &trusting, true),
        (&by_address, &trusting, false),
        (&by_address, &renamed, true),
        (&by_address, &blind, true),
        (&by_name, &foreign, false),
    ] {
        let outcome = get(&mut client(tls.clone(), 0), url).await;
        match outcome {
            Ok(response) => assert!(works && response.status() == 200, "{url}"),
            Err(error) => {
                assert!(
                    !works && error.is_tls_handshake_failure(),
                    "{url}: {error:?}"
                );
                let text = format_chain(&error);
                assert!(
                    text.contains("invalid peer certificate: ") && !text.contains("Other("),
                    "{text}"
                );
            }
        }
    }
}

#[test]
fn parameters_are_checked() {
    let made = rcgen::generate_simple_self_signed(vec!["x".to_owned()]).unwrap();
    let (cert, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let other_key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    assert!(ClientTlsSettings::from_pem("", "", "", "").is_ok());
    assert!(ClientTlsSettings::from_pem(&cert.replace('\n', "\n    "), "", "", "*.a.test").is_ok());
    assert!(ClientTlsSettings::from_pem("", "", "", "a b").is_err());
    assert!(ClientTlsSettings::from_pem(&cert, &cert, &key, "n").is_ok());
    for (ca, client_cert, client_key) in [
        ("junk", "", ""),
        ("", cert.as_str(), ""),
        ("", "", key.as_str()),
        ("", cert.as_str(), "junk"),
        ("", cert.as_str(), other_key.as_str()),
    ] {
        let error = ClientTlsSettings::from_pem(ca, client_cert, client_key, "").unwrap_err();
        assert!(!error.to_string().contains("PRIVATE"), "{error}");
    }
    let shown = format!(
        "{:?}",
        ClientTlsSettings::from_pem(&cert, &cert, &key, "").unwrap()
    );
    assert!(!shown.contains("BEGIN"), "{shown}");
}

#[tokio::test]
async fn the_server_name_is_verified_and_sent_as_sni() {
    let (port, pem) = serve_tls("*.dev.localhost").await;
    let url = format!("https://127.0.0.1:{port}/");
    for (name, sni) in [
        ("a.dev.localhost", Some("a.dev.localhost")),
        ("*.dev.localhost", Some("-")),
        ("*.prod.localhost", None),
    ] {
        let tls = ClientTlsSettings::from_pem(&pem, "", "", name).unwrap();
        let response = get(&mut client(tls, 0), &url).await.ok();
        let body = response.map(|response| String::from_utf8_lossy(response.body()).into_owned());
        assert_eq!(
            body.as_deref().and_then(|body| body.split(' ').next()),
            sni,
            "{name}"
        );
        assert!(body.is_none_or(|body| body.contains(&format!("host: 127.0.0.1:{port}\r\n"))));
    }
}

#[tokio::test]
async fn a_refused_connection_is_known_as_not_sent() {
    let (_socket, url) = closed_port();
    let error = send(Method::PUT, &url, "x", 0).await.unwrap_err();
    assert!(error.is_retryable(false), "{error:?}");
    assert!(
        format_chain(&error).contains("Connection refused"),
        "{error:?}"
    );
    let error = send(Method::DELETE, &format!("{url}/v1/a/../b"), "", 0)
        .await
        .unwrap_err();
    assert!(matches!(error, HttpClientError::DotSegment), "{error:?}");
}

#[tokio::test]
async fn requests_go_through_the_proxy() {
    let (_socket, target) = closed_port();
    let (proxy, seen) = serve(vec![
        answer("200 OK", "", "proxied"),
        answer("403 X", "", ""),
    ]);
    let with_password = proxy.replace("://", "://u:hunter2@");
    let blind = ClientTlsSettings {
        skip_verify: true,
        ..ClientTlsSettings::default()
    };
    let mut client = client(blind, 0);
    client.set_proxies(OutboundProxies::from_variables(|name| {
        (name == "VAULT_PROXY_ADDR").then(|| with_password.clone())
    }));
    assert_eq!(get(&mut client, &target).await.unwrap().body(), "proxied");
    let error = get(&mut client, &target.replace("http", "https"))
        .await
        .unwrap_err();
    let error = format_chain(&error);
    assert!(
        error.contains("through the proxy 127.0.0.1:") && !error.contains("hunter2"),
        "{error}"
    );
    let seen = seen.join().unwrap();
    assert!(seen[0].starts_with(&format!("GET {target}/ ")), "{seen:?}");
    assert!(seen[1].starts_with("CONNECT 127.0.0.1:"), "{seen:?}");
    assert!(
        seen.iter()
            .all(|request| request.contains("Basic dTpodW50ZXIy")),
        "{seen:?}"
    );
}

#[tokio::test]
async fn a_redirect_leaves_the_unix_socket() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
    let (leader, _) = serve(vec![answer("200 OK", "", "leader")]);
    let redirect = answer("307 X", &format!("location: {leader}/v1/x\r\n"), "").unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().take(2) {
            let mut stream = stream.unwrap();
            read_request(&mut stream);
            stream.write_all(redirect.as_bytes()).unwrap();
        }
    });
    let mut client = client(ClientTlsSettings::default(), 0);
    client.set_socket(path);
    assert_eq!(
        get(&mut client, UNIX_SOCKET_URL).await.unwrap().body(),
        "leader"
    );
    client.disable_redirects();
    assert_eq!(
        get(&mut client, UNIX_SOCKET_URL).await.unwrap().status(),
        307
    );
}

#[tokio::test]
async fn files_are_streamed_whole() {
    let content = "0123456789".repeat(100_000);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snapshot");
    std::fs::write(&file, &content).unwrap();
    let (url, seen) = serve(vec![
        answer("307 X", "location: /leader\r\n", ""),
        answer("204 X", "", ""),
        answer("200 OK", "", &content),
        Some("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\ncut".to_owned()),
    ]);
    let (mut client, headers) = (client(ClientTlsSettings::default(), 2), HeaderMap::new());
    assert_eq!(
        client.upload(&url, &headers, &file).await.unwrap().status(),
        204
    );
    let mut received = Vec::new();
    client
        .download(&url, &headers, &mut received)
        .await
        .unwrap();
    assert!(received == content.as_bytes());
    let error = client
        .download(&url, &headers, &mut received)
        .await
        .unwrap_err();
    assert!(
        matches!(error, HttpClientError::Interrupted(_)),
        "{error:?}"
    );
    assert!(seen.join().unwrap()[1].ends_with(&format!("\r\n\r\n{content}")));
}
