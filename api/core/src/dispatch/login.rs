//! Turns a grant, an auth method's decision to accept a login, into a token.
//!
//! `PendingMfaLogin::until` is the expiry time, which `store_pending_login` sets.

use strongroom_identity::{self as identity, MfaOutcome, PendingMfaLogin};
use strongroom_kit::{LoginGrant, Transaction, ZeroizingVec};

use super::handle::Execution;
use crate::{
    message::error::ApiError,
    state::{
        mount_storage::MountStorage,
        token::{self, GrantedLogin, IssuedToken},
    },
    storage::Batch,
    sys::access::mfa,
};

/// The outcome of a login that an auth method has granted.
pub(super) enum LoginOutcome {
    Issued {
        issued: Box<IssuedToken>,
        /// Policies that the token has through its entity.
        policies: Vec<String>,
    },
    /// MFA is required. Holds the `auth` object that the response has in place of a token.
    MfaRequired(ZeroizingVec),
    Refused(String),
}

/// A login's outcome, and its effect on cached ACLs.
pub(super) struct LoginResult {
    pub(super) outcome: LoginOutcome,
    /// Whether any entity's policies have changed.
    pub(super) changed_policies: bool,
}

impl Execution<'_> {
    /// Issues the token of a login, unless MFA prevents it.
    pub(super) async fn log_in(
        &self,
        grant: &LoginGrant,
        batch: &mut Batch,
    ) -> Result<LoginResult, ApiError> {
        let mut entity_id = String::new();
        let mut changed_policies = false;
        let mut policies = Vec::new();

        if let Some(alias) = &grant.alias {
            let identity_mount = self
                .routed
                .mounts
                .in_namespace(&self.target.mount.namespace)
                .get("identity/")
                .ok_or(ApiError::Internal(
                    "the identity mount is missing".to_owned(),
                ))?;
            let mount_storage = MountStorage::new(self.storage, identity_mount).for_write();
            let transaction = Transaction::new(&mount_storage);
            let core = self.routed.core;
            let accessor = &self.target.mount.accessor;
            let (resolved, entity_state) = identity::resolve_grant_identity(
                &transaction,
                self.routed.now_ms,
                accessor,
                alias,
                grant,
            )
            .await?;

            if entity_state.entity.disabled {
                return Err(ApiError::permission_denied());
            }
            if let Some(mfa_outcome) = self
                .enforce_mfa(&transaction, grant, &entity_state, batch)
                .await?
            {
                batch.append(
                    core.login_batch(&mount_storage, transaction.finish())
                        .await?,
                );
                return Ok(LoginResult {
                    outcome: mfa_outcome,
                    changed_policies: resolved.changed_rights,
                });
            }
            policies = entity_state.policies;
            policies.retain(|name| name != token::ROOT_POLICY);

            entity_id = resolved.entity_id;
            changed_policies = resolved.changed_rights;
            batch.append(
                core.login_batch(&mount_storage, transaction.finish())
                    .await?,
            );
        } else if self.target.mount.plugin().is_some() {
            Box::pin(self.refuse_if_mfa_required(batch)).await?;
        }

        // Disabling the auth method concurrently revokes its tokens, and would miss this one.
        self.routed.mounts.require_unchanged(batch);
        let login = GrantedLogin {
            grant,
            mount: self.target.mount,
            path: &self.routed.request.path,
            entity_id,
            now_ms: self.routed.now_ms,
        };
        let issued = Box::new(token::issue_for_login(self.storage, login, batch).await?);
        Ok(LoginResult {
            outcome: LoginOutcome::Issued { issued, policies },
            changed_policies,
        })
    }

    /// Refuses a plugin's login without an alias if its mount requires MFA: there is no entity whose
    /// second factor could be checked.
    async fn refuse_if_mfa_required(&self, batch: &mut Batch) -> Result<(), ApiError> {
        let (mounts, mount) = (self.routed.mounts, self.target.mount);
        let identity_mount = mounts.in_namespace(&mount.namespace).get("identity/");
        let storage = MountStorage::new(self.storage, identity_mount.ok_or(ApiError::Denied)?);
        let (store, nobody) = (Transaction::new(&storage), Default::default());
        let requirements =
            mfa::collect_mfa_constraints((self.storage, mounts), mount, &store, &nobody, batch);
        if requirements.await?.is_empty() {
            return Ok(());
        }
        Err(ApiError::DeniedBecause(
            "permission denied: MFA is required, but the auth method has returned no entity alias"
                .to_owned(),
        ))
    }

    /// Returns the outcome of a login whose required MFA credentials are missing or wrong, and
    /// `None` if the login may proceed.
    async fn enforce_mfa(
        &self,
        transaction: &Transaction<'_>,
        grant: &LoginGrant,
        entity_state: &identity::ResolvedIdentity,
        batch: &mut Batch,
    ) -> Result<Option<LoginOutcome>, ApiError> {
        let mount = self.target.mount;
        let now = self.routed.now_ms / 1000;
        let requirements = mfa::collect_mfa_constraints(
            (self.storage, self.routed.mounts),
            mount,
            transaction,
            entity_state,
            batch,
        )
        .await?;
        if requirements.is_empty() {
            return Ok(None);
        }

        // Single-phase MFA: the credentials came with the login.
        let credentials = &self.routed.request.mfa_credentials;
        if !credentials.is_empty() {
            let mfa_outcome = identity::validate_mfa(
                transaction,
                &requirements,
                &entity_state.entity.id,
                credentials,
                now,
            )
            .await?;
            return Ok(match mfa_outcome {
                MfaOutcome::Right => None,
                MfaOutcome::Wrong(reason) => Some(LoginOutcome::Refused(reason)),
            });
        }

        // Two-phase MFA: the client completes the login at `sys/mfa/validate`.
        let login = PendingMfaLogin {
            grant: grant.clone(),
            accessor: mount.accessor.clone(),
            path: self.routed.request.path.clone(),
            entity_id: entity_state.entity.id.clone(),
            until: 0,
        };
        let mfa_request_id = identity::store_pending_login(transaction, login, now).await?;
        mfa::mfa_required_auth(&mfa_request_id, &requirements)
            .map(|auth| Some(LoginOutcome::MfaRequired(auth)))
    }
}
