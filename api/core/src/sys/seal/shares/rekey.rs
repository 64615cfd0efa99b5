//! `sys/rotate/recovery/…`, `sys/rotate/root/…`, and the older `sys/rekey-recovery-key/…` and
//! `sys/rekey/…`: replaces the key shares or the root key, authorized by the current shares.
//!
//! In: the current shares, the number of new ones, and optionally a PGP key for each. Out: the new
//! shares, returned once.
//!
//! Invariants
//! - One command replaces the old key with the new one, so either the old or the new shares are
//!   valid.
//! - With `require_verification`, that command waits until a threshold of new shares has been
//!   submitted, which proves that operators have received the new shares before the old ones become
//!   invalid.
//! - Until then the new key is only in the leader's memory. A response contains only its shares;
//!   with a threshold of one, the single share is the key itself.
//!
//! `recovery_key_rows` returns the storage writes that replace the key, and `add_up_to` checks that
//! shares combine to a key. The first argument of `vault_equivalents` is the prefix that an added
//! endpoint's path shares with Vault's paths.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Capabilities, Data, Endpoint, Failure, IntoResponse as _, Placement, PlainJson, Response,
    Secret, StoredRecord, TopLevelData, UnsupportedField, cpu_pool::run_background, delete, read,
    write,
};
use zeroize::Zeroizing;

use super::{
    SubmitShareRequest, SysContext, authorize_on_leader, ceremony, require_share_threshold,
    share_threshold, validate_shamir_config,
};
use crate::{
    message::pgp::PgpKey,
    ports::{ShamirConfig, StoreError},
    state::{
        attempts::{AttemptSlot, AttemptSlotState, RekeyParams, ShareCollection, UnverifiedKey},
        key_holders::{self, KeyHolders, Verifier},
    },
    storage::{Batch, Layer, StorageError},
    sys::Sys,
};

/// The path prefixes of these endpoints.
pub(super) const PATH_PREFIXES: &[&str] = &[
    "sys/rotate/recovery/",
    "sys/rotate/root/",
    "sys/rekey-recovery-key/",
    "sys/rekey/",
];
/// How many times a key replacement is tried if it conflicts with a concurrent change of the seal
/// keys or the barrier keys.
const MAX_CONFLICT_ATTEMPTS: usize = 8;

// Submitting a share is not idempotent: if a rejected share were submitted again, it would count as
// the first of a new set of shares.
#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Placement::Leader;
    use strongroom_kit::Operation::{self, Delete, Read, Write};
    let with_equivalent = |(endpoint, equivalent): (Endpoint<Sys>, (Operation, &'static str))| endpoint.vault_equivalents("rotate/", &[equivalent]);
    let rekey_rows = |[init, update, verify]: [&'static str; 3]| {
        let rows = [
            read  (init,   read_status,               "Returns the progress of the current rekey").response_schema::<RekeyStatusResponse>(),
            write (init,   start_rekey,               "Starts a rekey, which replaces the key shares; with auto-unseal, paths without `recovery` replace the root key instead").not_idempotent().response_schema::<RekeyStatusResponse>()
                // Vault's CLI and Go client capitalize this field.
                .field_aliases(&[("Backup", "backup")])
                .unsupported(&[UnsupportedField::ignored("nonce", "the server generates the nonce")]),
            delete(init,   cancel_rekey,              "Cancels the current rekey").response_schema::<()>(),
            write (update, submit_share,              "Submits a current key share; the last required share completes the rekey and returns any new shares").not_idempotent().response_schema::<RekeyStatusResponse>(),
            read  (verify, read_verification,         "Returns the progress of the verification of the new key shares").response_schema::<RekeyVerificationResponse>(),
            write (verify, submit_verification_share, "Submits a new key share for verification; the last required share activates the new shares").not_idempotent().response_schema::<RekeyVerificationResponse>(),
            delete(verify, restart_verification,      "Restarts the verification of the new key shares").not_idempotent().response_schema::<RekeyVerificationResponse>(),
        ];
        rows.map(|endpoint| endpoint.optional_token().runs_on(Leader))
    };
    let backup_rows = |path| [
        read  (path, read_backup,   "Returns the backup of the PGP-encrypted key shares"),
        delete(path, delete_backup, "Deletes the backup of the PGP-encrypted key shares"),
    ];

    let mut rows = Vec::new();
    // OpenBao's paths, and Vault's.
    for (openbao_paths, vault_paths @ [init, update, verify]) in [
        (["rotate/recovery/init", "rotate/recovery/update", "rotate/recovery/verify"], ["rekey-recovery-key/init", "rekey-recovery-key/update", "rekey-recovery-key/verify"]),
        (["rotate/root/init",     "rotate/root/update",     "rotate/root/verify"],     ["rekey/init",              "rekey/update",              "rekey/verify"]),
    ] {
        let equivalents = [(Read, init), (Write, init), (Delete, init), (Write, update), (Read, verify), (Write, verify), (Delete, verify)];
        rows.extend(rekey_rows(openbao_paths).into_iter().zip(equivalents).map(with_equivalent));
        rows.extend(rekey_rows(vault_paths));
    }
    for (openbao_paths, vault_paths) in [("rotate/recovery/backup", "rekey/recovery-key-backup"), ("rotate/root/backup", "rekey/backup")] {
        rows.extend(backup_rows(openbao_paths).into_iter().zip([(Read, vault_paths), (Delete, vault_paths)]).map(with_equivalent));
        rows.extend(backup_rows(vault_paths));
    }
    rows.push(write("rotate/root", rotate_root_key, "Rotates the root key, without requiring key shares").runs_on(Leader).sudo()
        .vault_equivalents("rotate/", &[(Write, "rotate"), (Write, "rekey/init")]));
    rows
}

/// The key that a rekey replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RekeyTarget {
    /// The recovery or unseal key, and its shares.
    Shares,
    /// The key that encrypts the keyring. Operators hold no shares of it: theirs only authorize the
    /// rotation.
    RootKey,
}

