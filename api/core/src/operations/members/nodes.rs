//! `sys/nodes`: the health of every node. This node queries the others with the caller's token, and
//! each of them authorizes the request itself.
//!
//! In an *unseal trial*, a running node checks that its seal still decrypts the cluster's keys, so
//! that it could auto-unseal after a restart. Its *vitals* are its health report.
//!
//! `try_unseal` only runs such a trial, and unseals nothing.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::{join, join_all};
use http::{Method, Request, Response, StatusCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{Capabilities, Data, Endpoint, Failure, Operation, read};
use strongroom_responses::{
    nodes::{NODE_IS_SEALED, NodeHealthResponse, NodeReport, NodesHealthResponse, UnreachableNode},
    phrases::{LAST_TO_AUDIT, LAST_TO_UNSEAL, NO_UNSEAL_TRIAL, NODE_STATUS},
};

use crate::{
    message::{client::CLIENT_ADDR_HEADER, headers::CONSISTENCY},
    ports::{ConditionSeverity, Conditions, ForwardError, NodeVitals},
    sys::{Sys, SysContext},
};

/// A node that has not responded within this time is listed without a report.
pub(super) const HEALTH_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that has left is listed only if it responds within this time, as a sealed one can. Its
/// host is usually gone.
const LEFT_NODE_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for an unseal trial, which is longer because the node calls its seal first.
const UNSEAL_TRIAL_TIMEOUT: Duration = Duration::from_secs(15);

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Read;
    vec![
        read("nodes",                       read_all_nodes,    "Returns the health report of every node")
            .vault_equivalents("n", &[(Read, "storage/raft/autopilot/state")]),
        read("nodes/{+name}",               read_node,         "Returns the health report of one node")
            .vault_equivalents("n", &[(Read, "storage/raft/autopilot/state")]),
        read("nodes/{+name}/unseal-trial",  read_unseal_trial, "Tests whether a node could auto-unseal if it were restarted")
            .vault_equivalents("n", &[(Read, "storage/raft/autopilot/state")]),
        read("nodes/{+name}/restart-check", restart_check,     "Checks whether it is safe to restart or drain a node, and returns an error with the reasons if it is not")
            .vault_equivalents("n", &[(Read, "storage/raft/autopilot/state")]),
    ]
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct NodeNamePath {
    /// The `node_id` of the node.
    pub(super) name: String,
}

fn local_report(cx: SysContext<'_>, vitals: NodeVitals) -> NodeHealthResponse {
    let node = &cx.engine.node;
    let mut members = node.cluster().all_members().0.into_iter();
    let member = members.rfind(|member| member.name == vitals.name);
    NodeHealthResponse::Report(Box::new(NodeReport {
        vitals,
        storage_damage: node.health().storage_damage(),
        conditions: node.health().conditions(),
        api_addr: member.map(|member| member.api_addr),
    }))
}

#[derive(Deserialize, JsonSchema)]
struct ReadNodeRequest {
    /// The `node_id` of the node.
    name: String,
    /// Whether to return `served_by`, which shows where a load balancer has sent the request.
    #[serde(default)]
    served_by: bool,
}

#[derive(Serialize, JsonSchema)]
struct ReadNodeResponse {
    #[serde(flatten)]
    report: NodeHealthResponse,
    /// The warnings in the node's `sys/seal-status`, if it has any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    seal_warnings: Vec<String>,
    /// Whether the node has `leave_on_shutdown`, or the token has the capability to remove nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    removable: Option<bool>,
    /// The milliseconds since the node's last `sys/health` request, or else since its start. This
    /// shows whether a load balancer knows the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    ms_without_health_check: Option<u64>,
    /// The `node_id` of the node that served the request, if `served_by` was set.
    // Only on request, because an older node would relay it as part of the report.
    #[serde(skip_serializing_if = "Option::is_none")]
    served_by: Option<String>,
}

async fn read_node(
    cx: SysContext<'_>,
    params: ReadNodeRequest,
) -> Result<Data<ReadNodeResponse>, Failure> {
    let vitals = cx.engine.node.health().vitals();
    let served_by = params.served_by.then(|| vitals.name.clone());
    if vitals.name == params.name {
        let unchecked = cx.engine.node.health().time_without_health_check();
        let may_remove = cx.engine.caller.as_ref().is_some_and(|caller| {
            let path = "sys/storage/raft/remove-peer";
            let namespace = &cx.engine.namespace;
            caller.has_capabilities(namespace, path, Operation::Write, Capabilities::UPDATE)
        });
        return Ok(Data(ReadNodeResponse {
            report: local_report(cx, vitals),
            seal_warnings: cx.engine.node.seal_status().warnings,
            removable: Some(may_remove || cx.engine.node.cluster().leaves_on_shutdown()),
            ms_without_health_check: unchecked.and_then(|time| time.as_millis().try_into().ok()),
            served_by,
        }));
    }
    let (members, _) = cx.engine.node.cluster().all_members();
    if !members.iter().any(|member| member.name == params.name) {
        return Err(Failure::NotFound);
    }
    match fetch_node_report(cx, &params.name, "", HEALTH_REPORT_TIMEOUT).await {
        Ok(report) => Ok(Data(ReadNodeResponse {
            report: NodeHealthResponse::Relayed(report),
            // The report includes these three.
            seal_warnings: Vec::new(),
            removable: None,
            ms_without_health_check: None,
            served_by,
        })),
        Err(error) => Err(Failure::Unavailable(error.to_string())),
    }
}

async fn read_all_nodes(cx: SysContext<'_>, (): ()) -> Result<Data<NodesHealthResponse>, Failure> {
    let own_vitals = cx.engine.node.health().vitals();
    let (members, _) = cx.engine.node.cluster().all_members();
    let names = members.into_iter().map(|member| member.name);
    let others = names.filter(|name| *name != own_vitals.name);
    let reports = others.map(async |name| {
        let has_left = cx.engine.node.cluster().has_left(&name);
        let timeout = if has_left {
            LEFT_NODE_TIMEOUT
        } else {
            HEALTH_REPORT_TIMEOUT
        };
        let report = fetch_node_report(cx, &name, "", timeout).await;
        if matches!(report, Err(NodeQueryError::Left)) {
            return None;
        }
        let report = report.map_or_else(
            |error| {
                NodeHealthResponse::Unreachable(UnreachableNode {
                    error: error.to_string(),
                })
            },
            |mut report| {
                // This node's own entry lacks these too.
                if let Some(fields) = report.as_object_mut() {
                    fields.remove("seal_warnings");
                    fields.remove("removable");
                    fields.remove("ms_without_health_check");
                }
                NodeHealthResponse::Relayed(report)
            },
        );
        Some((name, report))
    });
    let mut nodes: BTreeMap<_, _> = join_all(reports).await.into_iter().flatten().collect();
    nodes.insert(own_vitals.name.clone(), local_report(cx, own_vitals));
    Ok(Data(NodesHealthResponse { nodes }))
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct UnsealTrialResponse {
    /// Why the node could not auto-unseal. `null` if it could, or if it is unsealed manually.
    pub(crate) obstacle: Option<String>,
    /// Whether auditing is required, and no other node has an audit device. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_last_audit_device: bool,
    /// The registered plugins that the node cannot run. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unavailable_plugins: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct RestartCheckResponse {
    /// Always true. If a restart is not safe, the response is an error that lists the reasons.
    safe: bool,
}

async fn read_unseal_trial(
    cx: SysContext<'_>,
    params: NodeNamePath,
) -> Result<Data<UnsealTrialResponse>, Failure> {
    let result = run_unseal_trial(cx, &params.name).await;
    result
        .map(Data)
        .map_err(|error| Failure::Unavailable(error.to_string()))
}

/// Tests whether the node `name` could auto-unseal. Returns an error if that node is not serving
/// requests.
async fn run_unseal_trial(
    cx: SysContext<'_>,
    name: &str,
) -> Result<UnsealTrialResponse, NodeQueryError> {
    let node = &cx.engine.node;
    if node.health().vitals().name != name {
        let report = fetch_node_report(cx, name, "/unseal-trial", UNSEAL_TRIAL_TIMEOUT).await?;
        return Ok(serde_json::from_value(report)?);
    }
    if node.health().is_leaving() {
        return Err(NodeQueryError::ShuttingDown);
    }
    if node.health().storage_damage().is_some() {
        return Err(NodeQueryError::StorageDamaged);
    }
    let has_last_audit_device = match node.core() {
        Some(core) => core.audit().is_only_recipient().await,
        None => false,
    };
    let mut unavailable_plugins = Vec::new();
    // If the catalog cannot be read, the seal has failed, which `obstacle` reports.
    if let Some(core) = node.core()
        && let Ok(unavailable) = core.unavailable_plugins().await
    {
        unavailable_plugins.extend(unavailable.iter().map(|(entry, _)| entry.label()));
    }
    let obstacle = if node.seal_status().recovery_seal {
        node.health().try_unseal().await
    } else {
        None
    };
    Ok(UnsealTrialResponse {
        obstacle,
        has_last_audit_device,
        unavailable_plugins,
    })
}

async fn restart_check(
    cx: SysContext<'_>,
    NodeNamePath { name }: NodeNamePath,
) -> Result<Data<RestartCheckResponse>, Failure> {
    let (members, _) = cx.engine.node.cluster().all_members();
    if !members.iter().any(|member| member.name == name) {
        return Err(Failure::NotFound);
    }
    let voters = members.iter().filter(|member| member.voter);
    let other_voters = voters.clone().filter(|member| member.name != name);
    let trials = join_all(other_voters.map(|member| run_unseal_trial(cx, &member.name)));
    let (target_trial, other_trials) = join(run_unseal_trial(cx, &name), trials).await;
    let reasons = restart_blockers(&target_trial, &other_trials, voters.count());
    if reasons.is_empty() {
        return Ok(Data(RestartCheckResponse { safe: true }));
    }
    Err(Failure::BadRequest(format!(
        "do not restart {name} now: {}",
        reasons.join("; ")
    )))
}

/// The reasons not to stop a node, based on its own unseal trial and those of the other voters.
/// `voters` is the total number of voters.
fn restart_blockers(
    target_trial: &Result<UnsealTrialResponse, NodeQueryError>,
    other_trials: &[Result<UnsealTrialResponse, NodeQueryError>],
    voters: usize,
) -> Vec<String> {
    let mut reasons = Vec::new();
    let serving: Vec<_> = other_trials.iter().flatten().collect();
    match target_trial {
        Err(reason) => reasons.push(format!("{NO_UNSEAL_TRIAL}: {reason}")),
        Ok(UnsealTrialResponse {
            obstacle: Some(reason),
            ..
        }) => reasons.push(format!("it would stay sealed: {reason}")),
        Ok(_)
            if !other_trials.is_empty() && serving.iter().all(|other| other.obstacle.is_some()) =>
        {
            reasons.push(LAST_TO_UNSEAL.to_owned());
        }
        Ok(trial) if trial.has_last_audit_device && !serving.is_empty() => {
            reasons.push(format!("auditing is required, and {LAST_TO_AUDIT}"));
        }
        Ok(_) => {}
    }

    // With one or two voters, every restart loses the quorum. So this is reported only while
    // another voter is unavailable, when postponing the restart would help.
    if serving.len() <= voters / 2 && serving.len() < other_trials.len() {
        reasons.push(format!(
            "only {} of {voters} voters would be left, so there would be no quorum",
            serving.len()
        ));
    }
    reasons
}

/// Why a node gave no report about itself.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeQueryError {
    #[error(transparent)]
    InvalidRequest(#[from] http::Error),
    #[error(transparent)]
    Unreachable(#[from] ForwardError),
    #[error(transparent)]
    MalformedResponse(#[from] serde_json::Error),
    #[error("{}", NODE_IS_SEALED)]
    Sealed,
    #[error("the node is sealed or still starting")]
    NotServing,
    #[error("the node was stopped or sealed, and has no vote")]
    Left,
    #[error("the node is shutting down")]
    ShuttingDown,
    #[error("the node's storage is damaged")]
    StorageDamaged,
    #[error("{0}")]
    Faults(String),
    #[error("the node responded {NODE_STATUS} {0}")]
    Status(u16),
}

/// The path of a node's health report, relative to `sys/`.
pub(super) fn report_path(name: &str) -> String {
    let encoded = percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC);
    format!("nodes/{encoded}")
}

/// Reads `sys/nodes/{name}{path_suffix}` from the node `name` itself.
async fn fetch_node_report(
    cx: SysContext<'_>,
    name: &str,
    path_suffix: &str,
    timeout: Duration,
) -> Result<Value, NodeQueryError> {
    let path = report_path(name) + path_suffix;
    // A stale read, because a node's health matters most when there is no leader.
    match read_from_node(cx, name, &path, "stale", timeout).await {
        Err(NodeQueryError::Unreachable(_)) if cx.engine.node.cluster().has_left(name) => {
            Err(NodeQueryError::Left)
        }
        outcome => outcome,
    }
}

/// Reads `path`, which is relative to `sys/`, from the node `name` with the caller's token. Returns
/// the response's data.
pub(crate) async fn read_from_node(
    cx: SysContext<'_>,
    name: &str,
    path: &str,
    consistency: &'static str,
    timeout: Duration,
) -> Result<Value, NodeQueryError> {
    let request = request_as_caller(cx, Method::GET, path).header(&CONSISTENCY, consistency);
    // A node that lacks the newest keys holds the request. Ask it why, while there is still time.
    let mut fault = None;
    let diagnosis = async {
        tokio::time::sleep(timeout / 2).await;
        let status = seal_status(cx, name, timeout / 2).await;
        fault = status.and_then(ReportedStatus::into_fault);
        std::future::pending().await
    };
    let response = tokio::select! {
        response = send_to_node(cx, name, request, timeout) => response,
        never = Box::pin(diagnosis) => never,
    };
    let response = response.map_err(|error| fault.unwrap_or(error))?;
    if response.status() != StatusCode::OK {
        return Err(explain_refusal(cx, name, response.status()).await);
    }
    let body: Value = serde_json::from_slice(response.body())?;
    Ok(body.get("data").cloned().unwrap_or_default())
}

/// A node that fails a request still reports its conditions, in its seal status.
async fn explain_refusal(cx: SysContext<'_>, name: &str, code: StatusCode) -> NodeQueryError {
    if !code.is_server_error() {
        return NodeQueryError::Status(code.as_u16());
    }
    let status = seal_status(cx, name, HEALTH_REPORT_TIMEOUT).await;
    match status.and_then(ReportedStatus::into_fault) {
        Some(fault) => fault,
        None if code == StatusCode::SERVICE_UNAVAILABLE => NodeQueryError::NotServing,
        None => NodeQueryError::Status(code.as_u16()),
    }
}

/// Asks the node `name` whether it is sealed. `None` if it does not say.
pub(super) async fn is_sealed(cx: SysContext<'_>, name: &str, timeout: Duration) -> Option<bool> {
    seal_status(cx, name, timeout).await?.sealed
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ReportedStatus {
    sealed: Option<bool>,
    conditions: Conditions,
}

impl ReportedStatus {
    fn into_fault(self) -> Option<NodeQueryError> {
        if self.sealed == Some(true) {
            return Some(NodeQueryError::Sealed);
        }
        let faults = self
            .conditions
            .iter()
            .filter(|it| it.severity > ConditionSeverity::Notice);
        let faults: Vec<_> = faults.map(|it| it.message.as_str()).collect();
        (!faults.is_empty()).then(|| NodeQueryError::Faults(faults.join("; ")))
    }
}

async fn seal_status(cx: SysContext<'_>, name: &str, timeout: Duration) -> Option<ReportedStatus> {
    let request = request_as_caller(cx, Method::GET, "seal-status");
    let response = send_to_node(cx, name, request, timeout).await.ok()?;
    serde_json::from_slice(response.body()).ok()
}

/// A request for `path`, which is relative to `sys/`, with the caller's token and address.
pub(super) fn request_as_caller(
    cx: SysContext<'_>,
    method: Method,
    path: &str,
) -> http::request::Builder {
    let token = cx.engine.token.as_ref().map_or("", |token| token.as_str());
    Request::builder()
        .method(method)
        .uri(format!("/v1/sys/{path}"))
        .header("x-vault-token", token)
        .header(&CLIENT_ADDR_HEADER, cx.request.client.to_string())
}

pub(super) async fn send_to_node(
    cx: SysContext<'_>,
    name: &str,
    request: http::request::Builder,
    timeout: Duration,
) -> Result<Response<Bytes>, NodeQueryError> {
    let request = request.body(Bytes::new())?;
    let deadline = cx.engine.deadline.min(Instant::now() + timeout);
    Ok(cx
        .engine
        .node
        .cluster()
        .ask_member(name, request, deadline)
        .await?)
}
