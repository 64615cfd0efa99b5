//! Stage 6, commit: everything that a request changes, as one command with its response.
//!
//! A response's origin is the mount that produced it, which decides the layer of its stored copies.
//! A grant is an auth method's description of the token to issue.

use strongroom_kit::{Response, future::box_in_place};
use zeroize::Zeroizing;

use super::{
    command::{RequestCommitOutcome, commit_command, refuse},
    handle::{Execution, HandlerOutput},
    login::LoginOutcome,
    outcome::{FinalResponse, PipelineResponse, RequestOutcome},
    replay,
    route::RoutedRequest,
};
use crate::{
    message::error::{ApiError, HttpErrorMapping as _, Recipient},
    state::{effective_policies, token},
    storage::{Batch, Layer},
    sys::{HandlerEffects, access::mfa},
};

impl Execution<'_> {
    /// Adds what the pipeline writes itself (a lease, a token, a token's use count, a wrapped
    /// response), and commits.
    pub(super) async fn commit(&self, output: HandlerOutput) -> Result<RequestOutcome, ApiError> {
        let HandlerOutput {
            response: mut handler_response,
            mut batch,
            mut effects,
            wrote_without_reading,
        } = output;

        if let Err(error) = self
            .issue_lease_or_token(&mut batch, &mut effects, &mut handler_response)
            .await
        {
            return Box::pin(self.refuse(error)).await;
        }
        if self.token_use.is_pending() {
            let renewed = effects.updated_token.take();
            Box::pin(self.token_use.add_to(self.storage, renewed, &mut batch)).await?;
        }
        if effects.policies_changed {
            effective_policies::bump_version(&mut batch);
        }

        let origin = self.response_origin(&mut effects).await?;
        let wrap_info = self.wrap_response(&handler_response, &origin, &mut effects, &mut batch)?;
        let response = PipelineResponse {
            handler_response,
            issued_token: effects.issued_token,
            wrap_info: wrap_info.map(Box::new),
            control_group: effects.control_group,
            key_holders: effects.key_holders,
        };

        if !batch.has_changes() {
            let streamed = effects.streamed_response.map(|stream| FinalResponse {
                response: *stream,
                index: 0,
            });
            return Ok(RequestOutcome::Handled(response, streamed));
        }

        // A concurrent deletion of the namespace removes its data, and would miss this write.
        if let Some(system_mount) = self.routed.mounts.system_mount(self.routed.namespace) {
            Box::pin(system_mount.require_same_state(self.storage, &mut batch)).await?;
        }

        let mut rendered = response.render(&self.routed.request.request_id.to_string())?;
        // The most frequent writes store no response at all: see
        // `HandlerOutput::wrote_without_reading`.
        let replay_record =
            if rendered.body.is_empty() && wrote_without_reading && !self.token_use.is_pending() {
                Zeroizing::default()
            } else {
                replay::to_replay_record(&mut rendered, self.routed)
            };
        let layer = if rendered.body.is_empty() {
            Layer::Barrier
        } else {
            self.replay_layer(&origin, response.wrap_info.is_some())
        };

        let needs_release = batch.needs_release;
        let outcome = box_in_place(|| {
            commit_command(self.routed, self.storage, batch, &replay_record, layer)
        })
        .await?;
        if needs_release && let RequestCommitOutcome::Applied(index) = outcome {
            let deadline = self.routed.request.deadline;
            Box::pin(self.storage.await_release(index, deadline)).await?;
        }
        let final_response = |index| FinalResponse {
            response: rendered,
            index,
        };
        match outcome {
            RequestCommitOutcome::Applied(index) => Ok(RequestOutcome::Handled(
                response,
                Some(final_response(index)),
            )),
            RequestCommitOutcome::DuplicateEmpty(index) => {
                Ok(RequestOutcome::Replayed(final_response(index)))
            }
            RequestCommitOutcome::Duplicate(replay) => replay.outcome(),
        }
    }

    /// Ends an execution whose handler has failed.
    pub(super) async fn refuse(&self, error: ApiError) -> Result<RequestOutcome, ApiError> {
        refuse(self.routed, self.token_use, error).await
    }

    /// Issues the lease or token of a response, and checks the lease count quotas. An error refuses
    /// the request, and `batch` is not committed.
    async fn issue_lease_or_token(
        &self,
        batch: &mut Batch,
        effects: &mut HandlerEffects,
        response: &mut Response,
    ) -> Result<(), ApiError> {
        let RoutedRequest {
            request, mounts, ..
        } = *self.routed;
        self.early_commit.issue_lease(response, batch).await?;
        let changes_policies = self
            .target
            .row
            .is_some_and(|row| row.changes_capabilities());
        effects.policies_changed |= changes_policies && batch.has_changes();
        batch.append(std::mem::take(&mut effects.batch));

        if let Some(grant) = response.grant.take() {
            let login = box_in_place(|| self.log_in(&grant, batch)).await?;
            effects.policies_changed |= login.changed_policies;
            match login.outcome {
                LoginOutcome::Issued { issued, policies } => {
                    response.auth =
                        Some(token::encode_auth(&issued.entry, &issued.token, &policies)?);
                    response.warnings.extend(issued.warnings.iter().cloned());
                    effects.issued_token = Some(issued);
                }
                LoginOutcome::MfaRequired(auth) => {
                    response.auth = Some(auth);
                    response.warnings.push(mfa::MFA_REQUIRED_WARNING.to_owned());
                }
                LoginOutcome::Refused(reason) => {
                    response.refusal = Some(Box::new(ApiError::DeniedBecause(reason)));
                }
            }
        }

        let quotas = mounts.quotas();
        let path = &request.path;
        let issues_service_token = effects
            .issued_token
            .as_ref()
            .is_some_and(|issued| !issued.entry.is_batch);
        // A wrapping token counts as a lease, except in the root namespace's `sys/`: its handlers
        // may already have committed a change, such as a rekey, and a quota must not refuse the
        // only response with the new key shares.
        let wraps_response = self.wrap_ttl(effects).is_some()
            && response.refusal.is_none()
            && (response.data.is_some() || response.auth.is_some())
            && (!path.starts_with("sys/") || path == "sys/wrapping/wrap");
        for _ in 0..u8::from(issues_service_token) + u8::from(wraps_response) {
            Box::pin(quotas.admit_lease(self.storage, mounts, self.target.mount, path)).await?;
        }
        Ok(())
    }
}

/// The response to store when a token is removed after its last use, or an empty record if the
/// request's command has stored it. `None` if the request may be retried, and so still needs the
/// token.
pub(super) fn last_use_replay_record(
    routed: &RoutedRequest<'_>,
    outcome: &Result<RequestOutcome, ApiError>,
) -> Option<Zeroizing<Vec<u8>>> {
    let mut rendered = match outcome {
        Ok(RequestOutcome::Handled(response, None)) => response
            .render(&routed.request.request_id.to_string())
            .ok()?,
        Ok(RequestOutcome::Handled(_, Some(_)) | RequestOutcome::Replayed(_)) => {
            return Some(Zeroizing::default());
        }
        Err(error) if error.status().is_client_error() => {
            error.clone().into_response(Recipient::Client)
        }
        Err(_) => return None,
    };
    Some(replay::to_replay_record(&mut rendered, routed))
}
