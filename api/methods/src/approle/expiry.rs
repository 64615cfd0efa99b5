//! Clears away secret ids whose time has passed. They are worthless by then: it only makes room.
//!
//! No clock calls: one in sixteen who make a secret id clears some others, so that never more pile up than were made lately. What is due
//! is found by its time, at `due/<day>/<minute>/<folder of the role>.<accessor>`; without an accessor it is all that a removed role has left.

use strongroom_kit::{
    Answer, Cx, Failure,
    store::{nothing, warning},
};

use super::secret_id::SecretId;

const DUE: &str = "due";
/// Secret ids that one request removes at most: a command has a largest size.
const MOST: usize = 1000;

/// Digits enough that the order of paths is that of time.
fn folder(ms: u64) -> String {
    let minutes = ms / 60_000;
    format!("{DUE}/{:06}/{:04}", minutes / 1440, minutes % 1440)
}

fn path(place: &str, expires_ms: u64) -> String {
    format!("{}/{}", folder(expires_ms), place.replace('/', "."))
}

/// Will have the secret id at `place` removed.
pub(super) fn remember(cx: Cx<'_>, place: &str, expires_ms: u64) {
    if expires_ms > 0 {
        cx.store
            .write(path(place, expires_ms), Some(nothing()), false);
    }
}

/// Cancels that removal.
pub(super) fn forget(cx: Cx<'_>, place: &str, expires_ms: u64) {
    if expires_ms > 0 {
        cx.store.write(path(place, expires_ms), None, false);
    }
}

/// Removes up to `most` secret ids that are due.
pub(super) async fn clear(cx: Cx<'_>, most: usize) -> Result<(), Failure> {
    let now = folder(cx.request.now_ms);
    let mut left = most;
    for day in cx.store.list(DUE).await? {
        for minute in cx.store.list(&format!("{DUE}/{day}")).await? {
            let folder = format!("{DUE}/{day}{}", minute.trim_end_matches('/'));
            if folder >= now || left == 0 {
                return Ok(());
            }
            for name in cx.store.list(&folder).await?.into_iter().take(left) {
                left -= 1;
                cx.store.write(format!("{folder}/{name}"), None, false);
                match name.split_once('.') {
                    Some((role, accessor)) => {
                        cx.store.remove::<SecretId>(&format!("{role}/{accessor}"))
                    }
                    None => return clear_role(cx, &name).await,
                }
            }
        }
    }
    Ok(())
}

/// Removes the secret ids in the folder of a role that is gone; if there are very many, the rest later.
pub(super) async fn clear_role(cx: Cx<'_>, role: &str) -> Result<(), Failure> {
    let accessors = cx.store.names::<SecretId>(role).await?;
    for accessor in accessors.iter().take(MOST) {
        cx.store.remove::<SecretId>(&format!("{role}/{accessor}"));
    }
    if accessors.len() > MOST {
        remember(cx, role, cx.request.now_ms);
    }
    Ok(())
}

pub(super) async fn tidy(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    clear(cx, MOST).await?;
    let answer = warning("Tidy operation successfully started.")?;
    Ok(Answer {
        status: Some(202),
        ..answer
    })
}
