//! The request context of the endpoints under `sys/` and `auth/token/`: the node, its core, the
//! caller, and the effects of the handler.

use std::{sync::Arc, time::Instant};

use http::HeaderValue;
use parking_lot::Mutex;
use strongroom_kit::{Cx, Failure, StoredRecord, Transaction, ZeroizingVec, encoding};
use strongroom_responses::envelope::WrapInfo;
use zeroize::Zeroizing;

use super::LocalNode;
use crate::{
    audit::{AuditControlGroup, AuditKeyHolder},
    message::{request_state::SharedRequestState, response::HttpResponse, upload::UploadBody},
    ports::{RequestId, replication::DrReplication},
    state::{
        core::Core,
        mount_storage::MountStorage,
        mounts::MountTable,
        namespaces::{self, Namespace},
        response_wrapping::ResponseOrigin,
        token::{AuthenticatedCaller, CachedToken, IssuedToken, TokenEntry},
    },
    storage::Batch,
};

/// The per-request state of a `sys/` or `auth/token/` endpoint, other than its stored data.
/// Handlers get it as `cx.engine`.
pub(crate) struct Sys {
    pub(crate) node: Arc<dyn LocalNode>,
    /// `None` while the node is sealed. Then only the endpoints that are never forwarded, such as
    /// `sys/health`, are called.
    pub(crate) unsealed_core: Option<Arc<Core>>,
    /// The namespace that the request runs in.
    pub(crate) namespace: Namespace,
    /// The namespace that the request was sent to. It differs from `namespace` if the request was
    /// moved to the namespace of the token or lease that it refers to.
    pub(crate) original_namespace: Namespace,
    /// Identifies the commands that the endpoint commits itself, and stays the same when the
    /// request is sent again. It is derived from the ID of the request's final command, and differs
    /// from it.
    pub(crate) request_id: RequestId,
    /// When the request times out.
    pub(crate) deadline: Instant,
    /// The authenticated caller, if the endpoint uses authentication.
    pub(crate) caller: Option<AuthenticatedCaller>,
    /// The token that the client presented.
    pub(crate) token: Option<Zeroizing<String>>,
    /// Whether the client's listener allows root token generation or a rekey with key shares alone,
    /// without a token.
    pub(crate) accepts_shares_without_token: bool,
    /// The TTL for response wrapping, in seconds.
    pub(crate) wrap_ttl: Option<u64>,
    /// The `Accept` header.
    pub(crate) accept: Option<HeaderValue>,
    /// The body of a snapshot restore.
    pub(crate) upload: Option<UploadBody>,
    pub(crate) shared: Arc<SharedRequestState>,
    pub(crate) effects: Mutex<HandlerEffects>,
}

/// The effects of a request other than its response.
#[derive(Default)]
pub(crate) struct HandlerEffects {
    /// Committed together with the writes of the request's transaction.
    pub(crate) batch: Batch,
    /// Whether the cached effective policies of tokens must be invalidated.
    pub(crate) policies_changed: bool,
    /// The token that the request issues.
    pub(crate) issued_token: Option<Box<IssuedToken>>,
    /// The ID and new entry of an updated token. It may be the caller's own token, whose use count
    /// has yet to be decremented.
    pub(crate) updated_token: Option<(String, Box<TokenEntry>)>,
    /// The TTL with which a plugin wants its response wrapped, in seconds.
    pub(crate) forced_wrap_ttl: Option<u64>,
    /// An earlier response to wrap instead of the handler's.
    pub(crate) rewrapped: Option<RewrappedResponse>,
    /// The mount that originally produced the response, if it was stored under a wrapping token.
    pub(crate) response_origin: Option<ResponseOrigin>,
    /// A `wrap_info` that is returned as it is, with no stored wrapping token or response: the
    /// activation token of a DR secondary.
    pub(crate) wrap_info: Option<Box<WrapInfo>>,
    /// For the audit record: the held request after its approval.
    pub(crate) control_group: Option<Box<AuditControlGroup>>,
    /// For the audit record: whose key shares the request has used.
    pub(crate) key_holders: Vec<AuditKeyHolder>,
    /// A response with a streamed body, which is returned instead of the handler's.
    pub(crate) streamed_response: Option<Box<HttpResponse>>,
}

/// A previously wrapped response that is moved to a new wrapping token.
pub(crate) struct RewrappedResponse {
    pub(crate) response: ZeroizingVec,
    /// The path of the request that produced the response.
    pub(crate) path: String,
    /// The TTL of the wrapping token, in seconds.
    pub(crate) ttl: u64,
}

