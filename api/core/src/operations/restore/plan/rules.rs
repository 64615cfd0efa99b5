//! Which differences between a snapshot and the current data matter, by mount type and folder.
//!
//! The table relies only on stored formats, which never change. `api/tests/api/restore_plan.rs`
//! checks it against what the endpoints write.
//!
//! *Revived* is what was deleted or revoked after the snapshot, and returns with the restore. The
//! folder `debt` holds pending revocations. A *finding* here is an entry of the `RestoreImpact`,
//! the report on what the restore undoes.

use super::snapshot::{MountSummary, strip_folder};
use crate::{
    ports::restore_impact::ImpactKind,
    state::{catalog::catalog, leases::is_secret_lease_id},
};

/// The folder in which KV version 2 has one value for each version that is not destroyed.
const KV_VERSIONS_FOLDER: &str = "./versions";

/// How a stored value differs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Difference {
    /// It exists only now.
    Created,
    /// It exists only in the snapshot.
    Deleted,
    /// Its stored bytes differ, which re-encryption alone also causes.
    Rewritten,
}

/// When a rule applies. Fields are JSON pointers.
#[derive(Clone, Copy)]
pub(super) enum Condition {
    Created,
    Deleted,
    /// The value was deleted, and has not expired: the field with its expiry time, and that field's
    /// unit in milliseconds.
    DeletedUnexpired(&'static str, u64),
    /// One of these fields has changed. Without fields, any change counts.
    Changed(&'static [&'static str]),
}

/// What a finding shows of the affected record.
#[derive(Clone, Copy)]
enum Label {
    /// The mount's path and the record's name.
    Record,
    /// Like `Record`, without the random suffixes that the folders of scopes and roles have.
    KmipRecord,
    /// Only the mount's path, because the record's name is confidential or is only a hash.
    Mount,
    /// The type, name and version of a plugin.
    CatalogEntry,
    /// The path that issued the lease.
    LeasePath,
    Nothing,
}

/// Mount types, folder, condition, finding and label.
type ImpactRule = (
    &'static [&'static str],
    &'static str,
    Condition,
    ImpactKind,
    Label,
);

