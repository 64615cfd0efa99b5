//! Reads one token from its record and its lease. Only the lease has the expiry time.

use std::net::SocketAddr;

use ipnet::IpNet;
use strongroom_api::token::{ROOT_POLICY, TokenEntry};
use strongroom_kit::{Secret, addresses};

use super::{
    LEASES_PREFIX, TOKENS_PREFIX, TokenConverter, cubbyhole_folder::apply_wrap_info,
    is_storable_path, renewal,
};
use crate::{
    ImportItem, error::ConversionError, job::SourceNamespace, plugin_records,
    source::json_record::JsonRecord,
};

const WRAPPING_POLICY: &str = "response-wrapping";
const CONTROL_GROUP_POLICY: &str = "control-group";
/// The stored number of the service token type.
const SERVICE_TOKEN_TYPE: u8 = 1;

/// The identifiers that link a token to other records.
pub(super) struct SourceTokenIdentifiers {
    pub(super) id: Secret,
    /// The parent's ID; empty for an orphan.
    pub(super) parent: Secret,
    pub(super) accessor: String,
    /// Empty if the token's ID was chosen by its creator or is a UUID.
    pub(super) cubbyhole_id: String,
    /// The ID of the token's lease, which may not exist.
    pub(super) lease_id: String,
    pub(super) is_wrapping: bool,
}

/// A token's validity according to its own records, regardless of its ancestors.
pub(super) enum SourceTokenValidity<T> {
    Valid(T),
    /// Expired, used up, being revoked, or without its lease.
    Invalid,
    /// Valid in the source, but cannot be imported for this reason.
    Unsupported(String),
}

impl<T> SourceTokenValidity<T> {
    pub(super) fn without_entry(self) -> SourceTokenValidity<()> {
        match self {
            Self::Valid(_) => SourceTokenValidity::Valid(()),
            Self::Invalid => SourceTokenValidity::Invalid,
            Self::Unsupported(reason) => SourceTokenValidity::Unsupported(reason),
        }
    }
}

pub(super) struct ValidSourceToken {
    pub(super) entry: TokenEntry,
    /// How its renewal differs from the source's, as the reason of a finding.
    pub(super) renewal_difference: Option<&'static str>,
    /// For the token of an auth plugin, the item that stores what its renewal needs.
    pub(super) plugin_login: Option<ImportItem>,
}

/// Reads the token stored under `name`, the salted hash of its ID. Fails if its
/// [`SourceTokenIdentifiers`], such as its ID, cannot be read.
pub(super) fn read(
    converter: &TokenConverter<'_, '_>,
    namespace: &SourceNamespace,
    name: &str,
) -> Result<
    (
        SourceTokenIdentifiers,
        SourceTokenValidity<ValidSourceToken>,
    ),
    ConversionError,
> {
    let value = converter.folder(namespace, TOKENS_PREFIX).get(name)?;
    let mut stored = JsonRecord::parse(&value.unwrap_or_default())?;
    let mut entry = TokenEntry::default();
    let path: String = stored.take("path")?;
    let path = remove_empty_segments(&path);
    entry.namespace.clone_from(&namespace.target);
    entry.path = [namespace.path.as_str(), &path].concat();
    entry.policies = stored.take("policies")?;
    entry.policies.sort_unstable();
    entry.accessor = stored.take("accessor")?;
    if entry.accessor.is_empty() {
        // Tokens from before Vault 0.5.2 have none, and a cubbyhole needs one.
        entry.accessor = name.chars().rev().take(24).collect();
    }

    let mut lease_id = remove_empty_segments(&format!("{path}/{name}"));
    if !namespace.path.is_empty() {
        lease_id = format!("{lease_id}.{}", namespace.id);
    }
    let links = SourceTokenIdentifiers {
        id: stored.take("id")?,
        parent: stored.take("parent")?,
        accessor: entry.accessor.clone(),
        cubbyhole_id: stored.take("cubbyhole_id")?,
        lease_id,
        is_wrapping: entry.policies == [WRAPPING_POLICY],
    };
    if links.id.reveal().is_empty() {
        return Err(ConversionError::skipped("the token has no ID"));
    }

    let validity = match validate_and_complete(converter, namespace, name, &links, stored, entry) {
        Ok(Some(valid)) => SourceTokenValidity::Valid(valid),
        Ok(None) => SourceTokenValidity::Invalid,
        Err(ConversionError::Skipped(reason)) => SourceTokenValidity::Unsupported(reason),
        Err(fatal @ ConversionError::Fatal(_)) => return Err(fatal),
    };
    Ok((links, validity))
}

