//! Stage 4, audit: the request record before the handler runs, and the response record before the
//! response is returned. [The pipeline](super) lists the exceptions.
//!
//! A trail (`AuditTrail`) writes both records of one request; an abbreviated one truncates or omits
//! long values.

use std::time::Duration;

use strongroom_kit::future::box_in_place;

use super::{
    DispatchMode,
    audit_trail::{AuditSubject, AuditTrail},
    authorize::{AuthorizedRequest, RefusedRequest, ResponseSource},
    command, control_group_audit,
    outcome::{FinalResponse, RequestOutcome},
    plugin::was_executed_by_plugin,
    request_metrics,
    route::RoutedRequest,
    secondary,
    token_use::{self, TokenUse},
};
use crate::{
    audit::{AuditCoverage, AuditError, QueuedAuditRecord},
    message::error::ApiError,
    state::token::AuthenticatedCaller,
    sys::{MountEndpoints, metrics},
};

/// How long `sys/metrics` waits for each of its records.
const METRICS_TIMEOUT: Duration = Duration::from_secs(1);

/// An authorized request whose request record is written, or queued.
pub(super) struct AuditedRequest<'a> {
    pub(super) authorized: &'a AuthorizedRequest<'a>,
    trail: Option<Box<AuditTrail<'a>>>,
    /// The request record, if it is only queued and must still be awaited.
    queued_request_record: Option<QueuedAuditRecord>,
}

fn audit_subject<'a>(
    routed: &RoutedRequest<'a>,
    caller: Option<&'a AuthenticatedCaller>,
    creates: bool,
) -> AuditSubject<'a> {
    AuditSubject {
        request: routed.request,
        namespace: routed.namespace,
        mount: routed.mount,
        caller,
        creates,
        is_login: routed.is_login(),
        now_ms: routed.now_ms,
        node: &**routed.node,
    }
}

/// Writes the request record, or only queues it if [`can_run_while_record_is_queued`].
pub(super) async fn log_request<'a>(
    authorized: &'a AuthorizedRequest<'a>,
) -> Result<AuditedRequest<'a>, ApiError> {
    let routed = authorized.routed;
    let subject = audit_subject(routed, authorized.caller, authorized.creates);
    let is_system_endpoint = routed
        .target
        .is_some_and(|target| matches!(target.table, MountEndpoints::System(_)));
    let mut trail =
        AuditTrail::for_execution(routed.core, subject, is_system_endpoint).map(Box::new);
    if let Some(trail) = &mut trail
        && control_group_audit::applies_to(authorized)
    {
        trail.control_group = Box::pin(control_group_audit::describe(authorized)).await?;
    }

    let mut queued = None;
    match &trail {
        None => {}
        Some(trail) if can_run_while_record_is_queued(authorized) => {
            queued = Some(box_in_place(|| trail.queue_request(None)).await);
        }
        Some(trail) => wait_for_audit_record(routed, || trail.log_request(None)).await?,
    }

    Ok(AuditedRequest {
        authorized,
        trail,
        queued_request_record: queued,
    })
}

/// Whether executing the request has no side effect, so that it may run while its record is being
/// written. Side effects are a call to the HSM for a seal-wrapped value, and storing a token's use
/// count or a wrapped response. A loaded snapshot may have seal wrap where the live mount has none.
fn can_run_while_record_is_queued(authorized: &AuthorizedRequest<'_>) -> bool {
    let ResponseSource::Handler(target) = authorized.source else {
        return false;
    };
    target.row.is_some_and(|row| row.is_lookup_only())
        && !authorized.routed.core.audit().lacks_devices()
        && target.mount.was_never_seal_wrapped()
        && !token_use::consumes_use(authorized.routed, authorized.caller)
        && authorized.routed.request.wrap_ttl.is_none()
        && authorized.routed.request.snapshot.is_none()
        && authorized.routed.request.approval.is_none()
}

/// Waits for a record. `sys/metrics` is served even if that fails: it is how operators learn that
/// no audit device works.
async fn wait_for_audit_record<F: Future<Output = Result<(), ApiError>>>(
    routed: &RoutedRequest<'_>,
    write: impl FnOnce() -> F,
) -> Result<(), ApiError> {
    let write = box_in_place(write);
    if routed.request.path == metrics::PATH {
        drop(tokio::time::timeout(METRICS_TIMEOUT, write).await);
        return Ok(());
    }
    write.await.map_err(|error| explain_failure(routed, error))
}

