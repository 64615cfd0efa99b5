//! Stage 4, audit: the request record before anything is done, and the response record before anything is returned.

use std::time::Duration;

use super::{
    Mode,
    authorize::{Authorized, Refused, Work},
    command, measure,
    outcome::{Done, Outcome},
    route::Routed,
    secondary,
    token_use::{self, TokenUse},
    trail::{Subject, Trail},
};
use crate::{
    audit::{AuditError, Queued},
    message::error::ApiError,
    state::token::Caller,
    sys::{Table, diagnostics::metrics},
};

/// How long `sys/metrics` waits for each of its records.
const METRICS_TIMEOUT: Duration = Duration::from_secs(1);

/// An authorized request whose request record is written, or queued.
pub(super) struct Audited<'a> {
    pub(super) authorized: &'a Authorized<'a>,
    trail: Option<Box<Trail<'a>>>,
    /// The request record, if nobody has waited for it yet.
    queued: Option<Queued>,
}

fn subject<'a>(routed: &Routed<'a>, caller: Option<&'a Caller>, creates: bool) -> Subject<'a> {
    Subject {
        api: routed.api,
        namespace: routed.namespace,
        mount: routed.target.map(|target| target.mount),
        caller,
        creates,
        now_ms: routed.now_ms,
    }
}

/// Writes the request record.
pub(super) async fn request<'a>(authorized: &'a Authorized<'a>) -> Result<Audited<'a>, ApiError> {
    let routed = authorized.routed;
    let subject = subject(routed, authorized.caller, authorized.creates);
    let is_system = routed
        .target
        .is_some_and(|target| matches!(target.table, Table::System(_)));
    let trail = match authorized.caller {
        None if routed.api.wants_help || (is_system && !routed.api.operation.is_write()) => {
            Trail::unauthenticated(routed.core, subject)
        }
        None if is_system => Trail::of(routed.core.audit(), subject).map(Trail::short),
        None | Some(_) => Trail::of(routed.core.audit(), subject),
    };
    let trail = trail.map(Box::new);
    let mut queued = None;
    match &trail {
        None => {}
        Some(trail) if is_look_up(authorized) => {
            queued = Some(Box::pin(trail.queue_request(None)).await);
        }
        Some(trail) => Box::pin(written(routed, trail.request(None))).await?,
    }
    Ok(Audited {
        authorized,
        trail,
        queued,
    })
}

/// Whether the handler leaves no trace. Seal wrap uses the HSM; a use of the token is written, and so is a wrapped response.
fn is_look_up(authorized: &Authorized<'_>) -> bool {
    let Work::Handle(target) = authorized.work else {
        return false;
    };
    target.row.is_some_and(|row| row.looks_up)
        && target.mount.was_never_wrapped()
        && !token_use::counts(authorized.routed, authorized.caller)
        && authorized.routed.api.wrap_ttl.is_none()
}

/// Waits for a record. Metrics do not depend on it: they are how operators learn that no audit device works.
async fn written(
    routed: &Routed<'_>,
    record: impl Future<Output = Result<(), ApiError>>,
) -> Result<(), ApiError> {
    if routed.api.path == metrics::PATH {
        drop(tokio::time::timeout(METRICS_TIMEOUT, record).await);
        return Ok(());
    }
    record
        .await
        .map_err(|error| secondary::explain_audit_failure(routed, error))
}

/// Records a refused request, and takes a use of its token.
pub(super) async fn refusal(refused: Refused<'_>) -> Result<Done, ApiError> {
    let Refused {
        routed,
        caller,
        creates,
        error,
    } = refused;
    let subject = subject(routed, caller, creates);
    let trail = match caller {
        Some(_) => Trail::of(routed.core.audit(), subject),
        None => Trail::unauthenticated(routed.core, subject),
    };
    if let Some(trail) = &trail {
        written(routed, trail.request(Some(&error))).await?;
    }
    let token_use = TokenUse::in_command(routed, caller);
    let outcome = command::refuse(routed, &token_use, error).await;
    respond(routed, trail.as_ref(), outcome).await
}

impl Audited<'_> {
    /// Writes the response record, and releases the response.
    pub(super) async fn finish(self, outcome: Result<Outcome, ApiError>) -> Result<Done, ApiError> {
        let routed = self.authorized.routed;
        measure::outcome(routed, &outcome);
        let done = respond(routed, self.trail.as_deref(), outcome).await;
        // A request that is refused for want of a device does not wait for one a second time.
        let is_refused = done
            .as_ref()
            .is_err_and(|error| *error == AuditError.into());
        match self.queued {
            Some(queued) if is_refused => queued.abandon(),
            Some(queued) => Box::pin(routed.core.audit().written(queued)).await?,
            None => {}
        }
        done
    }
}

async fn respond(
    routed: &Routed<'_>,
    trail: Option<&Trail<'_>>,
    outcome: Result<Outcome, ApiError>,
) -> Result<Done, ApiError> {
    match outcome {
        Ok(Outcome::Handled(mut response, done)) => {
            if let Some(trail) = trail {
                Box::pin(written(routed, trail.response(&response))).await?;
            }
            let done = done.map_or_else(|| response.take_done(&routed.api.request_id), Ok);
            // `zeroize` wipes what a vector holds byte by byte, and its spare capacity as a block.
            if let Some(data) = &mut response.answer.data {
                data.clear();
            }
            done
        }
        Ok(Outcome::Replayed(done)) => {
            if let Some(trail) = trail {
                Box::pin(written(routed, trail.replayed(&done.answer.body))).await?;
            }
            Ok(done)
        }
        // The request goes on, here or on the leader.
        Err(error @ (ApiError::NotLeader | ApiError::NoLeader | ApiError::Overtaken)) => Err(error),
        Err(error) => {
            if let Some(trail) = trail.filter(|_| !matches!(routed.mode, Mode::Prepare)) {
                Box::pin(written(routed, trail.error(&error))).await?;
            }
            Err(error)
        }
    }
}
