//! Health, seal, leader, members, keys; and init.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Answer, AtTop, Data, Endpoint, Envelope, Failure, Plain, Secret, Where, answer::text, read,
    write,
};
use zeroize::Zeroizing;

use super::shares::{decode, rekey::under_pgp, sharing};
use crate::{
    message::{VERSION, fields::boolean, pgp::PgpKey, response::object},
    ports::{
        InitRequest, JoinRequest, LeaderStatus, Role, SealStatus, Sharing, UnsealStep,
        replication::DrMode,
    },
    state::{rewrap, token::time},
    sys::{At, Sys},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Where::{Here, Leader};
    vec![
        read ("init",                        initialized,        "Returns whether the cluster is initialized").for_anybody().runs(Here),
        write("init",                        init,               "Initializes a new cluster, and returns its key shares and initial root token").for_anybody().runs(Here),
        read ("seal-status",                 seal_status,        "Returns the seal status of this node").for_anybody().runs(Here),
        read ("seal-backend-status",         backend_status,     "Returns the health of each seal, and whether this node could auto-unseal after a restart").for_anybody().runs(Here),
        read ("health",                      health,             "Returns the health of this node, with an HTTP status code for load balancers").for_anybody().runs(Here).answers_head(),
        read ("leader",                      leader,             "Returns the address of the leader, and whether this node is the leader").for_anybody().runs(Here),
        write("unseal",                      unseal,             "Submits an unseal key share to this node").for_anybody().runs(Here),
        write("storage/raft/join",           join,               "Joins this node to an existing cluster").for_anybody().runs(Here),
        read ("ha-status",                   ha_status,          "Lists the nodes of the cluster with their addresses and versions").runs(Leader),
        read ("key-status",                  key_status,         "Returns the term, installation time and encryption count of the active barrier key"),
        read ("storage/raft/configuration",  raft_configuration, "Lists the Raft peers and whether each is a voter").runs(Leader),
        write("storage/raft/configuration",  raft_configuration, "Lists the Raft peers; on a DR secondary, the body can carry `dr_operation_token`").only_reads().runs(Leader),
    ]
}

async fn seal_status(cx: At<'_>, (): ()) -> Result<Plain<SealStatus>, Failure> {
    Ok(Plain(shown(cx.engine.node.seal_status())))
}

/// With the version that clients see.
fn shown(status: SealStatus) -> SealStatus {
    SealStatus {
        version: VERSION.to_owned(),
        ..status
    }
}

/// The health of this node's seals.
#[derive(Serialize, JsonSchema)]
struct Backends {
    /// Whether the node is unsealed and its last check of the seals found no failure.
    healthy: bool,
    /// Since when a seal has been failing, in RFC 3339 format. Omitted if none is.
    #[serde(skip_serializing_if = "Option::is_none")]
    unhealthy_since: Option<String>,
    /// The health of each seal.
    backends: Vec<Backend>,
    /// Whether every seal can decrypt all stored values, and every node has confirmed that it is configured for the active keys.
    fully_wrapped: bool,
    /// Whether this node could auto-unseal after a restart. `null` until the first check.
    could_unseal: Option<bool>,
    /// When the node last checked whether it could auto-unseal, in RFC 3339 format.
    tried: Option<String>,
    /// Why the node could not auto-unseal, and the errors of individual seals.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct Backend {
    /// The name of the seal, or its type if there is only one.
    name: String,
    /// Whether the node is unsealed and the seal passed its last check.
    healthy: bool,
    /// Always true.
    configured: bool,
    /// Always false.
    disabled: bool,
    /// Since when the seal has been failing, in RFC 3339 format. Omitted if it is not failing.
    #[serde(skip_serializing_if = "Option::is_none")]
    unhealthy_since: Option<String>,
}

