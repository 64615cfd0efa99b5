//! Stage 5, handle: runs the endpoint's handler on a transaction.

use std::sync::Arc;

use strongroom_kit::{Answer, Request, Rights, Transaction};

use super::{
    Mode,
    audit::Audited,
    conditional,
    context::{self, Entities},
    route::{Routed, Target},
    token_use::TokenUse,
};
use crate::{
    message::error::ApiError,
    state::{
        leases::{Early, Owner},
        managed_keys::OfMount,
        mount_rows::{MountRows, gather},
        mounts,
        token::Caller,
    },
    storage::{Batch, Guard, Storage},
    sys::{Made, Table},
};

/// One execution of an audited request.
pub(super) struct Execution<'a> {
    pub(super) routed: &'a Routed<'a>,
    pub(super) target: Target<'a>,
    pub(super) storage: &'a Storage,
    pub(super) token_use: &'a TokenUse<'a>,
    pub(super) early: Early<'a>,
    pub(super) caller: Option<&'a Caller>,
    rights: Option<Rights>,
}

/// What a handler wants returned and written.
pub(super) struct Handled {
    pub(super) answer: Answer,
    pub(super) batch: Batch,
    pub(super) made: Made,
    /// An engine has read nothing, so an empty response need not be remembered: a retry gets the same one.
    pub(super) is_blind: bool,
}

/// On a follower: storage whose command is conditional on what let the caller in, and on what is read through it.
pub(super) fn guarded_storage(audited: &Audited<'_>) -> Result<Option<Storage>, ApiError> {
    let Routed {
        core, mounts, mode, ..
    } = audited.authorized.routed;
    if !matches!(mode, Mode::Prepare) {
        return Ok(None);
    }
    let version = core.mounts().version_key(core.storage())?.to_vec();
    let mut looked_at = vec![(version, mounts.version)];
    if let Some(caller) = audited.authorized.caller {
        let key = caller.known.stored_key.as_ref();
        looked_at.extend(key.map(|key| (key.to_vec(), caller.known.mod_index)));
        if let Some(version) = caller.version() {
            looked_at.push((core.rights_key()?.to_vec(), version));
        }
    }
    Ok(Some(
        core.storage().guarded(Arc::new(Guard::new(looked_at))),
    ))
}

impl<'a> Execution<'a> {
    pub(super) fn new(
        audited: &'a Audited<'a>,
        target: Target<'a>,
        token_use: &'a TokenUse<'a>,
        guarded: Option<&'a Storage>,
    ) -> Self {
        let routed = audited.authorized.routed;
        let storage = guarded.unwrap_or(routed.core.storage());
        let caller = token_use.taken().or(audited.authorized.caller);
        let owner = Owner {
            caller,
            mounts: routed.mounts,
            mount: target.mount,
            path: &routed.api.path,
            now_ms: routed.now_ms,
        };
        // Whichever came first, if a request goes through here twice: they are the same.
        let _ = routed.api.label.mount.set(target.table.name());
        Self {
            routed,
            target,
            storage,
            token_use,
            early: Early::new(storage, routed.api.deadline, Some(owner))
                .changing_rights(target.row.is_some_and(|row| row.changes_rights)),
            caller,
            rights: audited.authorized.rights(),
        }
    }

    pub(super) async fn handle(&self) -> Result<Handled, ApiError> {
        let Routed {
            node,
            core,
            api,
            mounts,
            namespace,
            ..
        } = *self.routed;
        let (storage, mount, caller) = (self.storage, self.target.mount, self.caller);
        let is_follower = matches!(self.routed.mode, Mode::Prepare);
        let mut rows = MountRows::new(storage, mount).rehearsing(mounts.import.1.is_paused());
        if !is_follower {
            rows = rows.committing(&self.early);
        }
        if self.target.row.is_some_and(|row| !row.only_reads) {
            rows = rows.writing();
        }
        let transaction = Transaction::new(&rows);
        let own_mounts = mounts.of(namespace);
        let owner = context::cubbyhole_owner(storage, mount, caller);
        let request = Request {
            path: self.target.inside,
            rights: self.rights,
            caller: caller.map(|caller| context::caller_facts(caller, &owner, namespace)),
            mount: mount.facts(),
            identities: &Entities {
                storage,
                mounts,
                namespace,
            },
            managed_keys: &OfMount {
                core,
                storage,
                mounts,
                mount,
            },
            ..context::request(node, api, &own_mounts)
        };
        let (answer, made) = match self.target.table {
            Table::Engine(table) => {
                let mut answer = table.answer(&(), &transaction, &request).await?;
                let passthrough = &mount.config.passthrough_request_headers;
                conditional::evaluate(&mut answer, &api.headers, passthrough);
                (answer, Made::default())
            }
            Table::System(table) => {
                let core = Some(Arc::clone(core));
                let sys = Box::new(context::system(node, core, api, namespace, caller));
                let answer = table.answer(&sys, &transaction, &request).await?;
                (answer, sys.made.into_inner().unwrap_or_default())
            }
        };
        let gathered = transaction.finish();
        let is_blind = matches!(self.target.table, Table::Engine(_)) && gathered.reads.is_empty();
        let mut batch = gather(&rows, gathered);
        mounts::follow_settings(mounts, &mut batch)?;
        Ok(Handled {
            answer,
            batch,
            made,
            is_blind,
        })
    }
}