struct RekeyContext<'a> {
    target: RekeyTarget,
    attempt_slot: &'a AttemptSlot<RekeyParams>,
    /// The name of the operation in error messages.
    operation_name: &'static str,
}

fn is_recovery_path(path: &str) -> bool {
    path.contains("recovery")
}

fn is_legacy_path(path: &str) -> bool {
    path.starts_with("rekey")
}

/// Determines what the request's path replaces. With auto-unseal (`recovery_seal`), a path with
/// `recovery` replaces the recovery key and any other the root key. With unseal keys, only the
/// paths without `recovery` work, and they replace the unseal key.
fn rekey_context(cx: SysContext<'_>) -> Result<RekeyContext<'_>, Failure> {
    let path = cx.request.path;
    let status = cx.engine.node.seal_status();
    let attempts = cx.engine.core()?.attempts();
    let target = match (is_recovery_path(path), status.recovery_seal) {
        (true, true) | (false, false) => RekeyTarget::Shares,
        (false, true) => RekeyTarget::RootKey,
        (true, false) => return Err(Failure::bad_request("recovery rekeying not supported")),
    };
    Ok(RekeyContext {
        target,
        attempt_slot: match target {
            RekeyTarget::Shares => &attempts.rekey,
            RekeyTarget::RootKey => &attempts.root_key_rotation,
        },
        operation_name: if is_legacy_path(path) {
            "rekey"
        } else {
            "rotation"
        },
    })
}

/// Builds the response: `response` is under `data` on OpenBao's paths, and at the top level on
/// Vault's older ones.
fn rekey_response<T: Serialize + JsonSchema + Send + 'static>(
    cx: SysContext<'_>,
    response: T,
) -> Result<Response, Failure> {
    if is_legacy_path(cx.request.path) {
        PlainJson(response).answer()
    } else {
        Data(response).answer()
    }
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct StartRekeyRequest {
    /// The number of new shares to generate, from 1 to 255.
    secret_shares: u32,
    /// The number of new shares required to reconstruct the key. At least 2 if there is more than
    /// one share.
    secret_threshold: u32,
    /// Base64-encoded PGP public keys, one for each new share. Each share is returned encrypted
    /// with its key.
    pgp_keys: Vec<String>,
    /// The names of the new shares' holders, in the order of the shares.
    key_holders: Vec<String>,
    /// Whether the server stores a backup of the PGP-encrypted shares. Requires `pgp_keys`.
    backup: bool,
    /// Whether the new shares must be verified. The old shares remain valid until a threshold of
    /// new ones has been submitted.
    require_verification: bool,
    /// Ignored. Accepted for compatibility with older clients.
    #[serde(rename = "stored_shares")]
    _stored_shares: u32,
}

/// The status of a rekey, and the new shares once it is complete.
#[derive(Default, Serialize, JsonSchema)]
struct RekeyStatusResponse {
    /// The nonce of the attempt, which must be sent with each share. Empty if no attempt is in
    /// progress.
    nonce: String,
    /// Whether a rekey is in progress.
    started: bool,
    /// The number of new shares required to reconstruct the key.
    t: u32,
    /// The number of new shares.
    n: u32,
    /// The number of shares submitted so far.
    progress: usize,
    /// The number of shares required.
    required: usize,
    /// The fingerprints of the PGP keys that encrypt the new shares. `null` if there are none.
    pgp_fingerprints: Option<Vec<String>>,
    /// The names of the new shares' holders, in the order of the shares. Omitted if there are none,
    /// and for a caller without a token until the new shares are returned.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    key_holders: Vec<String>,
    /// Whether the server stores a backup of the PGP-encrypted shares.
    backup: bool,
    /// Whether the new shares must be verified before they become valid.
    verification_required: bool,
    /// The nonce that must be sent with each new share during verification.
    #[serde(skip_serializing_if = "String::is_empty")]
    verification_nonce: String,
    /// Whether the rekey is complete. Omitted until the last required share is submitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    complete: Option<bool>,
    /// The new shares, in hexadecimal. Returned only once.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<Secret>>,
    /// The new shares, in base64. Returned only once.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys_base64: Option<Vec<Secret>>,
    /// Warnings, such as which nodes still need the old unseal keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl RekeyStatusResponse {
    fn from_state(state: &AttemptSlotState<RekeyParams>, threshold: usize) -> Self {
        let Some(attempt) = &state.attempt else {
            return Self {
                required: threshold,
                ..Self::default()
            };
        };
        let rekey = &attempt.params;
        let nonce = |unverified: &UnverifiedKey| unverified.collected_shares.nonce.clone();
        Self {
            nonce: attempt.collected_shares.nonce.clone(),
            started: true,
            t: rekey.shamir_config.threshold.into(),
            n: rekey.shamir_config.shares.into(),
            progress: attempt.collected_shares.progress(),
            required: threshold,
            pgp_fingerprints: rekey.fingerprints(),
            key_holders: rekey.key_holders.clone(),
            backup: rekey.backup,
            verification_required: rekey.require_verification,
            verification_nonce: rekey
                .unverified_key
                .as_ref()
                .map_or_else(String::new, nonce),
            ..Self::default()
        }
    }
}

impl RekeyParams {
    fn fingerprints(&self) -> Option<Vec<String>> {
        let fingerprints: Vec<_> = self.pgp_keys.iter().map(PgpKey::fingerprint).collect();
        (!fingerprints.is_empty()).then_some(fingerprints)
    }
}

/// The progress of a rekey. Only a caller with a token learns who will hold the new shares.
fn status_response(
    cx: SysContext<'_>,
    state: &AttemptSlotState<RekeyParams>,
    threshold: usize,
    has_token: bool,
) -> Result<Response, Failure> {
    let mut response = RekeyStatusResponse::from_state(state, threshold);
    if !has_token {
        response.key_holders.clear();
    }
    rekey_response(cx, response)
}

async fn read_status(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    let has_token = authorize_on_leader(cx).await?;
    let context = rekey_context(cx)?;
    let threshold = share_threshold(cx).await?;
    let state = context.attempt_slot.0.lock().await;
    status_response(cx, &state, threshold, has_token)
}

/// Parameters for canceling a rekey.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct CancelRekeyRequest {
    /// The nonce of the attempt to cancel. If it is set, an attempt with another nonce is not
    /// canceled.
    nonce: String,
}

