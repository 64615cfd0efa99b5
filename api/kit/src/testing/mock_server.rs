//! A server on this machine that answers as a test says: an identity provider, the Kubernetes API.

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

/// A request as it came.
#[derive(Clone, Debug, Default)]
pub struct MockRequest {
    /// As `GET /path?query`.
    pub line: String,
    /// Names in small letters.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: String,
}

impl MockRequest {
    /// A header, or nothing.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// An answer.
#[derive(Clone, Debug)]
pub struct MockResponse {
    /// HTTP status.
    pub status: u16,
    /// For 3xx.
    pub location: String,
    /// The body.
    pub body: Vec<u8>,
}

impl MockResponse {
    /// An answer with `status`.
    #[must_use]
    pub fn new(status: u16, body: impl ToString) -> Self {
        Self::bytes(status, body.to_string().into_bytes())
    }

    /// The same for what is no text.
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

/// The server; it ends when this is dropped.
pub struct MockHttpServer {
    /// Without a slash at the end.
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
    /// Starts one on a free port.
    ///
    /// # Errors
    /// There is none.
    pub async fn start(
        respond: impl Fn(&MockRequest) -> MockResponse + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let received = Arc::<Mutex<Vec<MockRequest>>>::default();
        let (request_log, respond): (_, MockResponder) = (Arc::clone(&received), Arc::new(respond));
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (request_log, respond) = (Arc::clone(&request_log), Arc::clone(&respond));
                tokio::spawn(async move {
                    // Who hangs up has what it wanted.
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

    /// What it was asked so far.
    #[must_use]
    pub fn requests(&self) -> Vec<MockRequest> {
        let requests = self.requests.lock();
        requests.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Reads one request from `stream` and answers it.
///
/// # Errors
/// The connection ended.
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
        "HTTP/1.1 {status} -\r\ncontent-length: {}\r\nlocation: {location}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(&body).await?;
    stream.shutdown().await
}
