//! Admission of `sys/metrics`, which has to work while the cluster does not.
//!
//! Invariant: it never waits long for a leader. A token that this node does not know to be revoked is enough then, and only for this.

use std::time::{Duration, Instant};

use http::header;
use strongroom_kit::Operation;

use super::{HttpServer, head::RequestHead, limits::TOO_MANY_UNAUTHENTICATED};
use crate::{
    dispatch::{self, DispatchMode},
    message::{error::ApiError, response::HttpResponse},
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

impl HttpServer {
    /// Takes no place among the requests with a token, so that a node that has none left can still say so.
    pub(super) async fn serve_metrics(&self, head: RequestHead) -> Result<HttpResponse, ApiError> {
        let limits = &self.settings.limits;
        let slot = limits.acquire_unauthenticated(head.client.ip(), false)?;
        let response = slot
            .run_until_evicted(self.serve_admitted_metrics(head))
            .await;
        response.unwrap_or(Err(TOO_MANY_UNAUTHENTICATED))
    }

    async fn serve_admitted_metrics(&self, head: RequestHead) -> Result<HttpResponse, ApiError> {
        let core = self.node.core();
        let facts = dispatch::endpoint_facts(None, head.operation, &head.path);
        let api = self.request_without_body(head, core.as_deref());
        match self.settings.metrics {
            MetricsAccess::Nobody => Err(sys::unsupported_path_error()),
            MetricsAccess::Everybody if api.operation == Operation::Read => {
                let accept = api.headers.get(header::ACCEPT);
                HttpResponse::from_response(
                    &metrics::metrics_response(self.node.diagnostics(), &api.fields, accept),
                    "",
                )
            }
            MetricsAccess::Everybody => Err(ApiError::UnsupportedOperation),
            MetricsAccess::Token => {
                let core = core.ok_or(ApiError::Sealed)?;
                dispatch::enforce_rate_limit(&self.node, &core, &api, facts).await?;
                if api.token.is_some() {
                    drop(
                        core.storage()
                            .linearize(Instant::now() + LEADER_TIMEOUT)
                            .await,
                    );
                }
                self.execute(&core, &api, DispatchMode::Execute).await
            }
        }
    }
}
