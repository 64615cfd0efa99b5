//! The endpoints that unseal a node, and that report the status of its seal and of the barrier key.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Endpoint, Envelope, Failure, Placement, PlainJson, Response, Secret, read, write,
};
use strongroom_responses::{
    keys::KeyStatusResponse,
    seal::{SealBackendHealth, SealBackendStatusResponse},
};
use zeroize::Zeroizing;

use super::shares::decode_share;
use crate::{
    message::VERSION,
    ports::{Conditions, SealStatus, UnsealStep},
    state::{rewrap, token::format_timestamp},
    sys::{Sys, SysContext},
};

const DISABLED_SEAL_WARNING: &str = "keep the disabled seal: values or nodes may need it until \
    sys/sealwrap/rewrap reports fully_wrapped";

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Placement::ThisNode;
    vec![
        read ("seal-status",         read_seal_status,    "Returns the seal status of this node").unauthenticated().runs_on(ThisNode),
        read ("seal-backend-status", read_backend_status, "Returns the health of each seal, and whether this node could auto-unseal after a restart").unauthenticated().runs_on(ThisNode),
        write("unseal",              unseal,              "Submits an unseal key share to this node").unauthenticated().runs_on(ThisNode),
        read ("key-status",          read_key_status,     "Returns the term, installation time and encryption count of the active barrier key"),
    ]
}

/// The seal status of a node.
#[derive(Serialize, JsonSchema)]
struct SealStatusResponse {
    #[serde(flatten)]
    status: SealStatus,
    /// The warnings, each with its type and severity. Omitted if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    conditions: Option<Conditions>,
}

async fn read_seal_status(
    cx: SysContext<'_>,
    (): (),
) -> Result<PlainJson<SealStatusResponse>, Failure> {
    let conditions = cx.engine.node.health().conditions();
    let conditions = conditions.filter(|conditions| conditions.severity().is_some());
    Ok(PlainJson(SealStatusResponse {
        status: seal_status_response(cx).await.0,
        conditions: conditions.map(Conditions::without_details),
    }))
}

/// The seal status, with the compatible Vault version by which clients enable features.
async fn seal_status_response(cx: SysContext<'_>) -> PlainJson<SealStatus> {
    let node = &cx.engine.node;
    let mut status = node.seal_status();
    VERSION.clone_into(&mut status.version);
    // Vault's procedure removes the old seal as soon as `migration` is false.
    if !status.sealed && !status.migration && node.key_management().needs_disabled_seal().await {
        status.migration = true;
        status.warnings.push(DISABLED_SEAL_WARNING.to_owned());
    }
    PlainJson(status)
}

