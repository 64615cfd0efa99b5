//! `auth/token/…`: tokens made by tokens, looked up, renewed and ended.
//!
//! Source: answers as recorded from the real server.

use std::sync::{Arc, LazyLock};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Cx, Data, Endpoints, Failure, Keys, Lifetime, Seconds, Secret, Where, addresses,
    delete, encoding, exists, fields::Texts, list, names, read, remove, write,
};

use super::{
    create::{create, still_there},
    orphan,
    roles::{self, TokenRole, lesser_limit},
};
use crate::{
    ports::Expect,
    state::{
        leases::Clock,
        token::{
            Caller, Read, TokenEntry, accessors, auth, end, has_family, id_behind, is_live,
            read as read_entry, replace, time,
        },
    },
    storage::Batch,
    sys::{Sys, bulk},
};

/// The table of `auth/token`.
#[rustfmt::skip]
pub(crate) static TABLE: LazyLock<Endpoints<Sys>> = LazyLock::new(|| {
    use Where::Leader;
    Endpoints::new("token", "Token auth method: creates, looks up, renews and revokes tokens", [
        list  ("accessors",          all_accessors,   "Lists the accessors of all service tokens").sudo(),
        write ("create",             create,          "Creates a child token of the calling token").runs(Leader).atomic(),
        write ("create-orphan",      create,          "Creates an orphan token, which has no parent").runs(Leader).atomic(),
        write ("create/{role_name}", create,          "Creates a token with the settings of a token role").runs(Leader).atomic(),
        read  ("lookup",             lookup,          "Returns the properties of the calling token"),
        write ("lookup",             lookup,          "Returns the properties of a token").only_reads(),
        write ("lookup-accessor",    lookup_accessor, "Returns the properties of the token with an accessor").only_reads(),
        read  ("lookup-self",        lookup_self,     "Returns the properties of the calling token"),
        write ("lookup-self",        lookup_self,     "Returns the properties of the calling token").only_reads(),
        write ("renew",              renew,           "Renews a token").runs(Leader).atomic(),
        write ("renew-accessor",     renew_accessor,  "Renews the token with an accessor").runs(Leader).atomic(),
        write ("renew-self",         renew_self,      "Renews the calling token").runs(Leader).atomic(),
        write ("revoke",             revoke,          "Revokes a token and all its child tokens").runs(Leader).atomic(),
        write ("revoke-accessor",    revoke_accessor, "Revokes the token with an accessor and all its child tokens").runs(Leader).atomic(),
        write ("revoke-orphan",      revoke_orphan,   "Revokes a token and turns its child tokens into orphans").runs(Leader).sudo(),
        write ("revoke-self",        revoke_self,     "Revokes the calling token and all its child tokens").runs(Leader).atomic(),
        list  ("roles",              names::<TokenRole>,  "Lists the token roles"),
        read  ("roles/{name}",       roles::show,         "Reads a token role"),
        write ("roles/{name}",       roles::change,       "Creates or updates a token role").creates_unless(exists::<TokenRole>).also(roles::ALIASES),
        delete("roles/{name}",       remove::<TokenRole>, "Deletes a token role, after which its tokens cannot be renewed"),
        write ("tidy",               tidy,            "Starts a cleanup of expired and revoked tokens, which also runs automatically").runs(Leader),
    ])
});

/// The properties of a token.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Described {
    /// The accessor of the token. Empty for a batch token.
    accessor: String,
    /// The CIDR blocks that the token can be used from. Omitted if it is not restricted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bound_cidrs: Vec<String>,
    /// When the token was created, in seconds since the Unix epoch.
    creation_time: u64,
    /// The TTL of the token at creation, in seconds.
    creation_ttl: u64,
    /// The display name of the token.
    display_name: String,
    /// The ID of the token's entity. Empty if it has none.
    entity_id: String,
    /// When the token expires, in RFC 3339 format. `null` if it does not expire.
    expire_time: Option<String>,
    /// The hard limit on the token's lifetime, in seconds. 0 means no such limit.
    explicit_max_ttl: u64,
    /// The token. Empty in a lookup by accessor.
    id: Secret,
    /// The policies that the token gets from its entity and the entity's groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    identity_policies: Vec<String>,
    /// When the token was issued, in RFC 3339 format. Omitted if it does not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    issue_time: Option<String>,
    /// When the token was last renewed, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_renewal: Option<String>,
    /// When the token was last renewed, in seconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_renewal_time: Option<u64>,
    /// The key-value metadata of the token.
    meta: Option<Texts>,
    /// The path of the token's namespace. Omitted in the root namespace.
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace_path: String,
    /// The number of remaining uses. 0 means unlimited, and -1 that this lookup was the last use.
    num_uses: i64,
    /// Whether the token has no parent.
    orphan: bool,
    /// The path of the request that created the token.
    path: String,
    /// The period of a periodic token, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    period: Option<u64>,
    /// The policies attached directly to the token.
    policies: Vec<String>,
    /// Whether the token can be renewed. Omitted if it does not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    renewable: Option<bool>,
    /// The token role that the token was created with.
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<String>,
    /// The remaining TTL, in seconds. 0 if the token does not expire.
    ttl: u64,
    /// The token type: `service` or `batch`.
    r#type: &'static str,
}

