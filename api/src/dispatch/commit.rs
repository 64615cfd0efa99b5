//! Commits everything that a request changes as one command, with its response.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use strongroom_kit::{Answer, Envelope, answer::text};
use zeroize::Zeroizing;

use super::{
    ApiRequest, Done,
    login::Entry,
    trail::{Given, Trail},
};
use crate::{
    message::{
        error::{ApiError, OverHttp as _},
        response,
    },
    ports::Expect,
    state::{
        core::Core,
        leases::Early,
        mounts::{Mount, MountTable},
        rights::{self, Caller},
        token::{self, TokenEntry},
    },
    storage::{Batch, Guard, Storage},
    sys::{Made, access::second_factor},
};

/// The end of a request.
pub(super) struct Finish<'a> {
    pub(super) storage: &'a Storage,
    pub(super) api: &'a ApiRequest,
    pub(super) mounts: &'a MountTable,
    pub(super) mount: &'a Mount,
    pub(super) now_ms: u64,
    /// The caller, if this is one of a limited number of uses of the token.
    pub(super) counted: Option<&'a Caller>,
    pub(super) changes_rights: bool,
    /// Whoever repeats the request gets the same answer, remembered or not, if that is an empty one.
    pub(super) says_the_same_again: bool,
    pub(super) trail: Option<&'a Trail<'a>>,
    pub(super) early: &'a Early<'a>,
}

impl Finish<'_> {
    /// Makes the token of a login, and sees whether there is room for it. An error refuses the request; nothing has happened.
    pub(super) async fn grant(
        &self,
        batch: &mut Batch,
        made: &mut Made,
        answer: &mut Answer,
    ) -> Result<(), ApiError> {
        self.early.give_out(answer, batch).await?;
        made.rights_changed |= self.changes_rights && batch.changes();
        batch.append(std::mem::take(&mut made.batch));
        if let Some(grant) = answer.grant.take() {
            let (outcome, changed) = Box::pin(self.log_in(&grant, batch)).await?;
            made.rights_changed |= changed;
            match outcome {
                Entry::Let { issued, policies } => {
                    answer.auth = Some(token::auth(&issued.entry, &issued.token, &policies)?);
                    answer.warnings.extend(issued.warnings.iter().cloned());
                    made.issued = Some(issued);
                }
                Entry::Waits(auth) => {
                    answer.auth = Some(auth);
                    answer.warnings.push(second_factor::WARNING.to_owned());
                }
                Entry::Refused(why) => {
                    answer.refusal = Some(Box::new(ApiError::DeniedBecause(why)));
                }
            }
        }
        let (quotas, path) = (&self.mounts.quotas.1, &self.api.path);
        let issues = made
            .issued
            .as_ref()
            .is_some_and(|issued| !issued.entry.is_batch);
        // The root's `sys` may have committed something by itself, as new keys: that answer must not be lost.
        let wraps = self.api.wrap_ttl.is_some()
            && (answer.data.is_some() || answer.auth.is_some())
            && (!path.starts_with("sys/") || path == "sys/wrapping/wrap");
        for _ in 0..u8::from(issues) + u8::from(wraps) {
            Box::pin(quotas.admit_lease(self.storage, self.mounts, self.mount, path)).await?;
        }
        Ok(())
    }

    /// Commits everything, and gives the answer.
    pub(super) async fn done(
        &self,
        batch: &mut Batch,
        made: &mut Made,
        answer: &mut Answer,
    ) -> Result<Done, ApiError> {
        let refusal = answer.refusal.take();
        if let Some(caller) = self.counted {
            let own = |(id, _): &(String, Box<TokenEntry>)| *id == *caller.known.id;
            let renewed = made.token.take().filter(own).map(|(_, entry)| entry);
            Box::pin(count(self.storage, caller, renewed, batch)).await?;
        }
        if made.rights_changed {
            rights::changed(batch);
        }
        let id = self.api.request_id.to_string();
        let wrapped = self.wrap_answer(&id, answer, made, batch)?;
        let error = refusal
            .as_ref()
            .map_or_else(String::new, ToString::to_string);
        let whole = match (refusal, &wrapped) {
            // What it has written, wrong passwords for one, is kept all the same.
            (Some(failure), _) => failure.into_answer(false),
            (None, Some(wrapped)) => response::Answer::wrapped(wrapped)?,
            (None, None) if batch.changes() || self.trail.is_some() => {
                response::Answer::of(answer, &id)?
            }
            (None, None) => response::Answer::taking(answer, &id)?,
        };
        let done = if batch.changes() {
            // Who deletes the namespace clears away what is in it, and would miss this.
            if let Some(system) = self.mounts.system_of(&self.mount.namespace) {
                Box::pin(system.stays(self.storage, batch)).await?;
            }
            // That costs the most frequent writes nothing.
            let remembered = if whole.body.is_empty() && self.says_the_same_again {
                Zeroizing::default()
            } else {
                whole.to_remember()
            };
            let batch = std::mem::take(batch);
            Box::pin(commit(self.storage, self.api, batch, whole, &remembered)).await?
        } else {
            Done {
                answer: whole,
                index: 0,
            }
        };
        if let Some(trail) = self.trail {
            told(answer)?;
            let given = Given {
                answer: Some(answer),
                issued: made.issued.as_deref(),
                wrapped: wrapped.as_ref(),
                error: &error,
            };
            Box::pin(trail.ends(given)).await?;
        }
        // `zeroize` wipes what a vector holds byte by byte, and its spare capacity as a block.
        if let Some(data) = &mut answer.data {
            data.clear();
        }
        Ok(done)
    }
}