async fn backend_status(cx: At<'_>, (): ()) -> Result<Plain<Backends>, Failure> {
    let node = &cx.engine.node;
    let (status, tried) = (node.seal_status(), node.health().unseal_trial());
    let failed = tried.as_ref().filter(|tried| tried.why.is_some());
    let failed_ms = failed.map(|failed| failed.since_ms);
    // A sealed node is at it, and says in its seal status what is in the way.
    let (could_unseal, mut warnings) = match &tried {
        _ if status.sealed => (Some(false), status.warnings),
        _ if !status.recovery_seal => {
            let why = "this node must be unsealed manually with unseal key shares";
            (Some(false), vec![why.to_owned()])
        }
        Some(tried) => (
            Some(tried.why.is_none()),
            tried.why.clone().into_iter().collect(),
        ),
        None => (None, Vec::new()),
    };
    let backend = |name, failed_ms: Option<u64>| Backend {
        name,
        healthy: failed_ms.is_none() && !status.sealed,
        configured: true,
        disabled: false,
        unhealthy_since: failed_ms.and_then(time),
    };
    let (mut backends, mut since_ms) = (Vec::new(), failed_ms);
    for seal in tried.iter().flat_map(|tried| &tried.seals) {
        let failed_ms = seal.why.as_ref().map(|_| seal.since_ms);
        since_ms = since_ms.into_iter().chain(failed_ms).min();
        warnings.extend(
            seal.why
                .iter()
                .map(|why| format!("seal `{}`: {why}", seal.name)),
        );
        backends.push(backend(seal.name.clone(), failed_ms));
    }
    if backends.is_empty() {
        backends.push(backend(status.seal_type, failed_ms));
    }
    // What cannot be read now is not known to be so; the rest of the answer matters most then.
    let fully_wrapped = match node.core() {
        Some(core) => {
            // In this order: a key that takes over in between starts another walk.
            node.key_management()
                .keys()
                .await
                .is_ok_and(|keys| keys.behind.is_empty() && keys.waits_for.is_none())
                && rewrap::status(core.storage())
                    .await
                    .is_ok_and(|walk| walk.is_complete)
        }
        None => false,
    };
    Ok(Plain(Backends {
        healthy: since_ms.is_none() && !status.sealed,
        unhealthy_since: since_ms.and_then(time),
        backends,
        fully_wrapped,
        could_unseal,
        tried: tried.and_then(|tried| time(tried.tried_ms)),
        warnings,
    }))
}

