//! Searches backups for the last state in which a KV secret could be read.
//!
//! Each state is tested with the engine's own read, so the search knows nothing about how KV stores
//! versions. The recovery is a separate request, which is authorized and audited as usual.

use std::{
    net::Ipv4Addr,
    sync::{Arc, Weak},
    time::Duration,
};

use serde_json::Map;
use strongroom_kit::{
    Capabilities, Failure, Operation, RenewalParams, Request, RequestFields, Transaction,
    managed::NoManagedKeys, time::UnixMillis,
};
use strongroom_responses::phrases::NOT_IN_BACKUP;

use crate::{
    ports::BackupStates,
    state::{
        core::Core,
        loaded_snapshot::{LoadedSnapshot, is_versioned, reads_data_of},
        mount_storage::{EmptyLookups, MountStorage},
        mounts::{Mount, MountTable},
        secret_searches::IDLE_TIMEOUT,
    },
    storage::Storage,
    sys::SysContext,
};

const MAX_SEARCH_DURATION: Duration = Duration::from_secs(3600);

/// Stops a search of the backups that takes too long.
pub(super) async fn limit_search<T>(
    search: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let found = tokio::time::timeout(MAX_SEARCH_DURATION, Box::pin(search)).await;
    found.map_err(|_| {
        Failure::bad_request("the search was stopped after an hour; narrow it with `until`")
    })?
}

/// A secret that the caller may search for.
pub(super) struct SearchedSecret {
    core: Weak<Core>,
    live_mounts: Arc<MountTable>,
    live_mount: Arc<Mount>,
    /// Relative to the mount.
    path: String,
    /// The fields of the read.
    fields: RequestFields,
    has_sudo: bool,
    now: UnixMillis,
}

impl SearchedSecret {
    /// Requires what a recovery from `source` to `target` does, because the result of a search
    /// reveals when the secret existed. Both are full paths.
    pub(super) async fn authorize(
        cx: SysContext<'_>,
        source: &str,
        target: &str,
        version: Option<u64>,
    ) -> Result<Self, Failure> {
        let core = cx.engine.core()?;
        let live_mounts = core.mounts().current(core.storage()).await?;
        let route = live_mounts.route(source);
        let namespace = route.map_or(&cx.engine.namespace, |(mount, _)| &mount.namespace);
        let policies = &cx.engine.caller()?.effective_policies;
        let has_on_source = |operation, capability| {
            let path = policies.request_path(namespace, source);
            path.is_some_and(|path| {
                policies
                    .acl
                    .capabilities_for(path, operation)
                    .contains(capability)
            })
        };
        let target_path = policies.request_path(namespace, target);
        if !target_path.is_some_and(|path| policies.acl.can_recover(path))
            || (source != target && !has_on_source(Operation::Read, Capabilities::READ))
        {
            return Err(Failure::DeniedBecause(
                "permission denied: a search requires the recover capability on the path to \
                 write, and read on the source if that is another path"
                    .to_owned(),
            ));
        }

        let is_secret = |(mount, path): &(&Arc<Mount>, &str)| {
            let prefix = if is_versioned(mount) { "data/" } else { "" };
            let name = path.strip_prefix(prefix).unwrap_or_default();
            mount.engine().is_some_and(|engine| engine.name == "kv")
                && name.split('/').all(|part| !matches!(part, "" | "." | ".."))
                && target.starts_with(&[&mount.path, prefix].concat())
        };
        let (mount, path) = route.filter(is_secret).ok_or_else(|| {
            Failure::bad_request(
                "the source and target of a search must be secrets of the same mount of KV, in \
                 version 2 at their data/ paths; if the mount was disabled, enable it again first",
            )
        })?;
        let version = version.map(|version| ("version".to_owned(), version.into()));
        Ok(Self {
            core: Arc::downgrade(core),
            live_mount: Arc::clone(mount),
            path: path.to_owned(),
            fields: Map::from_iter(version).into(),
            has_sudo: has_on_source(Operation::Write, Capabilities::SUDO),
            now: UnixMillis(cx.request.now_ms),
            live_mounts: Arc::clone(&live_mounts),
        })
    }

    /// The newest of `states` that has the secret. This node leads in `term`.
    pub(super) async fn find(
        self,
        mut states: Box<dyn BackupStates>,
        term: u64,
    ) -> Result<LoadedSnapshot, Failure> {
        limit_search(self.test_states(&mut *states, term)).await
    }

    async fn test_states(
        &self,
        states: &mut dyn BackupStates,
        term: u64,
    ) -> Result<LoadedSnapshot, Failure> {
        let mut hint = None;
        while let Some(opened) = states.next_older().await? {
            let core = self.core.upgrade().ok_or(Failure::Sealed)?;
            let limits = core.mounts().limits();
            let state =
                LoadedSnapshot::new(opened, core.storage(), limits, term, self.now, IDLE_TIMEOUT);
            let mut state = match state.await {
                // A destination may also hold snapshots of other data.
                Err(Failure::BadRequest(reason)) => {
                    hint = Some(reason);
                    continue;
                }
                state => state?,
            };
            let Some(mount) = state.find_mount(&self.live_mount, &self.live_mounts) else {
                continue;
            };
            if mount.uuid != self.live_mount.uuid && !self.has_sudo {
                return Err(Failure::DeniedBecause(
                    "permission denied: the backups of this mount lack the secret, and searching \
                     the earlier mount at its path requires the sudo capability on the path"
                        .to_owned(),
                ));
            }
            if !reads_data_of(&self.live_mount, mount) {
                hint = Some("an earlier mount at this path had another type or KV version".into());
                continue;
            }
            match self.is_readable(&state, mount).await {
                Ok(true) => {
                    state.searched_path =
                        Some([self.live_mount.path.as_str(), &self.path].concat());
                    state.opened.warnings.extend(states.omissions());
                    return Ok(state);
                }
                Ok(false) => {
                    let reason = "they have it only as deleted, expired or destroyed; `kv undelete` \
                                  restores a deleted version without a backup";
                    hint = Some(reason.to_owned());
                }
                Err(Failure::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        let mut reasons = vec![format!("{NOT_IN_BACKUP} or version")];
        reasons.extend(hint.into_iter().chain(states.omissions()));
        Err(Failure::BadRequest(reasons.join("; ")))
    }

    /// `false` for a version that is deleted or destroyed.
    async fn is_readable(&self, state: &LoadedSnapshot, mount: &Mount) -> Result<bool, Failure> {
        let engine = self.live_mount.engine().ok_or(Failure::NotFound)?;
        let storage = Storage::from_snapshot(&state.opened);
        let mount_storage = MountStorage::new(&storage, mount);
        let transaction = Transaction::new(&mount_storage);
        let request = Request {
            operation: Operation::Read,
            path: &self.path,
            fields: &self.fields,
            body: &[],
            authorization: "",
            wants_help: false,
            rights: Some(Capabilities::READ),
            caller: None,
            client: Ipv4Addr::LOCALHOST.into(),
            certificates: &[],
            now_ms: self.now.0,
            renewal: RenewalParams::default(),
            mount: self.live_mount.to_engine_view(),
            mounts: &EmptyLookups,
            identities: &EmptyLookups,
            managed_keys: &NoManagedKeys,
        };
        let response = engine.handle_request(&(), &transaction, &request).await?;
        Ok(response.status.is_none())
    }
}
