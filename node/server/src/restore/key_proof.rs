//! One node's *proof* that it could decrypt a snapshot after a restart: it opens the seal keys that
//! the snapshot's values are wrapped with, without relying on keys in memory, and decrypts the root
//! key and the keyring.
//!
//! The leader sends the snapshot's seal bundle, and which seal keys its values need. The response
//! names the keys that the node cannot open.
//!
//! Invariants
//! - The keys that the node serves with are not touched, and no request is blocked.
//! - A response contains no decrypted data. Of the snapshot's values, only the root key and the
//!   keyring are decrypted, each bound to its own path, so the call cannot be used to decrypt any
//!   other value.
//!
//! To *open* a seal key is to find it in the HSM and check its canary, or to decrypt it with its
//! key protector. `open_cold` does that as after a restart; `open_warm` may reuse those in memory.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use strongroom_base::errors::format_chain;
use strongroom_config::SealSettings;
use strongroom_raft::is_safeguard_disabled;
use strongroom_seal::{
    config::SealConfig,
    hsm::{Hsm, HsmConfig, HsmError, SealKeyFailure},
    needs::Wrapping,
};
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::{candidate::is_transient, staging::RestoreCoordinator},
    handles::HostHandle,
    keys::{
        bundle::{OpenKeyringError, SealBundle},
        seals::hsm_config,
    },
    net::member_call::MemberCall,
    process::hsm_helper,
};

pub(crate) const CALL: MemberCall<KeyProofRequest, KeyProofResponse> =
    MemberCall::new("restore-proof");
/// How long a proof may take on one node, including the wait for an earlier proof.
pub(crate) const PROOF_TIMEOUT: Duration = Duration::from_secs(60);

const NEEDS_SNAPSHOT_UNSEAL_KEYS: &str = "this node does not have the unseal keys that were valid \
    when the snapshot was taken; provide them with `operator unseal` within an hour, and repeat \
    the request";
const NEEDS_MANUAL_UNSEAL: &str = "it requires unseal keys or break-glass shares that this node \
    has not received for its configuration; restore into an empty node, which asks for them";
const NEEDS_OTHER_SEAL: &str = "restore into an empty node whose seal has that key, or if it is a \
    former seal of this cluster, put its stanza back on every node with `disabled = true`";

/// The handles that a node needs for a proof, whether or not it is in a cluster.
#[derive(Clone)]
pub(crate) struct KeyProver {
    pub(crate) host: Arc<HostHandle>,
    pub(crate) restore_coordinator: Arc<RestoreCoordinator>,
    /// Cancelled when the node is sealed; `None` if it is not unsealed. Only an unsealed node
    /// accepts a snapshot's unseal keys in addition to its own.
    pub(crate) cancelled_on_seal: Option<CancellationToken>,
}

/// The leader's request for a proof.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeyProofRequest {
    /// The JSON of the [`SealBundle`] that would be committed. A string, so that a member can
    /// report one that it cannot read.
    pub(crate) bundle: String,
    /// Each combination of seal keys that one of the snapshot's values is wrapped with. The member
    /// must be able to decrypt each.
    pub(crate) needs: Vec<Wrapping>,
}

/// A member's response to a [`KeyProofRequest`].
#[derive(Serialize, Deserialize)]
pub(crate) struct KeyProofResponse {
    /// Empty if the member can open all keys.
    pub(crate) failures: Vec<KeyProofFailure>,
}

/// A key that a node needs and cannot open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyProofFailure {
    /// Names the key and the cause.
    pub(crate) message: String,
    /// Whether the cause is an outage, so that a retry may succeed.
    pub(crate) is_transient: bool,
}

/// Whether a test has disabled the proof, which leaves only the leader's keyring check. Always
/// `false` without debug assertions.
pub(crate) fn is_disabled() -> bool {
    is_safeguard_disabled("restore-proof")
}

/// Handles the leader's call.
pub(crate) async fn respond(prover: &KeyProver, request: KeyProofRequest) -> KeyProofResponse {
    let failures = match SealBundle::parse(request.bundle.as_bytes()) {
        Ok(bundle) => prove(prover, &bundle, &request.needs).await.err(),
        Err(error) => Some(vec![KeyProofFailure {
            message: format!("the snapshot's seal data: {}", format_chain(&error)),
            is_transient: false,
        }]),
    };
    KeyProofResponse {
        failures: failures.unwrap_or_default(),
    }
}