/// What anybody may ask; `initializing` is for other nodes, and only there while a cluster is being made.
async fn initialized(cx: At<'_>, (): ()) -> Result<Plain<Value>, Failure> {
    let node = cx.engine.node.lifecycle();
    let Some(initialized) = node.is_initialized().await else {
        let why = "the node is starting and does not know yet whether it is initialized";
        return Err(Failure::Unavailable(why.to_owned()));
    };
    // Asked afterwards: an attempt that has succeeded goes on being told.
    Ok(Plain(match node.initializing().filter(|_| !initialized) {
        Some(attempt) => json!({ "initialized": initialized, "initializing": attempt }),
        None => json!({ "initialized": initialized }),
    }))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Unseal {
    /// One unseal key share, in hexadecimal or base64. Required unless `reset` is set.
    key: Secret,
    /// Whether to discard the shares submitted so far.
    reset: bool,
    /// Whether the share is submitted for a seal migration.
    migrate: bool,
}

async fn unseal(cx: At<'_>, given: Unseal) -> Result<Plain<SealStatus>, Failure> {
    let node = &cx.engine.node;
    let text = given.key.reveal();
    if text.is_empty() && !given.reset {
        return Err(Failure::bad("the request needs a 'key', or reset=true"));
    }
    let step = if given.reset {
        UnsealStep::Reset
    } else {
        let status = node.seal_status();
        if !status.initialized {
            return Err(Failure::bad("Vault is not initialized"));
        }
        if !(status.sealed
            || node.lifecycle().lacks_unseal_keys()
            || given.migrate && status.migration)
        {
            return Ok(Plain(shown(status)));
        }
        match (given.migrate, status.migration) {
            (true, false) => {
                let why = "can't perform a seal migration, no migration seal found";
                return Err(Failure::bad(why));
            }
            (false, true) => {
                let why = "migrate option not provided and seal migration is pending";
                return Err(Failure::bad(why));
            }
            (true, true) | (false, false) => {}
        }
        let is_wanted = !status.recovery_seal || given.migrate;
        let share = if is_wanted {
            // An unsealed node may wait for a snapshot's unseal keys, whose threshold can differ.
            let other = if status.t > 1 { 1 } else { 2 };
            match decode(text, status.t as usize) {
                Err(error) if !status.sealed => decode(text, other).or(Err(error))?,
                decoded => decoded?,
            }
        } else {
            Zeroizing::default()
        };
        UnsealStep::Share {
            share,
            migrate: given.migrate,
        }
    };
    node.lifecycle().unseal(step).await?;
    Ok(Plain(shown(node.seal_status())))
}

/// `sys/init`. The keys leave here once, in the answer, and are kept nowhere.
async fn init(cx: At<'_>, wanted: InitRequest) -> Result<Plain<NewKeys>, Failure> {
    let node = &cx.engine.node;
    let status = node.seal_status();
    let by_hand = !status.recovery_seal;
    check_init(&wanted, &status.seal_type, by_hand).map_err(Failure::BadRequest)?;
    if status.initialized {
        return Err(Failure::BadRequest(
            "Vault is already initialized".to_owned(),
        ));
    }
    // Whatever is wrong with them must show before there is anything to give out.
    let now_ms = cx.request.now_ms;
    let owners = if by_hand {
        &wanted.pgp_keys
    } else {
        &wanted.recovery_pgp_keys
    };
    let owners = owners.as_deref().unwrap_or_default();
    let owners = PgpKey::read_all(owners, now_ms).await?;
    let root_key = wanted.root_token_pgp_key.as_ref();
    let root_key = root_key.filter(|key| !key.is_empty());
    let root_key = match root_key {
        Some(key) => Some(PgpKey::read(key, now_ms).await?),
        None => None,
    };
    let keepers = wanted.break_glass_pgp_keys.as_deref().unwrap_or_default();
    let keepers = PgpKey::read_all(keepers, now_ms).await?;
    let made = node.lifecycle().init(wanted).await?;
    let root_token = match root_key {
        Some(key) => BASE64
            .encode(key.encrypt(made.root_token.as_bytes())?)
            .into(),
        None => made.root_token.into(),
    };
    let keys = under_pgp(made.recovery_keys, &owners).await?;
    let keys = keys.iter().map(|key| key.as_slice());
    let base64 = keys.clone().map(|key| BASE64.encode(key).into()).collect();
    let hex = keys.map(|key| hex::encode(key).into()).collect();
    let break_glass = under_pgp(made.break_glass_keys, &keepers).await?;
    let break_glass_keys_base64 = break_glass
        .iter()
        .map(|key| BASE64.encode(key).into())
        .collect();
    Ok(Plain(if by_hand {
        NewKeys {
            keys: hex,
            keys_base64: base64,
            recovery_keys: None,
            recovery_keys_base64: None,
            break_glass_keys_base64,
            root_token,
        }
    } else {
        NewKeys {
            keys: Vec::new(),
            keys_base64: Vec::new(),
            recovery_keys: Some(hex),
            recovery_keys_base64: Some(base64),
            break_glass_keys_base64,
            root_token,
        }
    }))
}

/// The result of an initialization. It is returned only once.
#[derive(Serialize, JsonSchema)]
struct NewKeys {
    /// The unseal key shares, in hexadecimal. Empty with auto-unseal.
    keys: Vec<Secret>,
    /// The unseal key shares, in base64. Empty with auto-unseal.
    keys_base64: Vec<Secret>,
    /// The recovery key shares, in hexadecimal. Present only with auto-unseal.
    #[serde(skip_serializing_if = "Option::is_none")]
    recovery_keys: Option<Vec<Secret>>,
    /// The recovery key shares, in base64. Present only with auto-unseal.
    #[serde(skip_serializing_if = "Option::is_none")]
    recovery_keys_base64: Option<Vec<Secret>>,
    /// The break-glass key shares, in base64. Present only if `break_glass_shares` was set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    break_glass_keys_base64: Vec<Secret>,
    /// The initial root token. If `root_token_pgp_key` was set, it is encrypted with that key and base64-encoded.
    root_token: Secret,
}

#[derive(Serialize, JsonSchema)]
struct Joined {
    /// Whether the node has joined the cluster.
    joined: bool,
}

async fn join(cx: At<'_>, wanted: JoinRequest) -> Result<Plain<Joined>, Failure> {
    let joined = cx.engine.node.lifecycle().join(wanted).await?;
    Ok(Plain(Joined { joined }))
}

impl InitRequest {
    /// How the break-glass key is to be shared; `None`: there is to be none.
    ///
    /// # Errors
    /// What is wrong with the numbers, for the caller.
    pub fn break_glass(&self) -> Result<Option<Sharing>, String> {
        let shares = self.break_glass_shares.unwrap_or_default();
        let threshold = self.break_glass_threshold.unwrap_or_default();
        let owners = self.break_glass_pgp_keys.as_ref().map_or(0, Vec::len);
        let checked = match (shares, threshold, owners) {
            (0, 0, 0) => Ok(None),
            (_, 0 | 1, _) => {
                Err("threshold must be at least two, so that no single person can bypass the seal")
            }
            (_, _, 1..) if u32::try_from(owners) != Ok(shares) => {
                Err("the number of PGP keys must equal the number of shares")
            }
            _ => sharing(shares, threshold).map(Some),
        };
        checked.map_err(|why| format!("invalid break-glass configuration: {why}"))
    }
}

/// The rules of an initialization, in the real server's words. `by_hand`: operators unseal the nodes.
fn check_init(wanted: &InitRequest, seal_type: &str, by_hand: bool) -> Result<(), String> {
    if wanted.break_glass()?.is_some() && by_hand {
        return Err(format!(
            "parameters break_glass_shares not applicable to seal type {seal_type}"
        ));
    }
    if wanted.break_glass()?.is_some()
        && let Some(why) = strongroom_kit::fips::refusal("a break-glass key (X25519)")
    {
        return Err(why);
    }
    let is_given = |value: Option<u32>| value.unwrap_or(0) > 0;
    let any = |keys: &Option<Vec<String>>| keys.as_ref().is_some_and(|keys| !keys.is_empty());
    let of_unseal_key = [
        ("secret_shares", is_given(wanted.secret_shares)),
        ("secret_threshold", is_given(wanted.secret_threshold)),
        ("pgp_keys", any(&wanted.pgp_keys)),
    ];
    let of_recovery_key = [
        ("recovery_shares", is_given(wanted.recovery_shares)),
        ("recovery_threshold", is_given(wanted.recovery_threshold)),
        ("recovery_pgp_keys", any(&wanted.recovery_pgp_keys)),
    ];
    let not_applicable: Vec<&str> = if by_hand {
        of_recovery_key
    } else {
        of_unseal_key
    }
    .into_iter()
    .filter_map(|(name, given)| given.then_some(name))
    .collect();
    if !not_applicable.is_empty() {
        let names = not_applicable.join(",");
        return Err(format!(
            "parameters {names} not applicable to seal type {seal_type}"
        ));
    }
    let (shares, threshold, owners, what) = if by_hand {
        let keys = &wanted.pgp_keys;
        (wanted.secret_shares, wanted.secret_threshold, keys, "seal")
    } else {
        (
            wanted.recovery_shares,
            wanted.recovery_threshold,
            &wanted.recovery_pgp_keys,
            "recovery",
        )
    };
    let bad = |why| format!("invalid {what} configuration: {why}");
    let threshold = threshold.unwrap_or_default();
    // Asked for, not forgotten: they can be made later.
    let has_none = !by_hand && shares == Some(0) && threshold == 0;
    let shares = shares.unwrap_or_default();
    if !has_none {
        sharing(shares, threshold).map_err(bad)?;
    }
    let owners = owners.as_ref().map_or(0, Vec::len);
    if owners != 0 && u32::try_from(owners) != Ok(shares) {
        let why = "the number of PGP keys must equal the number of shares";
        return Err(bad(why));
    }
    Ok(())
}

/// Overrides of the HTTP status codes, for load balancers.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Codes {
    /// The status code for the leader.
    #[schemars(extend("default" = "200"))]
    activecode: String,
    /// The status code for a node on which no audit device works. Defaults to `sealedcode`.
    auditunhealthycode: String,
    /// The status code for a node whose storage is damaged. Defaults to `sealedcode`.
    damagedcode: String,
    /// The status code for every healthy node of a DR secondary.
    #[schemars(extend("default" = "472"))]
    drsecondarycode: String,
    /// The status code for a node that has no leader, or that is waiting to be promoted during an upgrade.
    #[schemars(extend("default" = "474"))]
    haunhealthycode: String,
    /// Accepted for compatibility with Vault. It has no effect, because no node reports itself as a performance standby.
    performancestandbycode: String,
    /// Accepted for compatibility with Vault. It has no effect, because no node reports itself as a performance standby.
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
    /// Whether a follower returns `activecode` instead of `standbycode`. Any value except a false one enables it.
    standbyok: Option<String>,
    /// The status code for an unsealed node that could not auto-unseal after a restart. If empty, a node whose seal key failed its proof
    /// returns `sealedcode`, and an unreachable seal does not affect the status.
    sealunhealthycode: String,
    /// The status code for a node that is not initialized.
    #[schemars(extend("default" = "501"))]
    uninitcode: String,
}