fn remove_empty_segments(path: &str) -> String {
    let segments: Vec<_> = path
        .split('/')
        .filter(|segment| !segment.is_empty())
        .collect();
    segments.join("/")
}

/// Fills in the rest of `entry` from `stored` and the token's lease. Returns `None` if the source
/// would refuse the token.
fn validate_and_complete(
    converter: &TokenConverter<'_, '_>,
    namespace: &SourceNamespace,
    name: &str,
    links: &SourceTokenIdentifiers,
    mut stored: JsonRecord,
    mut entry: TokenEntry,
) -> Result<Option<ValidSourceToken>, ConversionError> {
    let lease = converter
        .folder(namespace, LEASES_PREFIX)
        .get(&links.lease_id)?;
    let lease = lease.map(|value| JsonRecord::parse(&value)).transpose()?;
    let mut lease = lease.unwrap_or_default();
    entry.creation_ttl = stored.take_seconds("ttl")?;
    entry.expires_ms = lease.take_unix_ms("expire_time")?;

    let may_never_expire = entry.is_root() && entry.creation_ttl == 0;
    let uses: [i64; 2] = [stored.take("num_uses")?, stored.take("NumUses")?];
    let uses = uses.into_iter().filter(|uses| *uses != 0).min();
    // A negative number marks a token that is being revoked.
    let Ok(uses) = u64::try_from(uses.unwrap_or(0)) else {
        return Ok(None);
    };
    if entry.is_expired(converter.context.now_ms) || (entry.expires_ms == 0 && !may_never_expire) {
        return Ok(None);
    }
    entry.num_uses = uses;

    take_properties(&mut stored, &mut entry)?;
    reject_unsupported(stored, namespace, &entry)?;

    let mut auth = lease.take_object("auth")?;
    // The token's creation time has only whole seconds. The lease, written a moment later, supplies
    // the milliseconds.
    let latest_issued_ms = entry.issued_ms.saturating_add(999);
    entry.issued_ms = lease
        .take_unix_ms("issue_time")?
        .clamp(entry.issued_ms, latest_issued_ms);
    entry.renewed_ms = lease.take_unix_ms("last_renewal_time")?;
    entry.ttl = nonzero_or(auth.take_seconds("lease")?, entry.creation_ttl);
    entry.max_ttl = auth.take_seconds("max_ttl")?;
    entry.renewable = auth.take("renewable")?;
    // For a token with a role, the role determines these at each renewal.
    if entry.role.is_empty() {
        entry.period = nonzero_or(entry.period, auth.take_seconds("period")?);
        entry.explicit_max_ttl = nonzero_or(
            entry.explicit_max_ttl,
            auth.take_seconds("explicit_max_ttl")?,
        );
    }

    let mut renewal_difference = None;
    let mut plugin_login = None;
    if links.is_wrapping {
        apply_wrap_info(converter, namespace, name, &links.cubbyhole_id, &mut entry)?;
    } else {
        let mount = converter.mount_containing(&entry.path);
        let mount =
            mount.ok_or_else(|| ConversionError::skipped("its auth method is not imported"))?;
        if entry.renewable && mount.target.kind != "token" {
            let mount = &mount.target;
            entry.group_aliases = renewal::take_group_aliases(&mut auth)?;
            if mount.plugin().is_some() {
                plugin_login = Some(plugin_records::convert_login(
                    mount, name, auth, &mut entry,
                )?);
            } else {
                renewal_difference = renewal::prepare_for_renewal(&mount.kind, auth, &mut entry)?;
            }
        }
    }

    if !is_storable_path(entry.path.trim_end_matches('/')) {
        return Err(ConversionError::skipped(
            "its creation path is not valid in Strongroom",
        ));
    }
    Ok(Some(ValidSourceToken {
        entry,
        renewal_difference,
        plugin_login,
    }))
}

