//! Turns the grant of an auth method into a token.

use strongroom_identity::{self as identity, Verdict, Waiting};
use strongroom_kit::{Grant, Text, Transaction};

use super::handle::Execution;
use crate::{
    message::error::ApiError,
    state::{
        mount_rows::MountRows,
        token::{self, Issued, Login},
    },
    storage::Batch,
    sys::access::second_factor,
};

/// What becomes of a login that an auth method has granted.
pub(super) enum Entry {
    Let {
        issued: Box<Issued>,
        /// Policies that the token has because of whose it is.
        policies: Vec<String>,
    },
    /// For a second factor; what the answer shows in the place of a token.
    Waits(Text),
    Refused(String),
}

impl Execution<'_> {
    /// Makes the token of a login, unless that needs a second factor. Returns whether rights have changed, too.
    pub(super) async fn log_in(
        &self,
        grant: &Grant,
        batch: &mut Batch,
    ) -> Result<(Entry, bool), ApiError> {
        let (mut entity_id, mut changed, mut policies) = (String::new(), false, Vec::new());
        if let Some(alias) = &grant.alias {
            let found = self
                .routed
                .mounts
                .of(&self.target.mount.namespace)
                .get("identity/");
            let identities = found.ok_or(ApiError::Internal(
                "the identity mount is missing".to_owned(),
            ))?;
            let rows = MountRows::new(self.storage, identities).writing();
            let store = Transaction::new(&rows);
            let (core, accessor) = (self.routed.core, &self.target.mount.accessor);
            let found =
                identity::of_grant(&store, self.routed.now_ms, accessor, alias, grant).await?;
            if let Some(standing) = identity::standing(&store, &found.entity_id).await? {
                if standing.entity.disabled {
                    return Err(ApiError::not_allowed());
                }
                if let Some(stopped) = self.second_factor(&store, grant, &standing, batch).await? {
                    batch.append(core.gather_login(&rows, store.finish()).await?);
                    return Ok((stopped, found.changed_rights));
                }
                policies = standing.policies;
                policies.retain(|name| name != token::ROOT_POLICY);
            }
            (entity_id, changed) = (found.entity_id, found.changed_rights);
            batch.append(core.gather_login(&rows, store.finish()).await?);
        }
        // Whoever disables the method ends the tokens that it has given out, and would miss this one.
        self.routed.mounts.stays(batch);
        let login = Login {
            grant,
            mount: self.target.mount,
            path: &self.routed.api.path,
            entity_id,
            now_ms: self.routed.now_ms,
        };
        let issued = Box::new(token::log_in(self.storage, login, batch)?);
        Ok((Entry::Let { issued, policies }, changed))
    }

    /// What stops a login that needs a second factor: that there is none yet, or a wrong one.
    async fn second_factor(
        &self,
        store: &Transaction<'_>,
        grant: &Grant,
        who: &identity::Standing,
        batch: &mut Batch,
    ) -> Result<Option<Entry>, ApiError> {
        let (mount, now) = (self.target.mount, self.routed.now_ms / 1000);
        let demands =
            second_factor::demands((self.storage, self.routed.mounts), mount, store, who, batch)
                .await?;
        if demands.is_empty() {
            return Ok(None);
        }
        let shown = &self.routed.api.second_factor;
        if !shown.is_empty() {
            let verdict = identity::check(store, &demands, &who.entity.id, shown, now).await?;
            return Ok(match verdict {
                Verdict::Right => None,
                Verdict::Wrong(why) => Some(Entry::Refused(why)),
            });
        }
        let login = Waiting {
            grant: grant.clone(),
            accessor: mount.accessor.clone(),
            path: self.routed.api.path.clone(),
            entity_id: who.entity.id.clone(),
            until: 0,
        };
        let id = identity::wait(store, login, now).await?;
        second_factor::required(&id, &demands).map(|auth| Some(Entry::Waits(auth)))
    }
}
