//! `auth/token/…`: the endpoints that create, look up, renew and revoke tokens.
//!
//! Source: the recorded responses of `lookup-self` in `api/tests/vectors`, and the comparison with
//! Vault in `api/tests/oracle/token`.
//!
//! `atomic` on a row means that the handler has no effect outside the request's transaction.

use std::sync::LazyLock;

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Cx, Data, Endpoints, Failure, KeyList, Response, Seconds, Secret, TtlCalculation, addresses,
    delete, delete_record, encoding, exists, list, list_records, read, time::UnixMillis, write,
};
use strongroom_responses::{
    access::TokenLookupResponse,
    phrases::{BAD_TOKEN, INVALID_ACCESSOR},
};

use super::{
    create::create_token,
    roles::{self, TokenRole, min_nonzero},
};
use crate::{
    ports::Precondition,
    state::{
        bulk_revocation::{BulkRevocation, orphan},
        leases::RevocationClock,
        token::{
            self, AuthenticatedCaller, StoredToken, TokenEntry, encode_auth, format_timestamp,
            id_for_accessor, is_live, list_accessors, may_have_children, replace, revoke,
        },
    },
    storage::Batch,
    sys::{Sys, bulk},
};

/// The table of `auth/token`.
#[rustfmt::skip]
pub(crate) static TABLE: LazyLock<Endpoints<Sys>> = LazyLock::new(|| {
    use strongroom_kit::{Operation::Write, Placement::Leader};
    Endpoints::new("token", "Token auth method: creates, looks up, renews and revokes tokens", [
        list  ("accessors",          list_token_accessors,       "Lists the accessors of all service tokens").sudo(),
        write ("create",             create_token,               "Creates a child token of the calling token").runs_on(Leader).atomic(),
        write ("create-orphan",      create_token,               "Creates an orphan token, which has no parent").runs_on(Leader).atomic(),
        write ("create/{role_name}", create_token,               "Creates a token with the settings of a token role").runs_on(Leader).atomic(),
        read  ("lookup",             lookup,                     "Returns the properties of the calling token"),
        write ("lookup",             lookup,                     "Returns the properties of a token").read_only(),
        write ("lookup-accessor",    lookup_accessor,            "Returns the properties of the token with an accessor").read_only(),
        read  ("lookup-self",        lookup_self,                "Returns the properties of the calling token"),
        write ("lookup-self",        lookup_self,                "Returns the properties of the calling token").read_only(),
        write ("renew",              renew,                      "Renews a token").runs_on(Leader).atomic(),
        write ("renew-accessor",     renew_accessor,             "Renews the token with an accessor").runs_on(Leader).atomic(),
        write ("renew-self",         renew_self,                 "Renews the calling token").runs_on(Leader).atomic(),
        write ("revoke",             revoke_named_token,               "Revokes a token and all its child tokens").runs_on(Leader).atomic(),
        write ("revoke-accessor",    revoke_accessor,            "Revokes the token with an accessor and all its child tokens").runs_on(Leader).atomic(),
        write ("revoke-orphan",      revoke_orphan,              "Revokes a token and turns its child tokens into orphans").runs_on(Leader).sudo(),
        write ("revoke-orphan-accessor", revoke_orphan_accessor, "Revokes the token with an accessor and turns its child tokens into orphans").runs_on(Leader).sudo()
            .vault_equivalents("revoke-orphan", &[(Write, "revoke-orphan"), (Write, "revoke-accessor")]),
        write ("revoke-self",        revoke_self,                "Revokes the calling token and all its child tokens").runs_on(Leader).atomic(),
        list  ("roles",              list_records::<TokenRole>,  "Lists the token roles"),
        read  ("roles/{name}",       roles::read_role,           "Reads a token role"),
        write ("roles/{name}",       roles::write_role,          "Creates or updates a token role").existence_check(exists::<TokenRole>).field_aliases(roles::FIELD_ALIASES),
        delete("roles/{name}",       delete_record::<TokenRole>, "Deletes a token role, after which its tokens cannot be renewed"),
        write ("tidy",               tidy,                       "Starts a cleanup of expired and revoked tokens, which also runs automatically").runs_on(Leader),
    ])
});

