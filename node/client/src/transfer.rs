//! Bodies of any length: a snapshot to a file, a file to the server, a log as it is written.
//!
//! Invariants
//! - Nothing is in memory as a whole, and nothing is retried.
//! - A download that stalls for the client's timeout fails; there is no limit on the whole.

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
use crate::{Client, ClientError, client::parse, transport::collect};

/// Bytes read from a file at a time.
const PIECE: usize = 256 << 10;

impl Client {
    /// `GET`s `url`; the body of a success goes to `sink`, that of a refusal is in the response.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn download(
        &mut self,
        url: &str,
        headers: &HeaderMap,
        sink: &mut dyn Write,
    ) -> Result<Response<Bytes>, ClientError> {
        self.receive(url, headers, sink, self.timeout).await
    }

    /// As [`Client::download`], for a body that may be silent for any time.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn tail(
        &mut self,
        url: &str,
        headers: &HeaderMap,
        sink: &mut dyn Write,
    ) -> Result<Response<Bytes>, ClientError> {
        self.receive(url, headers, sink, Duration::MAX).await
    }

    /// `POST`s the content of `file` to `url`. The response may take as long as the server works on it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn upload(
        &mut self,
        url: &str,
        headers: &HeaderMap,
        file: &Path,
    ) -> Result<Response<Bytes>, ClientError> {
        let (mut url, mut headers) = (parse(url)?, headers.clone());
        for _ in 0..=MAX_REDIRECTS {
            let (body, len) = content(file).await.map_err(ClientError::Sink)?;
            headers.insert(CONTENT_LENGTH, HeaderValue::from(len));
            let sending = self.transport.send(&Method::POST, &url, &headers, body);
            let response = within(self.timeout, collect(sending.await?)).await??;
            match self.next(&url, &Method::POST, &response)? {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(ClientError::Redirects)
    }

    /// As [`Client::upload`], for a body of unknown length. `open` starts it again after a redirect. An error in it aborts the request.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn upload_stream(
        &mut self,
        url: &str,
        headers: &HeaderMap,
        open: &(dyn Fn() -> Receiver<io::Result<Bytes>> + Sync),
    ) -> Result<Response<Bytes>, ClientError> {
        let mut url = parse(url)?;
        for _ in 0..=MAX_REDIRECTS {
            let pieces = stream::unfold(open(), |mut pieces| async move {
                let piece = pieces.recv().await?;
                Some((piece.map(Frame::data), pieces))
            });
            let body = Body::wrap(StreamBody::new(pieces));
            let sending = self.transport.send(&Method::POST, &url, headers, body);
            let response = within(self.timeout, collect(sending.await?)).await??;
            match self.next(&url, &Method::POST, &response)? {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(ClientError::Redirects)
    }

    async fn receive(
        &mut self,
        url: &str,
        headers: &HeaderMap,
        sink: &mut dyn Write,
        idle: Duration,
    ) -> Result<Response<Bytes>, ClientError> {
        let mut url = parse(url)?;
        for _ in 0..=MAX_REDIRECTS {
            let sending = self
                .transport
                .send(&Method::GET, &url, headers, Body::default());
            let mut response = within(self.timeout, sending).await??;
            if response.status().is_success() {
                let broken = |error| ClientError::broken(&error);
                while let Some(data) = within(idle, response.chunk()).await?.map_err(broken)? {
                    sink.write_all(&data).map_err(ClientError::Sink)?;
                }
                return Ok(Response::<Body>::from(response).map(|_| Bytes::new()));
            }
            let response = within(self.timeout, collect(response)).await??;
            match self.next(&url, &Method::GET, &response)? {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(ClientError::Redirects)
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, ClientError> {
    tokio::time::timeout(limit, work)
        .await
        .map_err(|_elapsed| ClientError::Timeout)
}

/// A file's content as a body, and its length.
async fn content(file: &Path) -> io::Result<(Body, u64)> {
    let file = tokio::fs::File::open(file).await?;
    let len = file.metadata().await?.len();
    let pieces = stream::unfold(file, |mut file| async move {
        let mut piece = vec![0; PIECE];
        match file.read(&mut piece).await {
            Ok(0) => None,
            Ok(read) => {
                piece.truncate(read);
                Some((Ok(Frame::data(Bytes::from(piece))), file))
            }
            Err(error) => Some((Err(error), file)),
        }
    });
    Ok((Body::wrap(StreamBody::new(pieces)), len))
}
