//! What an import needs of the cluster, and its first command.

use strongroom_kit::Failure;

use super::{mounts::is_built_in, progress::Progress};
use crate::{
    state::{import_state::Import, mounts::MountTable, policy::StoredPolicy, token},
    storage::{Batch, Storage},
};

/// A discard rewrites all tokens that it keeps in one command.
const MAX_ROOT_TOKENS: usize = 100;
/// Names of one kind that an error shows.
const SHOWN: usize = 5;
/// Folders of the identity store, and what users call their records.
const IDENTITY: [(&str, &str); 5] = [
    ("entity", "entities"),
    ("group", "groups"),
    ("mfa-method", "MFA methods"),
    ("oidc-client", "OIDC clients"),
    ("oidc-role", "OIDC roles"),
];

/// Describes what the cluster holds that an import would overwrite or mix with. Empty: nothing.
pub(crate) async fn contents(
    storage: &Storage,
    table: &MountTable,
) -> Result<Vec<String>, Failure> {
    let mut policies = storage.some_of("sys/policy", 2 * SHOWN).await?;
    policies.retain(|name| StoredPolicy::built_in(name).is_none());
    let all = table.mounts.values();
    let mounts = all.filter(|mount| mount.namespace.is_root() && !is_built_in(mount));
    let mut found = Vec::new();
    for (kind, names) in [
        (
            "mounts",
            mounts.take(SHOWN + 1).map(|it| it.path.clone()).collect(),
        ),
        (
            "namespaces",
            table.namespaces.keys().take(SHOWN + 1).cloned().collect(),
        ),
        ("policies", policies),
    ] {
        found.extend(named(kind, names));
    }
    for (kind, folder) in [
        ("password policies", "sys/policy-password"),
        ("token roles", "sys/token/role"),
    ] {
        found.extend(named(kind, storage.some_of(folder, SHOWN + 1).await?));
    }
    let mut folders = vec![(token::ORDINARY.to_owned(), "non-root tokens")];
    if let Some(mount) = table.mounts.get("identity/") {
        folders.extend(IDENTITY.map(|(name, kind)| (format!("{}/{name}", mount.folder()), kind)));
    }
    if let Some(mount) = table.mounts.get("cubbyhole/") {
        folders.push((mount.folder(), "cubbyhole secrets"));
    }
    for (folder, kind) in folders {
        if storage.count(&folder, 1).await? > 0 {
            found.push(kind.to_owned());
        }
    }
    if storage.count(token::ROOT, MAX_ROOT_TOKENS + 1).await? > MAX_ROOT_TOKENS {
        found.push(format!("more than {MAX_ROOT_TOKENS} root tokens"));
    }
    Ok(found)
}

fn named(kind: &str, mut names: Vec<String>) -> Option<String> {
    if names.len() > SHOWN {
        names.truncate(SHOWN);
        names.push("and more".to_owned());
    }
    (!names.is_empty()).then(|| format!("{kind} ({})", names.join(", ")))
}

/// The command that starts `import` in a cluster that has none.
pub(crate) async fn begin(
    storage: &Storage,
    table: &MountTable,
    mut import: Import,
) -> Result<Batch, Failure> {
    let found = contents(storage, table).await?;
    if !found.is_empty() {
        return Err(Failure::BadRequest(format!(
            "an import needs an empty cluster, and this one has: {}",
            found.join("; ")
        )));
    }
    let root_tokens = storage.some_of(token::ROOT, MAX_ROOT_TOKENS).await?;
    import.root_tokens = root_tokens.into_iter().collect();
    let mut batch = Batch::default();
    import.store(table, &mut batch)?;
    let progress = Progress {
        id: import.id,
        ..Progress::default()
    };
    progress.put(&mut batch)?;
    Ok(batch)
}
