//! One token: its record, and its lease, which alone has its expiry time.

use std::net::SocketAddr;

use ipnet::IpNet;
use strongroom_api::token::{ROOT_POLICY, TokenEntry};
use strongroom_kit::{Secret, addresses};

use super::{LEASES, Store, TOKENS, cubbyhole_folder::apply_wrap_info, is_storable, renewal};
use crate::{error::Problem, job::SourceNamespace, source::object::Object};

const WRAPPING_POLICY: &str = "response-wrapping";
/// The stored number of the type.
const SERVICE: u8 = 1;

/// What links a token to other records.
pub(super) struct Header {
    pub(super) id: Secret,
    /// The parent's ID; empty for an orphan.
    pub(super) parent: Secret,
    pub(super) accessor: String,
    /// Empty for a chosen ID and for a UUID.
    pub(super) cubbyhole_id: String,
    /// The ID that its lease has, if there is one.
    pub(super) lease: String,
    pub(super) is_wrapping: bool,
}

/// What a token's own records say of it.
pub(super) enum Verdict<T> {
    Valid(T),
    /// Expired, used up, being revoked, or without its lease.
    Invalid,
    /// Valid at the source; with the reason why it cannot be imported.
    Unsupported(String),
}

impl<T> Verdict<T> {
    pub(super) fn without_entry(self) -> Verdict<()> {
        match self {
            Self::Valid(_) => Verdict::Valid(()),
            Self::Invalid => Verdict::Invalid,
            Self::Unsupported(reason) => Verdict::Unsupported(reason),
        }
    }
}

pub(super) struct Valid {
    pub(super) entry: TokenEntry,
    /// How its renewal differs from the source.
    pub(super) change: Option<&'static str>,
}

/// Fails if not even the token's ID can be read.
pub(super) fn read(
    store: &Store<'_, '_>,
    namespace: &SourceNamespace,
    name: &str,
) -> Result<(Header, Verdict<Valid>), Problem> {
    let value = store.folder(namespace, TOKENS).get(name)?;
    let mut stored = Object::parse(&value.unwrap_or_default())?;
    let mut entry = TokenEntry::default();
    let path: String = stored.take("path")?;
    let path = clean(&path);
    entry.namespace.clone_from(&namespace.target);
    entry.path = [namespace.path.as_str(), &path].concat();
    entry.policies = stored.take("policies")?;
    entry.policies.sort_unstable();
    entry.accessor = stored.take("accessor")?;
    if entry.accessor.is_empty() {
        // Tokens from before Vault 0.5.2 have none, and a cubbyhole needs one.
        entry.accessor = name.chars().rev().take(24).collect();
    }
    let mut lease = clean(&format!("{path}/{name}"));
    if !namespace.path.is_empty() {
        lease = format!("{lease}.{}", namespace.id);
    }
    let header = Header {
        id: stored.take("id")?,
        parent: stored.take("parent")?,
        accessor: entry.accessor.clone(),
        cubbyhole_id: stored.take("cubbyhole_id")?,
        lease,
        is_wrapping: entry.policies == [WRAPPING_POLICY],
    };
    if header.id.reveal().is_empty() {
        return Err(Problem::new("the token has no ID"));
    }
    let verdict = match complete(store, namespace, (name, &header), stored, entry) {
        Ok(Some(valid)) => Verdict::Valid(valid),
        Ok(None) => Verdict::Invalid,
        Err(Problem::Record(reason)) => Verdict::Unsupported(reason),
        Err(fatal @ Problem::Fatal(_)) => return Err(fatal),
    };
    Ok((header, verdict))
}

/// Without empty segments.
fn clean(path: &str) -> String {
    let segments: Vec<_> = path.split('/').filter(|it| !it.is_empty()).collect();
    segments.join("/")
}

