//! Initialization: turns an empty data directory into a single-node cluster with its keys.
//!
//! Steps, each of which is safe to interrupt: (1) the identity is written to disk, (2) Raft is
//! bootstrapped as a single voter without a network, (3) the *intent*, a record of which HSM key
//! will be used, is committed, (4) that key is generated, or found if it exists, and tested by
//! encrypting and decrypting the canary, (5) *one* command commits the seal configuration, the
//! wrapped keys and the initial data (mounts, root token, cluster name) together.
//!
//! Invariants
//! - Before step 5 the node is not initialized, and a later init continues from the recorded
//!   intent, so no second HSM key is generated. An init that fails before step 5 removes the keys
//!   that it has generated, unless another node has adopted them, or its client has disconnected:
//!   that operator may be about to initialize another node with them.
//! - Step 5 is skipped if the client no longer waits for the response, because the recovery shares
//!   and the root token are returned only once.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::{clock, errors::format_chain};
use strongroom_config::ServerConfig;
use strongroom_core::{
    InitialShares,
    ports::{
        InitError, InitRequest, InitResult, RECOVERY_KEY_LEN, ShamirConfig, SnapshotError,
        StoredBatch,
    },
};
use strongroom_kit::feature::{Feature, MAX_LEVEL, MIN_LEVEL};
use strongroom_raft::{Command, KeyPrecondition, Op, Raft, RaftIdentity, RaftOptions, Stores};
use strongroom_seal::{
    barrier::{Barrier, core_key},
    config::{EstablishedKey, SealConfig, ShareConfig},
    hsm::{Hsm, KeyAttempt, KeyPolicy, shared_key},
    keyring::{Keyring, RootKey},
    secret::SecretBytes,
    shares,
    wrap::SealWrapper,
};
use zeroize::Zeroizing;

use super::{candidate::RestoreCandidate, open_stores, staging};
use crate::{
    keys::{
        adapters::{self, BarrierPort, SealWrapPort},
        bundle::{self, SealBundle},
    },
    net::cluster_tls,
    process::options::raft_options,
};

/// How long one step of an init may take in Raft; a single node needs milliseconds.
const RAFT_STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an init waits for the HSM's entropy.
const ENTROPY_TIMEOUT: Duration = Duration::from_secs(10);
/// The Raft ID of a cluster's first node.
pub(super) const FIRST_RAFT_ID: u64 = 1;

/// The validated parameters of an init request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InitParameters<'a> {
    shares: u8,
    threshold: u8,
    /// The shares and threshold of the break-glass key, if one was requested.
    break_glass: Option<ShareConfig>,
    feature_level: u32,
    /// The names of the shares' holders: one for each share, or none.
    pub(crate) key_holders: &'a [String],
    /// Whether the caller may still discard the cluster, and so decides about a generated seal key.
    pub(crate) is_provisional: bool,
}

/// Validates what depends on the type of seal: the shares and threshold of the recovery key or,
/// with `is_manual_unseal`, of the unseal key.
pub(crate) fn validate_request(
    request: &InitRequest,
    is_manual_unseal: bool,
) -> Result<InitParameters<'static>, InitError> {
    let bad_request = |reason: &str| InitError::BadRequest(reason.to_owned());
    let (shares, threshold) = if is_manual_unseal {
        (request.secret_shares, request.secret_threshold)
    } else {
        (request.recovery_shares, request.recovery_threshold)
    };
    let shares = shares.unwrap_or(0);
    let threshold = threshold.unwrap_or(0);
    let (Ok(shares), Ok(threshold)) = (u8::try_from(shares), u8::try_from(threshold)) else {
        return Err(bad_request(
            "recovery_shares and recovery_threshold must be at most 255",
        ));
    };

    let break_glass = request.break_glass().map_err(InitError::BadRequest)?;
    let break_glass =
        break_glass.map(|ShamirConfig { shares, threshold }| ShareConfig { shares, threshold });
    let feature_level = request.feature_level.unwrap_or(MAX_LEVEL);
    if !(MIN_LEVEL..=MAX_LEVEL).contains(&feature_level) {
        return Err(InitError::BadRequest(format!(
            "feature_level must be {MIN_LEVEL} to {MAX_LEVEL}"
        )));
    }

    let params = InitParameters {
        shares,
        threshold,
        break_glass,
        feature_level,
        key_holders: &[],
        is_provisional: false,
    };
    match (shares, threshold) {
        // Zero shares were requested explicitly, not omitted. They can be generated later.
        (0, 0) if request.recovery_shares.is_some() => Ok(params),
        (0, _) => Err(bad_request("recovery_shares must be at least 1")),
        (_, 0) => Err(bad_request("recovery_threshold must be at least 1")),
        _ if threshold > shares => Err(bad_request(
            "recovery_threshold must not be greater than recovery_shares",
        )),
        (_, 1) if shares > 1 => Err(bad_request(
            "recovery_threshold must be greater than one for multiple recovery shares",
        )),
        _ => Ok(params),
    }
}

