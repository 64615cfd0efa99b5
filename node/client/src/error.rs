//! Client errors, which distinguish whether the server may have received the request.

use std::{error::Error, io};

use super::{ClientTlsError, tls};
use crate::limits::MAX_REDIRECTS;

/// A request failed without a usable response. After `Interrupted`, `Timeout`, `ResponseTooLarge`
/// and `FileIo` the server may have executed the request.
#[derive(Debug, thiserror::Error)]
pub enum HttpClientError {
    /// The address is not an absolute HTTP or HTTPS URL.
    #[error("{0:?} is not a valid http:// or https:// address")]
    InvalidAddress(String),
    /// The path has a dot segment, so it would be normalized to a different path.
    #[error("a path must not have \".\" or \"..\" as a segment")]
    DotSegment,
    /// The named variable is not a valid proxy URL. Its value is omitted, because it may contain a
    /// password.
    #[error("{0} is not a valid http://, https:// or socks5:// address of a proxy")]
    InvalidProxy(String),
    /// The token is not a valid header value.
    #[error("the token contains characters that are invalid in an HTTP header")]
    InvalidToken,
    /// TLS cannot be set up.
    #[error(transparent)]
    Tls(#[from] ClientTlsError),
    /// The server was not reached; nothing was sent.
    #[error("connecting to {authority} failed")]
    Connect {
        /// `host:port` with the proxy, if any, or the path of a socket.
        authority: String,
        /// Has the kind `InvalidData` if the TLS handshake failed.
        #[source]
        source: io::Error,
    },
    /// The connection broke after the request was sent.
    #[error("the connection was interrupted")]
    Interrupted(#[source] Box<dyn Error + Send + Sync>),
    /// The timeout expired.
    #[error("the request timed out")]
    Timeout,
    /// The response body exceeds the size limit.
    #[error("the response is larger than {0} bytes")]
    ResponseTooLarge(usize),
    /// The redirect limit was exceeded.
    #[error("more than {MAX_REDIRECTS} redirects")]
    TooManyRedirects,
    /// Writing a download or reading an upload failed.
    #[error("reading or writing the file failed")]
    FileIo(#[source] io::Error),
    /// The redirect would send the token in the clear.
    #[error("refused a redirect from https to http")]
    InsecureRedirect,
    /// The request to this destination was not sent, because the client allows plain HTTP only
    /// directly to this machine.
    #[error("refused to send a request without TLS to {0}; use an https:// address")]
    RemoteCleartext(String),
}

impl HttpClientError {
    /// Converts a reqwest error from a request to `authority`.
    pub fn from_reqwest(error: &reqwest::Error, authority: String) -> Self {
        if error.is_connect() || error.is_builder() {
            let source = root_cause(error);
            Self::Connect { authority, source }
        } else {
            Self::interrupted(error)
        }
    }

    /// Converts a reqwest error that occurred after the request was sent.
    pub(super) fn interrupted(error: &reqwest::Error) -> Self {
        Self::Interrupted(Box::new(root_cause(error)))
    }

    /// Whether the TLS handshake failed, which a retry would not change.
    pub fn is_tls_handshake_failure(&self) -> bool {
        matches!(self, Self::Connect { source, .. } if source.kind() == io::ErrorKind::InvalidData)
    }

    /// Whether a retry may help and cannot execute a write twice.
    pub(super) fn is_retryable(&self, is_read: bool) -> bool {
        let is_unsent = matches!(self, Self::Connect { .. });
        (is_unsent && !self.is_tls_handshake_failure())
            || (is_read && matches!(self, Self::Interrupted(_)))
    }
}

/// Returns the innermost cause. The outer errors add only the URL and their own names.
fn root_cause(error: &reqwest::Error) -> io::Error {
    let mut cause: &(dyn Error + 'static) = error;
    while let Some(inner) = source_error(cause) {
        cause = inner;
        if let Some(tls_error) = cause.downcast_ref::<rustls::Error>() {
            return io::Error::new(
                io::ErrorKind::InvalidData,
                tls::describe_handshake_error(tls_error),
            );
        }
    }
    io::Error::other(cause.to_string())
}

/// Like `Error::source`, but does not skip the error that an `io::Error` wraps.
fn source_error<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e (dyn Error + 'static)> {
    match error.downcast_ref().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped),
        None => error.source(),
    }
}
