//! Keeps the rollback of a failed creation from removing what was there before.

use strongroom_external::ldap::{LdapChange, ModifyOperation};
use strongroom_kit::Failure;

use super::{
    revocation::{SELECTED_PARTS, is_same_dn, single_value, split_change},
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
    let cleanup: Vec<_> = cleanup.iter().flat_map(split_change).collect();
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
        for part in split_change(change) {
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

/// Returns `user` with its cleanup limited to what undoes the `applied` records of its creation.
pub(super) fn limit_cleanup(
    user: &LdapUserLease,
    (applied, unapplied): (&[LdapChange], &[LdapChange]),
    now_ms: u64,
) -> Result<LdapUserLease, Failure> {
    let render = |template: &str| render_changes(template, &user.template_data, None, now_ms);
    let names =
        |records: &[LdapChange], dn: &str| records.iter().any(|record| is_same_dn(record.dn(), dn));
    let rollback = render(user.rollback_ldif.as_deref().unwrap_or_default())?;
    let rollback = rollback.iter().flat_map(split_change);
    let deletion = render(&user.deletion_ldif)?;
    let deletion = deletion.iter().flat_map(split_change);
    let selection: String = rollback
        .map(|part| names(applied, part.dn()) || !names(unapplied, part.dn()))
        .chain(deletion.map(|part| undoes(&part, applied)))
        .map(|is_selected| if is_selected { '1' } else { '0' })
        .collect();
    let mut limited = user.clone();
    limited
        .template_data
        .insert(SELECTED_PARTS.to_owned(), selection);
    Ok(limited)
}

/// Whether `part` changes an entry, attribute or value that one of `records` has changed.
fn undoes(part: &LdapChange, records: &[LdapChange]) -> bool {
    let LdapChange::Modify { dn, changes } = part else {
        return touches(records, part.dn(), "");
    };
    let mut records: Vec<_> = records.iter().flat_map(split_change).collect();
    if let Some((_, deleted)) = single_value(part, ModifyOperation::Delete) {
        records.retain(|record| {
            single_value(record, ModifyOperation::Add)
                .is_none_or(|(_, added)| is_same_dn(added, deleted))
        });
    }
    changes
        .iter()
        .any(|(_, attribute)| touches(&records, dn, &attribute.name))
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
