//! Calls from the server to an engine: revoke, renew, periodic work.

use std::{net::Ipv4Addr, time::Instant};

use strongroom_kit::{
    Cx, Failure, Fields, Lease, Operation, Renewal, Request, Rights, Transaction, elsewhere,
};

use super::{
    core::Core,
    leases::Early,
    managed_keys::OfMount,
    mount_rows::{MountRows, NoMounts, gather},
    mounts::{Mount, MountTable},
};
use crate::{message::hsm_outage, storage::Batch};

/// See the module's description.
#[derive(Clone, Copy)]
pub(crate) enum Errand<'a> {
    /// What was given out with a lease that kept this.
    TakeBack(&'a Fields),
    /// A lease that kept this.
    Renew(&'a Fields, Renewal),
    /// See [`regularly`](strongroom_kit::Endpoints::regularly).
    Regular,
}

/// Has the mount's engine do it. Returns how a renewed lease shall be, if the engine says so, and what is to be written.
pub(crate) async fn run(
    core: &Core,
    (mounts, mount): (&MountTable, &Mount),
    errand: Errand<'_>,
    now_ms: u64,
    deadline: Instant,
) -> Result<(Option<Lease>, Batch), Failure> {
    mount.check_supported()?;
    mounts.import.1.require_unpaused()?;
    let Some(table) = mount.engine() else {
        return Ok((None, Batch::default()));
    };
    let (nothing, mut renewal) = (Fields::default(), Renewal::default());
    let fields = match errand {
        Errand::TakeBack(internal) => internal,
        Errand::Renew(internal, asked) => {
            renewal = asked;
            internal
        }
        Errand::Regular => &nothing,
    };
    let early = Early::new(core.storage(), deadline, None);
    let rows = MountRows::new(core.storage(), mount).committing(&early);
    let store = Transaction::new(&rows);
    let request = Request {
        operation: Operation::Write,
        path: "",
        fields,
        body: &[],
        authorization: "",
        wants_help: false,
        rights: Some(Rights::ROOT),
        caller: None,
        client: Ipv4Addr::UNSPECIFIED.into(),
        certificates: &[],
        now_ms,
        renewal,
        mount: mount.facts(),
        mounts: &mounts.of(&mount.namespace),
        identities: &NoMounts,
        managed_keys: &OfMount {
            core,
            storage: core.storage(),
            mounts,
            mount,
        },
    };
    let cx = Cx {
        engine: &(),
        store: &store,
        request: &request,
    };
    let lease = match errand {
        Errand::TakeBack(internal) => {
            elsewhere(table.revoke(cx, internal)).await?;
            None
        }
        Errand::Renew(internal, _) => elsewhere(table.renewed_lease(cx, internal)).await?,
        // It may have much to do, and bounds each part of it.
        Errand::Regular => {
            table.work(cx).await?;
            None
        }
    };
    hsm_outage::forbid_retry();
    Ok((lease, gather(&rows, store.finish())))
}
