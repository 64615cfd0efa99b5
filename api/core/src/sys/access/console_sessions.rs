//! `sys/internal/ui/session/…`: the console's open sessions, so that logout invalidates every copy
//! of a session cookie, even if the token in it stays valid.
//!
//! Invariants
//! - A session is open only while it is stored. Data loss or eviction closes a session, and never
//!   reopens one.
//! - The server generates the ID, so a revoked session cannot be created again. An ID gives no
//!   access: the console's pages also need the token.
//! - Storage is bounded without a background cleanup: 4,096 buckets of [`MAX_PER_BUCKET`] sessions.
//!   A write drops its bucket's expired sessions.
//! - All sessions of one owner (an entity, or a token without one) are in one bucket. A full bucket
//!   evicts a session of the owner who has the most, so a flood of logins evicts the flooder's own
//!   sessions first.
//! - Sessions of all namespaces are stored together, so one can be revoked while its namespace is
//!   locked.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use serde::{Deserialize, Serialize};
use strongroom_kit::{AuthRequirement, Data, Endpoint, Failure, Feature, random, response, write};
use strongroom_responses::access::ConsoleSessionId;

use crate::{
    ports::Precondition,
    storage::{Batch, Layer},
    sys::{Sys, SysContext},
};

const FOLDER: &str = "sys/console-sessions";
const MAX_PER_BUCKET: usize = 64;
/// The maximum lifetime of a console cookie.
const TTL_MS: u64 = 12 * 3_600_000;
/// The length of an ID in bytes. The first two are derived from the owner, and the rest are random.
const ID_LEN: usize = 16;

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("internal/ui/session/create", create_session, "Opens a console session for the calling token").auth(AuthRequirement::AnyToken).requires_feature(Feature::ConsoleSessions),
        write("internal/ui/session/lookup", lookup_session, "Returns 204 if a console session is open, and 404 if not").auth(AuthRequirement::AnyToken).read_only(),
        // Logout must also work while the token is refused, since that can be temporary: its entity
        // is disabled, or the client is outside its bound CIDRs.
        write("internal/ui/session/revoke", revoke_session, "Closes a console session; its token is not affected").unauthenticated(),
    ]
}

#[derive(Serialize, Deserialize)]
struct ConsoleSessionRecord {
    id: String,
    /// An HMAC of the entity or token.
    owner: String,
    expires_ms: u64,
}

/// The sessions whose IDs begin with the same two base64 characters, oldest first. They are stored
/// as one value.
struct ConsoleSessionBucket {
    path: String,
    precondition: Precondition,
    sessions: Vec<ConsoleSessionRecord>,
}

impl ConsoleSessionBucket {
    /// The bucket of `id`, without expired sessions.
    async fn load(cx: SysContext<'_>, id: &str) -> Result<Self, Failure> {
        let is_id = BASE64.decode(id).is_ok_and(|bytes| bytes.len() == ID_LEN);
        let name = match id.get(..2) {
            Some(name) if is_id => name,
            Some(_) | None => return Err(Failure::bad_request("id is not a console session ID")),
        };

        let path = format!("{FOLDER}/{name}");
        let storage = cx.engine.core()?.storage();
        let (precondition, mut sessions) = match storage.get(&path, Layer::Barrier).await? {
            Some(stored) => (
                Precondition::ModIndex(stored.mod_index),
                stored.to_record::<Vec<ConsoleSessionRecord>>("console sessions")?,
            ),
            None => (Precondition::Absent, Vec::new()),
        };
        sessions.retain(|session| session.expires_ms > cx.request.now_ms);
        Ok(Self {
            path,
            precondition,
            sessions,
        })
    }

    fn position(&self, id: &str) -> Option<usize> {
        self.sessions.iter().position(|session| session.id == id)
    }

