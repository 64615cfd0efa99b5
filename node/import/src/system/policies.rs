//! Converts ACL, Sentinel and password policies.
//!
//! Invariant: no ACL policy or Sentinel role governing policy (`policy-rgp/`) that the source
//! enforces is left out, since its denials would be lost. The exceptions are the policies of
//! [`BUILT_IN_POLICY_DIGESTS`], if their text is unchanged. A policy that cannot be enforced is
//! stored as disabled, which denies every request of the tokens that have it.

use sha2::{Digest as _, Sha256};
use strongroom_api::policy::StoredPolicy;
use strongroom_kit::{Cx, case::Case as _};

use super::into_fatal_error;
use crate::{
    FindingEffect, ImportError, SourceProduct,
    error::ConversionError,
    job::{ConversionContext, MountJob, SourceNamespace},
    source::{ConversionStatus, json_record::JsonRecord},
};

/// Vault's built-in policies that Strongroom does not use, with the SHA-256 of their unchanged
/// text.
const BUILT_IN_POLICY_DIGESTS: [(&str, &str); 2] = [
    (
        "control-group",
        "4919c18a44963c4ab25d7388e1513ed9c48eb8b03eac78bc1617a9334a26a103",
    ),
    (
        "default-ceiling",
        "dcd2b0c209ce2dcf2721dae600ff5d7899e8e51c2a7e4f3699d84800028f9e06",
    ),
];
/// The maximum size of a disabled policy's text that is stored, so that its record fits in a Raft
/// entry.
const MAX_DISABLED_POLICY_BYTES: usize = 512 << 10;

/// The outcome of parsing a policy that is not disabled.
enum ParsedPolicy {
    Enforceable,
    /// It has expired, or is one of [`BUILT_IN_POLICY_DIGESTS`].
    Unneeded,
}

/// Stops the import if the namespace has Sentinel endpoint policies. They are attached to paths,
/// not to tokens, so they cannot be imported as disabled policies.
pub(super) fn reject_sentinel_endpoint_policies(
    context: &ConversionContext<'_>,
    namespace: &SourceNamespace,
) -> Result<(), ImportError> {
    let records = context.source.folder(&namespace.folder);
    match records.relative_paths("sys/policy-egp/").next() {
        Some(name) => Err(ImportError::Unsupported(format!(
            "the snapshot has Sentinel endpoint governing policies, such as {name:?}, which \
             Strongroom cannot enforce; replace them with ACL policies in the source, and take \
             another snapshot"
        ))),
        None => Ok(()),
    }
}

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    // Both policies are built into Strongroom, and cannot be changed in the source.
    job.source
        .mark_unneeded(&["policy/response-wrapping", "policy/root"]);
    for folder in ["policy/", "policy-rgp/"] {
        for name in job.source.relative_paths(folder) {
            let path = [folder, name].concat();
            if job.source.status(&path) == Some(ConversionStatus::Pending) {
                convert_policy(job, &path, name)?;
            }
        }
    }
    job.convert_each("password_policy/", |name, value| {
        let mut policy = JsonRecord::parse(value)?;
        policy.copy_nonzero(&["policy", "entropy_source"]);
        job.write_endpoint_without_readback(
            &format!("policies/password/{name}"),
            &policy.into_request()?,
        )?;
        Ok(())
    })?;
    Ok(())
}

