//! Checks that the cluster is empty, and builds the first command of an import.

use strongroom_kit::Failure;

use super::{mounts::is_built_in, plugins::KeptPlugins, progress::ImportProgress};
use crate::{
    state::{import_state::ImportState, mounts::MountTable, policy::StoredPolicy, token},
    storage::{Batch, Storage},
};

/// The maximum number of root tokens before an import. Discarding an import keeps the root tokens
/// that existed before it, and rewrites all of them in one command.
const MAX_ROOT_TOKENS: usize = 100;
/// The maximum number of names of one kind that an error message lists.
const MAX_LISTED_NAMES: usize = 5;
/// Folders of the identity store, and what users call their records.
const IDENTITY_FOLDERS: [(&str, &str); 7] = [
    ("entity", "entities"),
    ("group", "groups"),
    ("mfa-method", "MFA methods"),
    ("oidc-assignment", "OIDC assignments"),
    ("oidc-client", "OIDC clients"),
    ("oidc-role", "OIDC roles"),
    ("oidc-scope", "OIDC scopes"),
];
/// Like [`IDENTITY_FOLDERS`], with a built-in record named `default`. That one does not count: it
/// cannot be deleted, so the cluster could never become empty again.
const IDENTITY_FOLDERS_WITH_DEFAULT: [(&str, &str); 2] = [
    ("oidc-key", "OIDC keys"),
    ("oidc-provider", "OIDC providers"),
];

/// Describes the cluster's data that an import would overwrite or mix with. The result is empty if
/// there is none. Quotas, web settings and registered plugins do not count: operators may set them
/// before an import.
pub(crate) async fn describe_existing_data(
    storage: &Storage,
    table: &MountTable,
) -> Result<Vec<String>, Failure> {
    let mut policies = storage
        .list_up_to("sys/policy", 2 * MAX_LISTED_NAMES)
        .await?;
    policies.retain(|name| StoredPolicy::built_in(name).is_none());
    let all_mounts = table.mounts.values();
    let mounts = all_mounts.filter(|mount| mount.namespace.is_root() && !is_built_in(mount));

    let mut existing_data = Vec::new();
    for (kind, names) in [
        (
            "mounts",
            mounts
                .take(MAX_LISTED_NAMES + 1)
                .map(|existing_mount| existing_mount.path.clone())
                .collect(),
        ),
        (
            "namespaces",
            table
                .namespaces
                .keys()
                .take(MAX_LISTED_NAMES + 1)
                .cloned()
                .collect(),
        ),
        ("policies", policies),
    ] {
        existing_data.extend(format_names(kind, names));
    }
    for (kind, folder) in [
        ("password policies", "sys/policy-password"),
        ("token roles", "sys/token/role"),
    ] {
        existing_data.extend(format_names(
            kind,
            storage.list_up_to(folder, MAX_LISTED_NAMES + 1).await?,
        ));
    }

    let mut folders = vec![(token::NON_ROOT_TOKENS_FOLDER.to_owned(), "non-root tokens")];
    if let Some(mount) = table.mounts.get("identity/") {
        folders.extend(
            IDENTITY_FOLDERS.map(|(name, kind)| (format!("{}/{name}", mount.folder()), kind)),
        );
        for (name, kind) in IDENTITY_FOLDERS_WITH_DEFAULT {
            let folder = format!("{}/{name}", mount.folder());
            let mut names = storage.list_up_to(&folder, MAX_LISTED_NAMES + 2).await?;
            names.retain(|name| name != "default");
            existing_data.extend(format_names(kind, names));
        }
        let path = format!("{}/oidc-config", mount.folder());
        let key = storage.stored_key(&path)?;
        if storage.read(&path, &key, None).await?.is_some() {
            existing_data.push("an OIDC issuer".to_owned());
        }
    }
    if let Some(mount) = table.mounts.get("cubbyhole/") {
        folders.push((mount.folder(), "cubbyhole secrets"));
    }
    for (folder, kind) in folders {
        if storage.count(&folder, 1).await? > 0 {
            existing_data.push(kind.to_owned());
        }
    }

    if storage
        .count(token::ROOT_TOKENS_FOLDER, MAX_ROOT_TOKENS + 1)
        .await?
        > MAX_ROOT_TOKENS
    {
        existing_data.push(format!("more than {MAX_ROOT_TOKENS} root tokens"));
    }
    Ok(existing_data)
}

fn format_names(kind: &str, mut names: Vec<String>) -> Option<String> {
    if names.len() > MAX_LISTED_NAMES {
        names.truncate(MAX_LISTED_NAMES);
        names.push("and more".to_owned());
    }
    if names.is_empty() {
        return None;
    }
    Some(format!("{kind} ({})", names.join(", ")))
}

/// Builds the command that starts `import`, in a cluster without one.
pub(crate) async fn begin(
    storage: &Storage,
    table: &MountTable,
    mut import: ImportState,
) -> Result<Batch, Failure> {
    let existing_data = describe_existing_data(storage, table).await?;
    if !existing_data.is_empty() {
        return Err(Failure::BadRequest(format!(
            "an import needs an empty cluster, and this one has: {}",
            existing_data.join("; ")
        )));
    }

    let root_tokens = storage
        .list_up_to(token::ROOT_TOKENS_FOLDER, MAX_ROOT_TOKENS)
        .await?;
    import.root_tokens = root_tokens.into_iter().collect();
    let mut batch = Batch::default();
    KeptPlugins::from_catalog(storage).await?.put(&mut batch)?;
    import.store(table, &mut batch)?;
    let progress = ImportProgress {
        id: import.id,
        ..ImportProgress::default()
    };
    progress.put(&mut batch)?;
    Ok(batch)
}
