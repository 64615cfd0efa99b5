//! Creates, changes and deletes sets of service accounts.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, NamePath, PartialUpdate, Response, Seconds, Secret, StoredRecord,
    with_external_timeout,
};

use super::accounts::{LibraryAccount, record_name, rotate_if};
use crate::ldap::{
    claims,
    config::LdapEngineConfig,
    directory::{LdapAccount, LdapDirectory},
    names, password_check,
};

const DEFAULT_TTL: Seconds = Seconds(24 * 60 * 60);
/// A check-out may read every account of its set.
const MAX_ACCOUNTS: usize = 1000;

/// A set of service accounts that can be checked out.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct LibrarySet {
    /// The accounts, by the value of their `userattr`. They must exist under `userdn`, and must
    /// not belong to another set or a static role.
    pub(super) service_account_names: Vec<String>,
    /// How long a check-out lasts unless it is renewed. 0 uses the mount's default TTL.
    pub(super) ttl: Seconds,
    /// How long a check-out may last with renewals. 0 uses the mount's maximum TTL.
    pub(super) max_ttl: Seconds,
    /// Allows callers to check in accounts that another entity or token has checked out.
    pub(super) disable_check_in_enforcement: bool,
}

impl Default for LibrarySet {
    fn default() -> Self {
        Self {
            service_account_names: Vec::new(),
            ttl: DEFAULT_TTL,
            max_ttl: DEFAULT_TTL,
            disable_check_in_enforcement: false,
        }
    }
}

impl StoredRecord for LibrarySet {
    const FOLDER: &str = "library";
}

impl LibrarySet {
    pub(super) async fn load(cx: Cx<'_>, name: &str) -> Result<Self, Failure> {
        let set = cx.store.get(&names::normalize(name)?).await?;
        set.ok_or_else(|| Failure::BadRequest(format!("the library set {name:?} does not exist")))
    }

    pub(super) fn validate(&self, name: &str) -> Result<(), Failure> {
        if name.starts_with("manage/") {
            return Err(Failure::bad_request(
                "a set's name cannot start with manage/, the path of forced check-ins",
            ));
        }
        let usernames = &self.service_account_names;
        if !(1..=MAX_ACCOUNTS).contains(&usernames.len()) {
            return Err(Failure::BadRequest(format!(
                "service_account_names must have 1 to {MAX_ACCOUNTS} names"
            )));
        }
        let distinct = self.record_names();
        if distinct.len() < usernames.len() || distinct.contains("") {
            return Err(Failure::bad_request(
                "service_account_names has an empty or repeated name",
            ));
        }
        if self.max_ttl.0 > 0 && self.max_ttl < self.ttl {
            return Err(Failure::BadRequest(format!(
                "ttl ({}s) must not exceed max_ttl ({}s)",
                self.ttl.0, self.max_ttl.0
            )));
        }
        Ok(())
    }

    fn record_names(&self) -> BTreeSet<String> {
        let usernames = self.service_account_names.iter();
        usernames.map(|username| record_name(username)).collect()
    }

    /// Those of `usernames` that are not in this set.
    pub(super) fn non_members<'n>(&self, usernames: &'n [String]) -> Vec<&'n str> {
        let members = self.record_names();
        let usernames = usernames.iter().map(String::as_str);
        usernames
            .filter(|username| !members.contains(&record_name(username)))
            .collect()
    }
}

pub(super) async fn read_set(cx: Cx<'_>, path: NamePath) -> Result<Data<LibrarySet>, Failure> {
    let name = names::normalize(&path.name)?;
    cx.store.get_or_not_found(&name).await.map(Data)
}

pub(super) async fn write_set(
    cx: Cx<'_>,
    update: PartialUpdate<LibrarySet>,
) -> Result<Response, Failure> {
    let name = names::normalize(&update.name)?;
    let old: LibrarySet = cx.store.get(&name).await?.unwrap_or_default();
    let set = update.apply_to(Some(old.clone()))?;
    set.validate(&name)?;

    let mut response = Response::default();
    for username in set.non_members(&old.service_account_names) {
        response
            .warnings
            .extend(remove_account(cx, username).await?);
    }
    let added = old.non_members(&set.service_account_names);
    if !added.is_empty() {
        with_external_timeout(add_accounts(cx, &name, &added)).await?;
    }
    cx.store.put(&name, &set)?;
    cx.store.commit_now().await?;

    for username in &set.service_account_names {
        rotate_if(cx, username, LibraryAccount::is_new)
            .await
            .map_err(|failure| explain_partial_write(failure, username))?;
    }
    Ok(response)
}

async fn add_accounts(cx: Cx<'_>, set_name: &str, usernames: &[&str]) -> Result<(), Failure> {
    let config = LdapEngineConfig::load(cx).await?;
    let mut directory = LdapDirectory::connect(cx, &config).await?;
    for &username in usernames {
        let dn = directory.find_dn(LdapAccount { username, dn: "" }).await?;
        let account = LibraryAccount {
            username: username.to_owned(),
            password: Secret::default(),
            confirmed_ms: 0,
            check_out: None,
        };
        account.add_to_set(cx, set_name, &dn).await?;
        // In case this request is interrupted before the account's first rotation.
        account.credential().resume_soon(cx).await?;
    }
    Ok(())
}

fn explain_partial_write(mut failure: Failure, username: &str) -> Failure {
    if let Failure::BadRequest(reason) | Failure::Refused(reason) | Failure::Away(reason) =
        &mut failure
    {
        *reason = format!("the set is stored, but rotating {username:?} failed: {reason}");
    }
    failure
}

pub(super) async fn delete_set(cx: Cx<'_>, path: NamePath) -> Result<Response, Failure> {
    let name = names::normalize(&path.name)?;
    let set: LibrarySet = cx.store.get(&name).await?.unwrap_or_default();
    let mut response = Response::default();
    for username in &set.service_account_names {
        response
            .warnings
            .extend(remove_account(cx, username).await?);
    }
    cx.store.remove::<LibrarySet>(&name);
    Ok(response)
}

/// Returns a warning if that gives up a rotation.
async fn remove_account(cx: Cx<'_>, username: &str) -> Result<Option<String>, Failure> {
    let Some(account) = LibraryAccount::get(cx, username).await? else {
        return Ok(None);
    };
    if !account.is_available() {
        return Err(Failure::BadRequest(format!(
            "{username:?} is checked out; check it in before removing it"
        )));
    }
    let is_unfinished = account.credential().has_unfinished_rotation(cx).await?;
    account.credential().forget(cx).await?;
    password_check::forget(cx, &account.username);
    claims::release(cx, &account.username).await?;
    cx.store.remove::<LibraryAccount>(&record_name(username));
    Ok(is_unfinished.then(|| {
        format!(
            "{username:?} was removed before its password could be rotated, so its last borrower \
             may still have access; if the account exists, reset its password in the directory"
        )
    }))
}