/// Builds the lookup response for a token. `token` is empty in a lookup by accessor.
pub(crate) fn describe_token(
    entry: &TokenEntry,
    token: &str,
    identity_policies: &[String],
    now_ms: u64,
) -> TokenLookupResponse {
    let expires = entry.expires_ms != 0;
    TokenLookupResponse {
        accessor: entry.accessor.clone(),
        bound_cidrs: entry
            .bound_cidrs
            .iter()
            .map(addresses::format_cidr)
            .collect(),
        creation_time: entry.issued_ms / 1000,
        creation_ttl: entry.creation_ttl,
        display_name: entry.display_name.clone(),
        entity_id: entry.entity_id.clone(),
        expire_time: format_timestamp(entry.expires_ms),
        explicit_max_ttl: entry.explicit_max_ttl,
        id: token.to_owned().into(),
        identity_policies: identity_policies.to_vec(),
        issue_time: if expires {
            format_timestamp(entry.issued_ms)
        } else {
            None
        },
        last_renewal: format_timestamp(entry.renewed_ms),
        last_renewal_time: Some(entry.renewed_ms / 1000).filter(|time| *time > 0),
        meta: Some(entry.metadata.clone()).filter(|metadata| !metadata.is_empty()),
        num_uses: i64::try_from(entry.num_uses).unwrap_or(i64::MAX),
        orphan: entry.parent.is_empty(),
        namespace_path: entry.namespace.path().to_owned(),
        path: entry.namespace.local_path(&entry.path).to_owned(),
        period: Some(entry.period).filter(|period| *period > 0),
        policies: entry.policies.clone(),
        renewable: expires.then_some(entry.renewable),
        role: Some(entry.role.clone()).filter(|role| !role.is_empty()),
        ttl: entry.ttl_left(now_ms),
        r#type: if entry.is_batch { "batch" } else { "service" }.into(),
    }
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct TokenOperationRequest {
    /// The token to look up, renew or revoke. Ignored by the `-self` endpoints.
    token: Secret,
    /// For a renewal, the requested TTL, counted from the time of the request. 0 uses the token's
    /// default TTL.
    increment: Seconds,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct AccessorOperationRequest {
    /// The accessor of the token to look up, renew or revoke.
    accessor: String,
    /// For a renewal, the requested TTL, counted from the time of the request. 0 uses the token's
    /// default TTL.
    increment: Seconds,
}

fn describe_caller_token(cx: Cx<'_, Sys>) -> Result<Data<TokenLookupResponse>, Failure> {
    let caller = cx.engine.caller()?;
    let policies = &caller.effective_policies.identity_policies;
    let token = cx.engine.token.as_ref().map_or("", |token| token.as_str());
    let entry = &caller.cached_token.entry;
    let mut response = describe_token(entry, token, policies, cx.request.now_ms);
    // This lookup counts as a use. 0 means unlimited, so a token with no use left reports -1, which
    // Vault's clients understand.
    response.num_uses = match response.num_uses {
        0 => 0,
        1 => -1,
        uses => uses - 1,
    };
    Ok(Data(response))
}

async fn lookup_self(
    cx: Cx<'_, Sys>,
    _: TokenOperationRequest,
) -> Result<Data<TokenLookupResponse>, Failure> {
    describe_caller_token(cx)
}

async fn lookup(
    cx: Cx<'_, Sys>,
    TokenOperationRequest { token, .. }: TokenOperationRequest,
) -> Result<Data<TokenLookupResponse>, Failure> {
    if token.reveal().is_empty() {
        return describe_caller_token(cx);
    }
    let bad_token = || Failure::DeniedBecause(BAD_TOKEN.to_owned());
    let cached_token = cx
        .engine
        .token(token.reveal())
        .await?
        .ok_or_else(bad_token)?;
    let entry = &cached_token.entry;
    let now_ms = cx.request.now_ms;
    let core = cx.engine.core()?;
    let policies = match core.effective_policies(&cached_token, now_ms).await? {
        Some(policies) => Some(policies.identity_policies.clone()),
        None => Box::pin(core.identity_policies_for_lookup(entry, now_ms)).await?,
    };
    let policies = policies.ok_or_else(bad_token)?;
    let token = encoding::trimmed(token.reveal());
    Ok(Data(describe_token(entry, token, &policies, now_ms)))
}

/// The storage ID (the token's HMAC) and entry of the token with this accessor, whether or not it
/// is valid.
async fn find_by_accessor(
    cx: Cx<'_, Sys>,
    accessor: &str,
) -> Result<Option<(String, StoredToken)>, Failure> {
    let accessor = encoding::trimmed(accessor);
    if accessor.is_empty() {
        return Err(Failure::bad_request_multierror("missing accessor"));
    }
    let storage = cx.engine.core()?.storage();
    let Some(id) = id_for_accessor(storage, &cx.engine.namespace, accessor).await? else {
        return Ok(None);
    };
    Ok(token::read(storage, &id)
        .await?
        .map(|stored_token| (id, stored_token)))
}

fn invalid_accessor() -> Failure {
    Failure::bad_request_multierror(INVALID_ACCESSOR)
}

async fn lookup_accessor(
    cx: Cx<'_, Sys>,
    params: AccessorOperationRequest,
) -> Result<Data<TokenLookupResponse>, Failure> {
    let found = find_by_accessor(cx, &params.accessor).await?;
    let (_, StoredToken { entry, .. }) = found.ok_or_else(invalid_accessor)?;
    let core = cx.engine.core()?;
    let policies = core
        .identity_policies_for_lookup(&entry, cx.request.now_ms)
        .await?
        .ok_or_else(invalid_accessor)?;
    Ok(Data(describe_token(
        &entry,
        "",
        &policies,
        cx.request.now_ms,
    )))
}

async fn list_token_accessors(cx: Cx<'_, Sys>, (): ()) -> Result<Data<KeyList>, Failure> {
    let storage = cx.engine.core()?.storage();
    KeyList::or_not_found(list_accessors(storage, &cx.engine.namespace, &cx.page()?).await?)
}

async fn renew_self(
    cx: Cx<'_, Sys>,
    TokenOperationRequest { increment, .. }: TokenOperationRequest,
) -> Result<Response, Failure> {
    let sys = cx.engine;
    let caller = sys.caller()?;
    let token = sys.token.as_ref().map_or("", |token| token.as_str());
    renew_authenticated_token(cx, caller, token, increment).await
}

async fn renew(
    cx: Cx<'_, Sys>,
    TokenOperationRequest { token, increment }: TokenOperationRequest,
) -> Result<Response, Failure> {
    if token.reveal().is_empty() {
        return Err(Failure::bad_request("missing token ID"));
    }
    let authenticated = cx
        .engine
        .caller_for_token(token.reveal(), cx.request.now_ms)
        .await?;
    let authenticated = authenticated.ok_or_else(|| Failure::bad_request("token not found"))?;
    renew_authenticated_token(
        cx,
        &authenticated,
        encoding::trimmed(token.reveal()),
        increment,
    )
    .await
}

async fn renew_accessor(
    cx: Cx<'_, Sys>,
    params: AccessorOperationRequest,
) -> Result<Response, Failure> {
    let found = find_by_accessor(cx, &params.accessor).await?;
    let (id, stored_token) = found.ok_or_else(invalid_accessor)?;
    let core = cx.engine.core()?;
    core.load_effective_policies(&stored_token.entry, cx.request.now_ms)
        .await?
        .ok_or_else(invalid_accessor)?;
    let mut batch = Batch::default();
    batch.check(
        stored_token.path,
        Precondition::ModIndex(stored_token.mod_index),
    );
    renew_with_batch(cx, (&id, &stored_token.entry), "", params.increment, batch).await
}

async fn renew_authenticated_token(
    cx: Cx<'_, Sys>,
    authenticated: &AuthenticatedCaller,
    token: &str,
    increment: Seconds,
) -> Result<Response, Failure> {
    let cached_token = &authenticated.cached_token;
    let mut batch = Batch::default();
    cached_token.require_unchanged(&mut batch);
    let id_and_entry = (&*cached_token.id, &*cached_token.entry);
    renew_with_batch(cx, id_and_entry, token, increment, batch).await
}

/// Renews the token according to the current settings of its role or auth method. `batch` contains
/// the check that its entry is unchanged.
async fn renew_with_batch(
    cx: Cx<'_, Sys>,
    (id, old): (&str, &TokenEntry),
    token: &str,
    increment: Seconds,
    mut batch: Batch,
) -> Result<Response, Failure> {
    let (entry, warning) = cx.engine.renewed_entry(cx, old, increment).await?;
    let storage = cx.engine.core()?.storage();
    // Child tokens expire with their parent, so a shorter TTL invalidates their cached policies.
    if entry.expires_ms < old.expires_ms && may_have_children(storage, id, &mut batch).await? {
        cx.engine.mark_policies_changed();
    }
    replace(storage.barrier(), id, old, &entry, &mut batch)?;
    cx.engine.commit_with_response(batch);
    cx.engine.set_updated_token(id, &entry);

    // The renewal may have changed the entity's groups.
    let effective_policies = cx
        .engine
        .core()?
        .load_effective_policies(&entry, cx.request.now_ms)
        .await?
        .ok_or(Failure::Denied)?;
    Ok(Response {
        auth: Some(encode_auth(
            &entry,
            token,
            &effective_policies.identity_policies,
        )?),
        warnings: warning.into_iter().collect(),
        ..Response::default()
    })
}

impl Sys {
    /// Returns a token's entry after a renewal, and a warning if its TTL was capped.
    pub(crate) async fn renewed_entry(
        &self,
        cx: Cx<'_, Sys>,
        entry: &TokenEntry,
        increment: Seconds,
    ) -> Result<(TokenEntry, Option<String>), Failure> {
        let now_ms = cx.request.now_ms;
        if entry.is_batch {
            return Err(Failure::bad_request("batch tokens cannot be renewed"));
        }
        if entry.expires_ms == 0 || !entry.renewable {
            return Err(Failure::bad_request("lease is not renewable"));
        }

        let mut entry = entry.clone();
        let core = self.core()?;
        let mut ttl_calculation = TtlCalculation {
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
            ttl_calculation.explicit_max_ttl =
                min_nonzero(entry.explicit_max_ttl, role.token_explicit_max_ttl.0);
            ttl_calculation.period = role.token_period.0;
            entry.period = role.token_period.0;
        }

        let mut request = *cx.request;
        request.renewal.increment = increment.0;
        if let Some((settings, mount_ttl_limits, writes)) =
            core.renew_with_auth_method(&entry, &request).await?
        {
            if let Some(batch) = writes {
                cx.engine.commit_with_response(batch);
            }
            ttl_calculation = TtlCalculation {
                ttl: settings.ttl.0,
                max_ttl: settings.max_ttl.0,
                period: settings.period.0,
                default: mount_ttl_limits.default,
                longest: mount_ttl_limits.longest,
                ..ttl_calculation
            };
            entry.max_ttl = settings.max_ttl.0;
            entry.period = settings.period.0;
        }

        let (ttl, warning) = ttl_calculation.ttl()?;
        entry.set_ttl(ttl, UnixMillis(now_ms));
        entry.renewed_ms = now_ms;
        Ok((entry, warning))
    }
}

async fn revoke_token(cx: Cx<'_, Sys>, id: &str, entry: &TokenEntry) -> Result<Response, Failure> {
    if entry.is_batch {
        return Err(Failure::bad_request("batch tokens cannot be revoked"));
    }
    let mut batch = Batch::default();
    if revoke(cx.engine.core()?.storage(), id, entry, &mut batch).await? {
        cx.engine.mark_policies_changed();
    }
    cx.engine.commit_with_response(batch);
    Ok(Response::default())
}

async fn revoke_self(cx: Cx<'_, Sys>, (): ()) -> Result<Response, Failure> {
    let cached_token = &cx.engine.caller()?.cached_token;
    revoke_token(cx, &cached_token.id, &cached_token.entry).await
}

/// Revokes the token in the request body. Succeeds if there is no such token.
async fn revoke_named_token(
    cx: Cx<'_, Sys>,
    TokenOperationRequest { token, .. }: TokenOperationRequest,
) -> Result<Response, Failure> {
    if token.reveal().is_empty() {
        return Err(Failure::bad_request("missing token ID"));
    }
    match cx.engine.token(token.reveal()).await? {
        Some(cached_token) => revoke_token(cx, &cached_token.id, &cached_token.entry).await,
        None => {
            Ok(Response::default()
                .with_header_warning("Nothing was revoked: there is no such token."))
        }
    }
}

async fn revoke_accessor(
    cx: Cx<'_, Sys>,
    params: AccessorOperationRequest,
) -> Result<Response, Failure> {
    match find_by_accessor(cx, &params.accessor).await? {
        Some((id, stored_token)) => revoke_token(cx, &id, &stored_token.entry).await,
        None => strongroom_kit::store::warning("No token found with this accessor"),
    }
}

async fn revoke_orphan(
    cx: Cx<'_, Sys>,
    TokenOperationRequest { token, .. }: TokenOperationRequest,
) -> Result<Response, Failure> {
    if token.reveal().is_empty() {
        return Err(Failure::bad_request("missing token ID"));
    }

    let parent = cx.engine.token(token.reveal()).await?;
    let parent = parent.ok_or_else(orphan::not_found)?;
    revoke_parent(cx, &parent.id, &parent.entry).await
}

async fn revoke_orphan_accessor(
    cx: Cx<'_, Sys>,
    params: AccessorOperationRequest,
) -> Result<Response, Failure> {
    let parent = find_by_accessor(cx, &params.accessor).await?;
    let (id, StoredToken { entry, .. }) = parent.ok_or_else(orphan::not_found)?;
    revoke_parent(cx, &id, &entry).await
}

/// Orphans the children in batches, and then revokes the token.
async fn revoke_parent(cx: Cx<'_, Sys>, id: &str, entry: &TokenEntry) -> Result<Response, Failure> {
    let sys = cx.engine;
    let core = sys.core()?;
    let storage = core.storage();
    // A token that has expired during a cut-over is about to be extended, so it must be revocable.
    let valid_at_ms = match core.mount_table().await?.import_state().outage_start_ms {
        Some(start_ms) if entry.issued_ms <= start_ms => start_ms,
        Some(_) | None => cx.request.now_ms,
    };
    // The children of an expired or revoked token are invalid, and would be valid again as orphans.
    if !is_live(storage, entry, valid_at_ms).await? {
        return Err(orphan::not_found());
    }

    let clock = RevocationClock::new(valid_at_ms, None);
    if orphan::has_many_children(storage, id).await? {
        bulk::revoke(sys, BulkRevocation::ParentOnly(id.to_owned()), clock).await?;
        return Ok(Response::default());
    }

    let orphaning = orphan::orphan_children(storage, id, &sys.request_id, clock);
    Box::pin(orphaning).await?;
    revoke_token(cx, id, entry).await
}

async fn tidy(cx: Cx<'_, Sys>, (): ()) -> Result<Response, Failure> {
    cx.engine.core()?.request_sweep();
    Ok(Response {
        status: Some(202),
        ..Response::default()
    }
    .with_warning("Tidy has started. The server log has its results."))
}