/// `sys/health`: the body is always the same, the status says what the node is.
async fn health(cx: At<'_>, wanted: Codes) -> Result<Answer, Failure> {
    let (node, health) = (&cx.engine.node, cx.engine.node.health());
    let status = node.seal_status();
    let standby = !matches!(node.role(), Role::Leader) || status.sealed || !status.initialized;
    let code = |text: &str, default: u16| match text {
        "" => Ok(default),
        // Below 200 is not an answer but a promise of one.
        text => text
            .parse::<u16>()
            .ok()
            .filter(|code| (200..1000).contains(code))
            .ok_or(Failure::BadParameter),
    };
    // All are read, so that a mistake in any of them shows at once.
    let uninitialized = code(&wanted.uninitcode, 501)?;
    let sealed = code(&wanted.sealedcode, 503)?;
    let damaged = code(&wanted.damagedcode, sealed)?;
    let audit_unhealthy = code(&wanted.auditunhealthycode, sealed)?;
    let standby_code = code(&wanted.standbycode, 429)?;
    let active = code(&wanted.activecode, 200)?;
    let removed = code(&wanted.removedcode, 530)?;
    let cut_off = code(&wanted.haunhealthycode, 474)?;
    let could_not_unseal = match wanted.sealunhealthycode.as_str() {
        "" => None,
        wanted => Some(code(wanted, 200)?),
    };
    let seal_fails = || {
        health
            .unseal_trial()
            .is_some_and(|tried| tried.why.is_some())
    };
    let has_failed_proof = health.has_failed_seal_proof();
    let could_not_unseal = if has_failed_proof {
        could_not_unseal.or(Some(sealed))
    } else {
        could_not_unseal.filter(|_| seal_fails())
    };
    let dr_secondary = code(&wanted.drsecondarycode, 472)?;
    code(&wanted.performancestandbycode, 200)?;
    let dr_mode = node
        .core()
        .map(|core| core.storage().barrier().dr_role().mode);
    let standby_ok = wanted.standbyok.as_deref();
    let standby_ok = standby_ok.is_some_and(|value| boolean(value) != Some(false));
    let is_cut_off = status.initialized && !status.sealed && !health.has_leader();
    let awaits_promotion = !status.sealed && !is_cut_off && health.awaits_promotion().await;
    let is_damaged = health.storage_damage().is_some();
    let is_audit_failing =
        !status.sealed && node.core().is_some_and(|core| core.audit().is_failing());
    let code = match (status.initialized, status.sealed) {
        (false, _) => uninitialized,
        (true, _) if status.removed_from_cluster => removed,
        (true, true) => sealed,
        // Whatever `standbyok` says: the node will be gone in a moment.
        (true, false) if health.is_leaving() => sealed,
        // The same: a load balancer would send it requests that it can only hold and then refuse.
        (true, false) if is_cut_off => cut_off,
        (true, false) if is_damaged => damaged,
        // An orchestrator would stop the next old node, and with it the cluster.
        (true, false) if awaits_promotion => cut_off,
        (true, false) => match could_not_unseal {
            Some(code) => code,
            None if dr_mode == Some(DrMode::Secondary) => dr_secondary,
            // Not on a DR secondary: it gets no clients anyway, and its operators must reach it to learn what blocks a promotion.
            None if is_audit_failing => audit_unhealthy,
            None if standby && !standby_ok => standby_code,
            None => active,
        },
    };
    let replication = if status.initialized && !status.sealed {
        "disabled"
    } else {
        "unknown"
    };
    let dr_mode = match dr_mode {
        Some(DrMode::Primary) if !status.sealed => "primary",
        Some(DrMode::Secondary) if !status.sealed => "secondary",
        Some(_) => replication,
        None => "unknown",
    };
    let mut body = object(&json!({
        "initialized": status.initialized,
        "sealed": status.sealed,
        "standby": standby,
        "performance_standby": false,
        "replication_performance_mode": replication,
        "replication_dr_mode": dr_mode,
        "server_time_utc": node.now_ms() / 1000,
        "version": VERSION,
        "enterprise": false,
        "echo_duration_ms": 0,
        "clock_skew_ms": 0,
        "replication_primary_canary_age_ms": 0,
    }))?;
    if status.removed_from_cluster {
        body.insert("removed_from_cluster".to_owned(), true.into());
    }
    if is_cut_off {
        body.insert("ha_connection_healthy".to_owned(), false.into());
    }
    if is_damaged {
        body.insert("storage_damaged".to_owned(), true.into());
    }
    if has_failed_proof {
        body.insert("seal_proof_failed".to_owned(), true.into());
    }
    if is_audit_failing {
        body.insert("audit_failing".to_owned(), true.into());
    }
    if awaits_promotion {
        body.insert("awaiting_promotion".to_owned(), true.into());
    }
    if let (Some(name), Some(id)) = (status.cluster_name, status.cluster_id) {
        body.insert("cluster_name".to_owned(), name.into());
        body.insert("cluster_id".to_owned(), id.into());
    }
    Ok(Answer {
        data: Some(text(&body)?),
        envelope: Envelope::None,
        status: Some(code),
        ..Answer::default()
    })
}

