//! What the endpoints under `sys/` and `auth/token/` work with besides stored data: the node, its core, the caller.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use http::HeaderValue;
use strongroom_kit::{Cx, Failure, StoredRecord, Transaction, ZeroizingVec, encoding};
use zeroize::Zeroizing;

use super::LocalNode;
use crate::{
    message::{
        response::{HttpResponse, WrapInfo},
        upload::UploadBody,
    },
    ports::RequestId,
    state::{
        core::Core,
        mount_rows::MountRows,
        mounts::MountTable,
        namespaces::{self, Namespace},
        token::{AuthenticatedCaller, CachedToken, IssuedToken, TokenEntry},
        wrapped::ResponseOrigin,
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
    pub(crate) original_namespace: Namespace,
    /// Names what the endpoint commits by itself, through retries. What the pipeline commits at the end has another name.
    pub(crate) request_id: RequestId,
    /// When the caller gives up.
    pub(crate) deadline: Instant,
    /// Who asks, if the endpoint wants to know.
    pub(crate) caller: Option<AuthenticatedCaller>,
    /// The token that was shown.
    pub(crate) token: Option<Zeroizing<String>>,
    /// The listener that the client came through lets recovery shares stand in for a token.
    pub(crate) shares_suffice: bool,
    /// Seconds for which the answer shall be wrapped.
    pub(crate) wrap_ttl: Option<u64>,
    /// The `Accept` header.
    pub(crate) accept: Option<HeaderValue>,
    /// The body of a snapshot restore.
    pub(crate) upload: Option<UploadBody>,
    pub(crate) effects: Mutex<HandlerEffects>,
}

/// What comes of a request besides its answer.
#[derive(Default)]
pub(crate) struct HandlerEffects {
    /// To be committed with what the transaction has gathered.
    pub(crate) batch: Batch,
    /// What is known of tokens' rights has to be asked for anew.
    pub(crate) policies_changed: bool,
    /// A token that is given out.
    pub(crate) issued: Option<Box<IssuedToken>>,
    /// A token's entry as it will be, and its id: it may be the caller's own, of which a use is still to be taken off.
    pub(crate) updated_token: Option<(String, Box<TokenEntry>)>,
    /// An answer that shall be wrapped instead of this one.
    pub(crate) rewrapped: Option<RewrappedResponse>,
    /// The mount that produced the response, if it was wrapped before.
    pub(crate) origin: Option<ResponseOrigin>,
    /// A `wrap_info` that is returned as it is, with nothing stored behind it.
    pub(crate) wrap_info: Option<Box<WrapInfo>>,
    /// A response with a streamed body, which is returned instead of the handler's.
    pub(crate) stream: Option<Box<HttpResponse>>,
}

/// An answer that was wrapped before.
pub(crate) struct RewrappedResponse {
    pub(crate) response: ZeroizingVec,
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
    pub(crate) fn caller(&self) -> Result<&AuthenticatedCaller, Failure> {
        self.caller.as_ref().ok_or(Failure::Denied)
    }

    /// The mount table, if the request's namespace is still in it.
    pub(crate) async fn mounts(&self) -> Result<Arc<MountTable>, Failure> {
        let core = self.core()?;
        let table = core.mounts().current(core.storage()).await?;
        if !self.namespace.is_root() && table.system_mount(&self.namespace).is_none() {
            return Err(namespaces::not_found());
        }
        Ok(table)
    }

    /// The stored entry of a token of the request's namespace; it may be out of time.
    pub(crate) async fn token(&self, token: &str) -> Result<Option<CachedToken>, Failure> {
        let core = self.core()?;
        let cached_token = core
            .tokens()
            .lookup(core.storage(), encoding::trimmed(token))
            .await?;
        Ok(cached_token.filter(|cached_token| cached_token.entry.namespace == self.namespace))
    }

    /// Who holds it, if it is valid.
    pub(crate) async fn caller_for_token(
        &self,
        token: &str,
        now_ms: u64,
    ) -> Result<Option<AuthenticatedCaller>, Failure> {
        match self.token(token).await? {
            Some(cached_token) => self.core()?.caller_for_token(cached_token, now_ms).await,
            None => Ok(None),
        }
    }

    fn effects(&self) -> MutexGuard<'_, HandlerEffects> {
        self.effects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has `batch` committed if the request succeeds, together with everything else that it writes.
    pub(crate) fn commit_with_response(&self, batch: Batch) {
        self.effects().batch.append(batch);
    }

    /// The request changes what tokens may do.
    pub(crate) fn mark_policies_changed(&self) {
        self.effects().policies_changed = true;
    }

    /// The request gives out this token.
    pub(crate) fn set_issued_token(&self, issued: IssuedToken) {
        self.effects().issued = Some(Box::new(issued));
    }

    /// The request changes the entry of the token with this id.
    pub(crate) fn set_updated_token(&self, id: &str, entry: &TokenEntry) {
        self.effects().updated_token = Some((id.to_owned(), Box::new(entry.clone())));
    }

    /// The response is one that `origin` has produced earlier.
    pub(crate) fn set_response_origin(&self, origin: ResponseOrigin) {
        self.effects().origin = Some(origin);
    }

    /// Has an earlier answer wrapped, as it was.
    pub(crate) fn set_rewrapped(&self, response: ZeroizingVec, path: String, ttl: u64) {
        self.effects().rewrapped = Some(RewrappedResponse {
            response,
            path,
            ttl,
        });
    }

    /// Returns `wrap_info` instead of the handler's response. Its token is not a stored wrapping token.
    pub(crate) fn set_wrap_info(&self, wrap_info: WrapInfo) {
        self.effects().wrap_info = Some(Box::new(wrap_info));
    }

    /// Returns `response`, whose body is streamed.
    pub(crate) fn set_streamed_response(&self, response: HttpResponse) {
        self.effects().stream = Some(Box::new(response));
    }

    /// Something was done outside of storage: the request is not as good as not carried out.
    pub(crate) fn mark_changed(&self) {
        self.request_id.mark_changed();
    }

    /// What `auth/token` keeps under a name, for endpoints of other mounts.
    pub(crate) async fn token_role<T: StoredRecord>(
        &self,
        name: &str,
    ) -> Result<Option<T>, Failure> {
        let core = self.core()?;
        let mounts = core.mounts().current(core.storage()).await?;
        let mount = mounts
            .in_namespace(&self.namespace)
            .get("auth/token/")
            .ok_or(Failure::NotFound)?;
        let rows = MountRows::new(core.storage(), mount);
        Transaction::new(&rows).get(name).await
    }
}

/// Shorter.
pub(crate) type SysContext<'a> = Cx<'a, Sys>;