/// `token` is empty for who knows its accessor only.
pub(crate) fn described(
    entry: &TokenEntry,
    token: &str,
    identity_policies: &[String],
    now_ms: u64,
) -> Described {
    let ends = entry.expires_ms != 0;
    Described {
        accessor: entry.accessor.clone(),
        bound_cidrs: entry.bound_cidrs.iter().map(addresses::shown).collect(),
        creation_time: entry.issued_ms / 1000,
        creation_ttl: entry.creation_ttl,
        display_name: entry.display_name.clone(),
        entity_id: entry.entity_id.clone(),
        expire_time: time(entry.expires_ms),
        explicit_max_ttl: entry.explicit_max_ttl,
        id: token.to_owned().into(),
        identity_policies: identity_policies.to_vec(),
        issue_time: time(entry.issued_ms).filter(|_| ends),
        last_renewal: time(entry.renewed_ms),
        last_renewal_time: Some(entry.renewed_ms / 1000).filter(|time| *time > 0),
        meta: Some(entry.metadata.clone()).filter(|metadata| !metadata.is_empty()),
        num_uses: i64::try_from(entry.num_uses).unwrap_or(i64::MAX),
        orphan: entry.parent.is_empty(),
        namespace_path: entry.namespace.path().to_owned(),
        path: entry.namespace.local(&entry.path).to_owned(),
        period: Some(entry.period).filter(|period| *period > 0),
        policies: entry.policies.clone(),
        renewable: Some(entry.renewable).filter(|_| ends),
        role: Some(entry.role.clone()).filter(|role| !role.is_empty()),
        ttl: entry.ttl_left(now_ms),
        r#type: if entry.is_batch { "batch" } else { "service" },
    }
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct OfToken {
    /// The token to look up, renew or revoke. Ignored by the `-self` endpoints.
    token: Secret,
    /// For a renewal, the requested TTL, counted from the time of the request. 0 uses the token's default TTL.
    increment: Seconds,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct OfAccessor {
    /// The accessor of the token to look up, renew or revoke.
    accessor: String,
    /// For a renewal, the requested TTL, counted from the time of the request. 0 uses the token's default TTL.
    increment: Seconds,
}

fn own(cx: Cx<'_, Sys>) -> Result<Data<Described>, Failure> {
    let caller = cx.engine.caller()?;
    let policies = &caller.standing.identity_policies;
    let token = cx.engine.token.as_ref().map_or("", |token| token.as_str());
    let entry = &caller.known.entry;
    let mut own = described(entry, token, policies, cx.request.now_ms);
    // Looking was a use. 0 would be any number of them, so that the last one is told by what clients know for it.
    own.num_uses = match own.num_uses {
        0 => 0,
        1 => -1,
        uses => uses - 1,
    };
    Ok(Data(own))
}

async fn lookup_self(cx: Cx<'_, Sys>, _: OfToken) -> Result<Data<Described>, Failure> {
    own(cx)
}

async fn lookup(
    cx: Cx<'_, Sys>,
    OfToken { token, .. }: OfToken,
) -> Result<Data<Described>, Failure> {
    if token.reveal().is_empty() {
        return own(cx);
    }
    match cx.engine.holder(token.reveal(), cx.request.now_ms).await? {
        Some(holder) => {
            let policies = &holder.standing.identity_policies;
            Ok(Data(described(
                &holder.known.entry,
                encoding::trimmed(token.reveal()),
                policies,
                cx.request.now_ms,
            )))
        }
        None => Err(Failure::DeniedBecause("bad token".to_owned())),
    }
}

/// The token that an accessor stands for, valid or not.
async fn behind(cx: Cx<'_, Sys>, accessor: &str) -> Result<Option<(String, Read)>, Failure> {
    let accessor = encoding::trimmed(accessor);
    if accessor.is_empty() {
        return Err(Failure::listed("missing accessor"));
    }
    let storage = cx.engine.core()?.storage();
    let Some(id) = id_behind(storage, &cx.engine.namespace, accessor).await? else {
        return Ok(None);
    };
    Ok(read_entry(storage, &id).await?.map(|found| (id, found)))
}

/// The same if it is valid, and the policies that it has because of whose it is.
async fn valid(cx: Cx<'_, Sys>, accessor: &str) -> Result<(String, Read, Vec<String>), Failure> {
    let invalid = || Failure::listed("invalid accessor");
    let (id, found) = behind(cx, accessor).await?.ok_or_else(invalid)?;
    let core = cx.engine.core()?;
    let standing = core.standing_of(&found.entry, cx.request.now_ms).await?;
    let policies = standing.ok_or_else(invalid)?.identity_policies.clone();
    Ok((id, found, policies))
}

async fn lookup_accessor(cx: Cx<'_, Sys>, ask: OfAccessor) -> Result<Data<Described>, Failure> {
    let (_, Read { entry, .. }, policies) = valid(cx, &ask.accessor).await?;
    Ok(Data(described(&entry, "", &policies, cx.request.now_ms)))
}

async fn all_accessors(cx: Cx<'_, Sys>, (): ()) -> Result<Data<Keys>, Failure> {
    let storage = cx.engine.core()?.storage();
    Keys::of(accessors(storage, &cx.engine.namespace, &cx.page()?).await?)
}

async fn renew_self(
    cx: Cx<'_, Sys>,
    OfToken { increment, .. }: OfToken,
) -> Result<Answer, Failure> {
    let (sys, caller) = (cx.engine, cx.engine.caller()?);
    let token = sys.token.as_ref().map_or("", |token| token.as_str());
    extend(cx, caller, token, increment).await
}

async fn renew(cx: Cx<'_, Sys>, OfToken { token, increment }: OfToken) -> Result<Answer, Failure> {
    if token.reveal().is_empty() {
        return Err(Failure::bad("missing token ID"));
    }
    let holder = cx.engine.holder(token.reveal(), cx.request.now_ms).await?;
    let holder = holder.ok_or_else(|| Failure::bad("token not found"))?;
    extend(cx, &holder, encoding::trimmed(token.reveal()), increment).await
}

async fn renew_accessor(cx: Cx<'_, Sys>, ask: OfAccessor) -> Result<Answer, Failure> {
    let (id, found, _) = valid(cx, &ask.accessor).await?;
    let mut batch = Batch::default();
    batch.check(found.at, Expect::ModIndex(found.mod_index));
    renewed(cx, (&id, &found.entry), "", ask.increment, batch).await
}

async fn extend(
    cx: Cx<'_, Sys>,
    holder: &Caller,
    token: &str,
    increment: Seconds,
) -> Result<Answer, Failure> {
    let known = &holder.known;
    let mut batch = Batch::default();
    still_there(known, &mut batch);
    let whose = (&*known.id, &*known.entry);
    renewed(cx, whose, token, increment, batch).await
}

/// Gives the token more time, by what its role or auth method says today. `batch` makes sure that its entry is still this one.
async fn renewed(
    cx: Cx<'_, Sys>,
    (id, old): (&str, &TokenEntry),
    token: &str,
    increment: Seconds,
    mut batch: Batch,
) -> Result<Answer, Failure> {
    let (entry, warning) = cx.engine.renewed(cx, old, increment).await?;
    let storage = cx.engine.core()?.storage();
    // Those below it end with it, sooner than they thought.
    if entry.expires_ms < old.expires_ms && has_family(storage, id, &mut batch).await? {
        cx.engine.changes_rights();
    }
    replace(storage.barrier(), id, old, &entry, &mut batch)?;
    cx.engine.commits(batch);
    cx.engine.changes_token(id, &entry);
    // The renewal may have changed the entity's groups.
    let standing = cx.engine.core()?.standing_of(&entry, cx.request.now_ms);
    let standing = standing.await?.ok_or(Failure::Denied)?;
    Ok(Answer {
        auth: Some(auth(&entry, token, &standing.identity_policies)?),
        warnings: warning.into_iter().collect(),
        ..Answer::default()
    })
}

impl Sys {
    /// The entry of a token that gets more time, and what was cut off.
    pub(crate) async fn renewed(
        &self,
        cx: Cx<'_, Sys>,
        entry: &TokenEntry,
        increment: Seconds,
    ) -> Result<(TokenEntry, Option<String>), Failure> {
        let now_ms = cx.request.now_ms;
        if entry.is_batch {
            return Err(Failure::bad("batch tokens cannot be renewed"));
        }
        if entry.expires_ms == 0 || !entry.renewable {
            return Err(Failure::bad("lease is not renewable"));
        }
        let mut entry = entry.clone();
        let core = self.core()?;
        let mut wanted = Lifetime {
            increment: increment.0,
            ttl: entry.ttl,
            max_ttl: entry.max_ttl,
            explicit_max_ttl: entry.explicit_max_ttl,
            period: entry.period,
            default: cx.request.mount.default_lease_ttl,
            longest: cx.request.mount.max_lease_ttl,
            age: now_ms.saturating_sub(entry.issued_ms) / 1000,
        };
        if !entry.role.is_empty() {
            let Some(role) = cx.engine.token_role::<TokenRole>(&entry.role).await? else {
                return Err(Failure::BadRequest(format!(
                    "original token role {:?} could not be found, not renewing",
                    entry.role
                )));
            };
            // The role can tighten the limit that the token was issued with, but not lift it.
            wanted.explicit_max_ttl =
                lesser_limit(entry.explicit_max_ttl, role.token_explicit_max_ttl.0);
            wanted.period = role.token_period.0;
            entry.period = role.token_period.0;
        }
        if let Some((settings, lifetime, writes)) = core.method_renews(&entry, cx.request).await? {
            if let Some(batch) = writes {
                cx.engine.commits(batch);
            }
            wanted = Lifetime {
                ttl: settings.ttl.0,
                max_ttl: settings.max_ttl.0,
                period: settings.period.0,
                default: lifetime.default,
                longest: lifetime.longest,
                ..wanted
            };
            entry.max_ttl = settings.max_ttl.0;
            entry.period = settings.period.0;
        }
        let (ttl, warning) = wanted.ttl()?;
        entry.live(ttl, now_ms);
        entry.renewed_ms = now_ms;
        Ok((entry, warning))
    }
}

async fn ends(cx: Cx<'_, Sys>, id: &str, entry: &TokenEntry) -> Result<Answer, Failure> {
    if entry.is_batch {
        return Err(Failure::bad("batch tokens cannot be revoked"));
    }
    let mut batch = Batch::default();
    if end(cx.engine.core()?.storage(), id, entry, &mut batch).await? {
        cx.engine.changes_rights();
    }
    cx.engine.commits(batch);
    Ok(Answer::default())
}

async fn revoke_self(cx: Cx<'_, Sys>, (): ()) -> Result<Answer, Failure> {
    let known = &cx.engine.caller()?.known;
    ends(cx, &known.id, &known.entry).await
}

/// It is no error if there is no such token: it shall not be valid, and is not.
async fn revoke(cx: Cx<'_, Sys>, OfToken { token, .. }: OfToken) -> Result<Answer, Failure> {
    if token.reveal().is_empty() {
        return Err(Failure::bad("missing token ID"));
    }
    match cx.engine.token(token.reveal()).await? {
        Some(known) => ends(cx, &known.id, &known.entry).await,
        None => Ok(Answer::default()),
    }
}

async fn revoke_accessor(cx: Cx<'_, Sys>, ask: OfAccessor) -> Result<Answer, Failure> {
    match behind(cx, &ask.accessor).await? {
        Some((id, found)) => ends(cx, &id, &found.entry).await,
        None => strongroom_kit::store::warning("No token found with this accessor"),
    }
}

/// First the children lose their parent, in steps; a cut in between leaves some of them orphans, and the same request goes on.
async fn revoke_orphan(cx: Cx<'_, Sys>, OfToken { token, .. }: OfToken) -> Result<Answer, Failure> {
    if token.reveal().is_empty() {
        return Err(Failure::bad("missing token ID"));
    }
    let (sys, core) = (cx.engine, cx.engine.core()?);
    let storage = core.storage();
    let found = sys.token(token.reveal()).await?;
    let found = found.ok_or_else(orphan::not_found)?;
    // The children of an expired or revoked token are invalid, and would be valid again as orphans.
    if !is_live(storage, &found.entry, cx.request.now_ms).await? {
        return Err(orphan::not_found());
    }
    let (id, clock) = (Arc::clone(&found.id), Clock::new(cx.request.now_ms, None));
    if orphan::has_many_children(storage, &id).await? {
        let (owned, request_id) = (Arc::clone(core), sys.request_id.clone());
        let target = format!("token {id}");
        let work = async move {
            orphan::release_children(owned.storage(), &id, &request_id, clock).await?;
            orphan::revoke_parent(owned.storage(), &id, &request_id, clock).await
        };
        bulk::complete(core, target, work).await?;
        return Ok(Answer::default());
    }
    let release = orphan::release_children(storage, &id, &sys.request_id, clock);
    Box::pin(release).await?;
    ends(cx, &found.id, &found.entry).await
}

async fn tidy(cx: Cx<'_, Sys>, (): ()) -> Result<Answer, Failure> {
    cx.engine.core()?.sweep_soon();
    Ok(Answer {
        status: Some(202),
        ..Answer::default()
    }
    .warn("Tidy has started. The server log has its results."))
}