/// Has it written why a request was refused; the error to answer with.
pub(super) async fn end(trail: Option<&Trail<'_>>, refused: ApiError) -> ApiError {
    let Some(trail) = trail else {
        return refused;
    };
    let error = refused.to_string();
    let given = Given {
        error: &error,
        ..Given::default()
    };
    trail.ends(given).await.err().unwrap_or(refused)
}

/// Refuses a request. If it was decided, it has used the token all the same, and whoever repeats it is refused as it was.
pub(super) async fn refuse(
    storage: &Storage,
    api: &ApiRequest,
    counted: Option<&Caller>,
    trail: Option<&Trail<'_>>,
    error: ApiError,
) -> Result<Done, ApiError> {
    if matches!(
        error,
        ApiError::NotLeader | ApiError::NoLeader | ApiError::Overtaken
    ) {
        // It goes on, here or elsewhere.
        return Err(error);
    }
    let status = error.status();
    let is_decided = status.is_client_error() && !matches!(error, ApiError::RateLimited(_));
    let Some(caller) = counted.filter(|_| is_decided) else {
        return Err(end(trail, error).await);
    };
    let mut batch = Batch::default();
    count(storage, caller, None, &mut batch).await?;
    let answer = error.clone().into_answer(false);
    let remembered = answer.to_remember();
    let done = commit(storage, api, batch, answer, &remembered).await?;
    match end(trail, error.clone()).await {
        same if same == error => Ok(done),
        other => Err(other),
    }
}

/// Takes one use off the caller's token; with the last one it ends. `renewed`: its entry, if the request changes that.
pub(super) async fn count(
    storage: &Storage,
    Caller { known, .. }: &Caller,
    renewed: Option<Box<TokenEntry>>,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    if let Some(key) = &known.stored_key {
        batch.check_stored(key.to_vec(), Expect::ModIndex(known.mod_index));
    }
    let mut entry = renewed.map_or_else(|| TokenEntry::clone(&known.entry), |entry| *entry);
    if entry.num_uses == 1 {
        token::end(storage, &known.id, &entry, batch).await?;
        return Ok(());
    }
    entry.num_uses -= 1;
    token::put(storage.barrier(), &known.id, &entry, batch)
}

/// Commits what comes of a request together with its answer; a repetition gets the answer of the first copy, which is what has happened.
pub(super) async fn commit(
    storage: &Storage,
    api: &ApiRequest,
    batch: Batch,
    mut answer: response::Answer,
    remembered: &[u8],
) -> Result<Done, ApiError> {
    let committed = storage.commit_with(batch, &api.request_id, remembered, api.deadline);
    let (index, first) = committed.await?;
    if let Some(first) = first.filter(|first| !first.is_empty()) {
        answer = response::Answer::remembered(&first)?;
    }
    Ok(Done { answer, index })
}

/// What the command of a node that does not lead rests on.
pub(super) fn guard(
    core: &Core,
    mounts: &MountTable,
    caller: Option<&Caller>,
    anywhere: bool,
) -> Result<Option<Arc<Guard>>, ApiError> {
    if !anywhere {
        return Ok(None);
    }
    let version = core.mounts().version_key(core.storage())?.to_vec();
    let mut looked_at = vec![(version, mounts.version)];
    if let Some(caller) = caller {
        let key = caller.known.stored_key.as_ref();
        looked_at.extend(key.map(|key| (key.to_vec(), caller.known.mod_index)));
        if let Some(version) = caller.version() {
            looked_at.push((core.rights_key()?.to_vec(), version));
        }
    }
    Ok(Some(Arc::new(Guard::new(looked_at))))
}

/// What audit devices, which know only objects, are told of an answer that is none. Names are Vault's.
pub(super) fn told(answer: &mut Answer) -> Result<(), ApiError> {
    if let (Envelope::Raw(kind), Some(data)) = (answer.envelope, &answer.data) {
        let told = serde_json::json!({
            "http_content_type": kind,
            "http_raw_body": BASE64.encode(data),
            "http_status_code": answer.status.unwrap_or(200),
        });
        answer.data = Some(text(&told)?);
    }
    Ok(())
}
