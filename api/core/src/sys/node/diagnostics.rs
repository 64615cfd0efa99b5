//! What `sys/diagnostics` and `sys/config/state` need from the node.

use bytes::Bytes;
use serde_json::{Map, Value};
use tokio::sync::mpsc;
use tracing::Level;

use crate::ports::{ClusterError, MetricsFormat, MonitorFormat};

/// Metrics, logging and the sanitized configuration.
pub trait NodeDiagnostics: Send + Sync {
    /// This node's metrics; `None`: the configuration turns this form off.
    fn metrics(&self, format: MetricsFormat) -> Option<String>;
    /// What the operator has configured, under Vault's names and without secrets.
    fn configuration(&self) -> Map<String, Value> {
        Map::new()
    }
    /// Parts of the node, and the least severe level that each of them logs.
    fn log_levels(&self) -> Vec<(&'static str, Level)> {
        Vec::new()
    }
    /// Has a part, or all, log from `level` on until the node is started again; `None`: as configured.
    fn set_log_level(
        &self,
        _part: Option<&str>,
        _level: Option<Level>,
    ) -> Result<(), ClusterError> {
        Err(ClusterError::Refused(
            "this node's log level cannot be changed at runtime".to_owned(),
        ))
    }
    /// Subscribes to the lines that this node logs from now on at `level` or above, whatever its own log level is. The channel is closed
    /// when the node stops. `Unavailable` if there are too many subscribers.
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
