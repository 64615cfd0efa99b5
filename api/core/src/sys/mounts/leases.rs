//! `sys/leases`: looks up, renews and revokes leases. A lease ID is `<issuing path>/<name>`. For a
//! token, the name is `h` and the token's HMAC in hex, which is its ID in storage.
//!
//! Revoking a secret's lease has two steps. *Ending* the lease replaces it with a pending
//! revocation. The engine then revokes the secret in the external system, within the request or,
//! with `sync=false`, in the background.
//!
//! Invariants
//! - A revocation by prefix ends the matching leases batch by batch, and all of them before it
//!   responds. It continues if the request ends earlier, or the leader changes (see [`bulk`]).
//! - A revocation that matches nothing succeeds, as in Vault, but with a warning.
//! - A successful response means that the secrets are revoked, unless the client chose not to wait,
//!   or used `revoke-force`, which ignores the engine's errors.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Data, Endpoint, Failure, KeyList, Placement, RenewalParams, Response, Seconds, TtlCalculation,
    case::Case as _, list, read, time::UnixMillis, write,
};
use strongroom_responses::{
    leases::{IrrevocableLease, IrrevocableLeasesResponse, LeaseLookupResponse},
    phrases::INVALID_LEASE,
};

use crate::{
    ports::Precondition,
    state::{
        bulk_revocation::BulkRevocation,
        core::Core,
        engine_call::{self, EngineCall},
        leases::{self, PendingRevocation, PendingRevocationScan, RevocationClock, StoredLease},
        mounts::Mount,
        namespaces::Namespace,
        response_wrapping::ResponseOrigin,
        revocation::{self, OnRevocationFailure},
        token::{self, LEASES_FOLDER, StoredToken},
    },
    storage::{Batch, MAX_LISTED},
    sys::{Sys, SysContext, bulk},
};

