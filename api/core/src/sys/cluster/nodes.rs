//! `sys/nodes`: the health of every node. This node asks the others with the caller's token, which each authorises for itself.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::{join, join_all};
use http::{Request, StatusCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{Data, Endpoint, Failure, read};

use crate::{
    message::{client::CLIENT, headers::CONSISTENCY},
    ports::Vitals,
    sys::{At, Sys},
};

/// Who has not said anything by then is shown without.
const PATIENCE: Duration = Duration::from_secs(2);
/// The same for a node that asks its seal first.
const TRIAL: Duration = Duration::from_secs(15);

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Read;
    vec![
        read("nodes", all, "Returns the health report of every node")
            .guarded_like("n", &[(Read, "storage/raft/autopilot/state")]),
        read("nodes/{name}", one, "Returns the health report of one node")
            .guarded_like("n", &[(Read, "storage/raft/autopilot/state")]),
        read("nodes/{name}/unseal-trial", unseal_trial, "Tests whether a node could auto-unseal if it were restarted")
            .guarded_like("n", &[(Read, "storage/raft/autopilot/state")]),
        read("nodes/{name}/restart-check", restart_check, "Checks whether it is safe to restart or drain a node, and returns an error with the reasons if it is not")
            .guarded_like("n", &[(Read, "storage/raft/autopilot/state")]),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct Which {
    /// The `node_id` of the node.
    name: String,
}

/// The health reports of all nodes.
#[derive(Serialize, JsonSchema)]
struct All {
    /// The health report of each node, by `node_id`. The entry of an unreachable node has only `error`.
    nodes: BTreeMap<String, Said>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum Said {
    Own {
        #[serde(flatten)]
        vitals: Box<Vitals>,
        /// The damage that the node has found in its storage and not repaired yet.
        #[serde(skip_serializing_if = "Option::is_none")]
        storage_damage: Option<String>,
    },
    Other(Value),
    Nothing {
        /// Why nothing is known.
        error: String,
    },
}

impl Said {
    fn own(cx: At<'_>, vitals: Vitals) -> Self {
        Self::Own {
            vitals: Box::new(vitals),
            storage_damage: cx.engine.node.health().storage_damage(),
        }
    }
}

async fn one(cx: At<'_>, which: Which) -> Result<Data<Said>, Failure> {
    let vitals = cx.engine.node.health().vitals();
    if vitals.name == which.name {
        return Ok(Data(Said::own(cx, vitals)));
    }
    let (members, _) = cx.engine.node.cluster().members();
    if !members.iter().any(|member| member.name == which.name) {
        return Err(Failure::NotFound);
    }
    match ask(cx, &which.name, "", PATIENCE).await {
        Ok(said) => Ok(Data(Said::Other(said))),
        Err(why) => Err(Failure::Unavailable(why)),
    }
}

async fn all(cx: At<'_>, (): ()) -> Result<Data<All>, Failure> {
    let own = cx.engine.node.health().vitals();
    let (members, _) = cx.engine.node.cluster().members();
    let names = members.into_iter().map(|member| member.name);
    let others = names.filter(|name| *name != own.name);
    let asked = others.map(async |name| {
        let said = ask(cx, &name, "", PATIENCE).await;
        let said = said.map_or_else(|error| Said::Nothing { error }, Said::Other);
        (name, said)
    });
    let mut nodes: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
    nodes.insert(own.name.clone(), Said::own(cx, own));
    Ok(Data(All { nodes }))
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Trial {
    /// Why the node could not auto-unseal. `null` if it could, or if it is unsealed manually.
    obstacle: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct Restart {
    /// Always true. If a restart is not safe, the response is an error that lists the reasons.
    safe: bool,
}

async fn unseal_trial(cx: At<'_>, which: Which) -> Result<Data<Trial>, Failure> {
    let tried = trial(cx, &which.name).await;
    tried.map(Data).map_err(Failure::Unavailable)
}

/// `Err`: the node does not serve.
async fn trial(cx: At<'_>, name: &str) -> Result<Trial, String> {
    let node = &cx.engine.node;
    if node.health().vitals().name != name {
        let said = ask(cx, name, "/unseal-trial", TRIAL).await?;
        return serde_json::from_value(said).map_err(|error| error.to_string());
    }
    if node.health().is_leaving() {
        return Err("the node is shutting down".to_owned());
    }
    if node.health().storage_damage().is_some() {
        return Err("the node's storage is damaged".to_owned());
    }
    let obstacle = if node.seal_status().recovery_seal {
        node.health().try_unseal().await
    } else {
        None
    };
    Ok(Trial { obstacle })
}

async fn restart_check(cx: At<'_>, Which { name }: Which) -> Result<Data<Restart>, Failure> {
    let (members, _) = cx.engine.node.cluster().members();
    if !members.iter().any(|member| member.name == name) {
        return Err(Failure::NotFound);
    }
    let voters = members.iter().filter(|member| member.voter);
    let others = voters.clone().filter(|member| member.name != name);
    let others = join_all(others.map(|member| trial(cx, &member.name)));
    let (own, others) = join(trial(cx, &name), others).await;
    let reasons = objections(&own, &others, voters.count());
    if reasons.is_empty() {
        return Ok(Data(Restart { safe: true }));
    }
    Err(Failure::BadRequest(format!(
        "do not restart {name} now: {}",
        reasons.join("; ")
    )))
}

/// What speaks against stopping a node, by its `own` trial and those of the `others` among so many `voters`.
fn objections(
    own: &Result<Trial, String>,
    others: &[Result<Trial, String>],
    voters: usize,
) -> Vec<String> {
    let mut reasons = Vec::new();
    let serving: Vec<_> = others.iter().flatten().collect();
    match own {
        Err(why) => reasons.push(format!(
            "cannot determine whether it could auto-unseal: {why}"
        )),
        Ok(Trial {
            obstacle: Some(why),
        }) => reasons.push(format!("it would stay sealed: {why}")),
        Ok(_) if !others.is_empty() && serving.iter().all(|other| other.obstacle.is_some()) => {
            reasons.push("it is the last node that could auto-unseal".to_owned());
        }
        Ok(_) => {}
    }
    // With one or two voters no restart keeps a quorum: waiting helps only while another one is away.
    if serving.len() <= voters / 2 && serving.len() < others.len() {
        reasons.push(format!(
            "only {} of {voters} voters would be left, so there would be no quorum",
            serving.len()
        ));
    }
    reasons
}

/// What the node of this name says of itself, at its own path or `below` it.
async fn ask(cx: At<'_>, name: &str, below: &str, patience: Duration) -> Result<Value, String> {
    let encoded = percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC);
    let path = format!("nodes/{encoded}{below}");
    // How it is matters most when there is no leader.
    read_on(cx, name, &path, "stale", patience).await
}

/// Has the node of this name read `path`, which is below `sys/`, with the caller's token. Returns the response's data.
pub(super) async fn read_on(
    cx: At<'_>,
    name: &str,
    path: &str,
    consistency: &'static str,
    patience: Duration,
) -> Result<Value, String> {
    let token = cx.engine.token.as_ref().map_or("", |token| token.as_str());
    let request = Request::get(format!("/v1/sys/{path}"))
        .header("x-vault-token", token)
        .header(&CLIENT, cx.request.client.to_string())
        .header(&CONSISTENCY, consistency)
        .body(Bytes::new())
        .map_err(|error| error.to_string())?;
    let until = cx.engine.deadline.min(Instant::now() + patience);
    let answer = cx
        .engine
        .node
        .cluster()
        .ask_member(name, request, until)
        .await;
    let answer = answer.map_err(|error| error.to_string())?;
    match answer.status() {
        StatusCode::OK => {}
        StatusCode::SERVICE_UNAVAILABLE => {
            return Err("the node is sealed or still starting".to_owned());
        }
        status => {
            return Err(format!(
                "the node responded with status {}",
                status.as_u16()
            ));
        }
    }
    let body: Value = serde_json::from_slice(answer.body()).map_err(|error| error.to_string())?;
    Ok(body.get("data").cloned().unwrap_or_default())
}
