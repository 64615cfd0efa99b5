//! `sys/rotate/recovery/…`, `sys/rotate/root/…`, and the older `sys/rekey-recovery-key/…` and `sys/rekey/…`: shares replace themselves, or
//! the root key.
//!
//! In: shares, how many new ones there shall be, and maybe whose PGP keys each is for. Out: the new shares, once.
//!
//! Invariants
//! - One command puts the new key in the place of the old one: the old shares are valid, or the new ones.
//! - Where verification is wanted, that command waits until enough new shares have come back. So they cannot be lost before they count.
//! - The new key is in the memory of the leader only until then, and in no answer.
//!
//! Source: answers as recorded from the real server.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, AtTop, Data, Endpoint, Failure, Kept, Plain, Reply as _, Rights, Secret, Unsupported,
    Where, aside::background, delete, read, write,
};
use zeroize::Zeroizing;

use super::{At, Share, enter, needed, needed_to_begin, sharing};
use crate::{
    message::pgp::PgpKey,
    ports::{NewShares, Sharing, StoreError},
    state::attempts::{Attempts, Collection, Rekey, State, Unverified},
    storage::{Batch, Layer, StorageError},
    sys::Sys,
};

pub(super) const PATHS: &[&str] = &[
    "sys/rotate/recovery/",
    "sys/rotate/root/",
    "sys/rekey-recovery-key/",
    "sys/rekey/",
];
/// Times that somebody else's change of the seal data is followed.
const ATTEMPTS: usize = 8;

// A share that was found to be wrong would be the first of the next set: not to be carried out again.
#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Where::Leader;
    use strongroom_kit::Operation::{self, Delete, Read, Write};
    let guarded = |(endpoint, equivalent): (Endpoint<Sys>, (Operation, &'static str))| endpoint.guarded_like("rotate/", &[equivalent]);
    let of = |[init, update, verify]: [&'static str; 3]| {
        let all = [
            read  (init,   shown,         "Returns the progress of the current rekey").gives::<Shown>(),
            write (init,   begin,         "Starts a rekey, which replaces the key shares; with auto-unseal, paths without `recovery` replace the root key instead").once().gives::<Shown>()
                .unsupported(&[Unsupported::ignored("nonce", "the server generates the nonce")]),
            delete(init,   cancel,        "Cancels the current rekey"),
            write (update, add,           "Submits a current key share; the last required share completes the rekey and returns any new shares").once().gives::<Shown>(),
            read  (verify, verified,      "Returns the progress of the verification of the new key shares").gives::<Verification>(),
            write (verify, verify_one,    "Submits a new key share for verification; the last required share activates the new shares").once().gives::<Verification>(),
            delete(verify, verify_again,  "Restarts the verification of the new key shares").once().gives::<Verification>(),
        ];
        all.map(|endpoint| endpoint.for_either().runs(Leader))
    };
    let backup = |path| [
        read  (path, backup,        "Returns the backup of the PGP-encrypted key shares"),
        delete(path, forget_backup, "Deletes the backup of the PGP-encrypted key shares"),
    ];
    let mut all = Vec::new();
    // OpenBao's paths, and Vault's.
    for (added, vaults @ [init, update, verify]) in [
        (["rotate/recovery/init", "rotate/recovery/update", "rotate/recovery/verify"], ["rekey-recovery-key/init", "rekey-recovery-key/update", "rekey-recovery-key/verify"]),
        (["rotate/root/init",     "rotate/root/update",     "rotate/root/verify"],     ["rekey/init",              "rekey/update",              "rekey/verify"]),
    ] {
        let equivalents = [(Read, init), (Write, init), (Delete, init), (Write, update), (Read, verify), (Write, verify), (Delete, verify)];
        all.extend(of(added).into_iter().zip(equivalents).map(guarded));
        all.extend(of(vaults));
    }
    for (added, vaults) in [("rotate/recovery/backup", "rekey/recovery-key-backup"), ("rotate/root/backup", "rekey/backup")] {
        all.extend(backup(added).into_iter().zip([(Read, vaults), (Delete, vaults)]).map(guarded));
        all.extend(backup(vaults));
    }
    all.push(write("rotate/root", rotate_root_key, "Rotates the root key, without requiring key shares").runs(Leader).sudo()
        .guarded_like("rotate/", &[(Write, "rotate"), (Write, "rekey/init")]));
    all
}

/// What the request is about.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    /// The operators' key, and its shares.
    Shares,
    /// The key that encrypts the keyring. Operators have no share of it, and only agree.
    RootKey,
}