async fn cancel_rekey(
    cx: SysContext<'_>,
    CancelRekeyRequest { nonce }: CancelRekeyRequest,
) -> Result<Response, Failure> {
    let has_token = authorize_on_leader(cx).await?;
    let context = rekey_context(cx)?;
    let mut state = context.attempt_slot.0.lock().await;
    state.check_may_modify(has_token, context.operation_name)?;
    let current = state.attempt.as_ref();
    if !nonce.is_empty() && current.is_some_and(|attempt| attempt.collected_shares.nonce != nonce) {
        return Err(Failure::bad_request(
            "invalid request: the nonce is not that of the attempt in progress",
        ));
    }
    Ok(match state.attempt.take() {
        Some(_) => Response::default(),
        None => Response::default().with_header_warning(&format!(
            "no {} was in progress, so nothing was canceled; a completed one cannot be undone",
            context.operation_name
        )),
    })
}

async fn start_rekey(cx: SysContext<'_>, params: StartRekeyRequest) -> Result<Response, Failure> {
    let has_token = authorize_on_leader(cx).await?;
    let context = rekey_context(cx)?;
    let threshold = share_threshold(cx).await?;
    let params = match context.target {
        RekeyTarget::Shares => params.into_shares_rekey(cx).await?,
        RekeyTarget::RootKey => params.into_root_key_rekey()?,
    };

    // A cluster can be initialized without recovery shares (threshold 0). Generating the first ones
    // requires `sudo`, because their holder can generate root tokens.
    let has_sudo = cx
        .request
        .rights
        .is_some_and(|capabilities| capabilities.contains(Capabilities::SUDO));
    // Vault's clients expect no shares in this response, and discard them. So on Vault's path, only
    // a verification can show that anybody has received them.
    let may_go_unseen = is_legacy_path(cx.request.path) && !params.require_verification;
    let issues_first_shares =
        threshold == 0 && context.target == RekeyTarget::Shares && has_sudo && !may_go_unseen;
    if issues_first_shares {
        require_unwrapped_or_verified(cx, &params)?;
    } else {
        require_share_threshold(cx).await?;
    }

    let mut state = context.attempt_slot.0.lock().await;
    state.check_may_begin(has_token, context.operation_name)?;
    state.begin(cx, has_token, params);
    if issues_first_shares {
        // The cluster has no shares yet, so none are required to authorize the rekey.
        return match issue_first_shares(cx, &state).await {
            Ok(issued) => complete_rekey(cx, &mut state, issued, threshold).await,
            Err(error) => {
                state.attempt = None;
                Err(error)
            }
        };
    }
    status_response(cx, &state, threshold, has_token)
}

