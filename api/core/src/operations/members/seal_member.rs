//! `sys/seal` seals the node that receives the request, and `sys/seal/{name}` the named node.
//!
//! No other node is ever sealed. The name is in the path, so an older receiver responds with 404
//! instead of ignoring it. The named node gets a plain `sys/seal`, which every release serves, and
//! a node never forwards a request from another member.

use std::time::Duration;

use futures_util::future::join_all;
use http::{Method, StatusCode};
use strongroom_kit::{Capabilities, Endpoint, Failure, Operation, Response, write};

use super::nodes::{self, HEALTH_REPORT_TIMEOUT, NodeNamePath, NodeQueryError};
use crate::{
    ports::{ClusterMember, ForwardError},
    sys::{Sys, SysContext},
};

/// Allows for an election, and for a transfer of leadership.
const SEAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time by which an unresponsive member delays the sealing of this node.
const SEAL_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        // These are declared `read_only`, because they change nothing that is stored.
        write("seal",         seal_node,   "Seals this node, which removes the keys from its memory").read_only().with_side_effects().sudo(),
        write("seal/{+name}", seal_member, "Seals the named node; also requires `update` and `sudo` on `sys/seal`").read_only().with_side_effects().sudo()
            .vault_equivalents("seal", &[(Operation::Write, "seal")]),
    ]
}

/// Behind a load balancer, the client does not know which node it has reached, so the response
/// names it.
async fn seal_node(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    let own_name = cx.engine.node.health().vitals().name;
    let (members, _) = cx.engine.node.cluster().all_members();
    // Without its keys, this node could no longer ask the others.
    let mut queries = Vec::new();
    for ClusterMember { name, .. } in members {
        if name != own_name {
            queries.push(async move {
                let is_sealed = nodes::is_sealed(cx, &name, SEAL_STATUS_TIMEOUT).await;
                (name, is_sealed)
            });
        }
    }
    let others = join_all(queries).await;
    seal_self(cx).await?;
    Ok(Response::default().with_header_warning(&describe_sealing(&own_name, &others)))
}

async fn seal_self(cx: SysContext<'_>) -> Result<(), Failure> {
    cx.engine.node.lifecycle().seal().await?;
    tracing::warn!("this node was sealed through the API");
    Ok(())
}

/// `others` has the name of each other member, and whether it is sealed, if that is known.
fn describe_sealing(own_name: &str, others: &[(String, Option<bool>)]) -> String {
    if others.is_empty() {
        return format!("Sealed {own_name}, the cluster's only node.");
    }
    let mut sentences = vec![format!("Sealed only the node {own_name}.")];
    for (state, label) in [
        (
            Some(false),
            "Still unsealed, and serving while they have a quorum",
        ),
        (Some(true), "Already sealed"),
        (None, "No response (sealed, stopped or unreachable)"),
    ] {
        let members = others.iter().filter(|(_, is_sealed)| *is_sealed == state);
        let mut names: Vec<_> = members.map(|(name, _)| name.as_str()).collect();
        names.sort_unstable();
        if !names.is_empty() {
            sentences.push(format!("{label}: {}.", names.join(", ")));
        }
    }
    sentences.join(" ")
}

async fn seal_member(
    cx: SysContext<'_>,
    NodeNamePath { name }: NodeNamePath,
) -> Result<(), Failure> {
    // Another node would check this itself, and the result must not depend on the receiver.
    let caller = cx.engine.caller()?;
    let needed = Capabilities::UPDATE.union(Capabilities::SUDO);
    if !caller.has_capabilities(&cx.engine.namespace, "sys/seal", Operation::Write, needed) {
        return Err(Failure::DeniedBecause(
            "permission denied: this also requires update and sudo on sys/seal".to_owned(),
        ));
    }
    let (members, _) = cx.engine.node.cluster().all_members();
    if !members.iter().any(|member| member.name == name) {
        return Err(Failure::BadRequest(format!(
            "the cluster has no node named {name:?}"
        )));
    }

    // These requests would consume the uses of a limited token.
    if caller.cached_token.entry.num_uses == 0 {
        connect_members(cx, &members, &name).await;
    }
    if cx.engine.node.health().vitals().name != name {
        return relay(cx, &name).await;
    }
    seal_self(cx).await
}

/// Makes the other members query the node `name`. Without its keys it accepts no new connection, so
/// only members that are already connected can tell afterward that it is sealed and not down.
async fn connect_members(cx: SysContext<'_>, members: &[ClusterMember], name: &str) {
    let own_name = cx.engine.node.health().vitals().name;
    let path = nodes::report_path(name);
    let mut queries = Vec::new();
    for member in members {
        if member.name != name && member.name != own_name {
            queries.push(nodes::read_from_node(
                cx,
                &member.name,
                &path,
                "stale",
                HEALTH_REPORT_TIMEOUT,
            ));
        }
    }
    join_all(queries).await;
}

async fn relay(cx: SysContext<'_>, name: &str) -> Result<(), Failure> {
    let request = nodes::request_as_caller(cx, Method::PUT, "seal");
    let cause = match nodes::send_to_node(cx, name, request, SEAL_TIMEOUT).await {
        Ok(response) if response.status().is_success() => return Ok(()),
        Ok(response) if response.status() == StatusCode::FORBIDDEN => {
            return Err(Failure::DeniedBecause(format!(
                "permission denied by {name}, which is not sealed; a token with limited uses needs two"
            )));
        }
        Ok(response) => NodeQueryError::Status(response.status().as_u16()).to_string(),
        // The error's own message speaks of the leader.
        Err(NodeQueryError::Unreachable(
            ForwardError::NotSent(cause) | ForwardError::Unknown(cause),
        )) => cause,
        Err(error) => error.to_string(),
    };
    if nodes::is_sealed(cx, name, HEALTH_REPORT_TIMEOUT).await == Some(true) {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "{name} has not confirmed that it is sealed; check it at its own address: {cause}"
    )))
}