/// With entropy augmentation, waits for the HSM's entropy. Every key of a new cluster needs it, and
/// the first key is generated before any other call to the HSM.
pub(crate) async fn await_entropy(config: &ServerConfig, hsm: &Hsm) -> Result<(), InitError> {
    if !config.augments_entropy {
        return Ok(());
    }
    let seeded = tokio::time::timeout(ENTROPY_TIMEOUT, strongroom_seal::entropy::seeded()).await;
    seeded.map_err(|_| {
        InitError::Hsm(format!(
            "the HSM has not provided entropy yet: {}",
            hsm.health()
        ))
    })
}

/// A single-node Raft without a network, in which an init or a restore creates a cluster.
pub struct BootstrapNode {
    raft: Raft,
    pub identity: RaftIdentity,
}

/// Opens or creates the single-node Raft that an init works in (steps 1 and 2). It has no network.
pub async fn bootstrap(config: &ServerConfig, dir: &Path) -> Result<BootstrapNode, InitError> {
    let failed = |error: &dyn std::error::Error| InitError::Failed(format_chain(error));
    let identity = match RaftIdentity::load(dir).map_err(|e| failed(&e))? {
        Some(identity) => identity,
        None => {
            // Remove the remains of an interrupted join.
            if !strongroom_raft::remove_unused_log(dir).map_err(|e| failed(&e))? {
                return Err(InitError::Failed(
                    "the data directory contains data but no node.json; restore that file, or \
                     start with an empty directory"
                        .to_owned(),
                ));
            }
            SealBundle::remove(dir).map_err(|e| failed(&e))?;

            let mut cluster_id = [0; 16];
            getrandom::fill(&mut cluster_id).map_err(|e| failed(&e))?;
            let identity = RaftIdentity {
                cluster_id,
                raft_id: FIRST_RAFT_ID,
                name: config.storage.node_id.clone(),
            };
            identity.save(dir).map_err(|e| failed(&e))?;
            strongroom_raft::fail_point("init-identity-saved");
            identity
        }
    };

    let stores = open_stores(dir, &identity).await.map_err(|e| failed(&e))?;
    start_single_node(config, identity, stores).await
}

/// Starts Raft on `stores` without a network and waits until it leads and has applied its whole
/// log.
pub(crate) async fn start_single_node(
    config: &ServerConfig,
    identity: RaftIdentity,
    stores: Stores,
) -> Result<BootstrapNode, InitError> {
    let failed = |error: &dyn std::error::Error| InitError::Failed(format_chain(error));
    let options: RaftOptions = raft_options(config, identity.clone());
    let raft = Raft::start(stores, options, None)
        .await
        .map_err(|e| failed(&e))?;
    let node = BootstrapNode { raft, identity };
    if let Err(error) = node.become_leader().await {
        node.raft.shutdown().await;
        return Err(error);
    }
    Ok(node)
}