#[rustfmt::skip]
const RULES: &[ImpactRule] = {
    use Condition::{Changed, Created, Deleted, DeletedUnexpired};
    use ImpactKind::*;
    use Label::{CatalogEntry, KmipRecord, LeasePath, Mount, Nothing, Record};
    const LDAP: &[&str] = &["ldap", "openldap"];
    const UNEXPIRED: Condition = DeletedUnexpired("/expires_ms", 1);
    &[
        (&["transit"],  "archive",          Created,                         TransitVersionsLost,    Record),
        (&["transit"],  "archive",          Changed(&["/key"]),              TransitVersionsLost,    Record),
        (&["transit"],  "archive",          Deleted,                         TransitVersionsRevived, Record),
        (&["transit"],  "policy",           Changed(&["/min_decryption_version", "/soft_deleted"]), TransitVersionsRevived, Record),
        (&["kmip"],     "key",              Created,                         KmipObjectsLost,        KmipRecord),
        (&["kmip"],     "key",              Deleted,                         KmipObjectsRevived,     KmipRecord),
        (&["kmip"],     "object",           Changed(&[]),                    KmipObjectsChanged,     KmipRecord),
        (&["kmip"],     "authority",        Created,                         KmipCaLost,             Mount),
        (&["kmip"],     "config",           Changed(&["/ca_certificate"]),   KmipCaLost,             Mount),
        (&["kmip"],     "credential",       Created,                         KmipClientsLost,        KmipRecord),
        (&["kmip"],     "credential",       DeletedUnexpired("/not_after", 1000), KmipClientsRevived, KmipRecord),
        (&["kmip"],     "role",             Changed(&[]),                    KmipRolesChanged,       KmipRecord),
        (&["pki"],      "key",              Created,                         KeysLost,               Record),
        (&["pki"],      "key",              Deleted,                         KeysRevived,            Record),
        (&["pki"],      "revoked",          Created,                         RevocationsLost,        Record),
        (&["pki"],      "issuer",           Changed(&["/revoked_at"]),       RevocationsLost,        Record),
        (&["pki"],      "revoked-issuer",   Created,                         RevocationsLost,        Record),
        (&["pki"],      "certs",            Created,                         CertificatesLost,       Record),
        (&["ssh"],      "issuer-key",       Created,                         KeysLost,               Record),
        (&["ssh"],      "issuer-key",       Deleted,                         KeysRevived,            Record),
        (&["ssh"],      "otp",              DeletedUnexpired("/until", 1000), SecretIdsRevived,      Mount),
        (&["totp"],     "key",              Created,                         KeysLost,               Mount),
        (&["totp"],     "key",              Changed(&["/key"]),              KeysLost,               Mount),
        (&["totp"],     "key",              Deleted,                         KeysRevived,            Mount),
        (&["database"], "config",           Created,                         PasswordsLost,          Record),
        (&["database"], "config",           Changed(&["/password", "/next_password"]), PasswordsLost, Record),
        (&["database"], "config",           Deleted,                         PasswordsRevived,       Record),
        (&["database"], "static-role",      Created,                         PasswordsLost,          Record),
        (&["database"], "static-role",      Changed(&["/account/password", "/account/next"]), PasswordsLost, Record),
        (&["database"], "static-role",      Deleted,                         PasswordsRevived,       Record),
        (LDAP,          "config",           Created,                         PasswordsLost,          Mount),
        (LDAP,          "config",           Changed(&["/bindpass"]),         PasswordsLost,          Mount),
        (LDAP,          "pending-bindpass", Created,                         PasswordsLost,          Mount),
        (LDAP,          "static-role",      Created,                         PasswordsLost,          Record),
        (LDAP,          "static-role",      Changed(&["/password", "/pending_password"]), PasswordsLost,          Record),
        (LDAP,          "static-role",      Deleted,                         PasswordsRevived,       Record),
        (LDAP,          "library-account",  Created,                         PasswordsLost,          Record),
        (LDAP,          "library-account",  Changed(&["/password"]),         PasswordsLost,          Record),
        (LDAP,          "library-account",  Deleted,                         PasswordsRevived,       Record),
        (&["aws"],      "config/root",      Created,                         PasswordsLost,          Mount),
        (&["aws"],      "config/root",      Changed(&["/secret_key"]),       PasswordsLost,          Mount),
        (&["aws"],      "pending-root-key", Created,                         PasswordsLost,          Mount),
        (&["aws"],      "static-role",      Created,                         PasswordsLost,          Record),
        (&["aws"],      "static-role",      Changed(&["/secret_key"]),       PasswordsLost,          Record),
        (&["aws"],      "static-role",      Deleted,                         PasswordsRevived,       Record),
        (&["aws"],      "client",           Changed(&["/secret_key"]),       PasswordsLost,          Mount),
        (&["azure"],    "client-secret",    Created,                         PasswordsLost,          Mount),
        (&["azure"],    "client-secret",    Changed(&["/current", "/next"]), PasswordsLost,          Mount),
        (&["approle"],  "secret-id",        UNEXPIRED,                       SecretIdsRevived,       Mount),
        (&["approle"],  "secret-id",        Changed(&["/num_uses"]),         SecretIdsRevived,       Mount),
        (&["userpass"], "user",             Deleted,                         LoginsRevived,          Mount),
        (&["userpass"], "user",             Changed(&["/hash"]),             LoginsRevived,          Mount),
        (&["cert"],     "crls",             Created,                         RevocationsLost,        Record),
        (&["cert"],     "crls",             Changed(&[]),                    RevocationsLost,        Record),
        (&["aws"],      "roletag-denylist", Created,                         RevocationsLost,        Mount),
        (&["plugin"],   "data",             Created,                         PluginDataLost,         Mount),
        (&["plugin"],   "data",             Changed(&[]),                    PluginDataLost,         Mount),
        (&["plugin"],   "data",             Deleted,                         PluginDataRevived,      Mount),
        (&["identity"], "oidc-key",         Created,                         KeysLost,               Record),
        (&["identity"], "oidc-key",         Changed(&["/signing"]),          KeysLost,               Record),
        (&["identity"], "oidc-key",         Deleted,                         KeysRevived,            Record),
        (&["identity"], "mfa-key",          Created,                         KeysLost,               Mount),
        (&["identity"], "mfa-key",          Deleted,                         KeysRevived,            Mount),
        (&["identity"], "entity",           Changed(&["/disabled", "/policies"]), AccessChanged,     Mount),
        (&["identity"], "entity",           Deleted,                         AccessChanged,          Mount),
        (&["identity"], "group",            Changed(&[]),                    AccessChanged,          Mount),
        (&["identity"], "group",            Deleted,                         AccessChanged,          Mount),
        (&["system"],   "policy",           Created,                         AccessChanged,          Record),
        (&["system"],   "policy",           Changed(&[]),                    AccessChanged,          Record),
        (&["system"],   "policy",           Deleted,                         AccessChanged,          Record),
        (&["system"],   "managed-key",      Created,                         KeysLost,               Record),
        (&["system"],   "managed-key",      Deleted,                         KeysRevived,            Record),
        (&["system"],   "plugins",          Created,                         PluginsLost,            CatalogEntry),
        (&["system"],   "plugins",          Changed(&[]),                    PluginsLost,            CatalogEntry),
        (&["system"],   "plugins",          Deleted,                         PluginsRevived,         CatalogEntry),
        (&["system"],   "token/id",         Created,                         TokensLost,             Nothing),
        (&["system"],   "token/id",         Changed(&["/num_uses"]),         TokensRevived,          Nothing),
        (&["system"],   "token/id",         UNEXPIRED,                       TokensRevived,          Nothing),
        (&["system"],   "token/root",       Created,                         TokensLost,             Nothing),
        (&["system"],   "token/root",       Changed(&["/num_uses"]),         TokensRevived,          Nothing),
        (&["system"],   "token/root",       UNEXPIRED,                       TokensRevived,          Nothing),
        (&["system"],   "lease",            Created,                         LeasesLost,             LeasePath),
        (&["system"],   "lease",            UNEXPIRED,                       LeasesRevived,          LeasePath),
        (&["system"],   "debt",             Created,                         LeasesLost,             Nothing),
    ]
};

