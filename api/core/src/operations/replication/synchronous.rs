//! `sys/replication/dr/primary/synchronous`: whether the mounts with `dr_synchronous` wait, and for
//! which secondaries.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Data, Endpoint, Failure, Feature, Operation, Placement, read, write};

use super::{REMOVES_REPLICA, SHARED};
use crate::{
    storage::synchronous::{SynchronousSettings, SynchronousState},
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read ("replication/dr/primary/synchronous", read_state, "Returns whether the mounts with `dr_synchronous` are protected")
            .runs_on(Placement::Leader).sudo().vault_equivalents(SHARED, &[(Operation::Read, "mounts")]),
        write("replication/dr/primary/synchronous", configure,  "Suspends or resumes synchronous DR, or selects the secondary that it waits for")
            .runs_on(Placement::Leader).sudo().vault_equivalents(SHARED, REMOVES_REPLICA),
    ]
}

#[derive(Serialize, JsonSchema)]
struct SynchronousResponse {
    /// The mounts are protected in the states `active` and `blocked`.
    state: SynchronousState,
    /// Whether an operator has made the mounts asynchronous.
    suspended: bool,
    /// The ID of the secondary that must confirm changes. Empty if all must.
    secondary: String,
    /// The full paths of the mounts with `dr_synchronous`, in all namespaces.
    mounts: Vec<String>,
}

async fn read_state(cx: SysContext<'_>, (): ()) -> Result<Data<SynchronousResponse>, Failure> {
    let sys = cx.engine;
    let storage = sys.core()?.storage();
    let state = storage.current_synchronous_state(sys.deadline).await?;
    let (settings, _) = SynchronousSettings::load(storage).await?;
    let mounts = sys.mounts().await?;
    Ok(Data(SynchronousResponse {
        state,
        suspended: settings.is_suspended(storage),
        secondary: settings.secondary,
        mounts: mounts.synchronous().map(|it| it.path.clone()).collect(),
    }))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct SynchronousRequest {
    /// Whether changes take effect without a secondary, so that a failover can lose them.
    suspended: Option<bool>,
    /// The ID of the only secondary that must confirm changes. If empty, all that have caught up
    /// must.
    secondary: Option<String>,
}

async fn configure(cx: SysContext<'_>, request: SynchronousRequest) -> Result<(), Failure> {
    let sys = cx.engine;
    let storage = sys.core()?.storage();
    Feature::SynchronousDr.require_for("dr_synchronous", true, storage.feature_level())?;
    if request.suspended.is_none() && request.secondary.is_none() {
        return Err(Failure::bad_request("specify suspended or secondary"));
    }
    // This also waits until the settings of an earlier epoch are replaced.
    if storage.current_synchronous_state(sys.deadline).await? == SynchronousState::Disabled {
        return Err(Failure::bad_request("this cluster is not a DR primary"));
    }

    let (mut settings, mod_index) = SynchronousSettings::load(storage).await?;
    if let Some(id) = request.secondary {
        let status = sys.dr()?.status().await.ok_or(Failure::Sealed)?;
        if !id.is_empty() && !status.known_secondaries.contains(&id) {
            return Err(Failure::BadRequest(format!(
                "no secondary with the ID {id:?} is activated"
            )));
        }
        settings.secondary = id;
    }
    if let Some(suspended) = request.suspended {
        settings.suspended_in = suspended.then(|| storage.timeline());
    }
    sys.commit_with_response(settings.to_batch(mod_index)?);
    Ok(())
}
