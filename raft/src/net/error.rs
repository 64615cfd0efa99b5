//! Why this node closes a connection to a peer.

/// The source of the `io::Error` with which a connection is closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error("the peer sent something other than {0}")]
    UnexpectedMessage(&'static str),
    #[error("the peer sent a message out of order")]
    OutOfOrder,
    #[error("the peer named a file or sent bytes that were not offered")]
    NotOffered,
    #[error("file {name}: {problem}")]
    BadFile { name: String, problem: &'static str },
    #[error("the peer's certificate is not that of a node of this cluster")]
    ForeignCertificate,
    #[error("the peer is not a member of the cluster")]
    NotMember,
    #[error("no handler for ALPN protocol `{0}`")]
    NoHandler(String),
    #[error("the peer does not support {0}")]
    AlpnNotAgreed(&'static str),
    #[error("the handshake was dropped to admit newer connections")]
    HandshakeEvicted,
    #[error("too many connections, or requests in flight")]
    Overloaded,
    #[error("this node's disk is full")]
    DiskFull,
}
