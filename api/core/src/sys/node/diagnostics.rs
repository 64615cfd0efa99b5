//! The node's interface for the handlers in `operations/diagnostics/`, and for
//! `sys/config/state/sanitized`.

use bytes::Bytes;
use serde_json::{Map, Value};
use tokio::sync::mpsc;
use tracing::Level;

use crate::ports::{ClusterError, HostFacts, MetricsFormat, MonitorFormat};

/// Metrics, logging and the sanitized configuration.
pub trait NodeDiagnostics: Send + Sync {
    /// This node's metrics. `None` if the configuration disables this format.
    fn metrics(&self, format: MetricsFormat) -> Option<String>;
    /// The node's configuration, with Vault's setting names and without secrets.
    fn configuration(&self) -> Map<String, Value> {
        Map::new()
    }
    /// What `sys/check` examines of this node. Reads files, and so may block.
    fn host_facts(&self) -> Option<HostFacts> {
        None
    }
    /// The node's loggers, each with the least severe level that it logs.
    fn log_levels(&self) -> Vec<(&'static str, Level)> {
        Vec::new()
    }
    /// Sets the level of one logger, or of all loggers, until the node restarts. A `level` of
    /// `None` restores the configured level.
    fn set_log_level(
        &self,
        _logger: Option<&str>,
        _level: Option<Level>,
    ) -> Result<(), ClusterError> {
        Err(ClusterError::Refused(
            "this node's log level cannot be changed at runtime".to_owned(),
        ))
    }
    /// Subscribes to the lines that this node logs from now on at `level` or above, whatever its
    /// own log level is. The channel is closed when the node stops. `Unavailable` if there are too
    /// many subscribers.
    fn monitor(
        &self,
        _level: Level,
        _format: MonitorFormat,
    ) -> Result<mpsc::Receiver<Bytes>, ClusterError> {
        Err(ClusterError::Refused(
            "this node cannot stream its log".to_owned(),
        ))
    }
}
