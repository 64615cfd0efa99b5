//! Stage 6, commit: everything that a request changes, as one command with its response.

use strongroom_kit::Answer;
use zeroize::Zeroizing;

use super::{
    command::{Sent, refuse, send},
    handle::{Execution, Handled},
    login::Entry,
    outcome::{Done, Outcome, Response},
    replay,
    route::Routed,
};
use crate::{
    message::error::{ApiError, OverHttp as _},
    state::{rights, token},
    storage::{Batch, Layer},
    sys::{Made, access::second_factor},
};

impl Execution<'_> {
    /// Adds what the pipeline writes itself (a lease, a token, a token's use, a wrapped response), and commits.
    pub(super) async fn commit(&self, handled: Handled) -> Result<Outcome, ApiError> {
        let Handled {
            mut answer,
            mut batch,
            mut made,
            is_blind,
        } = handled;
        if let Err(error) = self.grant(&mut batch, &mut made, &mut answer).await {
            return Box::pin(self.refuse(error)).await;
        }
        if self.token_use.is_pending() {
            let renewed = made.token.take();
            Box::pin(self.token_use.add_to(self.storage, renewed, &mut batch)).await?;
        }
        if made.rights_changed {
            rights::changed(&mut batch);
        }
        let origin = self.origin(&mut made).await?;
        let wrapped = self.wrap_answer(&answer, &origin, &mut made, &mut batch)?;
        let response = Response {
            answer,
            issued: made.issued,
            wrapped: wrapped.map(Box::new),
        };
        if !batch.changes() {
            let streamed = made.stream.map(|answer| Done {
                answer: *answer,
                index: 0,
            });
            return Ok(Outcome::Handled(response, streamed));
        }
        // Who deletes the namespace clears away what is in it, and would miss this.
        if let Some(system) = self.routed.mounts.system_of(self.routed.namespace) {
            Box::pin(system.stays(self.storage, &mut batch)).await?;
        }
        let mut answer = response.render(&self.routed.api.request_id.to_string())?;
        // That costs the most frequent writes nothing.
        let remembered = if answer.body.is_empty() && is_blind && !self.token_use.is_pending() {
            Zeroizing::default()
        } else {
            replay::to_remember(&mut answer, self.routed)
        };
        let layer = if answer.body.is_empty() {
            Layer::Barrier
        } else {
            self.replay_layer(&origin, response.wrapped.is_some())
        };
        Ok(
            match Box::pin(send(self.routed, self.storage, batch, &remembered, layer)).await? {
                Sent::Applied(index) => Outcome::Handled(response, Some(Done { answer, index })),
                Sent::Repeated(index) => Outcome::Replayed(Done { answer, index }),
                Sent::Before(replay) => replay.outcome()?,
            },
        )
    }

    /// Ends an execution whose handler has failed.
    pub(super) async fn refuse(&self, error: ApiError) -> Result<Outcome, ApiError> {
        refuse(self.routed, self.token_use, error).await
    }

    /// Issues the lease or token of a response, and checks the lease count quotas. An error refuses the request; nothing has happened.
    async fn grant(
        &self,
        batch: &mut Batch,
        made: &mut Made,
        answer: &mut Answer,
    ) -> Result<(), ApiError> {
        let Routed { api, mounts, .. } = *self.routed;
        self.early.give_out(answer, batch).await?;
        let changes_rights = self.target.row.is_some_and(|row| row.changes_rights);
        made.rights_changed |= changes_rights && batch.changes();
        batch.append(std::mem::take(&mut made.batch));
        if let Some(grant) = answer.grant.take() {
            let (outcome, changed) = Box::pin(self.log_in(&grant, batch)).await?;
            made.rights_changed |= changed;
            match outcome {
                Entry::Let { issued, policies } => {
                    answer.auth = Some(token::auth(&issued.entry, &issued.token, &policies)?);
                    answer.warnings.extend(issued.warnings.iter().cloned());
                    made.issued = Some(issued);
                }
                Entry::Waits(auth) => {
                    answer.auth = Some(auth);
                    answer.warnings.push(second_factor::WARNING.to_owned());
                }
                Entry::Refused(why) => {
                    answer.refusal = Some(Box::new(ApiError::DeniedBecause(why)));
                }
            }
        }
        let (quotas, path) = (&mounts.quotas.1, &api.path);
        let issues = made
            .issued
            .as_ref()
            .is_some_and(|issued| !issued.entry.is_batch);
        // The root's `sys` may have committed something by itself, as new keys: that answer must not be lost.
        let wraps = api.wrap_ttl.is_some()
            && (answer.data.is_some() || answer.auth.is_some())
            && (!path.starts_with("sys/") || path == "sys/wrapping/wrap");
        for _ in 0..u8::from(issues) + u8::from(wraps) {
            Box::pin(quotas.admit_lease(self.storage, mounts, self.target.mount, path)).await?;
        }
        Ok(())
    }
}

/// What is remembered when a token is removed after its last use; `None` if the request may go on, and needs the token.
pub(super) fn last_response(
    routed: &Routed<'_>,
    outcome: &Result<Outcome, ApiError>,
) -> Option<Zeroizing<Vec<u8>>> {
    let mut answer = match outcome {
        Ok(Outcome::Handled(response, None)) => {
            response.render(&routed.api.request_id.to_string()).ok()?
        }
        Ok(Outcome::Handled(_, Some(_)) | Outcome::Replayed(_)) => {
            return Some(Zeroizing::default());
        }
        Err(error) if error.status().is_client_error() => error.clone().into_answer(false),
        Err(_) => return None,
    };
    Some(replay::to_remember(&mut answer, routed))
}