/// `None`: the source refuses the token.
fn complete(
    store: &Store<'_, '_>,
    namespace: &SourceNamespace,
    (name, header): (&str, &Header),
    mut stored: Object,
    mut entry: TokenEntry,
) -> Result<Option<Valid>, Problem> {
    let lease = store.folder(namespace, LEASES).get(&header.lease)?;
    let lease = lease.map(|value| Object::parse(&value)).transpose()?;
    let mut lease = lease.unwrap_or_default();
    entry.creation_ttl = stored.seconds("ttl")?;
    entry.expires_ms = lease.ms("expire_time")?;
    let may_last = entry.is_root() && entry.creation_ttl == 0;
    let uses: [i64; 2] = [stored.take("num_uses")?, stored.take("NumUses")?];
    let uses = uses.into_iter().filter(|uses| *uses != 0).min();
    // A negative number marks a token that is being revoked.
    let Ok(uses) = u64::try_from(uses.unwrap_or(0)) else {
        return Ok(None);
    };
    if entry.is_expired(store.context.now_ms) || (entry.expires_ms == 0 && !may_last) {
        return Ok(None);
    }
    entry.num_uses = uses;
    take_properties(&mut stored, &mut entry)?;
    refuse_unsupported(stored, namespace, &entry)?;

    let mut auth = lease.object("auth")?;
    // The lease is written a moment after the token, whose creation time has whole seconds.
    let latest = entry.issued_ms.saturating_add(999);
    entry.issued_ms = lease.ms("issue_time")?.clamp(entry.issued_ms, latest);
    entry.renewed_ms = lease.ms("last_renewal_time")?;
    entry.ttl = or(auth.seconds("lease")?, entry.creation_ttl);
    entry.max_ttl = auth.seconds("max_ttl")?;
    entry.renewable = auth.take("renewable")?;
    // A role decides these at each renewal.
    if entry.role.is_empty() {
        entry.period = or(entry.period, auth.seconds("period")?);
        entry.explicit_max_ttl = or(entry.explicit_max_ttl, auth.seconds("explicit_max_ttl")?);
    }
    let mut change = None;
    if header.is_wrapping {
        apply_wrap_info(store, namespace, name, &header.cubbyhole_id, &mut entry)?;
    } else {
        let mount = store.mount(&entry.path);
        let mount = mount.ok_or_else(|| Problem::new("its auth method is not imported"))?;
        if entry.renewable && mount.target.kind != "token" {
            change = renewal::prepare(&mount.target.kind, auth, &mut entry)?;
        }
    }
    if !is_storable(entry.path.trim_end_matches('/')) {
        return Err(Problem::new("its creation path is not valid in Strongroom"));
    }
    Ok(Some(Valid { entry, change }))
}

/// `value`, unless it is 0.
pub(super) fn or(value: u64, other: u64) -> u64 {
    if value == 0 { other } else { value }
}

/// The names in camel case are those of early versions.
fn take_properties(stored: &mut Object, entry: &mut TokenEntry) -> Result<(), Problem> {
    let names: [String; 2] = [stored.take("display_name")?, stored.take("DisplayName")?];
    let name = names.into_iter().find(|name| !name.is_empty());
    entry.display_name = name.unwrap_or_default();
    let created = or(stored.take("creation_time")?, stored.take("CreationTime")?);
    entry.issued_ms = created.saturating_mul(1000);
    entry.explicit_max_ttl = or(
        stored.seconds("explicit_max_ttl")?,
        stored.seconds("ExplicitMaxTTL")?,
    );
    entry.period = stored.seconds("period")?;
    entry.metadata = stored.take("meta")?;
    entry.role = stored.take("role")?;
    entry.entity_id = stored.take("entity_id")?;
    entry.bound_cidrs = networks(stored, "bound_cidrs")?;
    Ok(())
}

/// Fails if what is left of `stored` restricts the token in a way that Strongroom cannot.
fn refuse_unsupported(
    mut stored: Object,
    namespace: &SourceNamespace,
    entry: &TokenEntry,
) -> Result<(), Problem> {
    if stored.take::<u8>("type")? > SERVICE {
        return Err(Problem::new("it is not a service token"));
    }
    if stored.take::<bool>("no_identity_policies")? && !entry.entity_id.is_empty() {
        return Err(Problem::new(
            "it has an entity without that entity's policies, which is not supported",
        ));
    }
    if entry.is_root() && !namespace.path.is_empty() {
        return Err(Problem::Record(format!(
            "the {ROOT_POLICY} policy is supported only in the root namespace"
        )));
    }
    stored.ignore(&["namespace_id", "external_id"]);
    stored.finish().map(drop)
}

/// Takes a list of bound CIDRs. The source ignores the port of an address.
pub(super) fn networks(stored: &mut Object, field: &str) -> Result<Vec<IpNet>, Problem> {
    let texts: Vec<String> = stored.take(field)?;
    let networks = texts.iter().map(|text| {
        let with_port = || Some(IpNet::from(text.parse::<SocketAddr>().ok()?.ip()));
        addresses::block(text).or_else(with_port)
    });
    let networks: Option<Vec<_>> = networks.collect();
    networks.ok_or_else(|| Problem::new("it is bound to something other than an IP address"))
}
