//! `sys/internal/ui/session/…`: the console's open sessions, so that logout invalidates every copy of a cookie, whatever its token is.
//!
//! Invariants
//! - A session is open only while it is stored. Whatever is lost or evicted closes a session, and never reopens one.
//! - The server generates the ID, so a revoked session cannot be created again. An ID gives no access: pages also need the token.
//! - Storage is bounded without a sweep: 4,096 buckets of [`MAX_PER_BUCKET`] sessions. A write drops its bucket's expired sessions.
//! - All sessions of an entity, or of a token without one, are in one bucket: logging in many times evicts one's own sessions.
//! - Sessions of all namespaces are stored together, so one can be revoked while its namespace is locked.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Data, Endpoint, Failure, Feature, Who, answer, made, record, write};

use crate::{
    ports::Expect,
    storage::{Batch, Layer, StorageError},
    sys::{At, Sys},
};

const FOLDER: &str = "sys/console-sessions";
const MAX_PER_BUCKET: usize = 64;
/// No cookie of the console is valid for longer.
const TTL_MS: u64 = 12 * 3_600_000;
/// Bytes of an ID. The first two come from the owner, and the rest is random.
const ID_LEN: usize = 16;

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("internal/ui/session/create", create, "Opens a console session for the calling token").who(Who::Holder).since(Feature::ConsoleSessions),
        write("internal/ui/session/lookup", lookup, "Returns 204 if a console session is open, and 404 if not").who(Who::Holder).only_reads(),
        // Logout must also work while the token is refused, since that can be temporary: a disabled entity, another client address.
        write("internal/ui/session/revoke", revoke, "Closes a console session; its token is not affected").for_anybody(),
    ]
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct SessionId {
    /// The ID of the console session.
    id: String,
}

#[derive(Serialize, Deserialize)]
struct StoredSession {
    id: String,
    /// An HMAC of the entity or token.
    owner: String,
    expires_ms: u64,
}

/// The sessions whose IDs begin with the same two characters, oldest first.
struct Bucket {
    path: String,
    as_read: Expect,
    sessions: Vec<StoredSession>,
}

impl Bucket {
    /// The bucket of `id`, without expired sessions.
    async fn read(cx: At<'_>, id: &str) -> Result<Self, Failure> {
        let is_id = BASE64.decode(id).is_ok_and(|bytes| bytes.len() == ID_LEN);
        let name = id.get(..2).filter(|_| is_id);
        let name = name.ok_or_else(|| Failure::bad("id is not a console session ID"))?;
        let path = format!("{FOLDER}/{name}");
        let storage = cx.engine.core()?.storage();
        let (as_read, mut sessions) = match storage.get(&path, Layer::Barrier).await? {
            Some(stored) => (
                Expect::ModIndex(stored.mod_index),
                record::decode::<Vec<StoredSession>>(&stored.value)
                    .map_err(|_| StorageError::Malformed("console sessions"))?,
            ),
            None => (Expect::Absent, Vec::new()),
        };
        sessions.retain(|session| session.expires_ms > cx.request.now_ms);
        Ok(Self {
            path,
            as_read,
            sessions,
        })
    }

    fn position(&self, id: &str) -> Option<usize> {
        self.sessions.iter().position(|session| session.id == id)
    }

    /// Commits with the request, unless another request has changed the bucket meanwhile.
    fn write(self, cx: At<'_>) -> Result<(), Failure> {
        let mut batch = Batch::default();
        batch.check(&self.path, self.as_read);
        if self.sessions.is_empty() {
            batch.delete(self.path);
        } else {
            let value = answer::text(&self.sessions)?.to_vec();
            batch.put(self.path, value, Layer::Barrier);
        }
        cx.engine.commits(batch);
        Ok(())
    }
}

/// Adds a session. A full bucket loses the oldest session of the owner who has the most.
fn add(sessions: &mut Vec<StoredSession>, session: StoredSession) {
    sessions.push(session);
    if sessions.len() <= MAX_PER_BUCKET {
        return;
    }
    let count = |owner: &str| sessions.iter().filter(|one| one.owner == owner).count();
    // Of equal elements `max_by_key` returns the last.
    let newest_first = sessions.iter().enumerate().rev();
    if let Some((evicted, _)) = newest_first.max_by_key(|(_, one)| count(&one.owner)) {
        sessions.remove(evicted);
    }
}

async fn create(cx: At<'_>, (): ()) -> Result<Data<SessionId>, Failure> {
    let token = &cx.engine.caller()?.known;
    let owner = match token.entry.entity_id.as_str() {
        "" => &*token.id,
        entity => entity,
    };
    let barrier = cx.engine.core()?.storage().barrier();
    let [first, second, owner @ ..] = barrier.hmac("console session", owner.as_bytes());
    let random = made::bytes(ID_LEN - 2)?;
    let id = BASE64.encode([&[first, second], random.as_slice()].concat());
    let session = StoredSession {
        id: id.clone(),
        owner: BASE64.encode(owner),
        expires_ms: cx.request.now_ms.saturating_add(TTL_MS),
    };
    let mut bucket = Bucket::read(cx, &id).await?;
    add(&mut bucket.sessions, session);
    bucket.write(cx)?;
    Ok(Data(SessionId { id }))
}

async fn lookup(cx: At<'_>, SessionId { id }: SessionId) -> Result<(), Failure> {
    let bucket = Bucket::read(cx, &id).await?;
    bucket.position(&id).map(drop).ok_or(Failure::NotFound)
}

/// Writes nothing for an unknown ID, so an unauthenticated client cannot fill the log.
async fn revoke(cx: At<'_>, SessionId { id }: SessionId) -> Result<(), Failure> {
    let mut bucket = Bucket::read(cx, &id).await?;
    let Some(position) = bucket.position(&id) else {
        return Ok(());
    };
    bucket.sessions.remove(position);
    bucket.write(cx)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(owner: &str, number: usize) -> StoredSession {
        StoredSession {
            id: format!("{owner}{number}"),
            owner: owner.to_owned(),
            expires_ms: 1,
        }
    }

    #[test]
    fn a_flood_of_logins_evicts_only_its_own_sessions() {
        let mut sessions = vec![session("ann", 0)];
        for number in 0..200 {
            add(&mut sessions, session("eve", number));
        }
        add(&mut sessions, session("ann", 1));
        let ids: Vec<_> = sessions.iter().map(|one| one.id.as_str()).collect();
        assert_eq!(ids.len(), MAX_PER_BUCKET);
        assert_eq!(ids[..2], ["ann0", "eve138"]);
        assert_eq!(ids[MAX_PER_BUCKET - 2..], ["eve199", "ann1"]);
    }
}
