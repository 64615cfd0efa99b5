//! The request pipeline: route → authenticate → authorize → audit → handle → commit.
//!
//! Each stage takes the type that the one before it returns, and only that stage can construct it. So a handler, a snapshot stream or a
//! replayed response cannot be reached around a stage, and no response leaves without passing [`Audited::finish`].
//!
//! Invariants
//! - A request is one command: what its handler wrote, an issued token, a wrapped response. It is applied only if nothing that was read has
//!   changed.
//! - The response is committed with the command, so a retry gets the same one. Every stored copy of it has the layer of its [`origin`].
//! - A use of the caller's token is in that command, or is committed before the handler runs if the handler has other effects.
//! - With audit devices, no handler starts and no response leaves before a device has its record. The two records of a plain look-up are
//!   awaited together.
//! - A command prepared on a follower is also conditional on the token, the mount table, the rights and every other value that was read.
//! - A DR secondary executes and replays only what [`secondary`] lists.
//!
//! A future is as large as its largest branch, and is copied when it is started. So branches that most requests do not take are boxed.

mod audit;
mod authenticate;
mod authorize;
mod boundary;
mod command;
mod commit;
mod conditional;
mod context;
pub(crate) mod failover;
mod handle;
mod import;
mod limit;
mod login;
mod measure;
mod origin;
mod outcome;
mod replay;
mod request;
mod route;
pub(crate) mod secondary;
mod token_use;
mod trail;
mod wrap;

use std::{sync::Arc, time::Instant};

use self::{
    audit::Audited,
    authenticate::authenticate,
    authorize::{Decision, Work, authorize},
    handle::Execution,
    outcome::Outcome,
    route::Target,
    token_use::TokenUse,
};
pub(crate) use self::{
    context::for_itself,
    limit::limit,
    outcome::{Done, Replay},
    request::{ApiRequest, Mode},
    route::{Facts, facts},
};
use crate::{message::error::ApiError, state::core::Core, sys::LocalNode};

/// Takes a request through all stages on this node.
///
/// # Errors
/// `NotLeader` and `Overtaken` mean that nothing was written, and the request is to be executed again.
pub(crate) async fn execute(
    node: &Arc<dyn LocalNode>,
    core: &Arc<Core>,
    api: &ApiRequest,
    mode: Mode<'_>,
) -> Result<Done, ApiError> {
    let on_secondary = secondary::applies(core, api).await?;
    let resolved = route::resolve(core, api, on_secondary).await?;
    let routed = resolved.route(node, core, api, mode)?;
    measure::routed(&routed);
    let timing = measure::CHECK_TOKEN.start();
    let authenticated = authenticate(&routed).await?;
    let decision = authorize(&authenticated).await?;
    drop(timing);
    let authorized = match decision {
        Decision::Allowed(authorized) => authorized,
        Decision::Refused(refused) => return Box::pin(audit::refusal(refused)).await,
    };
    failover::before(&authorized).await?;
    let audited = audit::request(&authorized).await?;
    let outcome = match authorized.work {
        Work::Handle(target) => run(&audited, target).await,
        Work::Replay(replay) => replay.outcome(),
    };
    // Before the response record, which is left to the node that executes the request.
    let outcome = match outcome {
        Err(error) => Err(failover::after(&**node, api, error).await),
        Ok(outcome) => Ok(outcome),
    };
    audited.finish(outcome).await
}

/// The handle and commit stages.
async fn run(audited: &Audited<'_>, target: Target<'_>) -> Result<Outcome, ApiError> {
    let began = Instant::now();
    let authorized = audited.authorized;
    let token_use = TokenUse::begin(authorized.routed, authorized.caller, target).await?;
    let guarded = handle::guarded_storage(audited)?;
    let execution = Execution::new(audited, target, &token_use, guarded.as_ref());
    let mut issuing = began;
    let handled = execution.handle().await;
    if let Some(row) = target.row {
        failover::note_effects(row, handled.is_ok() || execution.early.has_committed());
    }
    let outcome = match handled {
        Ok(handled) => {
            // Checking credentials is no part of creating a token.
            if target.mount.is_auth() {
                issuing = Instant::now();
            }
            execution.commit(handled).await
        }
        Err(error) => Box::pin(execution.refuse(error)).await,
    };
    let (routed, creates) = (authorized.routed, authorized.creates);
    measure::executed(routed, target, creates, &outcome, began, issuing);
    if !outcome.as_ref().is_ok_and(Outcome::has_lease) && execution.early.abandon().await {
        routed.core.sweep_soon();
    }
    if token_use.is_last()
        && let Some(remembered) = commit::last_response(routed, &outcome)
    {
        Box::pin(token_use.remove_token(routed, &remembered)).await;
    }
    outcome
}