impl Sys {
    /// The context for a read-only handler that this request calls in `namespace`, as the same
    /// caller.
    pub(crate) fn for_nested_read(&self, namespace: &Namespace) -> Self {
        Self {
            node: Arc::clone(&self.node),
            unsealed_core: self.unsealed_core.clone(),
            shared: Arc::clone(&self.shared),
            namespace: namespace.clone(),
            original_namespace: namespace.clone(),
            request_id: RequestId::random(),
            deadline: self.deadline,
            caller: self.caller.clone(),
            token: self.token.clone(),
            accepts_shares_without_token: false,
            wrap_ttl: None,
            accept: None,
            upload: None,
            effects: Mutex::default(),
        }
    }

    /// The node's core. Fails if the node is sealed.
    pub(crate) fn core(&self) -> Result<&Arc<Core>, Failure> {
        self.unsealed_core.as_ref().ok_or(Failure::Sealed)
    }

    /// The node's DR replication.
    pub(crate) fn dr(&self) -> Result<&dyn DrReplication, Failure> {
        let dr = self.node.dr();
        dr.ok_or_else(|| Failure::bad_request("this node does not support DR replication"))
    }

    /// The authenticated caller. Fails if there is none.
    pub(crate) fn caller(&self) -> Result<&AuthenticatedCaller, Failure> {
        self.caller.as_ref().ok_or(Failure::Denied)
    }

    /// The mount table, if the request's namespace is still in it.
    pub(crate) async fn mounts(&self) -> Result<Arc<MountTable>, Failure> {
        let core = self.core()?;
        let table = core.mount_table().await?;
        if !self.namespace.is_root() && table.system_mount(&self.namespace).is_none() {
            return Err(namespaces::not_found());
        }
        Ok(table)
    }

    /// The stored entry of a token of the request's namespace. The token may have expired.
    pub(crate) async fn token(&self, token: &str) -> Result<Option<CachedToken>, Failure> {
        let core = self.core()?;
        let cached_token = core
            .tokens()
            .lookup(core.storage(), encoding::trimmed(token))
            .await?;
        Ok(cached_token.filter(|cached_token| cached_token.entry.namespace == self.namespace))
    }

    /// Authenticates a token of the request's namespace. Returns `None` if it is not valid.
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

    /// Adds `batch` to the request's final command, which is committed after the handler has
    /// succeeded and before the response is sent.
    pub(crate) fn commit_with_response(&self, batch: Batch) {
        self.effects.lock().batch.append(batch);
    }

    /// Records that the request changes the capabilities of tokens.
    pub(crate) fn mark_policies_changed(&self) {
        self.effects.lock().policies_changed = true;
    }

    /// Records that the request issues this token.
    pub(crate) fn set_issued_token(&self, issued: IssuedToken) {
        self.effects.lock().issued_token = Some(Box::new(issued));
    }

    /// Records that the request changes the entry of the token `id`.
    pub(crate) fn set_updated_token(&self, id: &str, entry: &TokenEntry) {
        self.effects.lock().updated_token = Some((id.to_owned(), Box::new(entry.clone())));
    }

    /// Records the mount that originally produced a response that was stored under a wrapping
    /// token.
    pub(crate) fn set_response_origin(&self, origin: ResponseOrigin) {
        self.effects.lock().response_origin = Some(origin);
    }

    /// Wraps an earlier response again, unchanged, instead of the handler's response.
    pub(crate) fn set_rewrapped(&self, response: ZeroizingVec, path: String, ttl: u64) {
        self.effects.lock().rewrapped = Some(RewrappedResponse {
            response,
            path,
            ttl,
        });
    }

    /// Returns `wrap_info` instead of the handler's response. Its token is not a stored wrapping
    /// token.
    pub(crate) fn set_wrap_info(&self, wrap_info: WrapInfo) {
        self.effects.lock().wrap_info = Some(Box::new(wrap_info));
    }

    /// Returns `response`, whose body is streamed.
    pub(crate) fn set_streamed_response(&self, response: HttpResponse) {
        self.effects.lock().streamed_response = Some(Box::new(response));
    }

    /// Records that the handler has changed something outside the request's final command, so that
    /// the pipeline does not treat the request as not executed.
    pub(crate) fn mark_changed_outside_command(&self) {
        self.request_id.mark_changed();
    }

    /// Reads the token role `name` of the request's namespace. It also works for an endpoint of
    /// another mount than `auth/token/`.
    pub(crate) async fn token_role<T: StoredRecord>(
        &self,
        name: &str,
    ) -> Result<Option<T>, Failure> {
        let core = self.core()?;
        let mounts = core.mount_table().await?;
        let mount = mounts
            .in_namespace(&self.namespace)
            .get("auth/token/")
            .ok_or(Failure::NotFound)?;
        let mount_storage = MountStorage::new(core.storage(), mount);
        Transaction::new(&mount_storage).get(name).await
    }
}

/// The handler context of the endpoints that use [`Sys`].
pub(crate) type SysContext<'a> = Cx<'a, Sys>;