/// With `VAULT_WRAP_TTL` set, the CLIs of Vault and OpenBao print neither the new shares nor their
/// wrapping token, so nobody would have the key.
fn require_unwrapped_or_verified(cx: SysContext<'_>, params: &RekeyParams) -> Result<(), Failure> {
    if cx.engine.wrap_ttl.is_none() || params.require_verification || params.backup {
        return Ok(());
    }
    Err(Failure::bad_request(
        "new key shares would be lost if the client discards a wrapped response; unset \
         VAULT_WRAP_TTL, or start the rekey with -verify (require_verification)",
    ))
}

async fn issue_first_shares(
    cx: SysContext<'_>,
    state: &AttemptSlotState<RekeyParams>,
) -> Result<IssuedShares, Failure> {
    let attempt = state.attempt.as_ref().ok_or(Failure::Overtaken)?;
    issue_shares(cx, &attempt.collected_shares.nonce, &attempt.params).await
}

impl StartRekeyRequest {
    async fn into_shares_rekey(self, cx: SysContext<'_>) -> Result<RekeyParams, Failure> {
        let invalid_config =
            |reason| Failure::BadRequest(format!("invalid recovery configuration: {reason}"));
        let shamir_config = validate_shamir_config(self.secret_shares, self.secret_threshold)
            .map_err(invalid_config)?;
        if !self.pgp_keys.is_empty() && self.pgp_keys.len() != usize::from(shamir_config.shares) {
            let reason = "the number of PGP keys must equal the number of shares";
            return Err(invalid_config(reason));
        }
        let storage = cx.engine.core()?.storage();
        let (shares, level) = (shamir_config.shares.into(), storage.feature_level());
        let key_holders = key_holders::parse_names(&self.key_holders, shares, level)?;
        let dr_role = storage.barrier().dr_role();
        if !key_holders.is_empty() && dr_role.is_secondary() {
            return Err(Failure::bad_request(
                "a DR secondary cannot record key_holders",
            ));
        }
        if self.backup && dr_role.is_secondary() {
            return Err(Failure::bad_request(
                "a DR secondary cannot store a backup of the new shares",
            ));
        }
        if self.backup && self.pgp_keys.is_empty() {
            return Err(Failure::bad_request(
                "a backup of the new shares needs pgp_keys to encrypt them",
            ));
        }
        Ok(RekeyParams {
            shamir_config,
            pgp_keys: PgpKey::from_texts(&self.pgp_keys, cx.request.now_ms).await?,
            key_holders,
            backup: self.backup,
            require_verification: self.require_verification,
            unverified_key: None,
        })
    }

