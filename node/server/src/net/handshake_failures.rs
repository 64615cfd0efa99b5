//! Counts and logs the connections that a listener loses before their first request.
//!
//! Invariants
//! - The log's rate is bounded for each reason, so a flood of one kind hides no other kind.
//! - No line quotes the client's bytes: a misdirected request may contain a token.

use std::{
    collections::HashMap,
    io,
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustls::{Error as TlsError, PeerMisbehaved};

const FAILURES: &str = "strongroom.listener.handshake_failures_total";
const LOG_WINDOW: Duration = Duration::from_secs(60);
const LINES_PER_WINDOW: u32 = 5;

/// Why a connection did not get as far as its first request, or why its handshake no longer holds.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("the client sent plain HTTP to a TLS listener; it must use https://")]
    PlainHttp,
    #[error("the client began a TLS handshake where HTTP was expected; check tls_disable")]
    UnexpectedTls,
    #[error("the client sent an unexpected PROXY header; check proxy_protocol_behavior")]
    UnexpectedProxyHeader,
    #[error("PROXY protocol: {0}")]
    Proxy(io::Error),
    #[error("the server name (SNI) is not a host name; a load balancer must not include the port")]
    ServerName,
    #[error("the client's certificate was rejected: {0}")]
    ClientCertificate(io::Error),
    #[error("the reloaded tls_client_ca_file rejects the certificate of an open connection")]
    Distrusted,
    #[error("the client aborted, usually because it distrusts this node's certificate: {0}")]
    ClientAlert(io::Error),
    #[error("the client supports no TLS version or algorithm of this listener: {0}")]
    Incompatible(io::Error),
    #[error("the client violated the TLS protocol: {0}")]
    Malformed(io::Error),
    #[error("the client disconnected: {0}")]
    Disconnected(io::Error),
    #[error("the client did not complete the handshake in time")]
    Timeout,
    #[error("the listener has reached its limit of connections")]
    TooManyConnections,
    #[error("KMIP is unavailable: {0}")]
    KmipUnavailable(Box<dyn std::error::Error + Send + Sync>),
}

impl HandshakeError {
    /// Classifies an error of a TLS handshake.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "rustls has dozens of errors"
    )]
    pub(super) fn from_tls(error: io::Error) -> Self {
        let Some(cause) = error
            .get_ref()
            .and_then(|cause| cause.downcast_ref::<TlsError>())
        else {
            return Self::Disconnected(error);
        };
        match cause {
            TlsError::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
                Self::ServerName
            }
            TlsError::InvalidCertificate(_) | TlsError::NoCertificatesPresented => {
                Self::ClientCertificate(error)
            }
            TlsError::AlertReceived(_) => Self::ClientAlert(error),
            TlsError::PeerIncompatible(_) | TlsError::NoApplicationProtocol => {
                Self::Incompatible(error)
            }
            _ => Self::Malformed(error),
        }
    }

    /// The metric's `reason` label.
    fn reason(&self) -> &'static str {
        match self {
            Self::PlainHttp => "plain_http",
            Self::UnexpectedTls => "unexpected_tls",
            Self::UnexpectedProxyHeader | Self::Proxy(_) => "proxy_protocol",
            Self::ServerName => "server_name",
            Self::ClientCertificate(_) | Self::Distrusted => "client_certificate",
            Self::ClientAlert(_) => "client_alert",
            Self::Incompatible(_) => "incompatible",
            Self::Malformed(_) => "malformed",
            Self::Disconnected(_) => "disconnected",
            Self::Timeout => "timeout",
            Self::TooManyConnections => "connection_limit",
            Self::KmipUnavailable(_) => "kmip_unavailable",
        }
    }
}

/// The failed handshakes of one listener.
pub(super) struct HandshakeFailureLog {
    listener: String,
    budgets: Mutex<HashMap<&'static str, LogBudget>>,
}

impl HandshakeFailureLog {
    pub(super) fn new(listener: String) -> Self {
        metrics::describe_counter!(
            FAILURES,
            "Client connections that failed before their first request"
        );
        Self {
            listener,
            budgets: Mutex::default(),
        }
    }

    pub(super) fn record(&self, client: IpAddr, error: &HandshakeError) {
        let listener = &self.listener;
        let client = client.to_canonical();
        let reason = error.reason();
        let admitted = self
            .budgets
            .lock()
            .entry(reason)
            .or_default()
            .admit(Instant::now());
        match admitted {
            Some(omitted) => {
                tracing::info!(%listener, %client, %reason, omitted, "a handshake failed: {error}")
            }
            None => tracing::debug!(%listener, %client, %reason, "a handshake failed: {error}"),
        }
        metrics::counter!(FAILURES, "listener" => listener.clone(), "reason" => reason)
            .increment(1);
    }
}

#[derive(Default)]
struct LogBudget {
    window_end: Option<Instant>,
    lines_left: u32,
    omitted: u64,
}

impl LogBudget {
    /// If a line may be logged, returns how many were omitted since the last one.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.window_end.is_none_or(|end| now >= end) {
            self.window_end = Some(now + LOG_WINDOW);
            self.lines_left = LINES_PER_WINDOW;
        }
        if self.lines_left == 0 {
            self.omitted += 1;
            return None;
        }
        self.lines_left -= 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_cut_off_and_the_next_line_counts_it() {
        let mut budget = LogBudget::default();
        let start = Instant::now();
        let logged: Vec<_> = (0..100).filter_map(|_| budget.admit(start)).collect();
        assert_eq!(logged, [0; 5]);
        assert_eq!(budget.admit(start + LOG_WINDOW / 2), None);
        assert_eq!(budget.admit(start + LOG_WINDOW), Some(96));
        assert_eq!(budget.admit(start + LOG_WINDOW), Some(0));
    }
}
