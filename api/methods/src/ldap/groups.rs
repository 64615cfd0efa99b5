//! Finds a user's groups in the directory, with `groupfilter` or with Active Directory's
//! `tokenGroups`.

use std::{
    collections::BTreeSet,
    io::{Error, Result},
};

use strongroom_external::ldap::{
    LdapConnection, dn, filter,
    message::{LdapEntry, LdapSearch},
};

use super::config::LdapAuthConfig;

const TOKEN_GROUPS: &str = "tokenGroups";
/// Requests no attributes: RFC 4511, section 4.5.1.8.
const NO_ATTRIBUTES: &str = "1.1";

/// The groups that `groupfilter` finds for `user`, with `name` as `{{.Username}}`.
pub(super) async fn search_by_filter(
    connection: &mut LdapConnection,
    config: &LdapAuthConfig,
    user: &LdapEntry,
    name: &str,
) -> Result<BTreeSet<String>> {
    let groupattr = config.groupattr.as_str();
    let filter = filter::from_template(
        &config.groupfilter,
        &[("UserDN", &user.dn), ("Username", name)],
    )?;
    let search = LdapSearch {
        base: &config.groupdn,
        is_subtree: true,
        deref_aliases: config.deref_aliases().unwrap_or_default(),
        filter: &filter.encoded,
        attributes: &[groupattr],
    };
    let page_size = config.max_page_size.clamp(0, i32::MAX.into());
    let entries = connection
        .search(search, page_size.try_into().unwrap_or_default())
        .await?;

    let mut groups = BTreeSet::new();
    let Some(entries) = entries else {
        tracing::warn!(
            "the LDAP groupdn does not exist or is not visible, so users have no groups"
        );
        return Ok(groups);
    };
    for entry in entries {
        let mut values = entry.values(groupattr);
        // With `memberOf`, the search finds the user's own entry, whose DN is not a group.
        if values.is_empty() && entry.dn != user.dn {
            values.push(&entry.dn);
        } else if groupattr.eq_ignore_ascii_case("cn") {
            // A `cn` is not parsed as a DN: a group named `cn=admins` must not become `admins`.
            groups.extend(values.drain(..).map(str::to_owned));
        }
        groups.extend(values.into_iter().map(|value| group_name(config, value)));
    }
    Ok(groups)
}

/// The groups whose SIDs are in the `tokenGroups` of `user`. A SID without an entry in this
/// directory, such as one of another forest, is skipped.
pub(super) async fn search_by_token_groups(
    connection: &mut LdapConnection,
    config: &LdapAuthConfig,
    user: &LdapEntry,
) -> Result<BTreeSet<String>> {
    let user_entry = connection
        .search(LdapSearch::for_entry(&user.dn, &[TOKEN_GROUPS]), 0)
        .await?;
    let user_entry = user_entry.unwrap_or_default().pop();
    let user_entry =
        user_entry.ok_or_else(|| Error::other("the user's tokenGroups cannot be read"))?;

    let mut groups = BTreeSet::new();
    for sid in user_entry.raw_values(TOKEN_GROUPS) {
        let sid =
            format_sid(sid).ok_or_else(|| Error::other("a SID in tokenGroups is malformed"))?;
        let base = format!("<SID={sid}>");
        let entries = connection
            .search(LdapSearch::for_entry(&base, &[NO_ATTRIBUTES]), 0)
            .await?;
        groups.extend(
            entries
                .iter()
                .flatten()
                .map(|entry| group_name(config, &entry.dn)),
        );
    }
    Ok(groups)
}

/// The common name if `value` is a DN with one, or else `value`.
fn group_name(config: &LdapAuthConfig, value: &str) -> String {
    let name = if config.use_pre111_group_cn_behavior {
        dn::first_value(value, |attribute_type| attribute_type == b"CN")
    } else {
        dn::common_name(value)
    };
    name.unwrap_or_else(|| value.to_owned())
}

/// Formats a binary SID as `S-1-5-21-…` (MS-DTYP, section 2.4.2).
fn format_sid(sid: &[u8]) -> Option<String> {
    let (&[revision, count, a, b, c, d, e, f], rest) = sid.split_first_chunk()?;
    let (sub_authorities, []) = rest.as_chunks::<4>() else {
        return None;
    };
    let authority = u64::from_be_bytes([0, 0, a, b, c, d, e, f]);
    let numbers: Vec<_> = sub_authorities
        .iter()
        .map(|part| format!("-{}", u32::from_le_bytes(*part)))
        .collect();
    (sub_authorities.len() == usize::from(count))
        .then(|| format!("S-{revision}-{authority}{}", numbers.concat()))
}