    /// Ignores the number of shares and the threshold, which older clients send anyway.
    fn into_root_key_rekey(self) -> Result<RekeyParams, Failure> {
        if !self.pgp_keys.is_empty() {
            let reason = "PGP key encryption not supported when using stored keys";
            return Err(Failure::bad_request(reason));
        }
        if !self.key_holders.is_empty() {
            return Err(Failure::bad_request(
                "key_holders does not apply to the root key, which has no shares; to replace the \
                 recovery keys, use -target=recovery",
            ));
        }
        if self.backup {
            let reason = "key backup not supported when using stored keys";
            return Err(Failure::bad_request(reason));
        }
        if self.require_verification {
            return Err(Failure::bad_request(
                "require_verification is not supported here, because the barrier key of an \
                 auto-unsealed cluster has no shares",
            ));
        }
        Ok(RekeyParams {
            shamir_config: ShamirConfig {
                shares: 1,
                threshold: 1,
            },
            pgp_keys: Vec::new(),
            key_holders: Vec::new(),
            backup: false,
            require_verification: false,
            unverified_key: None,
        })
    }
}

/// Accepts a share. With the last required one, executes the rekey.
async fn submit_share(cx: SysContext<'_>, params: SubmitShareRequest) -> Result<Response, Failure> {
    let has_token = authorize_on_leader(cx).await?;
    let context = rekey_context(cx)?;
    let threshold = share_threshold(cx).await?;
    let operation_name = context.operation_name;
    let mut state = context.attempt_slot.0.lock().await;
    state.check_may_modify(has_token, operation_name)?;

    let share = params.decode(threshold)?;
    let attempt = state.attempt_for_nonce(&params.nonce, operation_name)?;
    if let Some(unverified) = &attempt.params.unverified_key {
        return Err(Failure::BadRequest(format!(
            "{operation_name} already finished, and waits for verification with the nonce \"{}\"",
            unverified.collected_shares.nonce
        )));
    }
    if context.target == RekeyTarget::Shares {
        require_unwrapped_or_verified(cx, &attempt.params)?;
    }
    ceremony::screen_share(cx.engine, has_token, &share).await?;
    // `add_share` removes a complete set from the attempt, so the shares are used up even if the
    // caller disconnects.
    let Some(shares) = attempt.collected_shares.add_share(share, threshold) else {
        return status_response(cx, &state, threshold, has_token);
    };

    let nonce = &attempt.collected_shares.nonce;
    let rekey = &attempt.params;
    let issued = execute_rekey(cx, context.target, &shares, nonce, rekey).await;
    let issued = state.record_outcome(cx, shares, issued, operation_name)?;
    complete_rekey(cx, &mut state, issued, threshold).await
}

/// Verifies the shares and replaces the target key. Returns `None` if the shares are wrong.
async fn execute_rekey(
    cx: SysContext<'_>,
    target: RekeyTarget,
    shares: &[Zeroizing<Vec<u8>>],
    nonce: &str,
    rekey: &RekeyParams,
) -> Result<Option<IssuedShares>, Failure> {
    if !ceremony::verify_shares(cx, shares).await? {
        return Ok(None);
    }
    match target {
        RekeyTarget::Shares => issue_shares(cx, nonce, rekey).await.map(Some),
        RekeyTarget::RootKey => {
            rotate_root_key(cx, ()).await?;
            Ok(Some(IssuedShares::default()))
        }
    }
}

/// Responds with the new shares, and ends the attempt unless they have to be verified.
async fn complete_rekey(
    cx: SysContext<'_>,
    state: &mut AttemptSlotState<RekeyParams>,
    IssuedShares { keys, unverified }: IssuedShares,
    threshold: usize,
) -> Result<Response, Failure> {
    if let Some(attempt) = &mut state.attempt {
        attempt.params.unverified_key = unverified;
    }
    let keys = keys.iter();
    let mut response = RekeyStatusResponse {
        complete: Some(true),
        keys: Some(keys.clone().map(|key| hex::encode(key).into()).collect()),
        keys_base64: Some(keys.map(|key| BASE64.encode(key).into()).collect()),
        ..RekeyStatusResponse::from_state(state, threshold)
    };
    if response.verification_nonce.is_empty() {
        state.attempt = None;
        response.warnings = retire_old_shares(cx).await;
    }
    rekey_response(cx, response)
}