impl BootstrapNode {
    async fn become_leader(&self) -> Result<(), InitError> {
        let failed = |error: &dyn std::error::Error| InitError::Failed(format_chain(error));
        if self.raft.is_pristine() {
            self.raft.initialize().await.map_err(|e| failed(&e))?;
        }
        let deadline = Instant::now() + RAFT_STEP_TIMEOUT;
        let mut changes = self.raft.watch();
        while !self.raft.status().is_ready_leader {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Err(InitError::Failed(
                    "this node did not become the leader of its own cluster".to_owned(),
                ));
            }
            let poll_interval = remaining.min(Duration::from_millis(100));
            // After a timeout, the loop polls the status again.
            let _ = tokio::time::timeout(poll_interval, changes.changed()).await;
        }
        Ok(())
    }

    /// Returns the seal bundle in the state. It exists after step 5, even if that init was
    /// interrupted afterwards.
    pub(crate) fn committed_bundle(&self) -> Result<Option<SealBundle>, bundle::BundleError> {
        SealBundle::from_state(&self.raft.state())
    }

    /// Stops Raft and closes the stores.
    pub async fn close(self) {
        self.raft.shutdown().await;
    }

    /// Replaces steps 3 to 5: takes the keys and data from a snapshot, and generates a CA for this
    /// new cluster. `id` identifies the restore in the log.
    pub async fn restore(
        &self,
        hsm: &Hsm,
        candidate: &RestoreCandidate,
        id: [u8; 16],
    ) -> Result<SealBundle, SnapshotError> {
        let failed =
            |reason: String| SnapshotError::Unavailable(format!("nothing was restored: {reason}"));
        match self.committed_bundle() {
            Ok(None) => {}
            Ok(Some(_)) => return Err(failed("the node is already initialized".to_owned())),
            Err(error) => return Err(failed(format_chain(&error))),
        }

        let ca = cluster_tls::generate_ca(&self.identity.cluster_id)
            .map_err(|error| failed(format_chain(&error)))?;
        // Only the CA of this keyring is used.
        let new_keyring = Keyring::generate(clock::now_ms(), &ca.certificate, &ca.key)
            .map_err(|error| failed(format_chain(&error)))?;
        let keyring = candidate.wrap_keyring(hsm, &new_keyring).await?;
        staging::stage_and_commit(&self.raft, id, candidate, &keyring).await?;

        match self.committed_bundle() {
            Ok(Some(bundle)) => Ok(bundle),
            Ok(None) => Err(failed("the seal data is missing from storage".to_owned())),
            Err(error) => Err(failed(format_chain(&error))),
        }
    }

    /// Runs steps 3 to 5. `root_token` is a fixed value for the root token; without it, one is
    /// generated. Nothing is initialized unless `is_client_waiting` returns `true` just before the
    /// commit. Also returns the attempt that established the seal key.
    pub(crate) async fn initialize(
        &self,
        hsm: &Hsm,
        params: InitParameters<'_>,
        strict_seals: Vec<String>,
        root_token: Option<Zeroizing<String>>,
        is_client_waiting: impl Fn() -> bool,
    ) -> Result<(InitResult, KeyAttempt, SealBundle), InitError> {
        let recovery_key = SecretBytes::random(RECOVERY_KEY_LEN)
            .map_err(|error| InitError::Failed(format_chain(&error)))?;
        hsm.set_unseal_key(&recovery_key);
        let policy = KeyPolicy::new(params.feature_level, strict_seals);
        let attempt = self.establish_seal_key(hsm, &policy).await?;
        let mut established = attempt.outcome.clone().map_err(hsm_error)?;
        established.key.created_ms = Some(clock::now_ms());

        let prepared = self.prepare_cluster(hsm, params, &established, &recovery_key, root_token);
        let prepared = Box::pin(prepared).await;
        if prepared.is_ok() && !params.is_provisional {
            hsm.keep_first_key(&attempt).await;
        }
        if !is_client_waiting() {
            return Err(InitError::Failed(
                "the client disconnected before the keys were stored; nothing was initialized"
                    .to_owned(),
            ));
        }
        let (batch, result) = match prepared {
            Ok(prepared) => prepared,
            Err(mut error) => {
                let warnings = hsm.discard_first_key(&attempt).await;
                if let InitError::Hsm(reason) = &mut error {
                    reason.extend(warnings.iter().flat_map(|warning| ["; ", warning.as_str()]));
                }
                return Err(error);
            }
        };
        self.commit(adapters::to_command(batch)).await?;

        let bundle = self
            .committed_bundle()
            .map_err(|error| InitError::Failed(format_chain(&error)))?
            .ok_or_else(|| InitError::Failed("the seal data is missing from storage".to_owned()))?;
        Ok((result, attempt, bundle))
    }

    /// Opens the seal key, and returns the writes of step 5 and the secrets for the client.
    async fn prepare_cluster(
        &self,
        hsm: &Hsm,
        params: InitParameters<'_>,
        established: &EstablishedKey,
        recovery_key: &SecretBytes,
        root_token: Option<Zeroizing<String>>,
    ) -> Result<(StoredBatch, InitResult), InitError> {
        let seal_config = SealConfig::new(
            ShareConfig {
                shares: params.shares,
                threshold: params.threshold,
            },
            vec![established.key.clone()],
        )
        .at_level(params.feature_level)
        .with_capabilities(established);
        hsm.open(&seal_config).await.map_err(hsm_error)?;
        let (seal_config, break_glass_keys) = match params.break_glass {
            Some(sharing) => add_break_glass(hsm, &seal_config, sharing).await?,
            None => (seal_config, Vec::new()),
        };

        let new_keys = InitialKeys::generate(self.identity.cluster_id, hsm, recovery_key).await?;
        let recovery_keys = match params.shares {
            0 => Vec::new(),
            _ => shares::split(recovery_key, params.shares, params.threshold)
                .map_err(|error| InitError::Failed(format_chain(&error)))?,
        };
        let enrolls = params.shares > 0 && params.feature_level >= Feature::KeyHolders.level();
        let shares = enrolls.then(|| InitialShares {
            key_digest: shared_key::digest(recovery_key),
            shares: &recovery_keys,
            key_holders: params.key_holders,
        });
        let (mut batch, root_token) = self
            .initial_entries(hsm, new_keys.keyring, root_token, shares)
            .await?;

        let config_json = seal_config
            .to_json()
            .map_err(|error| InitError::Failed(format_chain(&error)))?;
        batch.checks.push((
            core_key(SEAL_CONFIG),
            strongroom_core::ports::Precondition::Absent,
        ));
        for (name, value) in [
            (SEAL_CONFIG, config_json),
            (bundle::ROOT_KEY, new_keys.wrapped_root_key),
            (bundle::RECOVERY_KEY, new_keys.wrapped_recovery_key),
            (bundle::KEYRING, new_keys.wrapped_keyring),
        ] {
            batch.puts.push((core_key(name), Bytes::from(value)));
        }
        batch.deletes.push(core_key(bundle::SEAL_INTENT));

        let result = InitResult {
            recovery_keys,
            break_glass_keys,
            root_token,
        };
        Ok((batch, result))
    }

    /// Steps 3 and 4: records which HSM key will be used, then makes sure that it exists and works.
    async fn establish_seal_key(
        &self,
        hsm: &Hsm,
        policy: &KeyPolicy,
    ) -> Result<KeyAttempt, InitError> {
        let failed = |error: &dyn std::error::Error| InitError::Failed(format_chain(error));
        let key = core_key(bundle::SEAL_INTENT);
        let recorded = self.raft.state().get(&key).map_err(|e| failed(&e))?;
        let intent = match recorded {
            Some((_, json)) => serde_json::from_slice(&json).map_err(|e| failed(&e))?,
            None => {
                let intent = hsm.plan_key().await.map_err(hsm_error)?;
                let json = serde_json::to_vec(&intent).map_err(|e| failed(&e))?;
                let mut request_id = [0; 16];
                getrandom::fill(&mut request_id).map_err(|e| failed(&e))?;
                self.commit(Command {
                    request_id,
                    ops: vec![
                        Op::Check {
                            key: key.clone().into(),
                            expect: KeyPrecondition::Absent,
                        },
                        Op::Put {
                            key: key.into(),
                            value: json.into(),
                        },
                    ],
                    ..Command::default()
                })
                .await?;
                intent
            }
        };

        Ok(hsm.establish(&intent, policy).await)
    }

    /// Returns the initial data (mounts, root token, cluster name, key holders), encrypted under
    /// the new keyring, and the root token.
    async fn initial_entries(
        &self,
        hsm: &Hsm,
        keyring: Keyring,
        root_token: Option<Zeroizing<String>>,
        shares: Option<InitialShares<'_>>,
    ) -> Result<(StoredBatch, Zeroizing<String>), InitError> {
        let failed = |error: &dyn std::error::Error| InitError::Failed(format_chain(error));
        let barrier = BarrierPort::new(Barrier::new(keyring), std::sync::Arc::default());
        let wrap = SealWrapPort::new(std::sync::Arc::new(SealWrapper::new(hsm.clone())));
        let root_token = root_token.as_ref().map(|token| token.as_str());
        let now_ms = clock::now_ms();
        let writes = strongroom_core::initial_writes(&barrier, &wrap, now_ms, root_token).await;
        let (mut batch, root_token) = writes.map_err(|e| failed(&e))?;
        if let Some(shares) = shares {
            let enrolled = shares.enroll(&barrier, &wrap, now_ms, &mut batch).await;
            enrolled.map_err(|e| failed(&e))?;
        }
        Ok((batch, root_token))
    }

    async fn commit(&self, command: Command) -> Result<(), InitError> {
        let applied = self
            .raft
            .propose(command, Instant::now() + RAFT_STEP_TIMEOUT)
            .await
            .map_err(|error| InitError::Failed(format_chain(&error)))?;
        if applied.is_applied() {
            Ok(())
        } else {
            Err(InitError::AlreadyInitialized)
        }
    }
}

