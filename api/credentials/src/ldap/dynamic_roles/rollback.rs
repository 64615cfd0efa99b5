//! Keeps the rollback of a failed creation from removing what was there before.

use strongroom_external::ldap::{LdapChange, ModifyOperation};
use strongroom_kit::Failure;

use super::{
    revocation::{is_same_dn, single_value, split_modification},
    template::render_changes,
};
use crate::ldap::{directory::LdapDirectory, user_lease::LdapUserLease};

/// Fails if an entry to be added exists, or a value to be added that `cleanup` would delete, unless
/// an earlier change removes it. The rollback of an interrupted creation could not spare them.
pub(super) async fn require_new(
    directory: &mut LdapDirectory,
    creation: &[LdapChange],
    cleanup: &[LdapChange],
) -> Result<(), Failure> {
    let cleanup: Vec<_> = cleanup.iter().flat_map(split_modification).collect();
    let mut deleted = Vec::new();
    let mut replaced = Vec::new();
    for (number, change) in (1_usize..).zip(creation) {
        let dn = change.dn();
        if deleted.contains(&dn) || matches!(change, LdapChange::Delete { .. }) {
            deleted.push(dn);
            continue;
        }
        if matches!(change, LdapChange::Add { .. }) && directory.exists(dn).await? {
            return Err(Failure::BadRequest(format!(
                "the entry {dn:?} already exists; the role must generate unique names"
            )));
        }
        for part in split_modification(change) {
            let Some((attribute, value)) = single_value(&part, ModifyOperation::Add) else {
                replaced.push(part);
                continue;
            };
            // This also keeps the password, which no cleanup has, out of search filters.
            let is_cleaned_up = cleanup.iter().any(|other| {
                single_value(other, ModifyOperation::Delete)
                    .is_some_and(|(_, removed)| is_same_dn(removed, value))
            });
            if is_cleaned_up
                && !touches(&replaced, dn, attribute)
                && directory.has_value(dn, attribute, value).await?
            {
                return Err(Failure::Refused(format!(
                    "record {number} of creation_ldif adds a value of {attribute} that {dn:?} already has"
                )));
            }
        }
    }
    Ok(())
}

/// The changes of `rollback_ldif` and `deletion_ldif` that undo the `applied` records of a creation.
pub(super) fn changes(
    user: &LdapUserLease,
    (applied, unapplied): (&[LdapChange], &[LdapChange]),
    now_ms: u64,
) -> Result<Vec<LdapChange>, Failure> {
    let render = |template: &str| render_changes(template, &user.template_data, None, now_ms);
    let names =
        |records: &[LdapChange], dn: &str| records.iter().any(|record| is_same_dn(record.dn(), dn));
    let mut rollback = render(user.rollback_ldif.as_deref().unwrap_or_default())?;
    rollback.retain(|change| names(applied, change.dn()) || !names(unapplied, change.dn()));

    let mut deletion = render(&user.deletion_ldif)?;
    deletion.retain_mut(|change| match change {
        LdapChange::Modify { dn, changes } => {
            changes.retain(|(_, attribute)| touches(applied, dn, &attribute.name));
            !changes.is_empty()
        }
        LdapChange::Add { dn, .. } | LdapChange::Delete { dn } => touches(applied, dn, ""),
    });
    rollback.extend(deletion);
    Ok(rollback)
}

/// Whether one of `records` adds or deletes the entry `dn`, or modifies its `attribute`.
fn touches(records: &[LdapChange], dn: &str, attribute: &str) -> bool {
    let mut records = records.iter().filter(|record| is_same_dn(record.dn(), dn));
    records.any(|record| match record {
        LdapChange::Modify { changes, .. } => changes
            .iter()
            .any(|(_, changed)| changed.name.eq_ignore_ascii_case(attribute)),
        LdapChange::Add { .. } | LdapChange::Delete { .. } => true,
    })
}
