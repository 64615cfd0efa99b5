//! Deletes dynamic users. A revocation may be repeated, or follow half a creation, so a change
//! whose effect is already there counts as done, but only in the directory that had the user.

use strongroom_external::ldap::{LdapAttribute, LdapChange, LdapResultCode, ModifyOperation};
use strongroom_kit::{Cx, Failure, lease::PROVISIONAL_LEASE_TIMEOUT, with_external_timeout};

use super::template::render_changes;
use crate::ldap::{
    config::LdapEngineConfig,
    directory::{LdapChangeError, LdapDirectory},
    user_lease::{ImportedLdapUrl, LdapUserLease},
};

pub(in crate::ldap) async fn revoke(cx: Cx<'_>, user: LdapUserLease) -> Result<(), Failure> {
    let config = LdapEngineConfig::load(cx).await?;
    let changes = cleanup_changes(&user, cx.request.now_ms)?;
    let outcome = with_external_timeout(Box::pin(async {
        let mut directory = LdapDirectory::connect(cx, &config).await?;
        apply_cleanup(&mut directory, &changes).await
    }))
    .await?;

    if outcome.applied_count == 0 && may_still_be_created(&user, cx.now()) {
        let reason = "the user does not exist yet, but its creation may still be in flight";
        return Err(Failure::Refused(reason.to_owned()));
    }
    if outcome.has_skipped_changes && !outcome.has_deleted_entry {
        require_same_servers(cx, &config, user).await?;
    }
    Ok(())
}

/// That a user is missing proves nothing on a server that may belong to another directory.
async fn require_same_servers(
    cx: Cx<'_>,
    config: &LdapEngineConfig,
    user: LdapUserLease,
) -> Result<(), Failure> {
    let original = match cx.store.get::<ImportedLdapUrl>("").await? {
        Some(imported) if user.url.is_empty() => imported.url,
        Some(_) | None => user.url,
    };
    let is_original = |url: &str| original.split(',').any(|known| known.trim() == url.trim());
    if config.url.split(',').all(is_original) {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "the user was created at {original:?}, and was not found at the current url; set url \
         back, or delete the user yourself and force the revocation"
    )))
}

/// Whether a slow directory may yet apply a creation whose response never arrived.
fn may_still_be_created(user: &LdapUserLease, now: u64) -> bool {
    let issued_at = user
        .template_data
        .get("IssueTimeSeconds")
        .and_then(|seconds| seconds.parse().ok());
    let is_recent = |issued_at| now.abs_diff(issued_at) < PROVISIONAL_LEASE_TIMEOUT.as_secs();
    user.rollback_ldif.is_some() && issued_at.is_some_and(is_recent)
}

/// A rollback is followed by the deletion, because an interrupted creation may have completed.
pub(in crate::ldap) fn cleanup_changes(
    user: &LdapUserLease,
    now_ms: u64,
) -> Result<Vec<LdapChange>, Failure> {
    let mut changes = Vec::new();
    for template in user.rollback_ldif.iter().chain([&user.deletion_ldif]) {
        changes.extend(render_changes(template, &user.template_data, None, now_ms)?);
    }
    Ok(changes)
}

#[derive(Default)]
pub(super) struct LdapCleanupOutcome {
    applied_count: usize,
    has_deleted_entry: bool,
    /// Whether the effect of some change was already there.
    has_skipped_changes: bool,
}

/// Attempts all changes, even after one is rejected.
pub(super) async fn apply_cleanup(
    directory: &mut LdapDirectory,
    changes: &[LdapChange],
) -> Result<LdapCleanupOutcome, Failure> {
    let mut outcome = LdapCleanupOutcome::default();
    let mut rejected = Vec::new();
    let mut remaining: Vec<_> = changes.iter().rev().cloned().collect();
    while let Some(change) = remaining.pop() {
        match directory.apply(&change).await {
            Ok(()) => {
                outcome.applied_count += 1;
                outcome.has_deleted_entry |= matches!(change, LdapChange::Delete { .. });
            }
            // A modification is atomic: one part that is already done blocks the others.
            Err(LdapChangeError::Rejected(code)) => match split_modification(&change) {
                parts if parts.len() > 1 => remaining.extend(parts.into_iter().rev()),
                _ => rejected.push((change, code)),
            },
            Err(error) => return Err(error.into()),
        }
    }

    outcome.has_skipped_changes = !rejected.is_empty();
    for (change, code) in rejected {
        if !is_already_done(directory, &change, code).await? {
            return Err(Failure::Refused(format!(
                "the directory rejected the change of {:?}: {code}",
                change.dn()
            )));
        }
    }
    Ok(outcome)
}

/// Returns one change for each replaced attribute, and for each added or deleted value.
fn split_modification(change: &LdapChange) -> Vec<LdapChange> {
    let LdapChange::Modify { dn, changes } = change else {
        return Vec::new();
    };
    let mut parts = Vec::new();
    for (operation, attribute) in changes {
        if *operation == ModifyOperation::Replace || attribute.values.is_empty() {
            parts.push((*operation, attribute.clone()));
            continue;
        }
        for value in &attribute.values {
            let single = LdapAttribute {
                name: attribute.name.clone(),
                values: vec![value.clone()],
            };
            parts.push((*operation, single));
        }
    }
    let to_change = |part| LdapChange::Modify {
        dn: dn.clone(),
        changes: vec![part],
    };
    parts.into_iter().map(to_change).collect()
}

/// Whether the rejection of a change with a single part shows that it is not needed.
async fn is_already_done(
    directory: &mut LdapDirectory,
    change: &LdapChange,
    code: LdapResultCode,
) -> Result<bool, Failure> {
    let modification = match change {
        LdapChange::Add { .. } => return Ok(code == LdapResultCode::ALREADY_EXISTS),
        LdapChange::Delete { .. } => None,
        LdapChange::Modify { changes, .. } => changes.first(),
    };
    match (modification, code) {
        (_, LdapResultCode::NO_SUCH_OBJECT)
        | (Some((ModifyOperation::Delete, _)), LdapResultCode::NO_SUCH_ATTRIBUTE)
        | (
            Some((ModifyOperation::Add, _)),
            LdapResultCode::VALUE_EXISTS | LdapResultCode::ALREADY_EXISTS,
        ) => Ok(true),
        // Active Directory's code for removing someone who is not a member. It has other causes
        // too, so it counts only if that member is gone.
        (Some((ModifyOperation::Delete, attribute)), LdapResultCode::UNWILLING_TO_PERFORM)
            if attribute.name.eq_ignore_ascii_case("member") =>
        {
            let Some(Ok(member)) = attribute.values.first().map(|value| str::from_utf8(value))
            else {
                return Ok(false);
            };
            Ok(!directory.exists(member).await?)
        }
        _ => Ok(false),
    }
}
