//! Checks service accounts out and in, and handles their leases.
//!
//! A check-out begins and ends under its account's rotation lock.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Lease, NamePath, Response, Seconds, Secret, random};

use super::{
    accounts::{LibraryAccount, LibraryCheckOut, lock_if, rotate_if},
    lost_check_outs,
    sets::LibrarySet,
};
use crate::ldap::{check_out_lease::LdapCheckOutLease, lease, names};

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct CheckOutRequest {
    /// Name of the set.
    name: String,
    /// How long the check-out lasts, if that is shorter than the set's `ttl`.
    ttl: Seconds,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct CheckOutResponse {
    /// The account that was checked out.
    service_account_name: String,
    /// The account's password until it is checked in.
    password: Secret,
}

pub(super) async fn check_out(cx: Cx<'_>, request: CheckOutRequest) -> Result<Response, Failure> {
    let set_name = names::normalize(&request.name)?;
    let set = LibrarySet::load(cx, &set_name).await?;
    let mut first_failure = None;
    for username in &set.service_account_names {
        let Some((account, lock)) = lock_if(cx, username, LibraryAccount::is_available).await?
        else {
            continue;
        };
        match Box::pin(lost_check_outs::rotate_if_in_doubt(cx, &account, &lock)).await {
            Ok(()) => return lend(cx, set_name, username, request.ttl).await,
            // One deleted or protected account must not block the rest of the set.
            Err(failure @ (Failure::BadRequest(_) | Failure::Refused(_))) => {
                first_failure.get_or_insert(failure);
            }
            Err(failure) => return Err(failure),
        }
    }
    Err(first_failure.unwrap_or_else(|| {
        Failure::bad_request("No service accounts available: the whole set is checked out")
    }))
}

/// Lends an available account whose lock the caller holds.
async fn lend(
    cx: Cx<'_>,
    set_name: String,
    username: &String,
    requested_ttl: Seconds,
) -> Result<Response, Failure> {
    // The set may have changed meanwhile.
    let set = LibrarySet::load(cx, &set_name).await?;
    let mut account = match LibraryAccount::get(cx, username).await? {
        Some(account)
            if set.service_account_names.contains(username)
                && account.is_available()
                && !account.is_new() =>
        {
            account
        }
        Some(_) | None => return Err(Failure::Overtaken),
    };
    let id = random::uuid()?;
    let caller = cx.request.caller.ok_or(Failure::Denied)?;
    account.check_out = Some(LibraryCheckOut {
        id: id.clone(),
        entity_id: caller.entity_id.to_owned(),
        token_accessor: caller.accessor.to_owned(),
        is_ending: false,
    });
    account.put(cx)?;

    let lease = lease::for_check_out(LdapCheckOutLease {
        set_name,
        service_account_name: username.clone(),
        id,
    })?;
    let ttl = requested_ttl.or(set.ttl.0).min(set.ttl.or(u64::MAX));
    let lease = lease.with_ttl(ttl, set.max_ttl.0);
    // The response is committed only after the lock is released.
    cx.store.commit_provisional_lease(&lease).await?;
    let response = Response::from_data(&CheckOutResponse {
        service_account_name: username.clone(),
        password: account.password,
    })?;
    Ok(response.with_lease(lease))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct CheckInRequest {
    /// Name of the set.
    name: String,
    /// The accounts to check in. Optional if there is only one that the caller could check in.
    service_account_names: Vec<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct ManagedCheckInRequest {
    /// Name of the set.
    name: String,
    /// The accounts to check in. Optional if only one is checked out.
    service_account_names: Vec<String>,
    /// Ends a check-out even if the password cannot be changed, as when the account was deleted in
    /// the directory. If it still exists, the borrower keeps access until a retry succeeds.
    force: bool,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct CheckInResponse {
    /// The accounts that this request has checked in.
    check_ins: Vec<String>,
}

pub(super) async fn check_in(cx: Cx<'_>, request: CheckInRequest) -> Result<Response, Failure> {
    let set = LibrarySet::load(cx, &request.name).await?;
    let mut check_ins = Vec::new();
    for (username, id) in select_check_outs(cx, &set, &request.service_account_names).await? {
        end_check_out(cx, &username, &id)
            .await
            .map_err(suggest_force)?;
        check_ins.push(username);
    }
    let is_empty = check_ins.is_empty();
    let response = Response::from_data(&CheckInResponse { check_ins })?;
    if is_empty {
        return Ok(response.with_warning(
            "nothing was checked in: no such check-out belongs to this entity or service token",
        ));
    }
    Ok(response)
}

pub(super) async fn force_check_in(
    cx: Cx<'_>,
    request: ManagedCheckInRequest,
) -> Result<Response, Failure> {
    let mut set = LibrarySet::load(cx, &request.name).await?;
    set.disable_check_in_enforcement = true;
    let named = &request.service_account_names;
    let mut check_ins = Vec::new();
    let mut warnings = Vec::new();
    for (username, id) in select_check_outs(cx, &set, named).await? {
        let store = &cx.store.independent();
        match end_check_out(Cx { store, ..cx }, &username, &id).await {
            Err(Failure::BadRequest(cause) | Failure::Refused(cause) | Failure::Away(cause))
                if request.force =>
            {
                abandon_check_out(cx, &username, &id).await?;
                warnings.push(format!(
                    "the borrower's password for {username:?} may still work; its rotation is \
                     retried until the account is removed from the set: {cause}"
                ));
            }
            result => result.map_err(suggest_force)?,
        }
        check_ins.push(username);
    }
    // A restore may have undone the check-out of an account that now looks available.
    for username in named.iter().filter(|name| !check_ins.contains(name)) {
        match rotate_if(cx, username, LibraryAccount::is_available).await {
            Err(Failure::BadRequest(cause) | Failure::Refused(cause) | Failure::Away(cause))
                if request.force =>
            {
                warnings.push(format!("{username:?} was not rotated: {cause}"));
            }
            result => result?,
        }
    }
    let mut response = Response::from_data(&CheckInResponse { check_ins })?;
    response.warnings.extend(warnings);
    Ok(response)
}

/// An account that cannot be found may only be moved or hidden, so an operator has to decide.
fn suggest_force(mut failure: Failure) -> Failure {
    if let Failure::BadRequest(cause) = &mut failure {
        cause.push_str(
            "; if the account was deleted, write force=true to library/manage/SET/check-in",
        );
    }
    failure
}

/// The IDs of the check-outs that a check-in ends, by username.
async fn select_check_outs(
    cx: Cx<'_>,
    set: &LibrarySet,
    named: &[String],
) -> Result<BTreeMap<String, String>, Failure> {
    if let Some(username) = set.non_members(named).first() {
        return Err(Failure::BadRequest(format!(
            "{username:?} is not in this set"
        )));
    }
    let candidates = if named.is_empty() {
        set.service_account_names.as_slice()
    } else {
        named
    };
    let mut check_out_ids = BTreeMap::new();
    for username in candidates {
        let account = LibraryAccount::get_untracked(cx, username).await?;
        let Some(check_out) = account.and_then(|account| account.check_out) else {
            continue;
        };
        let caller = cx.request.caller;
        if set.disable_check_in_enforcement
            || caller.is_some_and(|caller| check_out.belongs_to(caller))
        {
            check_out_ids.insert(username.clone(), check_out.id);
        } else if !named.is_empty() {
            return Err(Failure::BadRequest(format!(
                "{username:?} is checked out by someone else"
            )));
        }
    }
    if named.is_empty() && check_out_ids.len() > 1 {
        return Err(Failure::bad_request(
            "several accounts are checked out, so service_account_names is required",
        ));
    }
    Ok(check_out_ids)
}

/// Ends the check-out `id`, and leaves the rotation to the periodic task.
async fn abandon_check_out(cx: Cx<'_>, username: &str, id: &str) -> Result<(), Failure> {
    let Some(account) = LibraryAccount::get_untracked(cx, username).await? else {
        return Ok(());
    };
    let _lock = account.credential().lock(cx).await?;
    if let Some(mut current) = LibraryAccount::get(cx, username).await?
        && current
            .check_out
            .take_if(|check_out| check_out.id == id)
            .is_some()
    {
        current.put(cx)?;
        account.credential().resume_soon(cx).await?;
        cx.store.commit_now().await?;
    }
    Ok(())
}

/// Rotates the password and makes the account available, unless the check-out `id` has ended.
async fn end_check_out(cx: Cx<'_>, username: &str, id: &str) -> Result<(), Failure> {
    let Some(account) = LibraryAccount::get_untracked(cx, username).await? else {
        return Ok(());
    };
    let lock = account.credential().lock(cx).await?;
    if let Some(mut current) = LibraryAccount::get(cx, username).await?
        && let Some(check_out) = &mut current.check_out
        && check_out.id == id
    {
        check_out.is_ending = true;
        current.put(cx)?;
        account.credential().rotate_locked(cx, &lock).await?;
    }
    Ok(())
}

pub(in crate::ldap) async fn revoke(cx: Cx<'_>, data: LdapCheckOutLease) -> Result<(), Failure> {
    end_check_out(cx, &data.service_account_name, &data.id)
        .await
        .map_err(suggest_force)
}

pub(in crate::ldap) async fn renew(cx: Cx<'_>, data: LdapCheckOutLease) -> Result<Lease, Failure> {
    let account = LibraryAccount::get(cx, &data.service_account_name).await?;
    let check_out = account.and_then(|account| account.check_out);
    if check_out.is_none_or(|check_out| check_out.id != data.id || check_out.is_ending) {
        return Err(Failure::bad_request(
            "the lease's service account is already checked in",
        ));
    }
    let set = LibrarySet::load(cx, &data.set_name).await?;
    Ok(lease::for_check_out(data)?.with_ttl(set.ttl.0, set.max_ttl.0))
}

#[derive(Default, Serialize, JsonSchema)]
pub(super) struct LibraryAccountStatus {
    /// Whether the account can be checked out.
    available: bool,
    /// A hash that identifies the borrower's token.
    #[serde(skip_serializing_if = "String::is_empty")]
    borrower_client_token: String,
    /// The ID of the borrower's entity.
    #[serde(skip_serializing_if = "String::is_empty")]
    borrower_entity_id: String,
}

pub(super) async fn read_status(
    cx: Cx<'_>,
    path: NamePath,
) -> Result<Data<BTreeMap<String, LibraryAccountStatus>>, Failure> {
    let set = LibrarySet::load(cx, &path.name).await?;
    let mut statuses = BTreeMap::new();
    for username in set.service_account_names {
        let account = LibraryAccount::get(cx, &username).await?;
        let mut status = LibraryAccountStatus::default();
        match account.and_then(|account| account.check_out) {
            None => status.available = true,
            Some(check_out) => {
                if !check_out.token_accessor.is_empty() {
                    status.borrower_client_token =
                        random::hmac_uuid(&check_out.token_accessor, cx.request.mount.accessor)?;
                }
                status.borrower_entity_id = check_out.entity_id;
            }
        }
        statuses.insert(username, status);
    }
    Ok(Data(statuses))
}
