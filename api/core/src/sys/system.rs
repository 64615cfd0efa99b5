//! What the endpoints under `sys/` and `auth/token/` work with besides stored data: the node, its core, the caller.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use http::HeaderValue;
use strongroom_kit::{Cx, Failure, Kept, Text, Transaction, encoding};
use zeroize::Zeroizing;

use super::LocalNode;
use crate::{
    message::{
        response::{Answer, Wrapped},
        upload::Upload,
    },
    ports::RequestId,
    state::{
        core::Core,
        mount_rows::MountRows,
        mounts::MountTable,
        namespaces::{self, Namespace},
        token::{Caller, Issued, Remembered, TokenEntry},
        wrapped::Origin,
    },
    storage::Batch,
};

/// See the module's description.
pub(crate) struct Sys {
    pub(crate) node: Arc<dyn LocalNode>,
    /// `None` while the node is sealed; then only endpoints get here that every node answers for itself.
    pub(crate) unsealed: Option<Arc<Core>>,
    /// The request's.
    pub(crate) namespace: Namespace,
    /// The one that it was sent to, which is another if it has been moved.
    pub(crate) sent_to: Namespace,
    /// Names what the endpoint commits by itself, through retries. What the pipeline commits at the end has another name.
    pub(crate) request_id: RequestId,
    /// When the caller gives up.
    pub(crate) deadline: Instant,
    /// Who asks, if the endpoint wants to know.
    pub(crate) asks: Option<Caller>,
    /// The token that was shown.
    pub(crate) token: Option<Zeroizing<String>>,
    /// The listener that the client came through lets recovery shares stand in for a token.
    pub(crate) shares_suffice: bool,
    /// Seconds for which the answer shall be wrapped.
    pub(crate) wrap_ttl: Option<u64>,
    /// The `Accept` header.
    pub(crate) accept: Option<HeaderValue>,
    /// The body of a snapshot restore.
    pub(crate) upload: Option<Upload>,
    pub(crate) made: Mutex<Made>,
}

/// What comes of a request besides its answer.
#[derive(Default)]
pub(crate) struct Made {
    /// To be committed with what the transaction has gathered.
    pub(crate) batch: Batch,
    /// What is known of tokens' rights has to be asked for anew.
    pub(crate) rights_changed: bool,
    /// A token that is given out.
    pub(crate) issued: Option<Box<Issued>>,
    /// A token's entry as it will be, and its id: it may be the caller's own, of which a use is still to be taken off.
    pub(crate) token: Option<(String, Box<TokenEntry>)>,
    /// An answer that shall be wrapped instead of this one.
    pub(crate) rewrapped: Option<Rewrapped>,
    /// The mount that produced the response, if it was wrapped before.
    pub(crate) origin: Option<Origin>,
    /// A `wrap_info` that is returned as it is, with nothing stored behind it.
    pub(crate) wrap_info: Option<Box<Wrapped>>,
    /// A response with a streamed body, which is returned instead of the handler's.
    pub(crate) stream: Option<Box<Answer>>,
}

/// An answer that was wrapped before.
pub(crate) struct Rewrapped {
    pub(crate) answer: Text,
    /// Where it was given.
    pub(crate) path: String,
    /// Seconds.
    pub(crate) ttl: u64,
}

impl Sys {
    /// What works on decrypted data.
    pub(crate) fn core(&self) -> Result<&Arc<Core>, Failure> {
        self.unsealed.as_ref().ok_or(Failure::Sealed)
    }

    /// Who asks.
    pub(crate) fn caller(&self) -> Result<&Caller, Failure> {
        self.asks.as_ref().ok_or(Failure::Denied)
    }

    /// The mount table, if the request's namespace is still in it.
    pub(crate) async fn mounts(&self) -> Result<Arc<MountTable>, Failure> {
        let core = self.core()?;
        let table = core.mounts().current(core.storage()).await?;
        if !self.namespace.is_root() && table.system_of(&self.namespace).is_none() {
            return Err(namespaces::not_found());
        }
        Ok(table)
    }

    /// The stored entry of a token of the request's namespace; it may be out of time.
    pub(crate) async fn token(&self, token: &str) -> Result<Option<Remembered>, Failure> {
        let core = self.core()?;
        let found = core
            .tokens()
            .lookup(core.storage(), encoding::trimmed(token))
            .await?;
        Ok(found.filter(|found| found.entry.namespace == self.namespace))
    }

    /// Who holds it, if it is valid.
    pub(crate) async fn holder(&self, token: &str, now_ms: u64) -> Result<Option<Caller>, Failure> {
        match self.token(token).await? {
            Some(known) => self.core()?.caller(known, now_ms).await,
            None => Ok(None),
        }
    }

    fn made(&self) -> MutexGuard<'_, Made> {
        self.made.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has `batch` committed if the request succeeds, together with everything else that it writes.
    pub(crate) fn commits(&self, batch: Batch) {
        self.made().batch.append(batch);
    }

    /// The request changes what tokens may do.
    pub(crate) fn changes_rights(&self) {
        self.made().rights_changed = true;
    }

    /// The request gives out this token.
    pub(crate) fn gives_out(&self, issued: Issued) {
        self.made().issued = Some(Box::new(issued));
    }

    /// The request changes the entry of the token with this id.
    pub(crate) fn changes_token(&self, id: &str, entry: &TokenEntry) {
        self.made().token = Some((id.to_owned(), Box::new(entry.clone())));
    }

    /// The response is one that `origin` has produced earlier.
    pub(crate) fn passes_on(&self, origin: Origin) {
        self.made().origin = Some(origin);
    }

    /// Has an earlier answer wrapped, as it was.
    pub(crate) fn rewraps(&self, answer: Text, path: String, ttl: u64) {
        self.made().rewrapped = Some(Rewrapped { answer, path, ttl });
    }

    /// Returns `wrap_info` instead of the handler's response. Its token is not a stored wrapping token.
    pub(crate) fn returns_wrap_info(&self, wrap_info: Wrapped) {
        self.made().wrap_info = Some(Box::new(wrap_info));
    }

    /// Returns `response`, whose body is streamed.
    pub(crate) fn streams(&self, response: Answer) {
        self.made().stream = Some(Box::new(response));
    }

    /// Something was done outside of storage: the request is not as good as not carried out.
    pub(crate) fn mark_changed(&self) {
        self.request_id.mark_changed();
    }

    /// What `auth/token` keeps under a name, for endpoints of other mounts.
    pub(crate) async fn token_role<T: Kept>(&self, name: &str) -> Result<Option<T>, Failure> {
        let core = self.core()?;
        let mounts = core.mounts().current(core.storage()).await?;
        let mount = mounts
            .of(&self.namespace)
            .get("auth/token/")
            .ok_or(Failure::NotFound)?;
        let rows = MountRows::new(core.storage(), mount);
        Transaction::new(&rows).get(name).await
    }
}

/// Shorter.
pub(crate) type At<'a> = Cx<'a, Sys>;