/// The maximum number of listed leases if the request sets no `limit`, as in Vault.
const DEFAULT_LIST_LIMIT: usize = 10_000;

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Placement::Leader;
    vec![
        read ("leases",                         list_irrevocable,  "Lists the expired or revoked leases whose secrets could not be revoked yet").sudo(),
        read ("leases/count",                   count_irrevocable, "Counts the expired or revoked leases whose secrets could not be revoked yet").sudo(),
        write("leases/lookup",                  lookup_lease,      "Returns the expiration time and other properties of a lease").read_only(),
        list ("leases/lookup/{*prefix}",        list_leases,       "Lists the leases under a prefix").sudo(),
        write("leases/renew",                   renew_lease,       "Renews a lease").runs_on(Leader),
        write("leases/renew/{*url_lease_id}",   renew_lease,       "Renews the lease whose ID is in the path").runs_on(Leader),
        write("leases/revoke",                  revoke_lease,      "Revokes a lease").runs_on(Leader),
        write("leases/revoke/{*url_lease_id}",  revoke_lease,      "Revokes the lease whose ID is in the path").runs_on(Leader),
        write("leases/revoke-prefix/{*prefix}", revoke_prefix,     "Revokes all leases and tokens under a prefix").runs_on(Leader).sudo(),
        write("leases/revoke-force/{*prefix}",  revoke_force,      "Revokes all leases and tokens under a prefix, ignoring errors from secrets engines").runs_on(Leader).sudo(),
        write("leases/tidy",                    tidy_leases,       "Starts a cleanup of expired leases, which also runs automatically").runs_on(Leader).sudo(),
        write("renew",                          renew_lease,       "Older name of `leases/renew`").runs_on(Leader),
        write("renew/{*url_lease_id}",          renew_lease,       "Older name of `leases/renew`").runs_on(Leader),
        write("revoke",                         revoke_lease,      "Older name of `leases/revoke`").runs_on(Leader),
        write("revoke/{*url_lease_id}",         revoke_lease,      "Older name of `leases/revoke`").runs_on(Leader),
        write("revoke-prefix/{*prefix}",        revoke_prefix,     "Older name of `leases/revoke-prefix`").runs_on(Leader).sudo(),
        write("revoke-force/{*prefix}",         revoke_force,      "Older name of `leases/revoke-force`").runs_on(Leader).sudo(),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct LeaseRequest {
    /// The ID of the lease.
    lease_id: String,
    /// The ID of the lease, as part of the URL. An alternative to `lease_id`.
    url_lease_id: String,
    /// For a renewal, the requested TTL, counted from the time of the request. 0 uses the lease's
    /// default TTL.
    increment: Seconds,
    /// Whether a revocation waits until the secrets are revoked. If false, they are revoked in the
    /// background.
    #[schemars(extend("default" = true))]
    sync: Option<bool>,
}

impl LeaseRequest {
    /// The lease's ID as it is stored.
    async fn stored_lease_id(&self, sys: &Sys) -> Result<String, Failure> {
        match (self.url_lease_id.as_str(), self.lease_id.as_str()) {
            ("", "") => Err(Failure::bad_request("lease_id must be specified")),
            (id, "") | ("", id) => to_stored_id(sys, id).await,
            (in_path, in_body) if in_path == in_body => to_stored_id(sys, in_path).await,
            _ => Err(Failure::bad_request(
                "the path and lease_id name different leases; specify only one of them",
            )),
        }
    }
}

/// Converts a client's lease ID to its stored form: prefixed with its namespace's path, and without
/// that namespace's ID at the end.
async fn to_stored_id(sys: &Sys, id: &str) -> Result<String, Failure> {
    let id = id.trim_end_matches('/');
    let Some((local_path, namespace_id)) = id.rsplit_once('.') else {
        return full_lease_path(sys, id).await;
    };
    if namespace_id == sys.namespace.id() {
        return full_lease_path(sys, local_path).await;
    }
    let mounts = sys.mounts().await?;
    let named_namespace = mounts.namespace_with_id(namespace_id);
    match named_namespace.filter(|other| sys.namespace.contains(other)) {
        // Fail explicitly: revoking an unknown lease succeeds, so the client would believe that
        // this one was revoked.
        Some(child) => Err(Failure::BadRequest(format!(
            "the lease belongs to the namespace {:?}: send the request there",
            sys.namespace.local_path(child.path())
        ))),
        None => full_lease_path(sys, id).await,
    }
}

/// The full path of a lease or a folder of leases. Fails if the path belongs to another namespace
/// than the request's.
async fn full_lease_path(sys: &Sys, local_path: &str) -> Result<String, Failure> {
    let full_path = sys
        .mounts()
        .await?
        .in_namespace(&sys.namespace)
        .checked_full_path(local_path);
    full_path.map_err(Failure::BadRequest)
}

/// The pending revocations of a namespace.
async fn pending_revocations(
    core: &Core,
    namespace: &Namespace,
) -> Result<PendingRevocationScan, Failure> {
    let mounts = core.mount_table().await?;
    let is_in_namespace = |uuid: &str| {
        let mount = mounts.find_by_uuid(uuid);
        mount.is_some_and(|mount| mount.namespace == *namespace)
    };
    Ok(PendingRevocationScan::for_mounts(core.storage(), is_in_namespace).await?)
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct LeasePrefixRequest {
    /// The lease ID prefix, such as the path of a mount or `database/creds/my-role`.
    prefix: String,
    /// Whether a revocation waits until the secrets are revoked. If false, they are revoked in the
    /// background.
    #[schemars(extend("default" = true))]
    sync: Option<bool>,
}

/// The ID and entry of the token that `lease_id` belongs to, if that token exists and has not
/// expired. Its ancestors are not checked.
async fn token_for_lease(
    core: &Core,
    lease_id: &str,
    now_ms: u64,
) -> Result<Option<(String, StoredToken)>, Failure> {
    let id = lease_id.rsplit_once("/h").map(|(_, id)| id.to_owned());
    let is_hex = |id: &String| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let Some(id) = id.filter(is_hex) else {
        return Ok(None);
    };
    let stored_token = token::read(core.storage(), &id).await?;
    let is_match = |stored_token: &StoredToken| {
        !stored_token.entry.is_expired(now_ms)
            && token::lease_id(&stored_token.entry, &id) == lease_id
    };
    Ok(stored_token
        .filter(is_match)
        .map(|stored_token| (id.clone(), stored_token)))
}

/// The secret's lease with this ID, if it has not expired and is not provisional.
async fn find_active_lease(
    core: &Core,
    id: &str,
    now_ms: u64,
) -> Result<Option<StoredLease>, Failure> {
    let stored_lease = leases::read(core.storage(), id).await?;
    Ok(stored_lease.filter(|stored_lease| {
        !stored_lease.entry.is_provisional && !stored_lease.entry.is_expired(now_ms)
    }))
}

async fn lookup_lease(
    cx: SysContext<'_>,
    params: LeaseRequest,
) -> Result<Data<LeaseLookupResponse>, Failure> {
    let id = &*params.stored_lease_id(cx.engine).await?;
    let now_ms = cx.request.now_ms;
    let core = cx.engine.core()?;
    let namespace = &cx.engine.namespace;

    if let Some(StoredLease { entry, .. }) = find_active_lease(core, id, now_ms).await? {
        return Ok(Data(LeaseLookupResponse {
            id: namespace.lease_id(id),
            issue_time: token::format_timestamp(entry.issued_ms),
            expire_time: token::format_timestamp(entry.expires_ms),
            last_renewal: token::format_timestamp(entry.renewed_ms),
            path: namespace
                .local_path(id)
                .rsplit_once('/')
                .map_or("", |(path, _)| path)
                .to_owned(),
            renewable: entry.renewable,
            ttl: entry.expires_ms.saturating_sub(now_ms) / 1000,
        }));
    }

    let token_lease = token_for_lease(core, id, now_ms).await?;
    let (_, StoredToken { entry, .. }) =
        token_lease.ok_or_else(|| Failure::bad_request(INVALID_LEASE))?;
    Ok(Data(LeaseLookupResponse {
        id: namespace.lease_id(id),
        issue_time: token::format_timestamp(entry.issued_ms),
        expire_time: token::format_timestamp(entry.expires_ms),
        last_renewal: token::format_timestamp(entry.renewed_ms),
        path: namespace.local_path(&entry.path).to_owned(),
        renewable: entry.renewable,
        ttl: entry.ttl_left(now_ms),
    }))
}

async fn list_leases(
    cx: SysContext<'_>,
    LeasePrefixRequest { prefix, .. }: LeasePrefixRequest,
) -> Result<Data<KeyList>, Failure> {
    let storage = cx.engine.core()?.storage();
    let mounts = cx.engine.mounts().await?;
    let namespace = &cx.engine.namespace;
    let prefix = prefix.trim_matches('/');
    let folder = format!(
        "{LEASES_FOLDER}/{}",
        full_lease_path(cx.engine, prefix).await?
    );

    // The top level has only mounts and namespaces. It is read in full, because child namespaces
    // must be filtered out before the response is cut to the requested page.
    let page = if prefix.is_empty() {
        strongroom_kit::Page::default()
    } else {
        cx.page()?
    };
    let mut names = storage.page(folder.trim_end_matches('/'), &page).await?;
    if prefix.is_empty() {
        names.retain(|name| !mounts.namespaces.contains_key(&namespace.full_path(name)));
    }
    for name in names.iter_mut().filter(|name| !name.ends_with('/')) {
        *name = namespace.lease_id(name);
    }
    KeyList::or_not_found(names)
}

async fn renew_lease(cx: SysContext<'_>, params: LeaseRequest) -> Result<Response, Failure> {
    let core = cx.engine.core()?;
    let id = &*params.stored_lease_id(cx.engine).await?;
    if let Some(stored) = find_active_lease(core, id, cx.request.now_ms).await? {
        return renew_secret_lease(cx, core, stored, params.increment.0).await;
    }
    // A token is renewed through `auth/token/renew`, not as a lease.
    match token_for_lease(core, id, cx.request.now_ms).await? {
        None => Err(Failure::bad_request("lease not found")),
        Some((_, stored)) if stored.entry.renewable => Err(Failure::bad_request(
            "tokens cannot be renewed through this endpoint",
        )),
        Some(_) => Err(Failure::bad_request("lease is not renewable")),
    }
}

async fn renew_secret_lease(
    cx: SysContext<'_>,
    core: &Core,
    stored_lease: StoredLease,
    increment: u64,
) -> Result<Response, Failure> {
    let now_ms = cx.request.now_ms;
    let id = stored_lease.id;
    let mut entry = stored_lease.entry;
    if !entry.renewable {
        return Err(Failure::bad_request("lease is not renewable"));
    }

    let mounts = core.mount_table().await?;
    let mount = mounts
        .in_namespace(&cx.engine.namespace)
        .find_by_uuid(&entry.mount)
        .filter(|mount| !mount.tainted)
        .ok_or_else(|| Failure::bad_request("lease not found"))?;

    let age = now_ms.saturating_sub(entry.issued_ms) / 1000;
    // The engine may set an expiry in the external system, and does not know the token's.
    let token_ttl_left = entry
        .batch_token_ttl
        .map(|ttl| ttl.saturating_sub(age).max(1));
    let renewal = RenewalParams {
        increment: increment.min(token_ttl_left.unwrap_or(u64::MAX)),
        age,
    };
    let (lease, mut response, mut batch) = if mount.plugin().is_some() {
        let renewing = (core.plugins()?).renew_secret((&mounts, mount), &entry, renewal);
        let (mut response, batch) = Box::pin(renewing).await?;
        let Some(lease) = response.lease.take() else {
            return Ok(response);
        };
        // The response may repeat the credential.
        let origin = ResponseOrigin::from_mount(mount);
        cx.engine.effects.lock().response_origin = Some(origin);
        entry.renewable = lease.renewable;
        (*lease, response, batch)
    } else {
        let engine_data = entry.internal.clone().into();
        let call = EngineCall::Renew(&engine_data, renewal);
        let execution = engine_call::run(core, (&mounts, mount), call, now_ms, cx.engine.deadline);
        let (lease, batch) = execution.await?;
        let lease = lease.map_or_else(|| entry.to_lease(), Ok)?;
        (lease, Response::default(), batch)
    };

    let lifetime = TtlCalculation {
        ttl: lease.ttl,
        max_ttl: lease.max_ttl,
        increment,
        age,
        explicit_max_ttl: entry.batch_token_ttl.unwrap_or_default(),
        ..mount.ttl_limits()
    };
    let (ttl, warning) = lifetime.ttl()?;

    let previous_expiry_ms = entry.expires_ms;
    entry.renewed_ms = now_ms;
    entry.set_ttl(&lease, ttl, UnixMillis(now_ms))?;
    batch.check(
        format!("{LEASES_FOLDER}/{id}"),
        Precondition::ModIndex(stored_lease.mod_index),
    );
    leases::put(&id, Some(previous_expiry_ms), &entry, &mut batch)?;
    cx.engine.commit_with_response(batch);

    response.warnings.extend(warning);
    Ok(Response {
        lease_id: cx.engine.namespace.lease_id(&id),
        lease_duration: ttl,
        renewable: entry.renewable,
        ..response
    })
}

/// The response to a revocation: 202 if the client chose not to wait, as in Vault.
fn revocation_response(sync: Option<bool>) -> Response {
    Response {
        status: (sync == Some(false)).then_some(202),
        ..Response::default()
    }
}

async fn revoke_lease(cx: SysContext<'_>, params: LeaseRequest) -> Result<Response, Failure> {
    let core = cx.engine.core()?;
    let id = &*params.stored_lease_id(cx.engine).await?;
    let response = revocation_response(params.sync);
    match end_lease(cx, id).await? {
        None => {
            return Ok(response.with_header_warning("Nothing was revoked: no lease has this ID."));
        }
        Some(EndedLease::Token) => {}
        Some(EndedLease::Secret(_)) if params.sync == Some(false) => core.request_sweep(),
        Some(EndedLease::Secret(revocation)) => {
            let clock = RevocationClock::new(cx.request.now_ms, Some(cx.engine.deadline));
            revocation::revoke_one(core, &revocation, clock).await?;
        }
    }
    Ok(response)
}

enum EndedLease {
    Token,
    /// An engine still has to revoke the secret.
    Secret(Box<PendingRevocation>),
}

/// Ends the lease with this stored ID, if there is one.
async fn end_lease(cx: SysContext<'_>, id: &str) -> Result<Option<EndedLease>, Failure> {
    let core = cx.engine.core()?;
    let mut batch = Batch::default();
    if let Some(stored) = leases::read(core.storage(), id).await? {
        let revocation = leases::revoke(&stored, cx.request.now_ms, &mut batch)?;
        let request_id = cx.engine.request_id.derive_unique();
        let committed = core
            .storage()
            .commit(batch, &request_id, cx.engine.deadline);
        committed.await?;
        return Ok(Some(EndedLease::Secret(Box::new(revocation))));
    }
    if leases::is_secret_lease_id(id) {
        // The lease may have ended earlier, and its revocation may still be pending.
        let pending = pending_revocations(core, &cx.engine.namespace).await?;
        let revocation = pending.find(core.storage(), id).await?;
        return Ok(revocation.map(Box::new).map(EndedLease::Secret));
    }
    // An expired token too, which activating an import could extend.
    if let Some((id, stored)) = token_for_lease(core, id, 0).await? {
        if token::revoke(core.storage(), &id, &stored.entry, &mut batch).await? {
            cx.engine.mark_policies_changed();
        }
        cx.engine.commit_with_response(batch);
        return Ok(Some(EndedLease::Token));
    }
    Ok(None)
}

async fn revoke_prefix(
    cx: SysContext<'_>,
    params: LeasePrefixRequest,
) -> Result<Response, Failure> {
    revoke_under_prefix(cx, params, OnRevocationFailure::Retry).await
}

async fn revoke_force(cx: SysContext<'_>, params: LeasePrefixRequest) -> Result<Response, Failure> {
    revoke_under_prefix(cx, params, OnRevocationFailure::Discard).await
}

async fn revoke_under_prefix(
    cx: SysContext<'_>,
    params: LeasePrefixRequest,
    on_failure: OnRevocationFailure,
) -> Result<Response, Failure> {
    let prefix = params.prefix.trim_matches('/');
    if prefix.is_empty() {
        return Err(Failure::bad_request("a prefix must be specified"));
    }

    let sys = cx.engine;
    // A whole lease ID is a prefix too.
    let exact_id = to_stored_id(sys, prefix).await?;
    let mut has_matched = end_lease(cx, &exact_id).await?.is_some();

    let folder = format!("{}/", full_lease_path(sys, prefix).await?);
    let core = Arc::clone(sys.core()?);
    let namespace = sys.namespace.clone();
    let id = sys.request_id.clone();
    let clock = RevocationClock::new(cx.request.now_ms, None);
    let is_sync = params.sync != Some(false) || on_failure == OnRevocationFailure::Discard;
    // Work with the same `target` runs one at a time. It includes `on_failure` and `is_sync`, so
    // that a forced or asynchronous revocation does not wait for one that an external system
    // delays.
    let target = format!("prefix {on_failure:?} {is_sync} {folder}");

    let bulk_revocation = BulkRevocation::Prefix(folder.clone());
    has_matched |= bulk_revocation.is_unfinished(core.storage()).await?;

    let work = async move {
        has_matched |= bulk_revocation.run(&core, &id, clock).await?.revoked() > 0;
        let is_covered = |id: &str| id == exact_id || id.starts_with(&folder);
        if !has_matched {
            let pending = pending_revocations(&core, &namespace).await?;
            let found = pending.collect(core.storage(), 1, |pending| is_covered(&pending.id));
            // A record that cannot be read may be a match.
            has_matched = !found.await.is_ok_and(|found| found.is_empty());
        }
        if is_sync {
            let pending = pending_revocations(&core, &namespace).await?;
            revocation::revoke_matching(&core, pending, is_covered, on_failure, clock).await?;
        } else {
            core.request_sweep();
        }
        Ok(has_matched)
    };

    let mut response = revocation_response(params.sync);
    if !bulk::run_to_completion(sys.core()?, target, work).await? {
        response = response.with_header_warning(
            "Nothing was revoked: no lease or token has this prefix. A prefix consists of whole \
             path segments. To revoke by owner, use \"strongroom token revoke\" with -user, -role \
             or -entity.",
        );
    }
    if has_other_login_spelling(sys, prefix).await? {
        response = response.with_header_warning(
            "This user has also logged in with another letter case, and those tokens are still \
             valid. Revoke them all with \"strongroom token revoke -user\".",
        );
    }
    Ok(response)
}

/// Whether `prefix` is a user's login path, and tokens exist under another spelling of the name.
async fn has_other_login_spelling(sys: &Sys, prefix: &str) -> Result<bool, Failure> {
    let Some((folder, user)) = prefix.rsplit_once('/') else {
        return Ok(false);
    };
    if !folder.starts_with("auth/") || !folder.ends_with("/login") {
        return Ok(false);
    }
    let folder = format!("{LEASES_FOLDER}/{}", sys.namespace.full_path(folder));
    let names = sys
        .core()?
        .storage()
        .list_up_to(&folder, DEFAULT_LIST_LIMIT)
        .await?;
    let mut users = names.iter().filter_map(|name| name.strip_suffix('/'));
    Ok(users.any(|other| other != user && other.eq_ignore_case(user)))
}

/// Executes the pending revocations of `mount`, which is about to be removed.
pub(super) async fn execute_pending_revocations(
    core: &Core,
    mount: &Mount,
    clock: RevocationClock,
) -> Result<(), Failure> {
    let pending =
        PendingRevocationScan::for_mounts(core.storage(), |uuid| uuid == mount.uuid).await?;
    let result =
        revocation::revoke_matching(core, pending, |_| true, OnRevocationFailure::Retry, clock)
            .await;

    let table = core.mount_table().await?;
    result.map_err(|error| {
        // These errors are not the engine's, so the message does not suggest `revoke-force`.
        if matches!(
            error,
            Failure::NotLeader | Failure::NoLeader | Failure::Sealed | Failure::OutcomeUnknown
        ) {
            return error;
        }
        // A paused cluster rejects `revoke-force` too.
        if table.import_state().is_unactivated() {
            return Failure::BadRequest(format!(
                "the mount is disabled, but cannot be removed until its leases are revoked: {}; \
                 repeat the request after `strongroom operator import -activate`",
                table.import_state().pause_reason()
            ));
        }
        Failure::BadRequest(format!(
            "the mount is disabled, but cannot be removed yet: failed to revoke its leases: \
             {error}; repair its config or the other system and try again, or discard the leases \
             with sys/leases/revoke-force/{}",
            mount.local_path().trim_end_matches('/')
        ))
    })
}

async fn tidy_leases(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    cx.engine.core()?.request_sweep();
    Ok(Response {
        status: Some(202),
        ..Response::default()
    }
    .with_warning("Tidy has started. The server log has its results."))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct IrrevocableLeasesRequest {
    /// The type of leases to report. Required.
    #[schemars(extend("enum" = ["irrevocable"]))]
    r#type: String,
    /// The maximum number of leases to list, or `none` for all. Defaults to 10,000. Ignored when
    /// counting.
    limit: String,
}

impl IrrevocableLeasesRequest {
    fn validate(&self) -> Result<(), Failure> {
        match self.r#type.as_str() {
            "irrevocable" => Ok(()),
            _ => Err(Failure::NotFound),
        }
    }
}

/// Collects up to `limit` irrevocable leases, sorted oldest first.
async fn collect_irrevocable(
    cx: SysContext<'_>,
    limit: usize,
) -> Result<Vec<IrrevocableLease>, Failure> {
    let core = cx.engine.core()?;
    let now_ms = cx.request.now_ms;
    let is_irrevocable = |revocation: &PendingRevocation| revocation.is_irrevocable(now_ms);
    let pending = pending_revocations(core, &cx.engine.namespace).await?;
    let mut revocations = pending
        .collect(core.storage(), limit, is_irrevocable)
        .await?;
    revocations.sort_by(|first, second| {
        (first.pending_since, &first.id).cmp(&(second.pending_since, &second.id))
    });

    let mounts = core.mount_table().await?;
    let accessor = |uuid: &str| {
        let mount = mounts.in_namespace(&cx.engine.namespace).find_by_uuid(uuid);
        mount.map_or("mount-accessor-not-found", |mount| &mount.accessor)
    };
    let leases = revocations.into_iter().map(|revocation| IrrevocableLease {
        mount_id: accessor(&revocation.mount).to_owned(),
        error: if revocation.error.is_empty() {
            "revocation is queued and has not been attempted yet".to_owned()
        } else {
            revocation.error
        },
        lease_id: cx.engine.namespace.lease_id(&revocation.id),
    });
    Ok(leases.collect())
}

async fn list_irrevocable(
    cx: SysContext<'_>,
    params: IrrevocableLeasesRequest,
) -> Result<Response, Failure> {
    params.validate()?;
    let wants_all = matches!(params.limit.as_str(), "none");
    let max_leases = match params.limit.as_str() {
        "" => DEFAULT_LIST_LIMIT,
        "none" => MAX_LISTED,
        limit => limit
            .parse()
            .ok()
            .filter(|limit| *limit > 0)
            .ok_or_else(|| {
                Failure::bad_request("invalid 'limit' value, must be a positive number or \"none\"")
            })?,
    };

    let leases = collect_irrevocable(cx, max_leases).await?;
    let is_truncated = leases.len() >= max_leases && !wants_all;
    let response = Response::from_data(&IrrevocableLeasesResponse {
        lease_count: leases.len(),
        leases,
    })?;
    Ok(if is_truncated {
        response.with_warning("the list may be incomplete; use limit=none to list all leases")
    } else {
        response
    })
}

/// The number of leases whose secrets could not be revoked.
#[derive(Default, Serialize, JsonSchema)]
struct IrrevocableLeaseCountResponse {
    /// The total number of leases whose secrets could not be revoked.
    lease_count: usize,
    /// The number of leases whose secrets could not be revoked, by mount accessor.
    counts: BTreeMap<String, usize>,
}

async fn count_irrevocable(
    cx: SysContext<'_>,
    params: IrrevocableLeasesRequest,
) -> Result<Data<IrrevocableLeaseCountResponse>, Failure> {
    params.validate()?;
    let core = cx.engine.core()?;
    let mut count = IrrevocableLeaseCountResponse::default();
    let mounts = cx.engine.mounts().await?;
    let mut pending = pending_revocations(core, &cx.engine.namespace).await?;
    while let Some(page) = pending.next_page(core.storage()).await? {
        for revocation in page {
            if let Some(mount) = mounts.find_by_uuid(&revocation.mount)
                && revocation.is_irrevocable(cx.request.now_ms)
            {
                count.lease_count += 1;
                *count.counts.entry(mount.accessor.clone()).or_default() += 1;
            }
        }
    }
    Ok(Data(count))
}
