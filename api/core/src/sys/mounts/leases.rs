//! Leases: what was given out for a time. Each has an id, `<path that gave it out>/<name>`, which of a token is `h<its id>`.
//!
//! Invariants
//! - What a revocation by prefix finds is dead one batch after the other, all of it when it has been answered. It continues if the request
//!   ends before that; after an error, a retry does the rest.
//! - Who is answered that something was revoked need not look after it, unless he did not want to wait: else he hears what went wrong.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Data, Endpoint, Failure, Keys, Lifetime, Renewal, Seconds, Where, list, read, write,
};

use crate::{
    ports::Expect,
    state::{
        core::Core,
        errand::{self, Errand},
        leases::{self, Clock, Debt, Found, Pending},
        mounts::Mount,
        namespaces::Namespace,
        revocation,
        token::{self, LEASES, Read},
    },
    storage::{Batch, MAX_LISTED},
    sys::{At, Sys, bulk},
};

/// Leases that are shown at most unless somebody wants all; Vault's number.
const SHOWN: usize = 10_000;

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Where::Leader;
    vec![
        read ("leases",                         irrevocable,   "Lists the expired or revoked leases whose secrets could not be revoked yet").sudo(),
        read ("leases/count",                   count,         "Counts the expired or revoked leases whose secrets could not be revoked yet").sudo(),
        write("leases/lookup",                  lookup,        "Returns the expiration time and other properties of a lease").only_reads(),
        list ("leases/lookup/{*prefix}",        found,         "Lists the leases under a prefix").sudo(),
        write("leases/renew",                   renew,         "Renews a lease").runs(Leader),
        write("leases/renew/{*url_lease_id}",   renew,         "Renews the lease whose ID is in the path").runs(Leader),
        write("leases/revoke",                  revoke,        "Revokes a lease").runs(Leader),
        write("leases/revoke/{*url_lease_id}",  revoke,        "Revokes the lease whose ID is in the path").runs(Leader),
        write("leases/revoke-prefix/{*prefix}", revoke_prefix, "Revokes all leases and tokens under a prefix").runs(Leader).sudo(),
        write("leases/revoke-force/{*prefix}",  revoke_force,  "Revokes all leases and tokens under a prefix, ignoring errors from secrets engines").runs(Leader).sudo(),
        write("leases/tidy",                    tidy,          "Starts a cleanup of expired leases, which also runs automatically").runs(Leader).sudo(),
        write("renew",                          renew,         "Older name of `leases/renew`").runs(Leader),
        write("renew/{*url_lease_id}",          renew,         "Older name of `leases/renew`").runs(Leader),
        write("revoke",                         revoke,        "Older name of `leases/revoke`").runs(Leader),
        write("revoke/{*url_lease_id}",         revoke,        "Older name of `leases/revoke`").runs(Leader),
        write("revoke-prefix/{*prefix}",        revoke_prefix, "Older name of `leases/revoke-prefix`").runs(Leader).sudo(),
        write("revoke-force/{*prefix}",         revoke_force,  "Older name of `leases/revoke-force`").runs(Leader).sudo(),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct OfLease {
    /// The ID of the lease.
    lease_id: String,
    /// The ID of the lease, as part of the URL. An alternative to `lease_id`.
    url_lease_id: String,
    /// For a renewal, the requested TTL, counted from the time of the request. 0 uses the lease's default TTL.
    increment: Seconds,
    /// Whether a revocation waits until the secrets are revoked. If false, they are revoked in the background.
    #[schemars(extend("default" = true))]
    sync: Option<bool>,
}

impl OfLease {
    /// The lease's ID as it is stored.
    async fn id(&self, sys: &Sys) -> Result<String, Failure> {
        match (self.url_lease_id.as_str(), self.lease_id.as_str()) {
            ("", "") => Err(Failure::bad("lease_id must be specified")),
            (id, "") | ("", id) => stored_id(sys, id).await,
            (in_path, in_body) if in_path == in_body => stored_id(sys, in_path).await,
            _ => Err(Failure::bad(
                "the path and lease_id name different leases; specify only one of them",
            )),
        }
    }
}

/// A client's lease ID as it is stored: with its namespace's path in front, and without that namespace's ID at the end.
async fn stored_id(sys: &Sys, id: &str) -> Result<String, Failure> {
    let id = id.trim_end_matches('/');
    let Some((local, namespace_id)) = id.rsplit_once('.') else {
        return full(sys, id).await;
    };
    if namespace_id == sys.namespace.id() {
        return full(sys, local).await;
    }
    let mounts = sys.mounts().await?;
    let named = mounts.namespace_with_id(namespace_id);
    match named.filter(|other| sys.namespace.contains(other)) {
        // Not finding it here would pass for a successful revocation.
        Some(child) => Err(Failure::BadRequest(format!(
            "the lease belongs to the namespace {:?}: send the request there",
            sys.namespace.local(child.path())
        ))),
        None => full(sys, id).await,
    }
}

/// The full path of a lease or a folder of leases, if it is of the request's namespace.
async fn full(sys: &Sys, local: &str) -> Result<String, Failure> {
    let claimed = sys.mounts().await?.of(&sys.namespace).claim(local);
    claimed.map_err(Failure::BadRequest)
}

/// The pending revocations of a namespace.
async fn pending_in(core: &Core, namespace: &Namespace) -> Result<Pending, Failure> {
    let mounts = core.mounts().current(core.storage()).await?;
    let is_own = |uuid: &str| {
        let mount = mounts.with_uuid(uuid);
        mount.is_some_and(|mount| mount.namespace == *namespace)
    };
    Ok(Pending::of(core.storage(), is_own).await?)
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Prefix {
    /// The lease ID prefix, such as the path of a mount or `database/creds/my-role`.
    prefix: String,
    /// Whether a revocation waits until the secrets are revoked. If false, they are revoked in the background.
    #[schemars(extend("default" = true))]
    sync: Option<bool>,
}

/// The token that the lease is of, if it is valid.
async fn leased(core: &Core, lease: &str, now_ms: u64) -> Result<Option<(String, Read)>, Failure> {
    let id = lease.rsplit_once("/h").map(|(_, id)| id.to_owned());
    let is_hex = |id: &String| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let Some(id) = id.filter(is_hex) else {
        return Ok(None);
    };
    let found = token::read(core.storage(), &id).await?;
    let is_it = |found: &Read| {
        !found.entry.is_expired(now_ms) && token::lease_id(&found.entry, &id) == lease
    };
    Ok(found.filter(is_it).map(|found| (id.clone(), found)))
}

#[derive(Serialize, JsonSchema)]
struct Lease {
    /// The ID of the lease.
    id: String,
    /// When the lease was issued, in RFC 3339 format.
    issue_time: Option<String>,
    /// When the lease expires, in RFC 3339 format.
    expire_time: Option<String>,
    /// When the lease was last renewed, in RFC 3339 format. `null` if it was never renewed.
    last_renewal: Option<String>,
    /// The path of the request that created the lease.
    path: String,
    /// Whether the lease can be renewed.
    renewable: bool,
    /// The remaining TTL, in seconds.
    ttl: u64,
}

/// The engine's lease with this id, if somebody has it.
async fn given_out(core: &Core, id: &str, now_ms: u64) -> Result<Option<Found>, Failure> {
    let found = leases::read(core.storage(), id).await?;
    Ok(found.filter(|found| !found.entry.announced && !found.entry.is_over(now_ms)))
}

async fn lookup(cx: At<'_>, asked: OfLease) -> Result<Data<Lease>, Failure> {
    let (id, now_ms) = (&*asked.id(cx.engine).await?, cx.request.now_ms);
    let (core, namespace) = (cx.engine.core()?, &cx.engine.namespace);
    if let Some(Found { entry, .. }) = given_out(core, id, now_ms).await? {
        return Ok(Data(Lease {
            id: namespace.lease_id(id),
            issue_time: token::time(entry.issued_ms),
            expire_time: token::time(entry.expires_ms),
            last_renewal: token::time(entry.renewed_ms),
            path: namespace
                .local(id)
                .rsplit_once('/')
                .map_or("", |(path, _)| path)
                .to_owned(),
            renewable: entry.renewable,
            ttl: entry.expires_ms.saturating_sub(now_ms) / 1000,
        }));
    }
    let found = leased(core, id, now_ms).await?;
    let (_, Read { entry, .. }) = found.ok_or_else(|| Failure::bad("invalid lease"))?;
    Ok(Data(Lease {
        id: namespace.lease_id(id),
        issue_time: token::time(entry.issued_ms),
        expire_time: token::time(entry.expires_ms),
        last_renewal: token::time(entry.renewed_ms),
        path: namespace.local(&entry.path).to_owned(),
        renewable: entry.renewable,
        ttl: entry.ttl_left(now_ms),
    }))
}

async fn found(cx: At<'_>, Prefix { prefix, .. }: Prefix) -> Result<Data<Keys>, Failure> {
    let storage = cx.engine.core()?.storage();
    let (mounts, namespace) = (cx.engine.mounts().await?, &cx.engine.namespace);
    let prefix = prefix.trim_matches('/');
    let folder = format!("{LEASES}/{}", full(cx.engine, prefix).await?);
    // The top has only mounts and namespaces, and is filtered before the endpoint table cuts the page.
    let page = if prefix.is_empty() {
        strongroom_kit::Page::default()
    } else {
        cx.page()?
    };
    let mut names = storage.page(folder.trim_end_matches('/'), &page).await?;
    if prefix.is_empty() {
        names.retain(|name| !mounts.namespaces.contains_key(&namespace.full(name)));
    }
    for name in names.iter_mut().filter(|name| !name.ends_with('/')) {
        *name = namespace.lease_id(name);
    }
    Keys::of(names)
}

async fn renew(cx: At<'_>, asked: OfLease) -> Result<Answer, Failure> {
    let (core, id) = (cx.engine.core()?, &*asked.id(cx.engine).await?);
    if let Some(found) = given_out(core, id, cx.request.now_ms).await? {
        return renew_engines(cx, core, found, asked.increment.0).await;
    }
    // Tokens are renewed as tokens.
    match leased(core, id, cx.request.now_ms).await? {
        None => Err(Failure::bad("lease not found")),
        Some((_, found)) if found.entry.renewable => Err(Failure::bad(
            "tokens cannot be renewed through this endpoint",
        )),
        Some(_) => Err(Failure::bad("lease is not renewable")),
    }
}

async fn renew_engines(
    cx: At<'_>,
    core: &Core,
    found: Found,
    increment: u64,
) -> Result<Answer, Failure> {
    let now_ms = cx.request.now_ms;
    let (id, mut entry) = (found.id, found.entry);
    if !entry.renewable {
        return Err(Failure::bad("lease is not renewable"));
    }
    let mounts = core.mounts().current(core.storage()).await?;
    let mount = mounts.of(&cx.engine.namespace).with_uuid(&entry.mount);
    let mount = mount.filter(|mount| !mount.tainted);
    let mount = mount.ok_or_else(|| Failure::bad("lease not found"))?;
    let renewal = Renewal {
        increment,
        age: now_ms.saturating_sub(entry.issued_ms) / 1000,
    };
    let internal = entry.internal.clone().into();
    let errand = Errand::Renew(&internal, renewal);
    let done = errand::run(
        core,
        (&*mounts, &**mount),
        errand,
        now_ms,
        cx.engine.deadline,
    );
    let (lease, mut batch) = done.await?;
    let lease = match lease {
        Some(lease) => lease,
        None => entry.lease()?,
    };
    let lifetime = Lifetime {
        ttl: lease.ttl,
        max_ttl: lease.max_ttl,
        increment,
        age: renewal.age,
        ..mount.lifetime()
    };
    let (ttl, warning) = lifetime.ttl()?;
    let was_ms = entry.expires_ms;
    entry.renewed_ms = now_ms;
    entry.live(&lease, ttl, now_ms)?;
    batch.check(format!("{LEASES}/{id}"), Expect::ModIndex(found.mod_index));
    leases::put(&id, Some(was_ms), &entry, &mut batch)?;
    cx.engine.commits(batch);
    Ok(Answer {
        lease_id: cx.engine.namespace.lease_id(&id),
        lease_duration: ttl,
        renewable: true,
        warnings: warning.into_iter().collect(),
        ..Answer::default()
    })
}

/// Vault's clients may ask not to wait.
fn done(sync: Option<bool>) -> Answer {
    Answer {
        status: (sync == Some(false)).then_some(202),
        ..Answer::default()
    }
}

async fn revoke(cx: At<'_>, asked: OfLease) -> Result<Answer, Failure> {
    let (core, id) = (cx.engine.core()?, &*asked.id(cx.engine).await?);
    let mut debt = end_one(cx, id).await?;
    if !leases::is_engines(id) {
        return Ok(done(asked.sync));
    }
    if asked.sync == Some(false) {
        core.sweep_soon();
        return Ok(done(asked.sync));
    }
    if debt.is_none() {
        // Perhaps it had ended before, and is still to be revoked.
        let pending = pending_in(core, &cx.engine.namespace).await?;
        debt = pending.find(core.storage(), id).await?;
    }
    if let Some(debt) = debt {
        let clock = Clock::new(cx.request.now_ms, Some(cx.engine.deadline));
        revocation::settle_one(core, &debt, clock).await?;
    }
    Ok(done(asked.sync))
}

/// Ends the lease with this stored ID, if there is one. Returns what an engine still has to revoke.
async fn end_one(cx: At<'_>, id: &str) -> Result<Option<Debt>, Failure> {
    let (core, mut batch) = (cx.engine.core()?, Batch::default());
    if let Some(found) = leases::read(core.storage(), id).await? {
        let debt = leases::end(&found, cx.request.now_ms, &mut batch)?;
        let fresh = cx.engine.request_id.fresh();
        let ended = core.storage().commit(batch, &fresh, cx.engine.deadline);
        ended.await?;
        return Ok(Some(debt));
    }
    if let Some((id, found)) = leased(core, id, cx.request.now_ms).await? {
        if token::end(core.storage(), &id, &found.entry, &mut batch).await? {
            cx.engine.changes_rights();
        }
        cx.engine.commits(batch);
    }
    Ok(None)
}

async fn revoke_prefix(cx: At<'_>, asked: Prefix) -> Result<Answer, Failure> {
    end_under(cx, asked, false).await
}

async fn revoke_force(cx: At<'_>, asked: Prefix) -> Result<Answer, Failure> {
    end_under(cx, asked, true).await
}

async fn end_under(cx: At<'_>, asked: Prefix, by_force: bool) -> Result<Answer, Failure> {
    let prefix = asked.prefix.trim_matches('/');
    if prefix.is_empty() {
        return Err(Failure::bad("a prefix must be specified"));
    }
    let sys = cx.engine;
    // A whole lease ID is a prefix too.
    let whole = stored_id(sys, prefix).await?;
    end_one(cx, &whole).await?;
    let folder = format!("{}/", full(sys, prefix).await?);
    let (core, namespace) = (Arc::clone(sys.core()?), sys.namespace.clone());
    let (id, clock) = (sys.request_id.clone(), Clock::new(cx.request.now_ms, None));
    let waits = asked.sync != Some(false) || by_force;
    // A forced or asynchronous revocation must not wait for one that an external system delays.
    let target = format!("prefix {by_force} {waits} {folder}");
    let work = async move {
        let storage = core.storage();
        leases::end_all_under(storage, &folder, &id, clock).await?;
        let is_covered = |id: &str| id == whole || id.starts_with(&folder);
        // Root tokens exist in the root namespace only, and reading them may need the HSM.
        if folder == "auth/" || folder.starts_with("auth/token/") {
            let is_under = |id: &str| id.starts_with(&folder);
            token::revoke_without_ttl(storage, is_under, || clock.deadline()).await?;
        }
        if !waits {
            core.sweep_soon();
            return Ok(());
        }
        let pending = pending_in(&core, &namespace).await?;
        revocation::settle_now(&core, pending, is_covered, by_force, clock).await
    };
    bulk::complete(sys.core()?, target, work).await?;
    Ok(done(asked.sync))
}

/// Ends everything that was given out under a local path of the request's namespace.
pub(super) async fn end_all(sys: &Sys, prefix: &str) -> Result<(), Failure> {
    let (core, prefix) = (Arc::clone(sys.core()?), full(sys, prefix).await?);
    let (id, clock) = (sys.request_id.clone(), Clock::new(sys.node.now_ms(), None));
    let target = format!("path {prefix}");
    let work = async move { leases::end_all_under(core.storage(), &prefix, &id, clock).await };
    bulk::complete(sys.core()?, target, work).await
}

/// Revokes all that `mount` has given out: it is about to be removed.
pub(super) async fn settle_mount(core: &Core, mount: &Mount, clock: Clock) -> Result<(), Failure> {
    let pending = Pending::of(core.storage(), |uuid| uuid == mount.uuid).await?;
    let settled = revocation::settle_now(core, pending, |_| true, false, clock).await;
    settled.map_err(|error| {
        // No reason to discard a lease.
        if matches!(
            error,
            Failure::NotLeader | Failure::NoLeader | Failure::Sealed | Failure::OutcomeUnknown
        ) {
            return error;
        }
        Failure::BadRequest(format!(
            "the mount is disabled, but cannot be removed yet: failed to revoke its leases: {error}; try again, or discard the leases with sys/leases/revoke-force/{}",
            mount.local_path().trim_end_matches('/')
        ))
    })
}

async fn tidy(cx: At<'_>, (): ()) -> Result<Answer, Failure> {
    cx.engine.core()?.sweep_soon();
    Ok(Answer {
        status: Some(202),
        ..Answer::default()
    }
    .warn("Tidy has started. The server log has its results."))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Kind {
    /// The type of leases to report. Required.
    #[schemars(extend("enum" = ["irrevocable"]))]
    r#type: String,
    /// The maximum number of leases to list, or `none` for all. Defaults to 10,000. Ignored when counting.
    limit: String,
}

impl Kind {
    fn check(&self) -> Result<(), Failure> {
        match self.r#type.as_str() {
            "irrevocable" => Ok(()),
            _ => Err(Failure::NotFound),
        }
    }
}

/// The leases whose secrets could not be revoked. The server keeps retrying.
#[derive(Serialize, JsonSchema)]
struct Irrevocable {
    /// The number of leases in `leases`.
    lease_count: usize,
    /// The leases whose secrets could not be revoked, oldest first. The server keeps retrying.
    leases: Vec<Left>,
}

#[derive(Serialize, JsonSchema)]
struct Left {
    /// The error of the last revocation attempt.
    error: String,
    /// The ID of the lease.
    lease_id: String,
    /// The accessor of the mount that issued the lease.
    mount_id: String,
}

/// What is left of them, oldest first, up to `most`.
async fn left(cx: At<'_>, most: usize) -> Result<Vec<Left>, Failure> {
    let core = cx.engine.core()?;
    let now_ms = cx.request.now_ms;
    let is_late = |debt: &Debt| debt.is_irrevocable(now_ms);
    let pending = pending_in(core, &cx.engine.namespace).await?;
    let mut debts = pending.collect(core.storage(), most, is_late).await?;
    debts.sort_by(|one, other| (one.since_ms, &one.id).cmp(&(other.since_ms, &other.id)));
    let mounts = core.mounts().current(core.storage()).await?;
    let accessor = |uuid: &str| {
        let mount = mounts.of(&cx.engine.namespace).with_uuid(uuid);
        mount.map_or("mount-accessor-not-found", |mount| &mount.accessor)
    };
    let left = debts.into_iter().map(|debt| Left {
        mount_id: accessor(&debt.mount).to_owned(),
        error: if debt.error.is_empty() {
            "revocation is queued and has not been attempted yet".to_owned()
        } else {
            debt.error
        },
        lease_id: cx.engine.namespace.lease_id(&debt.id),
    });
    Ok(left.collect())
}

async fn irrevocable(cx: At<'_>, kind: Kind) -> Result<Answer, Failure> {
    kind.check()?;
    let wants_all = matches!(kind.limit.as_str(), "none");
    let most = match kind.limit.as_str() {
        "" => SHOWN,
        "none" => MAX_LISTED,
        limit => limit
            .parse()
            .ok()
            .filter(|limit| *limit > 0)
            .ok_or_else(|| {
                Failure::bad("invalid 'limit' value, must be a positive number or \"none\"")
            })?,
    };
    let leases = left(cx, most).await?;
    let is_cut_off = leases.len() >= most && !wants_all;
    let answer = Answer::of(&Irrevocable {
        lease_count: leases.len(),
        leases,
    })?;
    Ok(if is_cut_off {
        answer.warn("the list may be incomplete; use limit=none to list all leases")
    } else {
        answer
    })
}

/// The number of leases whose secrets could not be revoked.
#[derive(Default, Serialize, JsonSchema)]
struct Count {
    /// The total number of leases whose secrets could not be revoked.
    lease_count: usize,
    /// The number of leases whose secrets could not be revoked, by mount accessor.
    counts: BTreeMap<String, usize>,
}

async fn count(cx: At<'_>, kind: Kind) -> Result<Data<Count>, Failure> {
    kind.check()?;
    let (core, mut count) = (cx.engine.core()?, Count::default());
    let mounts = cx.engine.mounts().await?;
    let mut pending = pending_in(core, &cx.engine.namespace).await?;
    while let Some(page) = pending.page(core.storage()).await? {
        for debt in page {
            if let Some(mount) = mounts.with_uuid(&debt.mount)
                && debt.is_irrevocable(cx.request.now_ms)
            {
                count.lease_count += 1;
                *count.counts.entry(mount.accessor.clone()).or_default() += 1;
            }
        }
    }
    Ok(Data(count))
}