/// Adds a break-glass key to `config`, and opens the HSM with the result. Returns the new
/// configuration and the key's shares, because the key itself is not stored.
async fn add_break_glass(
    hsm: &Hsm,
    config: &SealConfig,
    sharing: ShareConfig,
) -> Result<(SealConfig, Vec<Zeroizing<Vec<u8>>>), InitError> {
    let failed = |error: &dyn std::error::Error| InitError::Failed(format_chain(error));
    let key = SecretBytes::random(RECOVERY_KEY_LEN).map_err(|e| failed(&e))?;
    let shares = shares::split(&key, sharing.shares, sharing.threshold).map_err(|e| failed(&e))?;
    let config = hsm
        .with_break_glass(config, &key, sharing)
        .await
        .map_err(hsm_error)?;
    if hsm.awaits_break_glass(&config).is_some() {
        let reason = "break_glass is only for a cluster whose seal is lost: remove it from the \
                      configuration";
        return Err(InitError::BadRequest(reason.to_owned()));
    }
    hsm.open(&config).await.map_err(hsm_error)?;
    Ok((config, shares))
}

/// The key hierarchy of a new cluster, wrapped for storage.
struct InitialKeys {
    keyring: Keyring,
    wrapped_root_key: Vec<u8>,
    wrapped_recovery_key: Vec<u8>,
    wrapped_keyring: Vec<u8>,
}

