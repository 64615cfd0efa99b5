//! Calls from the server to an engine: revoke, renew, periodic work.

use std::{net::Ipv4Addr, time::Instant};

use strongroom_kit::{
    Capabilities, Cx, Failure, Lease, MountLookup, Operation, RenewalParams, Request,
    RequestFields, Transaction, managed::NoManagedKeys, outage::CutOverOutage,
    with_external_timeout,
};

use super::{
    core::Core,
    leases::EarlyCommit,
    managed_keys::MountManagedKeys,
    mount_storage::{EmptyLookups, MountStorage},
    mounts::{Mount, MountTable},
};
use crate::{message::hsm_outage, storage::Batch};

/// A call to an engine that the server makes on its own, outside the engine's endpoints.
#[derive(Clone, Copy)]
pub(crate) enum EngineCall<'a> {
    /// Revokes the secret of a lease with this internal data.
    Revoke(&'a RequestFields),
    /// Renews a lease with this internal data.
    Renew(&'a RequestFields, RenewalParams),
    /// See [`with_periodic_task`](strongroom_kit::Endpoints::with_periodic_task).
    Periodic(&'a RequestFields),
    /// See [`on_outage`](strongroom_kit::Endpoints::on_outage).
    Extend(CutOverOutage),
}

/// Runs `call` in the mount's engine. Returns the TTLs and internal data of a renewed lease, if the
/// engine sets them, and the batch to commit.
pub(crate) async fn run(
    core: &Core,
    (mounts, mount): (&MountTable, &Mount),
    call: EngineCall<'_>,
    now_ms: u64,
    deadline: Instant,
) -> Result<(Option<Lease>, Batch), Failure> {
    mount.check_supported()?;
    mounts.import_state().require_external_changes_allowed()?;
    let Some(endpoints) = mount.engine() else {
        return Ok((None, Batch::default()));
    };

    let no_fields = RequestFields::default();
    let mut renewal = RenewalParams::default();
    let fields = match call {
        EngineCall::Revoke(internal_data) => internal_data,
        EngineCall::Renew(internal_data, requested) => {
            renewal = requested;
            internal_data
        }
        EngineCall::Periodic(fields) => fields,
        EngineCall::Extend(_) => &no_fields,
    };

    let early_commit = EarlyCommit::new(core.storage(), deadline, None);
    let mount_storage = MountStorage::new(core.storage(), mount)
        .with_rotation_guard(core.rotation_guard())
        .with_database_plugins(core.database_plugins())
        .with_early_commit(&early_commit)
        .with_synchronous_dr(deadline);
    let store = Transaction::new(&mount_storage);
    let namespace_mounts = mounts.in_namespace(&mount.namespace);
    let managed_keys = MountManagedKeys {
        core,
        storage: core.storage(),
        mounts,
        mount,
    };
    let request = Request {
        renewal,
        managed_keys: &managed_keys,
        ..server_request(mount, &namespace_mounts, fields, now_ms)
    };
    let cx = Cx {
        engine: &(),
        store: &store,
        request: &request,
    };

    let lease = match call {
        EngineCall::Revoke(internal_data) => {
            with_external_timeout(endpoints.revoke_lease(cx, internal_data)).await?;
            None
        }
        EngineCall::Renew(internal_data, _) => {
            with_external_timeout(endpoints.renew_lease(cx, internal_data)).await?
        }
        EngineCall::Extend(outage) => {
            endpoints.extend_by_outage(cx, outage).await?;
            None
        }
        // No overall timeout: the task may have much to do, and bounds each step itself.
        EngineCall::Periodic(_) => {
            endpoints.run_periodic_task(cx).await?;
            None
        }
    };

    hsm_outage::forbid_retry();
    Ok((lease, mount_storage.prepare_batch(store.finish()).await?))
}

/// A request of the server itself, with all capabilities and without a path.
pub(crate) fn server_request<'a>(
    mount: &'a Mount,
    mounts: &'a dyn MountLookup,
    fields: &'a RequestFields,
    now_ms: u64,
) -> Request<'a> {
    Request {
        operation: Operation::Write,
        path: "",
        fields,
        body: &[],
        authorization: "",
        wants_help: false,
        rights: Some(Capabilities::ROOT),
        caller: None,
        client: Ipv4Addr::UNSPECIFIED.into(),
        certificates: &[],
        now_ms,
        renewal: RenewalParams::default(),
        mount: mount.to_engine_view(),
        mounts,
        identities: &EmptyLookups,
        managed_keys: &NoManagedKeys,
    }
}
