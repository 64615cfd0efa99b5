//! Stage 5, handle: runs the endpoint's handler on a transaction.
//!
//! A handler's effects (`HandlerEffects`) are what a `sys/` or token handler passes to the commit
//! stage besides its transaction, such as an issued token.

use std::sync::Arc;

use strongroom_kit::{Capabilities, Request, Response, Transaction};

use super::{
    DispatchMode,
    audit::AuditedRequest,
    conditional,
    context::{self, NamespaceIdentities},
    loaded_snapshot,
    plugin::PluginRequest,
    route::{RouteTarget, RoutedRequest},
    token_use::TokenUse,
};
use crate::{
    message::error::ApiError,
    state::{
        leases::{EarlyCommit, LeaseOwner},
        managed_keys::MountManagedKeys,
        mount_storage::MountStorage,
        mounts,
        token::AuthenticatedCaller,
    },
    storage::{Batch, ReadSetGuard, Storage},
    sys::{HandlerEffects, MountEndpoints},
};

/// One execution of an audited request.
pub(super) struct Execution<'a> {
    pub(super) routed: &'a RoutedRequest<'a>,
    pub(super) target: RouteTarget<'a>,
    pub(super) storage: &'a Storage,
    pub(super) token_use: &'a TokenUse<'a>,
    pub(super) early_commit: EarlyCommit<'a>,
    pub(super) caller: Option<&'a AuthenticatedCaller>,
    capabilities: Option<Capabilities>,
}

/// The response of a handler, and the changes that it wants committed.
pub(super) struct HandlerOutput {
    pub(super) response: Response,
    pub(super) batch: Batch,
    pub(super) effects: HandlerEffects,
    /// The handler is an engine's and has read nothing, so an empty response need not be stored: a
    /// retry gets the same one.
    pub(super) wrote_without_reading: bool,
}

/// On a follower, returns storage that tracks a read set: its command is conditional on the mount
/// table, the caller's token and policies, and everything read through it.
pub(super) fn storage_with_read_set(
    audited: &AuditedRequest<'_>,
) -> Result<Option<Storage>, ApiError> {
    let RoutedRequest {
        core, mounts, mode, ..
    } = audited.authorized.routed;
    if !matches!(mode, DispatchMode::PrepareOnFollower) {
        return Ok(None);
    }
    let version = core.mounts().version_key(core.storage())?.to_vec();
    let mut read_set = vec![(version, mounts.version)];
    if let Some(caller) = audited.authorized.caller {
        let key = caller.cached_token.stored_key.as_ref();
        read_set.extend(key.map(|key| (key.to_vec(), caller.cached_token.mod_index)));
        if let Some(version) = caller.policy_version() {
            read_set.push((core.policy_version_key()?.to_vec(), version));
        }
    }
    Ok(Some(
        core.storage()
            .guarded(Arc::new(ReadSetGuard::new(read_set))),
    ))
}

impl<'a> Execution<'a> {
    pub(super) fn new(
        audited: &'a AuditedRequest<'a>,
        target: RouteTarget<'a>,
        token_use: &'a TokenUse<'a>,
        read_set_storage: Option<&'a Storage>,
    ) -> Self {
        let routed = audited.authorized.routed;
        let storage = read_set_storage.unwrap_or(routed.core.storage());
        let caller = match token_use.caller_after_commit() {
            // A released request has used its wrapping token, but runs as the requester.
            Some(caller) if routed.request.approval.is_none() => Some(caller),
            Some(_) | None => audited.authorized.caller,
        };
        let lease_owner = LeaseOwner {
            caller,
            mounts: routed.mounts,
            mount: target.mount,
            path: &routed.request.path,
            now_ms: routed.now_ms,
        };
        // Already set, to the same value, if the request is executed a second time.
        let _ = routed.request.shared.mount_type.set(target.table.name());

        Self {
            routed,
            target,
            storage,
            token_use,
            early_commit: EarlyCommit::new(storage, routed.request.deadline, Some(lease_owner))
                .with_policy_changes(target.row.is_some_and(|row| row.changes_capabilities())),
            caller,
            capabilities: audited.authorized.capabilities(),
        }
    }

