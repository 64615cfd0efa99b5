//! `sys/health`: the state of this node as an HTTP status code, for load balancers.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use strongroom_kit::{
    Endpoint, Envelope, Failure, Placement, Response, read, response::to_json_bytes,
};

use crate::{
    message::{VERSION, fields::parse_bool, response::to_json_object},
    ports::{ConditionKind, Conditions, LocalNode, NodeRole, SealStatus, replication::DrMode},
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Placement::ThisNode;
    vec![
        read ("health", read_health, "Returns the health of this node, with an HTTP status code for load balancers").unauthenticated().runs_on(ThisNode).accepts_head(),
    ]
}

/// Overrides of the HTTP status codes, for load balancers.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct HealthRequest {
    /// The status code for the leader.
    #[schemars(extend("default" = "200"))]
    activecode: String,
    /// The status code for a node on which no audit device works. If empty, the node returns
    /// `sealedcode` only while another node would serve better.
    auditunhealthycode: String,
    /// The status code for a node whose storage is damaged. If empty, the node returns `sealedcode`
    /// only while another node would serve better, or if it can read nothing.
    damagedcode: String,
    /// The status code for every healthy node of a DR secondary.
    #[schemars(extend("default" = "472"))]
    drsecondarycode: String,
    /// The status code for a node that has no leader, or that is waiting to be promoted during an
    /// upgrade.
    #[schemars(extend("default" = "474"))]
    haunhealthycode: String,
    /// Accepted for compatibility with Vault. It has no effect, because no node reports itself as a
    /// performance standby.
    performancestandbycode: String,
    /// Accepted for compatibility with Vault. It has no effect, because no node reports itself as a
    /// performance standby.
    #[serde(rename = "perfstandbyok")]
    _perfstandbyok: String,
    /// The status code for a node that was removed from the cluster.
    #[schemars(extend("default" = "530"))]
    removedcode: String,
    /// The status code for a node that is sealed or shutting down.
    #[schemars(extend("default" = "503"))]
    sealedcode: String,
    /// The status code for a follower (standby).
    #[schemars(extend("default" = "429"))]
    standbycode: String,
    /// Whether a follower returns `activecode` instead of `standbycode`. Any value except a false
    /// one enables it.
    standbyok: Option<String>,
    /// The status code for an unsealed node that could not auto-unseal after a restart. If empty, a
    /// node whose seal responds, but with a missing, wrong or unusable key, returns `sealedcode`
    /// while another node would serve better, and an unreachable seal does not affect the status.
    sealunhealthycode: String,
    /// The status code for a node that is not initialized.
    #[schemars(extend("default" = "501"))]
    uninitcode: String,
}

/// The HTTP status code for each state of a node, after the overrides of a [`HealthRequest`].
/// An optional code is `None` unless the request sets it.
struct HealthCodes {
    uninitialized: u16,
    sealed: u16,
    damaged: Option<u16>,
    audit_unhealthy: Option<u16>,
    standby: u16,
    active: u16,
    removed: u16,
    ha_unhealthy: u16,
    seal_unhealthy: Option<u16>,
    dr_secondary: u16,
}

impl HealthCodes {
    /// Parses every override, so that a mistake in any of them is reported whatever the node's
    /// state is.
    fn parse(params: &HealthRequest) -> Result<Self, Failure> {
        let code = |text: &str, default: u16| match text {
            "" => Ok(default),
            // A status below 200 is informational, not a final response.
            text => text
                .parse::<u16>()
                .ok()
                .filter(|code| (200..1000).contains(code))
                .ok_or(Failure::BadParameter),
        };

        // `performancestandbycode` has no effect, but must be valid.
        code(&params.performancestandbycode, 200)?;
        let optional = |text: &str| (!text.is_empty()).then(|| code(text, 200)).transpose();
        Ok(Self {
            uninitialized: code(&params.uninitcode, 501)?,
            sealed: code(&params.sealedcode, 503)?,
            damaged: optional(&params.damagedcode)?,
            audit_unhealthy: optional(&params.auditunhealthycode)?,
            standby: code(&params.standbycode, 429)?,
            active: code(&params.activecode, 200)?,
            removed: code(&params.removedcode, 530)?,
            ha_unhealthy: code(&params.haunhealthycode, 474)?,
            seal_unhealthy: optional(&params.sealunhealthycode)?,
            dr_secondary: code(&params.drsecondarycode, 472)?,
        })
    }
}

/// The `replication_performance_mode` of `sys/health`.
fn performance_mode_name(status: &SealStatus) -> &'static str {
    if status.initialized && !status.sealed {
        "disabled"
    } else {
        "unknown"
    }
}

/// The `replication_dr_mode` of `sys/health`.
fn dr_mode_name(status: &SealStatus, dr_mode: Option<DrMode>) -> &'static str {
    match dr_mode {
        Some(DrMode::Primary) if !status.sealed => "primary",
        Some(DrMode::Secondary) if !status.sealed => "secondary",
        Some(_) => performance_mode_name(status),
        None => "unknown",
    }
}