    /// Adds the bucket to the request's command, which fails if another request has changed the
    /// bucket meanwhile.
    fn save(self, cx: SysContext<'_>) -> Result<(), Failure> {
        let mut batch = Batch::default();
        batch.check(&self.path, self.precondition);
        if self.sessions.is_empty() {
            batch.delete(self.path);
        } else {
            let value = response::to_json_bytes(&self.sessions)?.to_vec();
            batch.put(self.path, value, Layer::Barrier);
        }
        cx.engine.commit_with_response(batch);
        Ok(())
    }
}

/// Adds a session. A full bucket loses the oldest session of the owner who has the most.
fn add_with_eviction(sessions: &mut Vec<ConsoleSessionRecord>, session: ConsoleSessionRecord) {
    sessions.push(session);
    if sessions.len() <= MAX_PER_BUCKET {
        return;
    }
    let count = |owner: &str| {
        sessions
            .iter()
            .filter(|candidate| candidate.owner == owner)
            .count()
    };
    // `max_by_key` returns the last of equal elements, which in this order is the oldest.
    let newest_first = sessions.iter().enumerate().rev();
    if let Some((evicted, _)) = newest_first.max_by_key(|(_, candidate)| count(&candidate.owner)) {
        sessions.remove(evicted);
    }
}

async fn create_session(cx: SysContext<'_>, (): ()) -> Result<Data<ConsoleSessionId>, Failure> {
    let token = &cx.engine.caller()?.cached_token;
    let owner = match token.entry.entity_id.as_str() {
        "" => &*token.id,
        entity => entity,
    };
    let barrier = cx.engine.core()?.storage().barrier();
    let [first, second, owner @ ..] = barrier.hmac("console session", owner.as_bytes());
    let random_bytes = random::bytes(ID_LEN - 2)?;
    let id = BASE64.encode([&[first, second], random_bytes.as_slice()].concat());
    let session = ConsoleSessionRecord {
        id: id.clone(),
        owner: BASE64.encode(owner),
        expires_ms: cx.request.now_ms.saturating_add(TTL_MS),
    };
    let mut bucket = ConsoleSessionBucket::load(cx, &id).await?;
    add_with_eviction(&mut bucket.sessions, session);
    bucket.save(cx)?;
    Ok(Data(ConsoleSessionId { id }))
}

async fn lookup_session(
    cx: SysContext<'_>,
    ConsoleSessionId { id }: ConsoleSessionId,
) -> Result<(), Failure> {
    let bucket = ConsoleSessionBucket::load(cx, &id).await?;
    bucket.position(&id).map(drop).ok_or(Failure::NotFound)
}

/// Writes nothing for an unknown ID, so an unauthenticated client cannot fill the Raft log.
async fn revoke_session(
    cx: SysContext<'_>,
    ConsoleSessionId { id }: ConsoleSessionId,
) -> Result<(), Failure> {
    let mut bucket = ConsoleSessionBucket::load(cx, &id).await?;
    let Some(position) = bucket.position(&id) else {
        return Ok(());
    };
    bucket.sessions.remove(position);
    bucket.save(cx)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(owner: &str, number: usize) -> ConsoleSessionRecord {
        ConsoleSessionRecord {
            id: format!("{owner}{number}"),
            owner: owner.to_owned(),
            expires_ms: 1,
        }
    }

    #[test]
    fn a_flood_of_logins_evicts_only_its_own_sessions() {
        let mut sessions = vec![session("ann", 0)];
        for number in 0..200 {
            add_with_eviction(&mut sessions, session("eve", number));
        }
        add_with_eviction(&mut sessions, session("ann", 1));
        let ids: Vec<_> = sessions.iter().map(|one| one.id.as_str()).collect();
        assert_eq!(ids.len(), MAX_PER_BUCKET);
        assert_eq!(ids[..2], ["ann0", "eve138"]);
        assert_eq!(ids[MAX_PER_BUCKET - 2..], ["eve199", "ann1"]);
    }
}
