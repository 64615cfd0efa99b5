//! A local mock HTTP server with scripted responses, to stand in for an identity provider or the
//! Kubernetes API in tests.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, PoisonError},
};

use tokio::{
    io::{
        AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
        BufReader,
    },
    net::TcpListener,
    task::JoinHandle,
};

/// A request that the mock server has received.
#[derive(Clone, Debug, Default)]
pub struct MockRequest {
    /// The request line without the HTTP version, such as `GET /path?query`.
    pub line: String,
    /// The headers, with lower-case names.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: String,
}

impl MockRequest {
    /// Returns a header's value, or an empty string if it is absent.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// A response for the mock server to send.
#[derive(Clone, Debug)]
pub struct MockResponse {
    /// HTTP status.
    pub status: u16,
    /// The `Location` header, for redirects.
    pub location: String,
    /// The body.
    pub body: Vec<u8>,
}

impl MockResponse {
    /// Creates a response with a text body.
    #[must_use]
    pub fn new(status: u16, body: impl ToString) -> Self {
        Self::bytes(status, body.to_string().into_bytes())
    }

    /// Creates a response with a binary body.
    #[must_use]
    pub fn bytes(status: u16, body: Vec<u8>) -> Self {
        Self {
            status,
            location: String::new(),
            body,
        }
    }
}

type MockResponder = Arc<dyn Fn(&MockRequest) -> MockResponse + Send + Sync>;

/// A running mock server. It stops when it is dropped.
pub struct MockHttpServer {
    /// The base URL, without a trailing slash.
    pub url: String,
    requests: Arc<Mutex<Vec<MockRequest>>>,
    task: JoinHandle<()>,
}

impl Drop for MockHttpServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl MockHttpServer {
    /// Starts a server on a free loopback port.
    ///
    /// # Errors
    /// No port could be bound.
    pub async fn start(
        respond: impl Fn(&MockRequest) -> MockResponse + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let received = Arc::<Mutex<Vec<MockRequest>>>::default();
        let request_log = Arc::clone(&received);
        let respond: MockResponder = Arc::new(respond);

        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let request_log = Arc::clone(&request_log);
                let respond = Arc::clone(&respond);
                tokio::spawn(async move {
                    // A client that disconnects early is not an error.
                    let _ = serve_one_request(stream, |received| {
                        let mut request_log =
                            request_log.lock().unwrap_or_else(PoisonError::into_inner);
                        request_log.push(received.clone());
                        drop(request_log);
                        respond(received)
                    })
                    .await;
                });
            }
        });

        Ok(Self {
            url,
            requests: received,
            task,
        })
    }

    /// Returns the requests received so far.
    #[must_use]
    pub fn requests(&self) -> Vec<MockRequest> {
        let requests = self.requests.lock();
        requests.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Reads one request from `stream` and sends the response.
///
/// # Errors
/// The connection was closed or failed.
pub async fn serve_one_request(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl FnOnce(&MockRequest) -> MockResponse,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request = MockRequest::default();
    stream.read_line(&mut request.line).await?;
    request.line = request
        .line
        .trim_end()
        .trim_end_matches(" HTTP/1.1")
        .to_owned();

    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        let Some((name, value)) = line.trim_end().split_once(':') else {
            break;
        };
        request
            .headers
            .insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }

    let length: u64 = request.header("content-length").parse().unwrap_or(0);
    let mut body = Vec::new();
    (&mut stream).take(length).read_to_end(&mut body).await?;
    request.body = String::from_utf8_lossy(&body).into_owned();

    let MockResponse {
        status,
        location,
        body,
    } = respond(&request);
    let head = format!(
        "HTTP/1.1 {status} -\r\ncontent-length: {}\r\nlocation: {location}\r\n\
         connection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(&body).await?;
    stream.shutdown().await
}