/// A rule that applies to a value, if its condition holds.
pub(super) struct MatchedRule {
    pub(super) condition: Condition,
    pub(super) kind: ImpactKind,
    pub(super) name: Option<String>,
}

/// The rule for a `difference` at `path`, which is relative to the folder of `mount`.
pub(super) fn find_rule(
    mount: &MountSummary,
    path: &str,
    difference: Difference,
) -> Option<MatchedRule> {
    if matches!(mount.kind.as_str(), "kv" | "generic") {
        return find_kv_rule(mount, path, difference);
    }
    RULES
        .iter()
        .find_map(|&(kinds, folder, condition, kind, label)| {
            if !kinds.contains(&mount.kind.as_str()) || !condition.concerns(difference) {
                return None;
            }
            let record = strip_folder(path, folder)?;
            let name = match label {
                Label::Record => Some([&mount.path, record].concat()),
                Label::KmipRecord => Some(kmip_record_name(mount, record)),
                Label::CatalogEntry => Some(record.trim_end_matches("/-").to_owned()),
                Label::Mount => Some(mount.path.clone()),
                // The folder also indexes tokens, which have their own rules.
                Label::LeasePath if !is_secret_lease_id(record) => return None,
                Label::LeasePath => record.rsplit_once('/').map(|(path, _)| path.to_owned()),
                Label::Nothing => None,
            };
            Some(MatchedRule {
                condition,
                kind,
                name,
            })
        })
}

/// For example, `kmip/finance/db/17` for the record `finance.0a1b2c3d/db.4e5f6a7b/17`.
fn kmip_record_name(mount: &MountSummary, record: &str) -> String {
    let mut name = mount.path.clone();
    let mut rest = record;
    while let Some((folder, below)) = rest.split_once('/') {
        name.push_str(folder.rsplit_once('.').map_or(folder, |(name, _)| name));
        name.push('/');
        rest = below;
    }
    name + rest
}

/// In KV version 1, each secret is one stored value. In version 2, new or changed metadata means
/// that the restore loses a write, and version data that only the snapshot has means that it
/// revives a destroyed version.
fn find_kv_rule(mount: &MountSummary, path: &str, difference: Difference) -> Option<MatchedRule> {
    let is_in = |folder| strip_folder(path, folder).is_some();
    let compared_folder = match difference {
        Difference::Created | Difference::Rewritten => catalog().kv_metadata_folder(),
        Difference::Deleted => KV_VERSIONS_FOLDER,
    };
    if is_in(catalog().kv_internal_folder()) && !is_in(compared_folder) {
        return None;
    }
    let (condition, kind) = match difference {
        Difference::Created => (Condition::Created, ImpactKind::SecretsLost),
        Difference::Rewritten => (Condition::Changed(&[]), ImpactKind::SecretsLost),
        Difference::Deleted => (Condition::Deleted, ImpactKind::SecretsRevived),
    };
    Some(MatchedRule {
        condition,
        kind,
        name: Some(mount.path.clone()),
    })
}

impl Condition {
    fn concerns(self, difference: Difference) -> bool {
        difference
            == match self {
                Self::Created => Difference::Created,
                Self::Deleted | Self::DeletedUnexpired(..) => Difference::Deleted,
                Self::Changed(_) => Difference::Rewritten,
            }
    }
}