/// `sys/health`: the status code reports the node's state, and the body has the same form for every
/// status.
async fn read_health(cx: SysContext<'_>, params: HealthRequest) -> Result<Response, Failure> {
    let node = &cx.engine.node;
    let health = node.health();
    health.record_health_check();
    let status = node.seal_status();
    let standby = !matches!(node.role(), NodeRole::Leader) || status.sealed || !status.initialized;
    let codes = HealthCodes::parse(&params)?;

    let conditions = health.conditions();
    let conditions = conditions.unwrap_or_else(|| conditions_from_parts(&**node, &status));
    let has = |kind| conditions.has(kind);
    let is_seal_unhealthy = has(ConditionKind::SealProofFailed)
        || (codes.seal_unhealthy.is_some() && has(ConditionKind::CannotUnseal));
    let standby_ok = params.standbyok.as_deref();
    let standby_ok = standby_ok.is_some_and(|value| parse_bool(value) != Some(false));
    let has_no_leader = !status.sealed && has(ConditionKind::NoLeader);
    let awaits_promotion = !status.sealed && !has_no_leader && health.awaits_promotion().await;
    let is_fenced = !has_no_leader && stays_fenced(cx.engine).await;
    // Read after that wait, because a demotion also ends the fence.
    let dr_mode = node
        .core()
        .map(|core| core.storage().barrier().dr_role().mode);

    // A fault that all nodes share must not empty the load balancer.
    let faults = [
        (has(ConditionKind::StorageDamaged), codes.damaged),
        (is_seal_unhealthy, codes.seal_unhealthy),
        (has(ConditionKind::AuditFailing), codes.audit_unhealthy),
    ];
    let sheds_traffic = faults.contains(&(true, None)) && health.should_shed_traffic().await;
    let default_code = sheds_traffic.then_some(codes.sealed);
    let [damaged, seal_unhealthy, audit_unhealthy] = faults.map(|(is_present, code)| {
        if is_present {
            code.or(default_code)
        } else {
            None
        }
    });

    let code = match (status.initialized, status.sealed) {
        (false, _) => codes.uninitialized,
        (true, _) if status.removed_from_cluster => codes.removed,
        (true, true) => codes.sealed,
        // Regardless of `standbyok`, because the node is about to stop.
        (true, false) if has(ConditionKind::Stopping) => codes.sealed,
        // Regardless of `standbyok`, because a load balancer would send it requests that it can
        // only hold and then reject.
        (true, false) if has_no_leader => codes.ha_unhealthy,
        // This node has just joined. If it reported healthy, an orchestrator that replaces nodes
        // would stop the next old node before this one is a voter, and the cluster would lose its
        // quorum.
        (true, false) if awaits_promotion => damaged.unwrap_or(codes.ha_unhealthy),
        (true, false) => match damaged.or(seal_unhealthy) {
            Some(code) => code,
            None if dr_mode == Some(DrMode::Secondary) || is_fenced => codes.dr_secondary,
            // After the arm above, because a DR secondary serves no clients anyway, and its
            // operators must reach it to learn what blocks its promotion to primary.
            None if standby && !standby_ok => audit_unhealthy.unwrap_or(codes.standby),
            None => audit_unhealthy.unwrap_or(codes.active),
        },
    };

    let mut body = to_json_object(&json!({
        "initialized": status.initialized,
        "sealed": status.sealed,
        "standby": standby,
        "performance_standby": false,
        "replication_performance_mode": performance_mode_name(&status),
        "replication_dr_mode": dr_mode_name(&status, dr_mode),
        "server_time_utc": node.system_time_ms() / 1000,
        "version": VERSION,
        "enterprise": false,
        "removed_from_cluster": status.removed_from_cluster,
        "echo_duration_ms": 0,
        "clock_skew_ms": 0,
        "replication_primary_canary_age_ms": 0,
    }))?;
    let fields = conditions
        .iter()
        .filter_map(|condition| condition.kind.health_field());
    for field in fields.chain(awaits_promotion.then_some("awaiting_promotion")) {
        body.insert(field.to_owned(), true.into());
    }
    if has_no_leader || (standby && status.initialized && !status.sealed) {
        body.insert("ha_connection_healthy".to_owned(), (!has_no_leader).into());
    }
    if let (Some(name), Some(id)) = (status.cluster_name, status.cluster_id) {
        body.insert("cluster_name".to_owned(), name.into());
        body.insert("cluster_id".to_owned(), id.into());
    }

    Ok(Response {
        data: Some(to_json_bytes(&body)?),
        envelope: Envelope::None,
        status: Some(code),
        ..Response::default()
    })
}

/// The conditions that affect the status code, for a node that does not list its own.
fn conditions_from_parts(node: &dyn LocalNode, status: &SealStatus) -> Conditions {
    use ConditionKind::*;
    let health = node.health();
    let is_audit_failing = node.core().is_some_and(|core| core.audit().is_failing());
    let mut conditions = Conditions::default();
    for (kind, is_present) in [
        (NoLeader, status.initialized && !health.has_leader()),
        (StorageDamaged, health.storage_damage().is_some()),
        (AuditFailing, !status.sealed && is_audit_failing),
        (SealProofFailed, health.has_failed_seal_proof()),
        (
            CannotUnseal,
            health.unseal_trial().is_some_and(|it| it.has_failed()),
        ),
        (Stopping, health.is_leaving()),
    ] {
        conditions.add(kind, is_present.then_some(kind.name()));
    }
    conditions
}

/// A node of a DR primary is fenced when it starts. If the other members kept running, one of them
/// tells it within half a second that the fence is lifted.
async fn stays_fenced(sys: &Sys) -> bool {
    let deadline = std::time::Instant::now() + std::time::Duration::from_millis(500);
    match sys.node.dr() {
        Some(dr) => dr.wait_for_fence(deadline).await.is_err(),
        None => false,
    }
}