/// On a DR secondary, revokes the DR operation tokens that were generated with the old shares.
/// Returns warnings about the nodes and DR secondaries that may still need those shares.
async fn retire_old_shares(cx: SysContext<'_>) -> Vec<String> {
    let mut warnings = old_unseal_key_warnings(cx).await;
    warnings.extend(super::dr_rekey::after_rekey(cx.engine).await);
    warnings
}

/// Warns about nodes that have not yet stored the rekey. A sealed node unseals with the seal bundle
/// on its own disk, which still needs the old unseal keys, so operators must learn of these nodes
/// before they destroy the old keys.
async fn old_unseal_key_warnings(cx: SysContext<'_>) -> Vec<String> {
    let sys = cx.engine;
    let lagging_nodes = sys
        .node
        .shares()
        .nodes_with_old_unseal_keys(sys.deadline)
        .await;
    if lagging_nodes.is_empty() {
        return Vec::new();
    }
    vec![format!(
        "the OLD unseal keys still unseal {}, and the new ones do not: keep both until \
         nodes_behind in sys/sealwrap/rewrap is empty, and remove a node that is permanently lost \
         with `strongroom operator raft remove-peer NAME`",
        lagging_nodes.join(", ")
    )]
}

/// The result of a rekey after its last share.
#[derive(Default)]
struct IssuedShares {
    /// The new shares, PGP-encrypted if the rekey has PGP keys.
    keys: Vec<Zeroizing<Vec<u8>>>,
    /// The new key, if it becomes active only after its shares are verified.
    unverified: Option<UnverifiedKey>,
}

/// Generates a new key and its shares, and activates the key unless the shares have to be verified
/// first.
async fn issue_shares(
    cx: SysContext<'_>,
    nonce: &str,
    rekey: &RekeyParams,
) -> Result<IssuedShares, Failure> {
    let new = cx.engine.node.shares().new_shares(rekey.shamir_config)?;
    let holders = ceremony::new_record(cx, &new, &rekey.key_holders);
    let key = new.key;
    let keys = encrypt_shares_with_pgp(new.shares, &rekey.pgp_keys).await?;
    let backup = rekey
        .backup
        .then(|| RekeyShareBackup::new(nonce, &rekey.pgp_keys, &keys));

    let unverified = if rekey.require_verification {
        if let Some(backup) = &backup {
            let mut batch = Batch::default();
            backup.put(cx, &mut batch)?;
            let sys = cx.engine;
            let storage = sys.core()?.storage();
            storage
                .commit(batch, &sys.request_id.derive_unique(), sys.deadline)
                .await?;
        }
        Some(UnverifiedKey {
            key,
            holders,
            collected_shares: ShareCollection::new(),
        })
    } else {
        activate_key(
            cx,
            &key,
            rekey.shamir_config,
            backup.as_ref(),
            holders.as_ref(),
        )
        .await?;
        None
    };
    Ok(IssuedShares { keys, unverified })
}

/// Encrypts the hex form of each share with its owner's PGP key. Without PGP keys, returns the
/// shares unchanged.
pub(in crate::sys) async fn encrypt_shares_with_pgp(
    shares: Vec<Zeroizing<Vec<u8>>>,
    pgp_keys: &[PgpKey],
) -> Result<Vec<Zeroizing<Vec<u8>>>, Failure> {
    if pgp_keys.is_empty() {
        return Ok(shares);
    }
    let pairs = shares.into_iter().zip(pgp_keys.to_vec());
    let encrypted = pairs.map(|(share, key)| {
        let text = Zeroizing::new(hex::encode(&share));
        key.encrypt(text.as_bytes()).map(Zeroizing::new)
    });
    // `run_background`, unlike `run_on_cpu_pool`, does not fail when the CPU pool is full. That
    // matters to `sys/init`, which calls this after it has initialized the cluster, with the only
    // copies of the shares.
    run_background(move || encrypted.collect()).await?
}

