//! The settings of one listener.

use std::time::Duration;

use super::{ForwardedFor, JsonLimits, MetricsAccess, RequestLimits};
use crate::sys::seal::shares::UnauthenticatedShareAccess;

/// Limits of one listener.
#[derive(Clone, Debug)]
pub struct HttpSettings {
    /// Largest request body, bytes.
    pub max_request_size: usize,
    /// What a request body may hold.
    pub json: JsonLimits,
    /// Longest time a request may take.
    pub max_request_duration: Duration,
    /// Who may read `sys/metrics`.
    pub metrics: MetricsAccess,
    /// Whether the replication status is withheld: `disable_replication_status_endpoints`.
    pub hides_replication_status: bool,
    /// What recovery shares can do here without a token.
    pub shares_suffice: UnauthenticatedShareAccess,
    /// Whose word is taken for a client's address.
    pub forwarded_for: ForwardedFor,
    /// Whether browsers get the console: `ui`.
    pub has_console: bool,
    /// Shared by all listeners of a node.
    pub limits: RequestLimits,
}

impl Default for HttpSettings {
    fn default() -> Self {
        Self {
            max_request_size: 32 << 20,
            json: JsonLimits::DEFAULT,
            max_request_duration: Duration::from_secs(90),
            metrics: MetricsAccess::default(),
            hides_replication_status: false,
            shares_suffice: UnauthenticatedShareAccess::default(),
            forwarded_for: ForwardedFor::default(),
            has_console: false,
            limits: RequestLimits::default(),
        }
    }
}