/// Names the cause of an audit failure, if the client's operator can act on it.
fn explain_failure(routed: &RoutedRequest<'_>, error: ApiError) -> ApiError {
    let coverage = routed.core.audit().coverage();
    if coverage != AuditCoverage::Refusing {
        secondary::explain_audit_failure(routed, error)
    } else if routed.is_dr_secondary {
        let reason = "auditing is required, but no node of this DR secondary has an audit device; \
                      add an audit stanza and send SIGHUP";
        ApiError::Refused(reason.to_owned())
    } else {
        coverage.warning().map_or(error, ApiError::Refused)
    }
}

/// Audits a refused request, and consumes a use of its token if that has `num_uses`.
pub(super) async fn log_refusal(refused: RefusedRequest<'_>) -> Result<FinalResponse, ApiError> {
    let RefusedRequest {
        routed,
        caller,
        creates,
        error,
    } = refused;
    let subject = audit_subject(routed, caller, creates);
    let trail = match caller {
        Some(_) => AuditTrail::new(routed.core.audit(), subject),
        None if was_executed_by_plugin(routed.request) => {
            AuditTrail::new(routed.core.audit(), subject).map(AuditTrail::abbreviated)
        }
        None => AuditTrail::unauthenticated(routed.core, subject),
    };
    if let Some(trail) = &trail {
        wait_for_audit_record(routed, || trail.log_request(Some(&error))).await?;
    }
    let token_use = TokenUse::in_request_command(routed, caller);
    let outcome = command::refuse(routed, &token_use, error).await;
    log_response(routed, trail.as_ref(), outcome).await
}

impl AuditedRequest<'_> {
    /// Writes the response record, and only then returns the response.
    pub(super) async fn finish(
        self,
        outcome: Result<RequestOutcome, ApiError>,
    ) -> Result<FinalResponse, ApiError> {
        let routed = self.authorized.routed;
        request_metrics::record_outcome(routed, &outcome);
        let response = log_response(routed, self.trail.as_deref(), outcome).await;
        // A request that is refused because no audit device wrote its response record does not also
        // wait for its request record.
        let is_audit_failure = response
            .as_ref()
            .is_err_and(|error| *error == AuditError.into());
        match self.queued_request_record {
            Some(queued) if is_audit_failure => queued.abandon(),
            Some(queued) => Box::pin(routed.core.audit().wait_until_written(queued)).await?,
            None => {}
        }
        response
    }
}

async fn log_response(
    routed: &RoutedRequest<'_>,
    trail: Option<&AuditTrail<'_>>,
    outcome: Result<RequestOutcome, ApiError>,
) -> Result<FinalResponse, ApiError> {
    let mount_type = routed.target.map(|target| target.mount.type_name());
    let with_mount_type = |mut committed: FinalResponse| {
        committed
            .response
            .add_mount_type(mount_type.unwrap_or_default());
        Ok(committed)
    };
    let outcome = match outcome {
        // No other node executes it again, so this node must write its response record.
        Err(ApiError::NotLeader | ApiError::NoLeader) if was_executed_by_plugin(routed.request) => {
            Err(ApiError::OutcomeUnknown)
        }
        outcome => outcome,
    };
    match outcome {
        Ok(RequestOutcome::Handled(mut response, final_response)) => {
            if let Some(trail) = trail {
                wait_for_audit_record(routed, || trail.log_response(&response)).await?;
            }
            let final_response = final_response.map_or_else(
                || response.take_final_response(&routed.request.request_id, mount_type),
                with_mount_type,
            );
            // Emptied so that the drop wipes it faster: `zeroize` wipes a vector's elements byte by
            // byte, and its spare capacity as a block.
            if let Some(data) = &mut response.handler_response.data {
                data.clear();
            }
            final_response
        }
        Ok(RequestOutcome::Replayed(final_response)) => {
            if let Some(trail) = trail {
                let status = final_response.response.status;
                let body = &final_response.response.body;
                wait_for_audit_record(routed, || trail.log_replayed(status, body)).await?;
            }
            with_mount_type(final_response)
        }
        // The request is executed again, here or on the leader, and gets its response record then.
        // `Overtaken` is a write conflict.
        Err(error @ (ApiError::NotLeader | ApiError::NoLeader | ApiError::Overtaken)) => Err(error),
        Err(error) => {
            if let Some(trail) = trail
                && !matches!(routed.mode, DispatchMode::PrepareOnFollower)
            {
                wait_for_audit_record(routed, || trail.log_error(&error)).await?;
            }
            Err(error)
        }
    }
}