/// Replaces the recovery or unseal key with `key`.
async fn activate_key(
    cx: SysContext<'_>,
    key: &[u8],
    shamir_config: ShamirConfig,
    backup: Option<&RekeyShareBackup>,
    holders: Option<&KeyHolders>,
) -> Result<(), Failure> {
    let sys = cx.engine;
    let core = sys.core()?;
    for _ in 0..MAX_CONFLICT_ATTEMPTS {
        let mut batch = Batch::default();
        batch.append_stored(
            sys.node
                .shares()
                .recovery_key_rows(key, shamir_config)
                .await?,
        );
        if let Some(backup) = backup {
            backup.put(cx, &mut batch)?;
        }
        // The cluster may have become a DR secondary since the shares were issued.
        if let Some(holders) = holders.filter(|_| ceremony::can_record(sys)) {
            holders.put(&mut batch)?;
        }

        // The ID must be unique, because a retry of the request would generate a different key.
        let id = sys.request_id.derive_unique();
        // The record of key holders must not make the command too large.
        match core
            .storage()
            .commit_maintenance(batch, &id, sys.deadline)
            .await
        {
            // The seal keys or the barrier keys have changed, so try again.
            Err(StorageError::Store(StoreError::CheckFailed)) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => {
                tracing::info!(
                    shares = shamir_config.shares,
                    threshold = shamir_config.threshold,
                    "the recovery key was replaced: only its new shares are valid"
                );
                // Other attempts have collected shares of the old key.
                core.attempts().root_token.cancel().await;
                if sys.node.seal_status().recovery_seal {
                    core.attempts().root_key_rotation.cancel().await;
                }
                return Ok(());
            }
        }
    }
    Err(Failure::Overtaken)
}

async fn rotate_root_key(cx: SysContext<'_>, (): ()) -> Result<(), Failure> {
    let sys = cx.engine;
    sys.node
        .shares()
        .rotate_root_key(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed_outside_command();
    Ok(())
}

/// The status of the verification of new shares.
#[derive(Default, Serialize, JsonSchema)]
struct RekeyVerificationResponse {
    /// The nonce that must be sent with each new share during verification.
    nonce: String,
    /// Whether a verification is in progress.
    started: bool,
    /// The number of new shares required to reconstruct the key.
    t: u32,
    /// The number of new shares.
    n: u32,
    /// The number of new shares submitted so far.
    progress: usize,
    /// Whether the verification is complete. Omitted until the last required share is submitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    complete: Option<bool>,
    /// Warnings, such as which nodes still need the old unseal keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl RekeyVerificationResponse {
    fn from_rekey(rekey: &RekeyParams) -> Self {
        let unverified = rekey.unverified_key.as_ref();
        Self {
            nonce: unverified.map_or_else(String::new, |unverified| {
                unverified.collected_shares.nonce.clone()
            }),
            started: unverified.is_some(),
            t: rekey.shamir_config.threshold.into(),
            n: rekey.shamir_config.shares.into(),
            progress: unverified.map_or(0, |unverified| unverified.collected_shares.progress()),
            complete: None,
            warnings: Vec::new(),
        }
    }
}

fn not_started_error(operation_name: &str) -> Failure {
    Failure::BadRequest(format!(
        "no {operation_name} configuration found: none was started, or the leader has changed; \
         the old shares are valid"
    ))
}

async fn read_verification(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    authorize_on_leader(cx).await?;
    let context = rekey_context(cx)?;
    let state = context.attempt_slot.0.lock().await;
    let attempt = state
        .attempt
        .as_ref()
        .ok_or_else(|| not_started_error(context.operation_name))?;
    rekey_response(cx, RekeyVerificationResponse::from_rekey(&attempt.params))
}

async fn restart_verification(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    let has_token = authorize_on_leader(cx).await?;
    let context = rekey_context(cx)?;
    let mut state = context.attempt_slot.0.lock().await;
    state.check_may_modify(has_token, context.operation_name)?;
    let attempt = state
        .attempt
        .as_mut()
        .ok_or_else(|| not_started_error(context.operation_name))?;
    if let Some(unverified) = &mut attempt.params.unverified_key {
        unverified.collected_shares = ShareCollection::new();
        cx.engine.mark_changed_outside_command();
    }
    rekey_response(cx, RekeyVerificationResponse::from_rekey(&attempt.params))
}

/// Accepts a new share for verification. With the last required one, the new key replaces the old
/// one.
async fn submit_verification_share(
    cx: SysContext<'_>,
    params: SubmitShareRequest,
) -> Result<Response, Failure> {
    let has_token = authorize_on_leader(cx).await?;
    let context = rekey_context(cx)?;
    let mut state = context.attempt_slot.0.lock().await;
    state.check_may_modify(has_token, context.operation_name)?;
    let attempt = state
        .attempt
        .as_mut()
        .ok_or_else(|| not_started_error(context.operation_name))?;

    let shamir_config = attempt.params.shamir_config;
    let Some(unverified) = &mut attempt.params.unverified_key else {
        let reason = format!("no {} verification in progress", context.operation_name);
        return Err(Failure::BadRequest(reason));
    };
    if params.nonce != unverified.collected_shares.nonce {
        return Err(Failure::BadRequest(format!(
            "incorrect nonce supplied; nonce for this verify operation is \"{}\"",
            unverified.collected_shares.nonce
        )));
    }

    let threshold = usize::from(shamir_config.threshold);
    let share = params.decode(threshold)?;
    attempt.last_activity_at = std::time::Instant::now();
    if has_token && let Some(holders) = &unverified.holders {
        ceremony::screen_share_with(cx.engine, holders, &share)?;
    }
    let Some(shares) = unverified.collected_shares.add_share(share, threshold) else {
        return rekey_response(cx, RekeyVerificationResponse::from_rekey(&attempt.params));
    };

    if !cx.engine.node.shares().add_up_to(&shares, &unverified.key) {
        unverified.collected_shares = ShareCollection::new();
        cx.engine.mark_changed_outside_command();
        return Err(Failure::BadRequest(format!(
            "{} verification failed: the shares do not reconstruct the new key; \
             at least one is incorrect, and all must be submitted again",
            context.operation_name
        )));
    }

    if let Some(holders) = &mut unverified.holders {
        let presented = Verifier::of_shares(cx.engine.core()?.storage().barrier(), &shares);
        holders.mark_presented(&presented, cx.request.now_ms);
        ceremony::audit_holders(cx.engine, holders, &presented);
    }
    let holders = unverified.holders.as_ref();
    if let Err(error) = activate_key(cx, &unverified.key, shamir_config, None, holders).await {
        unverified.collected_shares.restore_all_but_last(shares);
        return Err(error);
    }

    let mut response = RekeyVerificationResponse {
        complete: Some(true),
        progress: threshold,
        ..RekeyVerificationResponse::from_rekey(&attempt.params)
    };
    state.attempt = None;
    response.warnings = retire_old_shares(cx).await;
    rekey_response(cx, response)
}

/// A backup of PGP-encrypted key shares.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct RekeyShareBackup {
    /// The nonce of the rekey that generated the shares.
    nonce: String,
    /// The encrypted shares in hexadecimal, by PGP key fingerprint.
    keys: BTreeMap<String, Vec<String>>,
    /// The encrypted shares in base64, by PGP key fingerprint.
    keys_base64: BTreeMap<String, Vec<String>>,
}

