//! What an operator is told: why a mount cannot be recovered, and what its copy cannot know.
//!
//! The warnings name no key and no secret, because audit records have them in plaintext.

use strongroom_kit::Failure;

use crate::state::mounts::Mount;

pub(super) const DETAILS_LOST: &str = "the leader has changed since the recovery, so the time of \
    the copied state and the warnings of the search are no longer known";
pub(super) const DISABLING_NOT_IN_BACKUP: &str = "the backups do not show this mount being \
    disabled, so it may have been in use for some time after the copied state";
pub(super) const EMPTY: &str = "the mount had no data in that state; for an earlier state, or an \
    earlier mount at its path, give a time with -until";
pub(super) const OTHER_NAMESPACE: &str = "the mount was in another namespace, or in an earlier one \
    of the same name: the administrators of its new namespace can grant themselves access to it";

const LAST_RESORT: &str = "To read its settings, restore the backup on an empty node with \
    -paused. To get the mount itself back, restore this cluster, with -keep for everything else";

/// Refuses the path of an auth method, or of a mount that every namespace has.
pub(super) fn refusal_of_built_in(path: &str) -> Failure {
    Failure::BadRequest(format!(
        "{path} cannot be recovered, because it is not a secrets engine that you have enabled: \
         a copy of an auth method, of identities or of tokens would grant access that has been \
         removed since. Enable or write it again. {LAST_RESORT}"
    ))
}

/// Refuses an engine whose data describes another system.
pub(super) fn check_engine(mount: &Mount) -> Result<(), Failure> {
    mount.check_supported()?;
    if mount.is_recoverable() {
        return Ok(());
    }
    let reason = if mount.plugin().is_some() {
        "the server cannot tell what an external plugin would do to other systems with old data"
    } else {
        "it manages accounts in another system: the passwords in a copy may be outdated, and its \
         rotations could replace passwords that are in use"
    };
    Err(Failure::BadRequest(format!(
        "{} is a mount of type {}, which cannot be recovered, because {reason}. Enable and \
         configure it again, and reset its root credential in the other system if only the mount \
         knew it. {LAST_RESORT}",
        mount.path,
        mount.type_name()
    )))
}

/// What the recovered `mount` cannot know, and what changes if `source`, its former path, differs.
pub(super) fn warnings(mount: &Mount, source: &str, is_final_state: bool) -> Vec<String> {
    let mut warnings = Vec::from_iter(if is_final_state {
        effects_of_disabling(&mount.kind).map(str::to_owned)
    } else {
        Some(format!(
            "the copy lacks every change after the time of its data. {}",
            later_changes(&mount.kind)
        ))
    });
    if !mount.config.allowed_managed_keys.is_empty() {
        warnings.push(
            "managed keys stay in their HSM and are not copied: the mount can use them only in \
             the root namespace, and while they exist in sys/managed-keys"
                .to_owned(),
        );
    }
    let path = &mount.path;
    if path == source {
        return warnings;
    }
    warnings.push(format!(
        "policies, quotas and control groups for {source} do not apply to {path}, and neither do \
         rules that deny access. `strongroom policy who-can` lists who has access to a path"
    ));
    match mount.kind.as_str() {
        "pki" => warnings.push(format!(
            "issued certificates keep their URLs for the CRL, OCSP and the issuer, so clients do \
             not see revocations made at {path} until you move the mount to {source}. New \
             certificates and ACME clients get those URLs too, unless you change config/urls, config/cluster and \
             the issuers' own URLs"
        )),
        "kmip" => warnings.push(format!(
            "a KMIP listener for {source} does not serve {path}: move the mount, or change the \
             listener's mount"
        )),
        _ => {}
    }
    warnings
}

/// What a copy of the mount's final state lacks.
fn effects_of_disabling(kind: &str) -> Option<&'static str> {
    match kind {
        "pki" => Some(
            "certificates that disabling the mount has revoked through their leases are not on \
             the CRL: repeat those revocations. No leases are copied",
        ),
        "ssh" => Some("one-time passwords and leases are not copied"),
        _ => None,
    }
}

fn later_changes(kind: &str) -> &'static str {
    match kind {
        "transit" => {
            "Keys and key versions from after that time are missing, so their ciphertexts cannot \
             be decrypted, and a rotation reuses their version numbers. Keys that were deleted, \
             trimmed or restricted later are usable again"
        }
        "pki" => {
            "Certificates that were revoked after that time, also by disabling the mount, are not \
             on the CRL: repeat those revocations. Certificates that were issued later are \
             unknown, and can be revoked only by sending the certificate. Issuers, roles, ACME \
             accounts and EAB keys that were removed or used later are valid again, and newer \
             ones are missing. No leases are copied"
        }
        "ssh" => {
            "CA keys that were replaced or deleted after that time sign again. One-time passwords \
             and leases are not copied"
        }
        "totp" => "Keys that were deleted or replaced after that time are valid again",
        "kmip" => {
            "Objects and client certificates from after that time are missing. Those that were \
             revoked or destroyed later are valid again: repeat those revocations"
        }
        _ => {
            "Secrets and versions from after that time are missing, and those that were deleted \
             or destroyed later can be read again"
        }
    }
}
