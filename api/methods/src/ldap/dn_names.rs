//! With `username_as_alias`, newer versions of Vault name a user after the `userattr` in the
//! entry's DN, and not as typed. A mount that is imported from one keeps that rule: otherwise its
//! users would get new entities, without their policies and MFA.

use strongroom_external::ldap::dn;
use strongroom_kit::{Cx, Failure, store::empty_value};

use super::config::LdapAuthConfig;

fn marker_path() -> String {
    "imported-dn-names".to_owned()
}

/// Records that `username_as_alias` takes the name from a user's DN in the request's mount.
pub fn use_dn_names(cx: Cx<'_>) {
    cx.store.write(marker_path(), Some(empty_value()), false);
}

/// The name of the user's alias and mapping, if the rule applies. Only the entry's own part of the
/// DN counts, because all users of a container such as `cn=users` would share a name.
pub(super) async fn find(
    cx: Cx<'_>,
    config: &LdapAuthConfig,
    user_dn: &str,
) -> Result<Option<String>, Failure> {
    let (attribute, _) = user_dn.split_once('=').unwrap_or_default();
    if !config.username_as_alias
        || !attribute.eq_ignore_ascii_case(&config.userattr)
        || !cx.store.exists(&marker_path(), false).await?
    {
        return Ok(None);
    }
    Ok(dn::first_value(user_dn, |_| true).map(|name| config.normalized_name(&name)))
}
