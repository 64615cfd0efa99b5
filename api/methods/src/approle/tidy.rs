//! Removes expired secret IDs. They are already invalid, so this only frees storage.
//!
//! The leader does it periodically, so that no request for a new secret ID has to clean up old
//! ones.
//!
//! The expiry index has an empty entry for each expiring secret ID, at `<day>/<minute>/<role
//! folder>.<record name>`.

use std::time::Duration;

use strongroom_kit::{Cx, Failure, Response, store::warning};

use super::{
    expiry::{EXPIRY_INDEX_FOLDER, minute_folder, schedule_removal},
    secret_id::SecretIdRecord,
};

/// Maximum number of secret IDs that a tidy request or a role deletion removes, because the size of
/// a Raft command is limited.
const MAX_REMOVALS_PER_REQUEST: usize = 1000;
/// Number of secret IDs that a tidy removes in one commit.
const BATCH_SIZE: usize = 100;
/// Time between automatic tidies.
pub(super) const TIDY_INTERVAL: Duration = Duration::from_secs(300);

/// Removes all expired secret IDs in batches. Lists each index folder once.
pub(super) async fn remove_all_expired(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    remove_expired_up_to(cx, usize::MAX).await
}

/// Like [`remove_all_expired`], but stops after `commits_left` commits.
async fn remove_expired_up_to(cx: Cx<'_>, mut commits_left: usize) -> Result<(), Failure> {
    let mut is_budget_spent = move || {
        let is_zero = commits_left == 0;
        commits_left = commits_left.saturating_sub(1);
        is_zero
    };

    let current_folder = minute_folder(cx.request.now_ms);
    for day in cx.store.list(EXPIRY_INDEX_FOLDER).await? {
        for minute in cx
            .store
            .list(&format!("{EXPIRY_INDEX_FOLDER}/{day}"))
            .await?
        {
            let folder = format!(
                "{EXPIRY_INDEX_FOLDER}/{day}{}",
                minute.trim_end_matches('/')
            );
            if folder >= current_folder {
                return Ok(());
            }

            // An entry without a record name is the folder of a deleted role.
            let mut names = cx.store.list(&folder).await?;
            let role_folders: Vec<_> = names.extract_if(.., |name| !name.contains('.')).collect();
            for names in names.chunks(BATCH_SIZE) {
                if is_budget_spent() {
                    return Ok(());
                }
                remove_expired_batch(cx, &folder, names).await?;
            }

            for role_folder in role_folders {
                for record_names in cx
                    .store
                    .names::<SecretIdRecord>(&role_folder)
                    .await?
                    .chunks(BATCH_SIZE)
                {
                    if is_budget_spent() {
                        return Ok(());
                    }
                    remove_secret_ids(cx, &role_folder, record_names);
                    cx.store.commit_now().await?;
                }
                if is_budget_spent() {
                    return Ok(());
                }
                cx.store
                    .write(format!("{folder}/{role_folder}"), None, false);
                cx.store.commit_now().await?;
            }
        }
    }
    Ok(())
}

async fn remove_expired_batch(cx: Cx<'_>, folder: &str, names: &[String]) -> Result<(), Failure> {
    for name in names {
        let index_path = format!("{folder}/{name}");
        // If the same custom secret ID was registered again since the listing, this index entry is
        // gone, and the new record must not be deleted.
        if cx.store.exists(&index_path, false).await? {
            cx.store.write(index_path, None, false);
            cx.store
                .remove::<SecretIdRecord>(&name.replacen('.', "/", 1));
        }
    }
    match cx.store.commit_now().await {
        // A write conflict: another tidy has removed these secret IDs, or the next one will.
        Err(Failure::Overtaken) => Ok(()),
        outcome => outcome,
    }
}

fn remove_secret_ids(cx: Cx<'_>, role_folder: &str, record_names: &[String]) {
    for record_name in record_names {
        cx.store
            .remove::<SecretIdRecord>(&format!("{role_folder}/{record_name}"));
    }
}

/// Removes the secret IDs of a deleted role. Those beyond [`MAX_REMOVALS_PER_REQUEST`] are left to
/// the next tidy.
pub(super) async fn remove_role_secret_ids(cx: Cx<'_>, role_folder: &str) -> Result<(), Failure> {
    let record_names = cx.store.names::<SecretIdRecord>(role_folder).await?;
    remove_secret_ids(
        cx,
        role_folder,
        record_names
            .get(..MAX_REMOVALS_PER_REQUEST)
            .unwrap_or(&record_names),
    );
    if record_names.len() > MAX_REMOVALS_PER_REQUEST {
        schedule_removal(cx, role_folder, cx.request.now_ms);
    }
    Ok(())
}

pub(super) async fn tidy(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    // Activating an import may extend expired secret IDs. The periodic task removes what is left.
    if !cx.store.is_import_rehearsal() {
        remove_expired_up_to(cx, MAX_REMOVALS_PER_REQUEST / BATCH_SIZE).await?;
    }
    let response = warning("Tidy operation successfully started.")?;
    Ok(Response {
        status: Some(202),
        ..response
    })
}