    pub(super) async fn handle(&self) -> Result<HandlerOutput, ApiError> {
        let RoutedRequest {
            node,
            core,
            request,
            mounts,
            namespace,
            ..
        } = *self.routed;
        let storage = self.storage;
        let mount = self.target.mount;
        let caller = self.caller;

        let is_follower = matches!(self.routed.mode, DispatchMode::PrepareOnFollower);
        // Until an import is activated, engines must not change external systems.
        let mut mount_storage = MountStorage::new(storage, mount)
            .with_memory_of(&request.shared)
            .with_synchronous_dr(request.deadline)
            .with_rotation_guard(core.rotation_guard())
            .with_database_plugins(core.database_plugins())
            .with_unactivated_import(mounts.import_state().is_unactivated());
        if !is_follower {
            mount_storage = mount_storage.with_early_commit(&self.early_commit);
        }
        if self.target.row.is_some_and(|row| !row.only_reads) {
            mount_storage = mount_storage.for_write();
        }
        let transaction = Transaction::new(&mount_storage);

        let namespace_mounts = mounts.in_namespace(namespace);
        let cubbyhole_owner = context::cubbyhole_owner(storage, mount, caller);
        let engine_request = Request {
            path: self.target.relative_path,
            rights: self.capabilities,
            caller: caller
                .map(|caller| context::to_engine_caller(caller, &cubbyhole_owner, namespace)),
            mount: strongroom_kit::RequestMount {
                lockout: self.routed.core.lockout().for_mount(mount),
                ..mount.to_engine_view()
            },
            identities: &NamespaceIdentities {
                storage,
                mounts,
                namespace,
            },
            managed_keys: &MountManagedKeys {
                core,
                storage,
                mounts,
                mount,
            },
            ..context::base_engine_request(node, request, &namespace_mounts)
        };

        let (response, effects) = match (&request.snapshot, self.target.table) {
            (Some(access), _) => {
                let response = Box::pin(loaded_snapshot::handle(
                    self.routed,
                    self.target,
                    caller,
                    access,
                    &transaction,
                    &engine_request,
                ));
                (response.await?, HandlerEffects::default())
            }
            (None, MountEndpoints::Engine(_)) if mount.plugin().is_some() => {
                let request = PluginRequest {
                    routed: self.routed,
                    target: self.target,
                    request: &engine_request,
                };
                Box::pin(request.handle(&transaction)).await?
            }
            (None, MountEndpoints::Engine(table)) => {
                let mut response = table
                    .handle_request(&(), &transaction, &engine_request)
                    .await?;
                let passthrough = &mount.config.passthrough_request_headers;
                conditional::apply_if_modified_since(&mut response, &request.headers, passthrough);
                (response, HandlerEffects::default())
            }
            (None, MountEndpoints::System(table)) => {
                let core = Some(Arc::clone(core));
                let sys = Box::new(context::new_sys_context(
                    node, core, request, namespace, caller,
                ));
                let response = table
                    .handle_request(&sys, &transaction, &engine_request)
                    .await?;
                (response, sys.effects.into_inner())
            }
        };

        let changes = transaction.finish();
        // The retry of a recovery from a loaded snapshot needs the stored response: the next leader
        // has not loaded that snapshot.
        let wrote_without_reading = matches!(self.target.table, MountEndpoints::Engine(_))
            && changes.reads.is_empty()
            && mount.plugin().is_none()
            && request.snapshot.is_none();
        let mut batch = mount_storage.prepare_batch(changes).await?;
        mounts::bump_version_if_settings_change(mounts, &mut batch)?;
        Ok(HandlerOutput {
            response,
            batch,
            effects,
            wrote_without_reading,
        })
    }
}