async fn leader(cx: At<'_>, (): ()) -> Result<Plain<LeaderStatus>, Failure> {
    cx.engine.core()?;
    Ok(Plain(cx.engine.node.health().leader_status()))
}

#[derive(Serialize, JsonSchema)]
struct HaStatus {
    /// The nodes of the cluster.
    nodes: Vec<HaNode>,
}

#[derive(Serialize, JsonSchema)]
struct HaNode {
    /// The host name of the node.
    hostname: String,
    /// The API address of the node.
    api_address: String,
    /// The cluster address of the node.
    cluster_address: String,
    /// Whether the node is the leader.
    active_node: bool,
    /// When the leader last heard from the node, in RFC 3339 format.
    last_echo: Option<String>,
    /// The Strongroom version of the node.
    version: String,
    /// The version that autopilot uses for the node in upgrade migrations.
    upgrade_version: String,
    /// The redundancy zone of the node. Omitted if it has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    redundancy_zone: String,
}

async fn ha_status(cx: At<'_>, (): ()) -> Result<AtTop<HaStatus>, Failure> {
    let (members, _) = cx.engine.node.cluster().members();
    let nodes = members.into_iter().map(|member| HaNode {
        hostname: member.hostname,
        api_address: member.api_addr,
        cluster_address: format!("https://{}", member.cluster_addr),
        active_node: member.leader,
        last_echo: member.last_echo,
        version: member.version,
        upgrade_version: member.upgrade_version,
        redundancy_zone: member.redundancy_zone,
    });
    Ok(AtTop(HaStatus {
        nodes: nodes.collect(),
    }))
}

