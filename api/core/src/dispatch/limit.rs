//! Checks rate-limit quotas before a request is executed.

use std::sync::Arc;

use strongroom_kit::{Cx, Request, Transaction, Where, Who};

use super::{
    ApiRequest, Facts, boundary,
    context::request,
    trail::{Subject, Trail},
};
use crate::{
    message::{error::ApiError, hsm_outage},
    state::{
        core::Core,
        mount_rows::MountRows,
        mounts::{Mount, MountTable},
    },
    sys::LocalNode,
};

/// Refuses the request if it is too much for a quota. What the quota says goes into its label.
pub(crate) async fn limit(
    node: &Arc<dyn LocalNode>,
    core: &Core,
    api: &ApiRequest,
    facts: Facts,
) -> Result<(), ApiError> {
    let mounts = match facts.runs {
        // It may be refused before anything else reads the table.
        _ if api.caller.is_none() => current_mounts(core).await?,
        // On its way to another node: nobody else here looks whether something has changed.
        Where::Leader => current_mounts(core).await?,
        // That is done when it is carried out.
        Where::Here | Where::Anywhere => core.mounts().known(),
    };
    let quotas = &mounts.quotas.1;
    // An imported quota must not throttle its own import.
    if quotas.rates.is_empty() || mounts.import.1.is_incomplete() {
        return Ok(());
    }
    let found = mounts.route(&api.path).filter(|(mount, _)| !mount.tainted);
    let role = match found {
        Some((mount, inside))
            if facts.who == Who::Anybody && quotas.ask_for_role(&mount.accessor) =>
        {
            Box::pin(role(node, core, api, (&mounts, mount, inside))).await?
        }
        _ => String::new(),
    };
    let moved = match found {
        Some((mount, inside)) if boundary::may_move(&mounts, mount) => {
            Box::pin(boundary::moved(core, &mounts, api, (mount, inside))).await?
        }
        Some(_) | None => None,
    };
    let count = |path: &str| {
        let found = mounts.route(path).filter(|(mount, _)| !mount.tainted);
        let (accessor, inside) = found.map_or(("", path), |(mount, inside)| {
            (mount.accessor.as_str(), inside)
        });
        let asked = (path, accessor, inside, role.as_str());
        quotas.count_request(&mounts, api.client.ip(), asked, node.now_ms())
    };
    // Where it is carried out, or else where it was sent: being moved frees nobody from quotas.
    let verdict = moved.and_then(|moved| count(&moved.path));
    let Some(verdict) = verdict.or_else(|| count(&api.path)) else {
        return Ok(());
    };
    // A request comes here once.
    let _ = api.label.verdict.set(verdict);
    let Some(refusal) = verdict.refusal(&api.path) else {
        return Ok(());
    };
    if quotas.config.enable_rate_limit_audit_logging {
        let subject = Subject {
            api,
            namespace: mounts.namespace_of(&api.path),
            mount: found.map(|(mount, _)| &**mount),
            caller: None,
            creates: false,
            now_ms: node.now_ms(),
        };
        let trail = if api.caller.is_some() {
            Trail::of(core.audit(), subject)
        } else {
            Trail::unauthenticated(core, subject)
        };
        if let Some(trail) = trail {
            Box::pin(trail.request(Some(&refusal))).await?;
        }
    }
    Err(refusal)
}

/// The last known table serves a node whose HSM cannot decrypt the current one's key: another node will execute the request.
async fn current_mounts(core: &Core) -> Result<Arc<MountTable>, ApiError> {
    let current = core.mounts().current(core.storage()).await;
    match current.map_err(ApiError::from) {
        Err(error) if hsm_outage::take_retryable(&error) => Ok(core.mounts().known()),
        current => current,
    }
}

/// The role that a login is for.
async fn role(
    node: &Arc<dyn LocalNode>,
    core: &Core,
    api: &ApiRequest,
    (mounts, mount, inside): (&MountTable, &Mount, &str),
) -> Result<String, ApiError> {
    let Some(table) = mount.engine() else {
        return Ok(String::new());
    };
    let rows = MountRows::new(core.storage(), mount);
    let own_mounts = mounts.of(&mount.namespace);
    let request = Request {
        path: inside,
        mount: mount.facts(),
        ..request(node, api, &own_mounts)
    };
    let cx = Cx {
        engine: &(),
        store: &Transaction::new(&rows),
        request: &request,
    };
    table.role(cx).await
}
