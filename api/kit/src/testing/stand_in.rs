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
pub struct Asked {
    /// As `GET /path?query`.
    pub line: String,
    /// Names in small letters.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: String,
}

impl Asked {
    /// A header, or nothing.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// An answer.
#[derive(Clone, Debug)]
pub struct Said {
    /// HTTP status.
    pub status: u16,
    /// For 3xx.
    pub location: String,
    /// The body.
    pub body: Vec<u8>,
}

impl Said {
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

type Answer = Arc<dyn Fn(&Asked) -> Said + Send + Sync>;

/// The server; it ends when this is dropped.
pub struct StandIn {
    /// Without a slash at the end.
    pub url: String,
    asked: Arc<Mutex<Vec<Asked>>>,
    task: JoinHandle<()>,
}

impl Drop for StandIn {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl StandIn {
    /// Starts one on a free port.
    ///
    /// # Errors
    /// There is none.
    pub async fn start(
        answer: impl Fn(&Asked) -> Said + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let asked = Arc::<Mutex<Vec<Asked>>>::default();
        let (list, answer): (_, Answer) = (Arc::clone(&asked), Arc::new(answer));
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (list, answer) = (Arc::clone(&list), Arc::clone(&answer));
                tokio::spawn(async move {
                    // Who hangs up has what it wanted.
                    let _ = answer_one(stream, |asked| {
                        let mut list = list.lock().unwrap_or_else(PoisonError::into_inner);
                        list.push(asked.clone());
                        drop(list);
                        answer(asked)
                    })
                    .await;
                });
            }
        });
        Ok(Self { url, asked, task })
    }

    /// What it was asked so far.
    #[must_use]
    pub fn asked(&self) -> Vec<Asked> {
        let asked = self.asked.lock();
        asked.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Reads one request from `stream` and answers it.
///
/// # Errors
/// The connection ended.
pub async fn answer_one(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    answer: impl FnOnce(&Asked) -> Said,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut asked = Asked::default();
    stream.read_line(&mut asked.line).await?;
    asked.line = asked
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
        asked
            .headers
            .insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let length: u64 = asked.header("content-length").parse().unwrap_or(0);
    let mut body = Vec::new();
    (&mut stream).take(length).read_to_end(&mut body).await?;
    asked.body = String::from_utf8_lossy(&body).into_owned();
    let Said {
        status,
        location,
        body,
    } = answer(&asked);
    let head = format!(
        "HTTP/1.1 {status} -\r\ncontent-length: {}\r\nlocation: {location}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(&body).await?;
    stream.shutdown().await
}
