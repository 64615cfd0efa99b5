//! Removes expired secret IDs. They are already invalid, so this only frees storage.
//!
//! The leader does it periodically, so that creating a secret ID costs the same however many have expired or were destroyed.

use std::time::Duration;

use strongroom_kit::{Answer, Cx, Failure, store::warning};

use super::{
    expiry::{DUE, folder, remember},
    secret_id::SecretId,
};

/// Secret IDs that are removed by a tidy request, or together with their role: a command has a largest size.
const MOST: usize = 1000;
/// Secret IDs that one command of a tidy removes.
const BATCH: usize = 100;
/// Between two automatic tidies.
pub(super) const INTERVAL: Duration = Duration::from_secs(300);

/// Removes all secret IDs that are due, in steps. Lists each folder once.
pub(super) async fn clear(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    clear_up_to(cx, usize::MAX).await
}

/// As [`clear`], but stops after this many `commits`.
async fn clear_up_to(cx: Cx<'_>, mut commits: usize) -> Result<(), Failure> {
    let mut is_spent = move || {
        let is_zero = commits == 0;
        commits = commits.saturating_sub(1);
        is_zero
    };
    let now = folder(cx.request.now_ms);
    for day in cx.store.list(DUE).await? {
        for minute in cx.store.list(&format!("{DUE}/{day}")).await? {
            let folder = format!("{DUE}/{day}{}", minute.trim_end_matches('/'));
            if folder >= now {
                return Ok(());
            }
            let mut names = cx.store.list(&folder).await?;
            let roles: Vec<_> = names.extract_if(.., |name| !name.contains('.')).collect();
            for names in names.chunks(BATCH) {
                if is_spent() {
                    return Ok(());
                }
                clear_expired(cx, &folder, names).await?;
            }
            for role in roles {
                for accessors in cx.store.names::<SecretId>(&role).await?.chunks(BATCH) {
                    if is_spent() {
                        return Ok(());
                    }
                    remove(cx, &role, accessors);
                    cx.store.save().await?;
                }
                if is_spent() {
                    return Ok(());
                }
                cx.store.write(format!("{folder}/{role}"), None, false);
                cx.store.save().await?;
            }
        }
    }
    Ok(())
}

async fn clear_expired(cx: Cx<'_>, folder: &str, names: &[String]) -> Result<(), Failure> {
    for name in names {
        let due = format!("{folder}/{name}");
        // A custom secret ID that is registered again loses this entry, and must stay.
        if cx.store.has(&due, false).await? {
            cx.store.write(due, None, false);
            cx.store.remove::<SecretId>(&name.replacen('.', "/", 1));
        }
    }
    match cx.store.save().await {
        // Another tidy has removed them, or the next one will.
        Err(Failure::Overtaken) => Ok(()),
        saved => saved,
    }
}

fn remove(cx: Cx<'_>, role: &str, accessors: &[String]) {
    for accessor in accessors {
        cx.store.remove::<SecretId>(&format!("{role}/{accessor}"));
    }
}

/// Removes the secret ids in the folder of a role that is gone; if there are very many, the rest later.
pub(super) async fn clear_role(cx: Cx<'_>, role: &str) -> Result<(), Failure> {
    let accessors = cx.store.names::<SecretId>(role).await?;
    remove(cx, role, accessors.get(..MOST).unwrap_or(&accessors));
    if accessors.len() > MOST {
        remember(cx, role, cx.request.now_ms);
    }
    Ok(())
}

pub(super) async fn tidy(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    // The periodic task removes the rest.
    clear_up_to(cx, MOST / BATCH).await?;
    let answer = warning("Tidy operation successfully started.")?;
    Ok(Answer {
        status: Some(202),
        ..answer
    })
}
