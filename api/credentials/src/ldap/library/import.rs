//! Stores an imported set with its passwords and check-outs, without calling the directory.

use strongroom_kit::{Cx, Failure, Seconds, Secret};

use super::{
    accounts::{LibraryAccount, LibraryCheckOut},
    sets::LibrarySet,
};
use crate::ldap::names;

/// A set of service accounts in the source of an import.
#[derive(Debug)]
pub struct ImportedLibrarySet {
    /// The TTL of a check-out, in seconds.
    pub ttl: u64,
    /// The maximum TTL of a check-out, in seconds.
    pub max_ttl: u64,
    /// Whether callers may check in the accounts of other borrowers.
    pub disable_check_in_enforcement: bool,
    /// The accounts, in the set's order.
    pub accounts: Vec<ImportedLibraryAccount>,
}

/// An account of an [`ImportedLibrarySet`].
#[derive(Debug)]
pub struct ImportedLibraryAccount {
    /// The value of the account's `userattr`.
    pub name: String,
    /// The current password.
    pub password: Secret,
    /// `None` if the account is available.
    pub check_out: Option<ImportedCheckOut>,
}

/// The borrower of an [`ImportedLibraryAccount`].
#[derive(Debug)]
pub struct ImportedCheckOut {
    /// The `id` in the data of the check-out's lease.
    pub id: String,
    /// The borrower's entity, or empty.
    pub entity_id: String,
    /// The accessor of the borrower's token, or empty.
    pub token_accessor: String,
}

/// Stores a set and its accounts.
///
/// # Errors
/// `BadRequest` if the set is invalid, or another set or a static role has one of its accounts.
pub async fn import_set(
    cx: Cx<'_>,
    name: &str,
    imported: ImportedLibrarySet,
) -> Result<(), Failure> {
    let name = names::normalize(name)?;
    let set = LibrarySet {
        service_account_names: imported
            .accounts
            .iter()
            .map(|account| account.name.clone())
            .collect(),
        ttl: Seconds(imported.ttl),
        max_ttl: Seconds(imported.max_ttl),
        disable_check_in_enforcement: imported.disable_check_in_enforcement,
    };
    set.validate(&name)?;
    for account in imported.accounts {
        let account = LibraryAccount {
            username: account.name,
            password: account.password,
            confirmed_ms: 0,
            check_out: account.check_out.map(|check_out| LibraryCheckOut {
                id: check_out.id,
                entity_id: check_out.entity_id,
                token_accessor: check_out.token_accessor,
                is_ending: false,
            }),
        };
        account.add_to_set(cx, &name, "").await?;
    }
    cx.store.put(&name, &set)
}
