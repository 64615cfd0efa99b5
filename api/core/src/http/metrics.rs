//! Admission of `sys/metrics`, which has to work while the cluster does not.
//!
//! Invariant: it never waits long for a leader. A token that this node does not know to be revoked is enough then, and only for this.

use std::time::{Duration, Instant};

use http::header;
use strongroom_kit::Operation;

use super::{Server, head::Head, limits::TOO_MANY_UNAUTHENTICATED};
use crate::{
    dispatch::{self, Mode},
    message::{error::ApiError, response::Answer},
    sys::{self, diagnostics::metrics},
};

/// How long a leader is waited for before the node's own state decides about a token.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// Who may read the metrics on a listener.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MetricsAccess {
    /// Who has a token that may.
    #[default]
    Token,
    /// Everybody: `unauthenticated_metrics_access`.
    Everybody,
    /// Nobody: `disallow_metrics`.
    Nobody,
}

impl Server {
    /// Takes no place among the requests with a token, so that a node that has none left can still say so.
    pub(super) async fn metrics(&self, head: Head) -> Result<Answer, ApiError> {
        let limits = &self.settings.limits;
        let place = limits.unauthenticated(head.client.ip(), false)?;
        let answer = place.hold(self.admitted_metrics(head)).await;
        answer.unwrap_or(Err(TOO_MANY_UNAUTHENTICATED))
    }

    async fn admitted_metrics(&self, head: Head) -> Result<Answer, ApiError> {
        let core = self.node.core();
        let facts = dispatch::facts(None, head.operation, &head.path);
        let api = self.without_body(head, core.as_deref());
        match self.settings.metrics {
            MetricsAccess::Nobody => Err(sys::unsupported()),
            MetricsAccess::Everybody if api.operation == Operation::Read => {
                let accept = api.headers.get(header::ACCEPT);
                Answer::of(
                    &metrics::response(self.node.diagnostics(), &api.fields, accept),
                    "",
                )
            }
            MetricsAccess::Everybody => Err(ApiError::UnsupportedOperation),
            MetricsAccess::Token => {
                let core = core.ok_or(ApiError::Sealed)?;
                dispatch::limit(&self.node, &core, &api, facts).await?;
                if api.token.is_some() {
                    drop(
                        core.storage()
                            .linearize(Instant::now() + LEADER_TIMEOUT)
                            .await,
                    );
                }
                self.execute(&core, &api, Mode::Execute).await
            }
        }
    }
}