fn convert_policy(job: &MountJob<'_, '_>, path: &str, name: &str) -> Result<(), ImportError> {
    if name != name.fold_case() {
        job.source.mark(path, ConversionStatus::Reported);
        let reason = "the source never applies it, because its name is not in lowercase";
        job.add_finding(FindingEffect::NotImported, path, reason);
        return Ok(());
    }
    if name.split('/').any(str::is_empty) {
        let reason = "the policy's name has an empty path segment; delete it in the source";
        return Err(into_fatal_error(path, ConversionError::skipped(reason)));
    }

    let value = job.source.get(path)?.unwrap_or_default();
    let mut policy = StoredPolicy::default();
    match parse_policy(job, path, name, &value, &mut policy) {
        Ok(ParsedPolicy::Enforceable) => {}
        Ok(ParsedPolicy::Unneeded) => {
            job.source.mark_unneeded(&[path]);
            return Ok(());
        }
        Err(ConversionError::Skipped(reason)) => {
            disable_policy(job, path, name, &mut policy, reason)
        }
        Err(ConversionError::Fatal(error)) => return Err(error),
    }

    job.convert_atomically(path, || {
        job.mark_consumed(path);
        job.run_in_engine_without_readback(async |cx: Cx<'_>| cx.store.put(name, &policy))
            .map_err(|cause| ConversionError::Fatal(into_fatal_error(path, cause)))
    })?;
    Ok(())
}

/// Parses a stored policy into `policy`. Fails if it cannot be enforced; the text of `policy` is
/// set even then.
fn parse_policy(
    job: &MountJob<'_, '_>,
    path: &str,
    name: &str,
    value: &[u8],
    policy: &mut StoredPolicy,
) -> Result<ParsedPolicy, ConversionError> {
    policy.policy = String::from_utf8_lossy(value).into_owned();
    let stored = JsonRecord::parse(value).ok();
    // Version 1 of the record is the bare policy text, without `Raw`.
    let mut stored = stored
        .filter(|record| record.peek("Raw").is_some())
        .ok_or_else(|| {
            ConversionError::skipped(
                "it is damaged, or in the format of Vault 0.1, in which every path has an \
                 implicit trailing *",
            )
        })?;
    policy.policy = stored.take("Raw")?;

    let digest = hex::encode(Sha256::digest(policy.policy.as_bytes()));
    if BUILT_IN_POLICY_DIGESTS
        .iter()
        .any(|(built_in_name, built_in_digest)| {
            *built_in_name == name && *built_in_digest == digest
        })
    {
        return Ok(ParsedPolicy::Unneeded);
    }
    if stored.take::<u32>("Type")? != 0 || path.starts_with("policy-rgp/") {
        return Err(ConversionError::skipped("it is a Sentinel policy"));
    }
    match stored.take_unix_ms("Expiration")? {
        0 => {}
        expires_at_ms if expires_at_ms <= job.context.now_ms => return Ok(ParsedPolicy::Unneeded),
        _ => {
            return Err(ConversionError::skipped(
                "it has an expiration, and policies do not expire in Strongroom",
            ));
        }
    }

    policy.allow_slashes_in_identity_templates = stored.take("AllowSlashesInIdentityTemplates")?;
    let parsed = policy
        .parse(name)
        .map_err(|error| ConversionError::Skipped(error.to_string()))?;
    parsed.require_level(job.context.feature_level)?;
    // Vault has no such setting, and always allows slashes.
    policy.allow_slashes_in_identity_templates |=
        job.source.product() == SourceProduct::Vault && parsed.is_templated();
    if stored.take::<bool>("AllowWildcardsInIdentityTemplates")? && parsed.is_templated() {
        return Err(ConversionError::skipped(
            "it allows wildcards in identity templates",
        ));
    }

    let cas_required: bool = stored.take("CASRequired")?;
    stored.ignore(&["Version", "DataVersion", "Modified", "Templated"]);
    stored.reject_unhandled_fields()?;
    if cas_required {
        let reason =
            "policies are not versioned, so cas_required is dropped and writes must not send cas";
        job.add_finding(FindingEffect::Changed, path, reason);
    }
    Ok(ParsedPolicy::Enforceable)
}

fn disable_policy(
    job: &MountJob<'_, '_>,
    path: &str,
    name: &str,
    policy: &mut StoredPolicy,
    reason: String,
) {
    let consequence = if name == "default" {
        "THIS IS THE DEFAULT POLICY: every request of nearly every token in its namespace is \
         denied until a root token rewrites it"
    } else {
        "every request of a token that has this policy is denied until you rewrite or delete the \
         policy"
    };
    let mut finding = format!("{consequence}; it cannot be enforced: {reason}");
    if policy.policy.len() > MAX_DISABLED_POLICY_BYTES {
        policy.policy.clear();
        finding.push_str("; its text is too long to keep, so read it from the source");
    }
    job.source.mark(path, ConversionStatus::Reported);
    job.add_finding(FindingEffect::Disabled, path, finding);
    policy.disabled_reason = reason;
}
