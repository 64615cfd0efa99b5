//! Which static role or library set manages an account. A claim is stored under the account's
//! username and under its DN, because one entry can have several usernames.

use serde::{Deserialize, Serialize};
use strongroom_external::ldap::dn;
use strongroom_kit::{Cx, Failure, StoredRecord, case::Case as _, crypto::Sha256};

use super::directory::LdapAccount;

#[derive(Serialize, Deserialize)]
struct LdapAccountClaim {
    /// The path of the role or set.
    owner: String,
    /// The names of this claim's records, that for the username first.
    keys: Vec<String>,
}

impl StoredRecord for LdapAccountClaim {
    const FOLDER: &str = "managed-account";
}

/// A hash, because usernames and DNs can contain any character.
fn record_key(kind: &str, text: &str) -> String {
    format!("{kind}-{}", hex::encode(Sha256::digest(text.as_bytes())))
}

pub(super) fn username_key(username: &str) -> String {
    record_key("name", &username.trim().case_insensitive_key())
}

/// Records that `owner` manages `account`. Fails if another owner does, or the same owner under
/// another username.
pub(super) async fn claim(
    cx: Cx<'_>,
    account: LdapAccount<'_>,
    owner: &str,
) -> Result<(), Failure> {
    let mut keys = vec![username_key(account.username)];
    if !account.dn.is_empty() {
        keys.push(record_key("dn", &dn::comparison_key(account.dn)));
    }
    for key in &keys {
        let Some(other) = cx.store.get::<LdapAccountClaim>(key).await? else {
            continue;
        };
        if other.owner != owner || other.keys.first() != keys.first() {
            return Err(Failure::BadRequest(format!(
                "the account {:?} is already managed by {}",
                account.username, other.owner
            )));
        }
        if other.keys.starts_with(&keys) {
            return Ok(());
        }
    }

    // The entry may have had another DN.
    release(cx, account.username).await?;
    let claim = LdapAccountClaim {
        owner: owner.to_owned(),
        keys,
    };
    claim
        .keys
        .iter()
        .try_for_each(|key| cx.store.put(key, &claim))
}

pub(super) async fn release(cx: Cx<'_>, username: &str) -> Result<(), Failure> {
    if let Some(claim) = cx
        .store
        .get::<LdapAccountClaim>(&username_key(username))
        .await?
    {
        for key in &claim.keys {
            cx.store.remove::<LdapAccountClaim>(key);
        }
    }
    Ok(())
}
