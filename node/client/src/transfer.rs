//! Streams bodies of any length: downloads a snapshot, uploads a file, or follows a log.
//!
//! Invariants
//! - A streamed body is never held in memory as a whole, and no request is retried.
//! - A download fails if it stalls for the client's timeout. Its total duration is not limited.

use std::{
    io::{self, Write},
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Method, Response, header::CONTENT_LENGTH};
use http_body_util::StreamBody;
use hyper::body::Frame;
use reqwest::Body;
use tokio::{io::AsyncReadExt as _, sync::mpsc::Receiver};

use crate::limits::MAX_REDIRECTS;
use crate::{HttpClient, HttpClientError, client::parse_url};

/// Bytes read from a file at a time.
const CHUNK_BYTES: usize = 256 << 10;

impl HttpClient {
    /// `GET`s `url`. The body of a successful response is written to `sink`; that of an error
    /// response is returned.
    ///
    /// # Errors
    /// See [`HttpClientError`].
    pub async fn download(
        &mut self,
        url: &str,
        headers: &HeaderMap,
        sink: &mut dyn Write,
    ) -> Result<Response<Bytes>, HttpClientError> {
        self.download_with_idle_timeout(url, headers, sink, self.timeout)
            .await
    }

    /// Like [`HttpClient::download`], but the body may stay idle indefinitely.
    ///
    /// # Errors
    /// See [`HttpClientError`].
    pub async fn tail(
        &mut self,
        url: &str,
        headers: &HeaderMap,
        sink: &mut dyn Write,
    ) -> Result<Response<Bytes>, HttpClientError> {
        self.download_with_idle_timeout(url, headers, sink, Duration::MAX)
            .await
    }

    /// `POST`s the content of `file` to `url`. There is no timeout for the response headers,
    /// because processing may take long.
    ///
    /// # Errors
    /// See [`HttpClientError`].
    pub async fn upload(
        &mut self,
        url: &str,
        headers: &HeaderMap,
        file: &Path,
    ) -> Result<Response<Bytes>, HttpClientError> {
        let mut url = parse_url(url)?;
        let mut headers = headers.clone();
        for _ in 0..=MAX_REDIRECTS {
            let (body, len) = file_body(file).await.map_err(HttpClientError::FileIo)?;
            headers.insert(CONTENT_LENGTH, HeaderValue::from(len));
            let pending_response = self.transport.send(&Method::POST, &url, &headers, body);
            let response = pending_response.await?;
            let response =
                with_timeout(self.timeout, self.transport.collect_body(response)).await??;
            match self.redirect_target(&url, &Method::POST, &response)? {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(HttpClientError::TooManyRedirects)
    }

    /// Like [`HttpClient::upload`], for a body of unknown length. `open_body` is called again after
    /// a redirect. An error in the stream aborts the request.
    ///
    /// # Errors
    /// See [`HttpClientError`].
    pub async fn upload_stream(
        &mut self,
        url: &str,
        headers: &HeaderMap,
        open_body: &(dyn Fn() -> Receiver<io::Result<Bytes>> + Sync),
    ) -> Result<Response<Bytes>, HttpClientError> {
        let mut url = parse_url(url)?;
        for _ in 0..=MAX_REDIRECTS {
            let chunks = stream::unfold(open_body(), |mut chunks| async move {
                let chunk = chunks.recv().await?;
                Some((chunk.map(Frame::data), chunks))
            });
            let body = Body::wrap(StreamBody::new(chunks));
            let pending_response = self.transport.send(&Method::POST, &url, headers, body);
            let response = pending_response.await?;
            let response =
                with_timeout(self.timeout, self.transport.collect_body(response)).await??;
            match self.redirect_target(&url, &Method::POST, &response)? {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(HttpClientError::TooManyRedirects)
    }

    async fn download_with_idle_timeout(
        &mut self,
        url: &str,
        headers: &HeaderMap,
        sink: &mut dyn Write,
        idle_timeout: Duration,
    ) -> Result<Response<Bytes>, HttpClientError> {
        let mut url = parse_url(url)?;
        for _ in 0..=MAX_REDIRECTS {
            let pending_response =
                self.transport
                    .send(&Method::GET, &url, headers, Body::default());
            let mut response = with_timeout(self.timeout, pending_response).await??;

            if response.status().is_success() {
                let interrupted = |error| HttpClientError::interrupted(&error);
                while let Some(data) = with_timeout(idle_timeout, response.chunk())
                    .await?
                    .map_err(interrupted)?
                {
                    sink.write_all(&data).map_err(HttpClientError::FileIo)?;
                }
                return Ok(Response::<Body>::from(response).map(|_| Bytes::new()));
            }

            let response =
                with_timeout(self.timeout, self.transport.collect_body(response)).await??;
            match self.redirect_target(&url, &Method::GET, &response)? {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(HttpClientError::TooManyRedirects)
    }
}

async fn with_timeout<T>(
    timeout: Duration,
    future: impl Future<Output = T>,
) -> Result<T, HttpClientError> {
    tokio::time::timeout(timeout, future)
        .await
        .map_err(|_elapsed| HttpClientError::Timeout)
}

/// Returns a body that streams the file, and the file's length.
async fn file_body(file: &Path) -> io::Result<(Body, u64)> {
    let file = tokio::fs::File::open(file).await?;
    let len = file.metadata().await?.len();
    let chunks = stream::unfold(file, |mut file| async move {
        let mut chunk = vec![0; CHUNK_BYTES];
        match file.read(&mut chunk).await {
            Ok(0) => None,
            Ok(bytes_read) => {
                chunk.truncate(bytes_read);
                Some((Ok(Frame::data(Bytes::from(chunk))), file))
            }
            Err(error) => Some((Err(error), file)),
        }
    });
    Ok((Body::wrap(StreamBody::new(chunks)), len))
}