async fn read_backend_status(
    cx: SysContext<'_>,
    (): (),
) -> Result<PlainJson<SealBackendStatusResponse>, Failure> {
    let node = &cx.engine.node;
    let status = node.seal_status();
    // The last unseal trial, which checks whether this node could auto-unseal. Its `why` is the
    // error, if it could not.
    let trial = node.health().unseal_trial();
    let failed_trial = trial.as_ref().filter(|trial| trial.has_failed());
    let failed_ms = failed_trial.map(|failed_trial| failed_trial.since_ms);

    // A sealed node is already trying to unseal, and its seal status says what prevents that.
    let (could_unseal, mut warnings) = match &trial {
        _ if status.sealed => (Some(false), status.warnings),
        _ if !status.recovery_seal => {
            let reason = "this node must be unsealed manually with unseal key shares";
            (Some(false), vec![reason.to_owned()])
        }
        Some(trial) => (
            Some(!trial.has_failed()),
            trial.why.clone().into_iter().collect(),
        ),
        None => (None, Vec::new()),
    };

    let backend = |name, failed_ms: Option<u64>| SealBackendHealth {
        name,
        healthy: failed_ms.is_none() && !status.sealed,
        configured: true,
        disabled: false,
        unhealthy_since: failed_ms.and_then(format_timestamp),
    };
    let mut backends = Vec::new();
    let mut since_ms = failed_ms;
    for seal in trial.iter().flat_map(|trial| &trial.seals) {
        let failed_ms = seal.why.as_ref().map(|_| seal.since_ms);
        since_ms = since_ms.into_iter().chain(failed_ms).min();
        warnings.extend(
            seal.why
                .iter()
                .map(|reason| format!("seal `{}`: {reason}", seal.name)),
        );
        backends.push(backend(seal.name.clone(), failed_ms));
    }
    if backends.is_empty() {
        backends.push(backend(status.seal_type, failed_ms));
    }

    // A read error yields `false` instead of failing the request, because the rest of the response
    // matters most in that case.
    let fully_wrapped = match node.core() {
        Some(core) => {
            // `behind` lists the nodes that need an older seal key, and `waits_for` is what blocks
            // a seal key rotation. Read the keys before the rewrap status: a seal key that becomes
            // active between the two reads starts another rewrap.
            node.key_management()
                .keys()
                .await
                .is_ok_and(|keys| keys.behind.is_empty() && keys.waits_for.is_none())
                && rewrap::status(core.storage())
                    .await
                    .is_ok_and(|rewrap_status| rewrap_status.is_complete)
        }
        None => false,
    };

    Ok(PlainJson(SealBackendStatusResponse {
        healthy: since_ms.is_none() && !status.sealed,
        unhealthy_since: since_ms.and_then(format_timestamp),
        backends,
        fully_wrapped,
        could_unseal,
        tried: trial.and_then(|trial| format_timestamp(trial.tried_ms)),
        warnings,
    }))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct UnsealRequest {
    /// One unseal key share, in hexadecimal or base64. Required unless `reset` is set.
    key: Secret,
    /// Whether to discard the shares submitted so far.
    reset: bool,
    /// Whether the share is submitted for a seal migration.
    migrate: bool,
}

async fn unseal(
    cx: SysContext<'_>,
    params: UnsealRequest,
) -> Result<PlainJson<SealStatus>, Failure> {
    let node = &cx.engine.node;
    let text = params.key.reveal();
    if text.is_empty() && !params.reset {
        return Err(Failure::bad_request(
            "the request needs a 'key', or reset=true",
        ));
    }

    let step = if params.reset {
        UnsealStep::Reset
    } else {
        let status = node.seal_status();
        if !status.initialized {
            return Err(Failure::bad_request("Vault is not initialized"));
        }
        if !(status.sealed
            || node.lifecycle().lacks_unseal_keys()
            || params.migrate && status.migration)
        {
            return Ok(seal_status_response(cx).await);
        }

        if params.migrate != status.migration {
            let reason = if params.migrate {
                "can't perform a seal migration, no migration seal found"
            } else {
                "migrate option not provided and seal migration is pending"
            };
            // The warnings say what to do instead.
            let messages = [vec![reason.to_owned()], status.warnings].concat();
            return Err(Failure::BadRequest(messages.join("; ")));
        }

        let needs_share = !status.recovery_seal || params.migrate;
        let share = if needs_share {
            // During a restore, an unsealed node may wait for the snapshot's unseal keys, whose
            // threshold can differ from the cluster's (`t`). The length of a share depends only on
            // whether the threshold is 1, so both lengths are accepted.
            let other_threshold = if status.t > 1 { 1 } else { 2 };
            match decode_share(text, status.t as usize) {
                Err(error) if !status.sealed => {
                    decode_share(text, other_threshold).or(Err(error))?
                }
                decoded => decoded?,
            }
        } else {
            Zeroizing::default()
        };
        UnsealStep::Share {
            share,
            migrate: params.migrate,
        }
    };

    node.lifecycle().unseal(step).await?;
    Ok(seal_status_response(cx).await)
}

async fn read_key_status(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    let barrier = cx.engine.core()?.storage().barrier();
    // The key may just have been rotated.
    barrier.catch_up().await?;
    let status = barrier.status();
    Ok(Response {
        envelope: Envelope::AlsoAtTop,
        warnings: status.warning.into_iter().collect(),
        ..Response::from_data(&KeyStatusResponse {
            term: status.term,
            install_time: crate::state::token::format_timestamp(status.install_time_ms)
                .unwrap_or_default(),
            encryptions: status.encryptions,
        })?
    })
}
