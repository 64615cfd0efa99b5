//! Why a request has no response, and whether the server can have seen it.

use std::{error::Error, io};

use super::{ClientTlsError, tls};
use crate::limits::{MAX_BODY_BYTES, MAX_REDIRECTS};

/// Why there is no response. After `Interrupted`, `Timeout` and `ResponseTooLarge` the server may have executed the request.
#[derive(Debug, thiserror::Error)]
pub enum HttpClientError {
    /// The address cannot be used.
    #[error("{0:?} is not a valid http:// or https:// address")]
    InvalidAddress(String),
    /// The path would be resolved to another one.
    #[error("a path must not have \".\" or \"..\" as a segment")]
    DotSegment,
    /// The named variable holds no proxy. Its value may have a password, and is left out.
    #[error("{0} is not a valid http://, https:// or socks5:// address of a proxy")]
    InvalidProxy(String),
    /// The token holds characters that no header may hold.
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
        /// Of the kind `InvalidData` if TLS refused.
        #[source]
        source: io::Error,
    },
    /// The connection broke after the request was sent.
    #[error("the connection was interrupted")]
    Interrupted(#[source] Box<dyn Error + Send + Sync>),
    /// Nothing came in time.
    #[error("the request timed out")]
    Timeout,
    /// The response is larger than it may be.
    #[error("the response is larger than {MAX_BODY_BYTES} bytes")]
    ResponseTooLarge,
    /// The server sends the client around.
    #[error("more than {MAX_REDIRECTS} redirects")]
    TooManyRedirects,
    /// What was received could not be kept, or what is to be sent not be read.
    #[error("reading or writing the file failed")]
    FileIo(#[source] io::Error),
    /// The redirect would send the token in the clear.
    #[error("refused a redirect from https to http")]
    InsecureRedirect,
}

impl HttpClientError {
    /// For an error of reqwest on the way to `authority`.
    pub fn from_reqwest(error: &reqwest::Error, authority: String) -> Self {
        if error.is_connect() || error.is_builder() {
            let source = root_cause(error);
            Self::Connect { authority, source }
        } else {
            Self::interrupted(error)
        }
    }

    /// For an error of reqwest after the request was sent.
    pub(super) fn interrupted(error: &reqwest::Error) -> Self {
        Self::Interrupted(Box::new(root_cause(error)))
    }

    /// Whether the TLS handshake was refused, which a retry would not change.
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

/// The innermost cause: the layers around it only repeat the URL and name themselves.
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

/// `source`, except that it does not skip the error that an `io::Error` wraps.
fn source_error<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e (dyn Error + 'static)> {
    match error.downcast_ref().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped),
        None => error.source(),
    }
}