impl InitialKeys {
    async fn generate(
        cluster_id: [u8; 16],
        hsm: &Hsm,
        recovery_key: &[u8],
    ) -> Result<Self, InitError> {
        let failed = |error: &dyn std::error::Error| InitError::Failed(format_chain(error));
        let ca = cluster_tls::generate_ca(&cluster_id).map_err(|e| failed(&e))?;
        let root_key = RootKey::generate().map_err(|e| failed(&e))?;
        let keyring =
            Keyring::generate(clock::now_ms(), &ca.certificate, &ca.key).map_err(|e| failed(&e))?;
        #[expect(clippy::disallowed_methods, reason = "stores the first keyring")]
        let encrypted = keyring.encrypt(&root_key).map_err(|e| failed(&e))?;

        #[expect(clippy::disallowed_methods, reason = "wraps a new cluster's keys")]
        let wrap = |path, plaintext| hsm.wrap_core(path, plaintext);
        let wrapped_root_key = wrap(bundle::ROOT_KEY, root_key.as_ref())
            .await
            .map_err(hsm_error)?;
        let wrapped_recovery_key = wrap(bundle::RECOVERY_KEY, recovery_key)
            .await
            .map_err(hsm_error)?;
        let wrapped_keyring = wrap(bundle::KEYRING, &encrypted).await.map_err(hsm_error)?;
        Ok(Self {
            keyring,
            wrapped_root_key,
            wrapped_recovery_key,
            wrapped_keyring,
        })
    }
}

fn hsm_error(error: strongroom_seal::hsm::HsmError) -> InitError {
    InitError::Hsm(format_chain(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_the_number_of_recovery_shares() {
        let request = |shares, threshold| InitRequest {
            recovery_shares: shares,
            recovery_threshold: threshold,
            ..InitRequest::default()
        };
        for (shares, threshold, ok) in [
            (Some(1), Some(1), true),
            (Some(5), Some(3), true),
            (Some(255), Some(255), true),
            (None, None, false),
            (Some(0), Some(0), true),
            (Some(0), None, true),
            (Some(0), Some(1), false),
            (Some(3), None, false),
            (Some(3), Some(4), false),
            (Some(3), Some(1), false),
            (Some(256), Some(3), false),
        ] {
            assert_eq!(
                validate_request(&request(shares, threshold), false).is_ok(),
                ok,
                "{shares:?} {threshold:?}"
            );
        }
    }
}