struct Asked<'a> {
    target: Target,
    attempts: &'a Attempts<Rekey>,
    /// What it is called, in errors.
    what: &'static str,
}

fn is_about_recovery(path: &str) -> bool {
    path.contains("recovery")
}

fn is_old(path: &str) -> bool {
    path.starts_with("rekey")
}

fn asked(cx: At<'_>) -> Result<Asked<'_>, Failure> {
    let (path, status) = (cx.request.path, cx.engine.node.seal_status());
    let attempts = cx.engine.core()?.attempts();
    let target = match (is_about_recovery(path), status.recovery_seal) {
        (true, true) | (false, false) => Target::Shares,
        (false, true) => Target::RootKey,
        (true, false) => return Err(Failure::bad("recovery rekeying not supported")),
    };
    Ok(Asked {
        target,
        attempts: match target {
            Target::Shares => &attempts.shares,
            Target::RootKey => &attempts.root_key,
        },
        what: if is_old(path) { "rekey" } else { "rotation" },
    })
}

/// With an envelope for who uses the newer paths.
fn reply<T: Serialize + JsonSchema + Send + 'static>(
    cx: At<'_>,
    shown: T,
) -> Result<Answer, Failure> {
    if is_old(cx.request.path) {
        Plain(shown).answer()
    } else {
        Data(shown).answer()
    }
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Begin {
    /// The number of new shares to generate, from 1 to 255.
    secret_shares: u32,
    /// The number of new shares required to reconstruct the key. At least 2 if there is more than one share.
    secret_threshold: u32,
    /// Base64-encoded PGP public keys, one for each new share. Each share is returned encrypted with its key.
    pgp_keys: Vec<String>,
    /// Whether the server stores a backup of the PGP-encrypted shares. Requires `pgp_keys`.
    backup: bool,
    /// Whether the new shares must be verified. The old shares remain valid until a threshold of new ones has been submitted.
    require_verification: bool,
    /// Ignored. Accepted for compatibility with older clients.
    #[serde(rename = "stored_shares")]
    _stored_shares: u32,
}

/// The status of a rekey, and the new shares once it is complete.
#[derive(Default, Serialize, JsonSchema)]
struct Shown {
    /// The nonce of the attempt, which must be sent with each share. Empty if no attempt is in progress.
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

impl Shown {
    fn of(state: &State<Rekey>, needed: usize) -> Self {
        let Some(attempt) = &state.attempt else {
            return Self {
                required: needed,
                ..Self::default()
            };
        };
        let wanted = &attempt.wanted;
        let nonce = |new: &Unverified| new.collected.nonce.clone();
        Self {
            nonce: attempt.collected.nonce.clone(),
            started: true,
            t: wanted.sharing.threshold.into(),
            n: wanted.sharing.shares.into(),
            progress: attempt.collected.progress(),
            required: needed,
            pgp_fingerprints: wanted.fingerprints(),
            backup: wanted.backup,
            verification_required: wanted.must_be_verified,
            verification_nonce: wanted.unverified.as_ref().map_or_else(String::new, nonce),
            ..Self::default()
        }
    }
}

impl Rekey {
    fn fingerprints(&self) -> Option<Vec<String>> {
        let all: Vec<_> = self.pgp_keys.iter().map(PgpKey::fingerprint).collect();
        (!all.is_empty()).then_some(all)
    }
}

async fn shown(cx: At<'_>, (): ()) -> Result<Answer, Failure> {
    enter(cx).await?;
    let (asked, needed) = (asked(cx)?, needed(cx).await?);
    let state = asked.attempts.0.lock().await;
    reply(cx, Shown::of(&state, needed))
}

/// Parameters for canceling a rekey.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Cancel {
    /// The nonce of the attempt to cancel. If it is set, an attempt with another nonce is not canceled.
    nonce: String,
}

async fn cancel(cx: At<'_>, Cancel { nonce }: Cancel) -> Result<(), Failure> {
    let with_token = enter(cx).await?;
    let asked = asked(cx)?;
    let mut state = asked.attempts.0.lock().await;
    state.may_touch(with_token, asked.what)?;
    let current = state.attempt.as_ref();
    if !nonce.is_empty() && current.is_some_and(|attempt| attempt.collected.nonce != nonce) {
        return Err(Failure::bad(
            "invalid request: the nonce is not that of the attempt in progress",
        ));
    }
    state.attempt = None;
    Ok(())
}

async fn begin(cx: At<'_>, wanted: Begin) -> Result<Answer, Failure> {
    let with_token = enter(cx).await?;
    let (asked, needed) = (asked(cx)?, needed(cx).await?);
    let wanted = match asked.target {
        Target::Shares => wanted.shares(cx).await?,
        Target::RootKey => wanted.root_key()?,
    };
    // Who makes the first shares can make root tokens with them.
    let may_make_first = cx.request.rights.is_some_and(|r| r.has(Rights::SUDO));
    let are_first = needed == 0 && asked.target == Target::Shares && may_make_first;
    if !are_first {
        needed_to_begin(cx).await?;
    }
    let mut state = asked.attempts.0.lock().await;
    state.may_begin(with_token, asked.what)?;
    state.begin(cx, with_token, wanted);
    if are_first {
        // Nobody is there who would have to agree.
        return match first_shares(cx, &state).await {
            Ok(made) => finish(cx, &mut state, made, needed).await,
            Err(error) => {
                state.attempt = None;
                Err(error)
            }
        };
    }
    reply(cx, Shown::of(&state, needed))
}

async fn first_shares(cx: At<'_>, state: &State<Rekey>) -> Result<GivenOut, Failure> {
    let attempt = state.attempt.as_ref().ok_or(Failure::Overtaken)?;
    give_out(cx, &attempt.collected.nonce, &attempt.wanted).await
}

impl Begin {
    async fn shares(self, cx: At<'_>) -> Result<Rekey, Failure> {
        let bad = |why| Failure::BadRequest(format!("invalid recovery configuration: {why}"));
        let sharing = sharing(self.secret_shares, self.secret_threshold).map_err(bad)?;
        if !self.pgp_keys.is_empty() && self.pgp_keys.len() != usize::from(sharing.shares) {
            let why = "the number of PGP keys must equal the number of shares";
            return Err(bad(why));
        }
        if self.backup && self.pgp_keys.is_empty() {
            return Err(Failure::bad(
                "a backup of the new shares needs pgp_keys to encrypt them",
            ));
        }
        Ok(Rekey {
            sharing,
            pgp_keys: PgpKey::read_all(&self.pgp_keys, cx.request.now_ms).await?,
            backup: self.backup,
            must_be_verified: self.require_verification,
            unverified: None,
        })
    }

    /// Numbers do not matter, and older clients send some.
    fn root_key(self) -> Result<Rekey, Failure> {
        if !self.pgp_keys.is_empty() {
            let why = "PGP key encryption not supported when using stored keys";
            return Err(Failure::bad(why));
        }
        if self.backup {
            let why = "key backup not supported when using stored keys";
            return Err(Failure::bad(why));
        }
        if self.require_verification {
            return Err(Failure::bad(
                "require_verification is not supported here, because the barrier key of an auto-unsealed cluster has no shares",
            ));
        }
        Ok(Rekey {
            sharing: Sharing {
                shares: 1,
                threshold: 1,
            },
            pgp_keys: Vec::new(),
            backup: false,
            must_be_verified: false,
            unverified: None,
        })
    }
}

/// Takes a share; with the last one that is needed, does what was wanted.
async fn add(cx: At<'_>, given: Share) -> Result<Answer, Failure> {
    let with_token = enter(cx).await?;
    let (asked, needed) = (asked(cx)?, needed(cx).await?);
    let what = asked.what;
    let mut state = asked.attempts.0.lock().await;
    state.may_touch(with_token, what)?;
    let share = given.decode(needed)?;
    let attempt = state.open(&given.nonce, what)?;
    if let Some(new) = &attempt.wanted.unverified {
        return Err(Failure::BadRequest(format!(
            "{what} already finished, and waits for verification with the nonce \"{}\"",
            new.collected.nonce
        )));
    }
    // Taken out: should the caller go away meanwhile, they are used up.
    let Some(shares) = attempt.collected.take(share, needed) else {
        return reply(cx, Shown::of(&state, needed));
    };
    let (nonce, wanted) = (&attempt.collected.nonce, &attempt.wanted);
    let made = replace(cx, asked.target, &shares, nonce, wanted).await;
    let made = state.settle(cx, shares, made, what)?;
    finish(cx, &mut state, made, needed).await
}

/// Does what was wanted; `None` if the shares are wrong.
async fn replace(
    cx: At<'_>,
    target: Target,
    shares: &[Zeroizing<Vec<u8>>],
    nonce: &str,
    wanted: &Rekey,
) -> Result<Option<GivenOut>, Failure> {
    if !cx.engine.node.shares().is_recovery_key(shares).await? {
        return Ok(None);
    }
    match target {
        Target::Shares => give_out(cx, nonce, wanted).await.map(Some),
        Target::RootKey => {
            rotate_root_key(cx, ()).await?;
            Ok(Some(GivenOut::default()))
        }
    }
}

/// Answers with the new shares. The attempt is over, unless they are to be verified.
async fn finish(
    cx: At<'_>,
    state: &mut State<Rekey>,
    GivenOut { keys, unverified }: GivenOut,
    needed: usize,
) -> Result<Answer, Failure> {
    if let Some(attempt) = &mut state.attempt {
        attempt.wanted.unverified = unverified;
    }
    let keys = keys.iter();
    let mut shown = Shown {
        complete: Some(true),
        keys: Some(keys.clone().map(|key| hex::encode(key).into()).collect()),
        keys_base64: Some(keys.map(|key| BASE64.encode(key).into()).collect()),
        ..Shown::of(state, needed)
    };
    if shown.verification_nonce.is_empty() {
        state.attempt = None;
        shown.warnings = nodes_behind(cx).await;
    }
    reply(cx, shown)
}

/// A sealed node knows only what is on its own disk, so operators must hear who has missed new unseal keys before they destroy the old ones.
async fn nodes_behind(cx: At<'_>) -> Vec<String> {
    let sys = cx.engine;
    let behind = sys
        .node
        .shares()
        .nodes_with_old_unseal_keys(sys.deadline)
        .await;
    if behind.is_empty() {
        return Vec::new();
    }
    vec![format!(
        "the OLD unseal keys still unseal {}, and the new ones do not: keep both until nodes_behind in sys/sealwrap/rewrap is empty",
        behind.join(", ")
    )]
}

/// What the last share has brought.
#[derive(Default)]
struct GivenOut {
    /// The new shares, maybe encrypted.
    keys: Vec<Zeroizing<Vec<u8>>>,
    unverified: Option<Unverified>,
}

/// Makes a new key and its shares.
async fn give_out(cx: At<'_>, nonce: &str, wanted: &Rekey) -> Result<GivenOut, Failure> {
    let NewShares { key, shares } = cx.engine.node.shares().new_shares(wanted.sharing)?;
    let keys = under_pgp(shares, &wanted.pgp_keys).await?;
    let backup = wanted
        .backup
        .then(|| Backup::of(nonce, &wanted.pgp_keys, &keys));
    let unverified = if wanted.must_be_verified {
        if let Some(backup) = &backup {
            let mut batch = Batch::default();
            backup.put(cx, &mut batch)?;
            let (sys, storage) = (cx.engine, cx.engine.core()?.storage());
            storage
                .commit(batch, &sys.request_id.fresh(), sys.deadline)
                .await?;
        }
        let collected = Collection::new();
        Some(Unverified { key, collected })
    } else {
        take_into_use(cx, &key, wanted.sharing, backup.as_ref()).await?;
        None
    };
    Ok(GivenOut { keys, unverified })
}

/// Each share as its owner gets it: what PGP encrypts is hexadecimal.
pub(in crate::sys) async fn under_pgp(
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
    // Never rejected: after initialization, these are the only copies.
    background(move || encrypted.collect()).await?
}

/// Puts `key` in the place of the operators' key.
async fn take_into_use(
    cx: At<'_>,
    key: &[u8],
    sharing: Sharing,
    backup: Option<&Backup>,
) -> Result<(), Failure> {
    let (sys, core) = (cx.engine, cx.engine.core()?);
    for _ in 0..ATTEMPTS {
        let mut batch = Batch::default();
        batch.append_stored(sys.node.shares().recovery_key_rows(key, sharing).await?);
        if let Some(backup) = backup {
            backup.put(cx, &mut batch)?;
        }
        // Made anew by a repetition, it would be another key than this.
        let id = sys.request_id.fresh();
        match core.storage().commit(batch, &id, sys.deadline).await {
            // The seal's keys have changed, or those of the barrier.
            Err(StorageError::Store(StoreError::CheckFailed)) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => {
                tracing::info!(
                    shares = sharing.shares,
                    threshold = sharing.threshold,
                    "the recovery key was replaced: only its new shares are valid"
                );
                // What was collected for something else are old shares.
                core.attempts().root_token.forget().await;
                if sys.node.seal_status().recovery_seal {
                    core.attempts().root_key.forget().await;
                }
                return Ok(());
            }
        }
    }
    Err(Failure::Overtaken)
}

async fn rotate_root_key(cx: At<'_>, (): ()) -> Result<(), Failure> {
    let sys = cx.engine;
    sys.node
        .shares()
        .rotate_root_key(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed();
    Ok(())
}

/// The status of the verification of new shares.
#[derive(Default, Serialize, JsonSchema)]
struct Verification {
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

impl Verification {
    fn of(wanted: &Rekey) -> Self {
        let new = wanted.unverified.as_ref();
        Self {
            nonce: new.map_or_else(String::new, |new| new.collected.nonce.clone()),
            started: new.is_some(),
            t: wanted.sharing.threshold.into(),
            n: wanted.sharing.shares.into(),
            progress: new.map_or(0, |new| new.collected.progress()),
            complete: None,
            warnings: Vec::new(),
        }
    }
}

fn not_begun(what: &str) -> Failure {
    Failure::BadRequest(format!(
        "no {what} configuration found: none was started, or the leader has changed; the old shares are valid"
    ))
}

async fn verified(cx: At<'_>, (): ()) -> Result<Answer, Failure> {
    enter(cx).await?;
    let asked = asked(cx)?;
    let state = asked.attempts.0.lock().await;
    let attempt = state
        .attempt
        .as_ref()
        .ok_or_else(|| not_begun(asked.what))?;
    reply(cx, Verification::of(&attempt.wanted))
}

async fn verify_again(cx: At<'_>, (): ()) -> Result<Answer, Failure> {
    let with_token = enter(cx).await?;
    let asked = asked(cx)?;
    let mut state = asked.attempts.0.lock().await;
    state.may_touch(with_token, asked.what)?;
    let attempt = state
        .attempt
        .as_mut()
        .ok_or_else(|| not_begun(asked.what))?;
    if let Some(new) = &mut attempt.wanted.unverified {
        new.collected = Collection::new();
        cx.engine.mark_changed();
    }
    reply(cx, Verification::of(&attempt.wanted))
}

/// Takes a new share; with the last one that is needed, the new key takes the old one's place.
async fn verify_one(cx: At<'_>, given: Share) -> Result<Answer, Failure> {
    let with_token = enter(cx).await?;
    let asked = asked(cx)?;
    let mut state = asked.attempts.0.lock().await;
    state.may_touch(with_token, asked.what)?;
    let attempt = state
        .attempt
        .as_mut()
        .ok_or_else(|| not_begun(asked.what))?;
    let sharing = attempt.wanted.sharing;
    let Some(new) = &mut attempt.wanted.unverified else {
        let why = format!("no {} verification in progress", asked.what);
        return Err(Failure::BadRequest(why));
    };
    if given.nonce != new.collected.nonce {
        return Err(Failure::BadRequest(format!(
            "incorrect nonce supplied; nonce for this verify operation is \"{}\"",
            new.collected.nonce
        )));
    }
    let needed = usize::from(sharing.threshold);
    let share = given.decode(needed)?;
    attempt.touched = std::time::Instant::now();
    let Some(shares) = new.collected.take(share, needed) else {
        return reply(cx, Verification::of(&attempt.wanted));
    };
    if !cx.engine.node.shares().add_up_to(&shares, &new.key) {
        new.collected = Collection::new();
        cx.engine.mark_changed();
        return Err(Failure::BadRequest(format!(
            "{} verification failed: the shares do not reconstruct the new key; at least one is incorrect, and all must be submitted again",
            asked.what
        )));
    }
    if let Err(error) = take_into_use(cx, &new.key, sharing, None).await {
        new.collected.give_back(shares);
        return Err(error);
    }
    let mut done = Verification {
        complete: Some(true),
        progress: needed,
        ..Verification::of(&attempt.wanted)
    };
    state.attempt = None;
    done.warnings = nodes_behind(cx).await;
    reply(cx, done)
}

/// A backup of PGP-encrypted key shares.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Backup {
    /// The nonce of the rekey that generated the shares.
    nonce: String,
    /// The encrypted shares in hexadecimal, by PGP key fingerprint.
    keys: BTreeMap<String, Vec<String>>,
    /// The encrypted shares in base64, by PGP key fingerprint.
    keys_base64: BTreeMap<String, Vec<String>>,
}

impl Kept for Backup {
    const FOLDER: &str = "rekey-backup";
}

impl Backup {
    fn of(nonce: &str, pgp_keys: &[PgpKey], encrypted: &[Zeroizing<Vec<u8>>]) -> Self {
        let mut backup = Self {
            nonce: nonce.to_owned(),
            keys: BTreeMap::new(),
            keys_base64: BTreeMap::new(),
        };
        // Somebody may have more than one.
        for (key, share) in pgp_keys.iter().zip(encrypted) {
            let owner = key.fingerprint();
            let all = backup.keys.entry(owner.clone()).or_default();
            all.push(hex::encode(share));
            let all = backup.keys_base64.entry(owner).or_default();
            all.push(BASE64.encode(share));
        }
        backup
    }

    fn name(path: &str) -> &'static str {
        if is_about_recovery(path) {
            "recovery"
        } else {
            "unseal"
        }
    }

    fn put(&self, cx: At<'_>, batch: &mut Batch) -> Result<(), Failure> {
        let json = serde_json::to_vec(self)
            .map_err(|_| Failure::bad("failed to encode the key share backup as JSON"))?;
        let path = format!("sys/{}/{}", Self::FOLDER, Self::name(cx.request.path));
        batch.put(path, json, Layer::Barrier);
        Ok(())
    }
}

async fn backup(cx: At<'_>, (): ()) -> Result<AtTop<Backup>, Failure> {
    let kept: Option<Backup> = cx.store.get(Backup::name(cx.request.path)).await?;
    kept.map(AtTop)
        .ok_or_else(|| Failure::bad("no backed-up keys found"))
}

async fn forget_backup(cx: At<'_>, (): ()) -> Result<(), Failure> {
    cx.store.remove::<Backup>(Backup::name(cx.request.path));
    Ok(())
}