impl StoredRecord for RekeyShareBackup {
    const FOLDER: &str = "rekey-backup";
}

impl RekeyShareBackup {
    fn new(nonce: &str, pgp_keys: &[PgpKey], encrypted: &[Zeroizing<Vec<u8>>]) -> Self {
        let mut backup = Self {
            nonce: nonce.to_owned(),
            keys: BTreeMap::new(),
            keys_base64: BTreeMap::new(),
        };
        // One PGP key may have several shares.
        for (key, share) in pgp_keys.iter().zip(encrypted) {
            let fingerprint = key.fingerprint();
            let shares = backup.keys.entry(fingerprint.clone()).or_default();
            shares.push(hex::encode(share));
            let shares = backup.keys_base64.entry(fingerprint).or_default();
            shares.push(BASE64.encode(share));
        }
        backup
    }

    fn storage_name(path: &str) -> &'static str {
        if is_recovery_path(path) {
            "recovery"
        } else {
            "unseal"
        }
    }

    fn put(&self, cx: SysContext<'_>, batch: &mut Batch) -> Result<(), Failure> {
        let json = serde_json::to_vec(self)
            .map_err(|_| Failure::bad_request("failed to encode the key share backup as JSON"))?;
        let path = format!(
            "sys/{}/{}",
            Self::FOLDER,
            Self::storage_name(cx.request.path)
        );
        batch.put(path, json, Layer::Barrier);
        Ok(())
    }
}

async fn read_backup(
    cx: SysContext<'_>,
    (): (),
) -> Result<TopLevelData<RekeyShareBackup>, Failure> {
    let stored: Option<RekeyShareBackup> = cx
        .store
        .get(RekeyShareBackup::storage_name(cx.request.path))
        .await?;
    stored
        .map(TopLevelData)
        .ok_or_else(|| Failure::bad_request("no backed-up keys found"))
}

async fn delete_backup(cx: SysContext<'_>, (): ()) -> Result<(), Failure> {
    cx.store
        .remove::<RekeyShareBackup>(RekeyShareBackup::storage_name(cx.request.path));
    Ok(())
}