/// Opens `bundle` and the keys of `wrappings` as after a restart. Returns a handle that uses the
/// snapshot's seal keys.
pub(crate) async fn prove(
    prover: &KeyProver,
    bundle: &SealBundle,
    wrappings: &[Wrapping],
) -> Result<Hsm, Vec<KeyProofFailure>> {
    let proof = async {
        let _guard = prover.restore_coordinator.proof_lock.lock().await;
        let hsm = open_as_after_restart(prover, &bundle.config, wrappings).await?;
        match bundle.verify_decrypts(&hsm).await {
            Ok(()) => Ok(hsm),
            Err(error) => Err(vec![keyring_failure(&error)]),
        }
    };
    let proof = tokio::time::timeout(PROOF_TIMEOUT, Box::pin(proof)).await;
    proof.unwrap_or_else(|_| Err(vec![keyring_failure(&HsmError::Timeout.into())]))
}

/// Like [`prove`], but without decrypting a keyring.
pub(crate) async fn open_keys(
    prover: &KeyProver,
    config: &SealConfig,
    wrappings: &[Wrapping],
) -> Result<Hsm, Vec<KeyProofFailure>> {
    let opened = async {
        let _guard = prover.restore_coordinator.proof_lock.lock().await;
        open_as_after_restart(prover, config, wrappings).await
    };
    let opened = tokio::time::timeout(PROOF_TIMEOUT, Box::pin(opened)).await;
    opened.unwrap_or_else(|_| Err(vec![keyring_failure(&HsmError::Timeout.into())]))
}

/// Opens the seal keys of `wrappings` without using keys in memory. If unseal keys are missing, the
/// node may start accepting them.
async fn open_as_after_restart(
    prover: &KeyProver,
    config: &SealConfig,
    wrappings: &[Wrapping],
) -> Result<Hsm, Vec<KeyProofFailure>> {
    if is_disabled() {
        let opened = prover.host.hsm.open_warm(config).await;
        return opened.map_err(|error| vec![keyring_failure(&error.into())]);
    }

    let reconnect = |name: &str| isolated_hsm_config(&prover.host, name);
    let failures = match prover
        .host
        .hsm
        .open_cold(config, wrappings, &reconnect)
        .await
    {
        Ok(hsm) => return Ok(hsm),
        Err(failures) => failures,
    };

    let is_locked = |failure: &SealKeyFailure| failure.error == HsmError::Locked;
    let accepts_unseal_keys = prover.host.config.seal.needs_unseal_keys()
        && prover
            .cancelled_on_seal
            .as_ref()
            .is_some_and(|cancelled_on_seal| !cancelled_on_seal.is_cancelled())
        && prover.host.hsm.awaits_break_glass(config).is_none();
    if accepts_unseal_keys && failures.iter().any(is_locked) {
        prover
            .restore_coordinator
            .snapshot_unseal_keys
            .start_collecting(config);
    }

    let is_missing = |failure: &SealKeyFailure| {
        matches!(
            failure.error,
            HsmError::Misconfigured { .. }
                | HsmError::KeyMissing { .. }
                | HsmError::KeyForeign { .. }
        )
    };
    let describe = |failure: &SealKeyFailure| KeyProofFailure {
        message: match (is_locked(failure), accepts_unseal_keys) {
            (true, true) => format!("{}: {NEEDS_SNAPSHOT_UNSEAL_KEYS}", failure.key_name()),
            (true, false) => format!("{}: {NEEDS_MANUAL_UNSEAL}", failure.key_name()),
            (false, _) if is_missing(failure) => {
                format!(
                    "{}: {}; {NEEDS_OTHER_SEAL}",
                    failure.key_name(),
                    failure.error
                )
            }
            (false, _) => format!("{}: {}", failure.key_name(), failure.error),
        },
        is_transient: !is_locked(failure) && is_transient(&failure.error),
    };
    Err(failures.iter().map(describe).collect())
}

/// The configuration of the HSM with this seal name, for a short-lived helper process.
fn isolated_hsm_config(host: &HostHandle, name: &str) -> Option<HsmConfig> {
    let seals = host.seals.borrow();
    let SealSettings::Pkcs11(seal) = &seals.iter_named().find(|named| named.name == name)?.seal
    else {
        return None;
    };
    let mut hsm = hsm_config(seal, &host.config);
    hsm.max_parallel = 1;
    hsm.gives_entropy = false;
    hsm.helper.get_or_insert_with(|| {
        hsm_helper::command(&host.config, hsm_helper::DEFAULT_MAX_MEMORY_BYTES)
    });
    Some(hsm)
}

fn keyring_failure(error: &OpenKeyringError) -> KeyProofFailure {
    KeyProofFailure {
        message: format!("the snapshot's keyring: {}", format_chain(error)),
        is_transient: matches!(error, OpenKeyringError::Hsm(error) if is_transient(error)),
    }
}