async fn raft_configuration(cx: At<'_>, (): ()) -> Result<Data<Map<String, Value>>, Failure> {
    let (members, index) = cx.engine.node.cluster().members();
    let servers: Vec<Value> = members
        .iter()
        .map(|member| {
            json!({
                "node_id": member.name,
                "address": member.cluster_addr,
                "leader": member.leader,
                "protocol_version": "3",
                "voter": member.voter,
            })
        })
        .collect();
    let config = json!({ "config": { "servers": servers, "index": index } });
    Ok(Data(object(&config)?))
}

#[derive(Serialize, JsonSchema)]
struct ActiveKey {
    /// The term (version) of the active barrier key, starting at 1.
    term: u32,
    /// When the key was installed, in RFC 3339 format.
    install_time: String,
    /// The number of encryptions performed with the key.
    encryptions: u64,
}

async fn key_status(cx: At<'_>, (): ()) -> Result<Answer, Failure> {
    let barrier = cx.engine.core()?.storage().barrier();
    // It may just have been rotated.
    barrier.catch_up().await?;
    let status = barrier.status();
    Ok(Answer {
        envelope: Envelope::AlsoAtTop,
        warnings: status.warning.into_iter().collect(),
        ..Answer::of(&ActiveKey {
            term: status.term,
            install_time: crate::state::token::time(status.install_time_ms).unwrap_or_default(),
            encryptions: status.encryptions,
        })?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_parameters_are_checked_in_the_real_servers_words() {
        let recovery = "invalid recovery configuration: ";
        for (json, want) in [
            (r#"{"recovery_shares":5,"recovery_threshold":3}"#, ""),
            (
                r#"{"recovery_shares":1,"recovery_threshold":1,"stored_shares":1}"#,
                "",
            ),
            (r#"{"recovery_shares":255,"recovery_threshold":255}"#, ""),
            (
                r#"{"recovery_shares":5,"recovery_threshold":3,"secret_shares":0,"pgp_keys":[]}"#,
                "",
            ),
            (
                r#"{"secret_shares":5,"secret_threshold":3}"#,
                "parameters secret_shares,secret_threshold not applicable to seal type pkcs11",
            ),
            (
                r#"{"recovery_shares":1,"recovery_threshold":1,"pgp_keys":["x"]}"#,
                "parameters pgp_keys not applicable to seal type pkcs11",
            ),
            ("{}", "shares must be at least one"),
            (r#"{"recovery_shares":0}"#, ""),
            (r#"{"recovery_shares":1}"#, "threshold must be at least one"),
            (
                r#"{"recovery_shares":3,"recovery_threshold":1}"#,
                "threshold must be greater than one for multiple shares",
            ),
            (
                r#"{"recovery_shares":3}"#,
                "threshold must be greater than one for multiple shares",
            ),
            (
                r#"{"recovery_shares":1,"recovery_threshold":2}"#,
                "threshold cannot be larger than shares",
            ),
            (
                r#"{"recovery_shares":256,"recovery_threshold":3}"#,
                "shares must be less than 256",
            ),
            (
                r#"{"recovery_shares":2,"recovery_threshold":2,"recovery_pgp_keys":["k"]}"#,
                "the number of PGP keys must equal the number of shares",
            ),
        ] {
            let got = check_init(&serde_json::from_str(json).unwrap(), "pkcs11", false);
            let got = got.err().unwrap_or_default();
            assert_eq!(got.strip_prefix(recovery).unwrap_or(&got), want, "{json}");
        }
    }

    /// Answers of `bao server` without a `seal` stanza.
    #[test]
    fn init_with_unseal_keys_is_checked_in_the_real_servers_words() {
        for (json, want) in [
            (r#"{"secret_shares":5,"secret_threshold":3}"#, ""),
            (
                r#"{"secret_shares":3,"secret_threshold":2,"stored_shares":2}"#,
                "",
            ),
            (
                "{}",
                "invalid seal configuration: shares must be at least one",
            ),
            (
                r#"{"secret_shares":3,"secret_threshold":1}"#,
                "invalid seal configuration: threshold must be greater than one for multiple shares",
            ),
            (
                r#"{"secret_shares":1,"secret_threshold":2}"#,
                "invalid seal configuration: threshold cannot be larger than shares",
            ),
            (
                r#"{"secret_shares":300,"secret_threshold":2}"#,
                "invalid seal configuration: shares must be less than 256",
            ),
            (
                r#"{"secret_shares":3,"secret_threshold":2,"recovery_shares":3,"recovery_threshold":2}"#,
                "parameters recovery_shares,recovery_threshold not applicable to seal type shamir",
            ),
        ] {
            let got = check_init(&serde_json::from_str(json).unwrap(), "shamir", true);
            assert_eq!(got.err().unwrap_or_default(), want, "{json}");
        }
    }
}