/// Returns `value`, or `fallback` if `value` is 0.
pub(super) fn nonzero_or(value: u64, fallback: u64) -> u64 {
    if value == 0 { fallback } else { value }
}

/// Moves the properties that do not depend on the token's lease from `stored` to `entry`. The names
/// in camel case are those of early versions.
fn take_properties(stored: &mut JsonRecord, entry: &mut TokenEntry) -> Result<(), ConversionError> {
    let names: [String; 2] = [stored.take("display_name")?, stored.take("DisplayName")?];
    let name = names.into_iter().find(|name| !name.is_empty());
    entry.display_name = name.unwrap_or_default();
    let created_seconds = nonzero_or(stored.take("creation_time")?, stored.take("CreationTime")?);
    entry.issued_ms = created_seconds.saturating_mul(1000);
    entry.explicit_max_ttl = nonzero_or(
        stored.take_seconds("explicit_max_ttl")?,
        stored.take_seconds("ExplicitMaxTTL")?,
    );
    entry.period = stored.take_seconds("period")?;
    entry.metadata = stored.take("meta")?;
    entry.role = stored.take("role")?;
    entry.entity_id = stored.take("entity_id")?;
    entry.bound_cidrs = take_bound_cidrs(stored, "bound_cidrs")?;
    Ok(())
}

/// Fails if the remaining fields of `stored` restrict the token in a way that Strongroom cannot
/// enforce.
fn reject_unsupported(
    mut stored: JsonRecord,
    namespace: &SourceNamespace,
    entry: &TokenEntry,
) -> Result<(), ConversionError> {
    if stored.take::<u8>("type")? > SERVICE_TOKEN_TYPE {
        return Err(ConversionError::skipped("it is not a service token"));
    }
    // OpenBao stores the held request in the token, and Vault gives the token a built-in policy.
    let internal = stored.peek("internal_meta");
    if internal.is_some_and(|internal| internal.get("control_group").is_some())
        || entry.policies == [CONTROL_GROUP_POLICY]
    {
        return Err(ConversionError::skipped(
            "it holds a request for a control group; send the request again, and have it approved",
        ));
    }
    if stored.take::<bool>("no_identity_policies")? && !entry.entity_id.is_empty() {
        return Err(ConversionError::skipped(
            "it has an entity without that entity's policies, which is not supported",
        ));
    }
    if entry.is_root() && !namespace.path.is_empty() {
        return Err(ConversionError::Skipped(format!(
            "the {ROOT_POLICY} policy is supported only in the root namespace"
        )));
    }
    stored.ignore(&["namespace_id", "external_id"]);
    stored.reject_unhandled_fields()
}

/// Takes a list of bound CIDRs. The source ignores the port of an address.
pub(super) fn take_bound_cidrs(
    stored: &mut JsonRecord,
    field: &str,
) -> Result<Vec<IpNet>, ConversionError> {
    let texts: Vec<String> = stored.take(field)?;
    let networks = texts.iter().map(|text| {
        let with_port = || Some(IpNet::from(text.parse::<SocketAddr>().ok()?.ip()));
        addresses::parse_cidr(text).or_else(with_port)
    });
    let networks: Option<Vec<_>> = networks.collect();
    networks.ok_or_else(|| {
        ConversionError::skipped("it is bound to something other than an IP address")
    })
}
