//! The settings of one listener.

use std::time::Duration;

use super::{ForwardedFor, JsonLimits, MetricsAccess, RequestLimits};
use crate::sys::seal::shares::UnauthenticatedShareAccess;

/// The settings and limits of one listener.
#[derive(Clone, Debug)]
pub struct HttpSettings {
    /// Largest request body, bytes.
    pub max_request_size: usize,
    /// Limits on the structure of a request body.
    pub json: JsonLimits,
    /// Longest time a request may take.
    pub max_request_duration: Duration,
    /// Which clients may read `sys/metrics`.
    pub metrics: MetricsAccess,
    /// Whether the replication status is withheld: `disable_replication_status_endpoints`.
    pub hides_replication_status: bool,
    /// The operations that recovery shares authorize on this listener without a token.
    pub shares_suffice: UnauthenticatedShareAccess,
    /// The load balancers that are trusted to report a client's address.
    pub forwarded_for: ForwardedFor,
    /// Whether the web console is enabled: the setting `ui`.
    pub has_console: bool,
    /// Limits on requests in flight, shared by all listeners of a node.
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
