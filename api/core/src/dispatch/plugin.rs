//! Passes a request to the external plugin of its mount.
//!
//! A plugin commits each of its writes by itself, so its request is not a transaction, and must not
//! be executed twice. Its reply is therefore kept with the request. After a write conflict, only the
//! pipeline's own part is repeated: the lease, the token and the wrapped response.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use strongroom_kit::{
    AuthRequirement, Capabilities, Operation, RenewalParams, Request, Response, Transaction, random,
};
use strongroom_plugins::{
    RequestTicket,
    backend::{
        Backend, ClientRequest, ClientResponse,
        messages::{self, Connection, Reply, TextList, WrapInfo, to_nanos},
    },
};

use super::{
    ApiRequest, DispatchMode, replay,
    route::{RouteTarget, RoutedRequest},
};
use crate::{
    message::{error::ApiError, hsm_outage},
    state::plugins::{
        leases::{UnissuedSecret, store_secret},
        server_request,
    },
    sys::HandlerEffects,
};

/// Request headers that carry tokens, or that nodes use among themselves.
const WITHHELD_HEADER_PREFIXES: [&str; 2] = ["x-strongroom-", "x-vault-token"];

/// What a plugin has done for a request, in any of its attempts on this node.
struct PluginCall {
    /// The mount that the request was first routed to. Another may have its path in a later attempt.
    mount_uuid: String,
    /// A leadership transfer waits for this one, and the mount's removal for the next. Both last
    /// until a secret without a lease is queued for revocation.
    ticket: Option<RequestTicket>,
    mount_ticket: OnceLock<RequestTicket>,
    exists: OnceLock<Result<bool, ApiError>>,
    reply: OnceLock<Reply>,
    /// The secret in the reply. It is revoked when the request ends, unless it `has_lease`.
    secret: OnceLock<UnissuedSecret>,
    has_lease: AtomicBool,
}

impl Drop for PluginCall {
    fn drop(&mut self) {
        if let Some(secret) = self.secret.take()
            && !*self.has_lease.get_mut()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let tickets = (self.ticket.take(), self.mount_ticket.take());
            runtime.spawn(async move {
                Box::pin(secret.revoke()).await;
                drop(tickets);
            });
        }
    }
}

fn call_of(request: &ApiRequest) -> Option<&Arc<PluginCall>> {
    request.shared.plugin_call.get()?.downcast_ref()
}

/// Whether a plugin has executed the request, so that it must not be sent anywhere again.
pub(crate) fn was_executed_by_plugin(request: &ApiRequest) -> bool {
    call_of(request).is_some_and(|call| call.reply.get().is_some())
}

/// Records that the secret in the plugin's reply has its lease.
pub(super) fn confirm_lease(request: &ApiRequest) {
    if let Some(call) = call_of(request) {
        call.has_lease.store(true, Ordering::Relaxed);
    }
}

/// Admits a request to a plugin's mount, before it is audited or uses its token.
///
/// # Errors
/// `NotLeader` on a follower, and during a leadership transfer.
pub(super) fn admit(routed: &RoutedRequest<'_>) -> Result<(), ApiError> {
    let mount = routed.target.map(|target| target.mount);
    if let Some(mount) = mount.filter(|mount| mount.plugin().is_some())
        && matches!(routed.mode, DispatchMode::Execute)
        && !routed.is_dr_secondary
        && call_of(routed.request).is_none()
        && let Ok(plugins) = routed.core.plugins()
    {
        let call = Arc::new(PluginCall {
            mount_uuid: mount.uuid.clone(),
            ticket: Some(plugins.begin_request()?),
            mount_ticket: OnceLock::new(),
            exists: OnceLock::new(),
            reply: OnceLock::new(),
            secret: OnceLock::new(),
            has_lease: AtomicBool::new(false),
        });
        let _ = routed.request.shared.plugin_call.set(Box::new(call));
    }
    Ok(())
}

/// Refuses a later attempt that is routed elsewhere: what a plugin has said applies to no other
/// mount. A request that releases another shares the call with it, and that one is checked.
pub(super) fn refusal(routed: &RoutedRequest<'_>) -> Option<ApiError> {
    let call = call_of(routed.request)?;
    match routed.target {
        Some(target) if target.mount.uuid == call.mount_uuid => None,
        _ if replay::may_release(routed) => None,
        _ if call.reply.get().is_some() => Some(ApiError::Refused(
            "the mount was disabled or moved while its plugin executed the request".to_owned(),
        )),
        Some(_) => Some(ApiError::Overloaded("the mount was replaced; try again")),
        None => None,
    }
}

/// A request on its way to a plugin.
pub(super) struct PluginRequest<'a> {
    pub(super) routed: &'a RoutedRequest<'a>,
    pub(super) target: RouteTarget<'a>,
    pub(super) request: &'a Request<'a>,
}

impl PluginRequest<'_> {
    fn call(&self) -> Result<&Arc<PluginCall>, ApiError> {
        self.routed.core.plugins()?;
        call_of(self.routed.request).ok_or(ApiError::NotLeader)
    }

    fn is_unauthenticated(&self) -> bool {
        self.routed.auth_requirement() == AuthRequirement::None
    }

    /// The mount's instance. A conflict if it has other special paths than those that the request
    /// was routed with.
    async fn backend(&self) -> Result<Arc<Backend>, ApiError> {
        let (mounts, mount) = (self.routed.mounts, self.target.mount);
        let plugins = self.routed.core.plugins()?;
        let backend = plugins.backend(mounts, mount).await?;
        if plugins.publish((mounts, mount), &backend).await? {
            return Err(ApiError::Overtaken);
        }
        Ok(backend)
    }

    /// The time that the plugin gets. It leaves enough to commit, or to send a clear error before a
    /// forwarding node gives up.
    fn time_limit(&self) -> Duration {
        let deadline = self.routed.request.deadline;
        deadline.saturating_duration_since(Instant::now()) * 5 / 6
    }

    /// Whether the object of a write exists. The plugin is asked once for each request.
    pub(super) async fn exists(&self) -> Result<bool, ApiError> {
        let call = self.call()?;
        if let Some(exists) = call.exists.get() {
            return exists.clone();
        }
        let checking = async {
            let backend = self.backend().await?;
            let reply = backend.exists(self.message("update"), self.time_limit());
            let reply = reply.await;
            let reply = reply.map_err(|error| error.to_failure(self.target.mount.type_name()))?;
            reply.or_else(|error| error.to_existence_failure().map_or(Ok(true), Err))
        };
        match checking.await {
            Err(error @ (ApiError::Overtaken | ApiError::NotLeader)) => Err(error),
            exists => call.exists.get_or_init(|| exists).clone(),
        }
    }

    /// The plugin's name for the operation. The authorize stage has accepted either of `create` and
    /// `update` unless it knew which one applies, so this checks the capability again.
    async fn authorized_operation(&self) -> Result<&'static str, ApiError> {
        let operation = self.request.operation;
        let is_head = self.routed.request.shared.method == http::Method::HEAD;
        let (name, required) = match operation {
            _ if self.request.wants_help => return Ok("help"),
            Operation::Write if !self.exists().await? => ("create", Capabilities::CREATE),
            Operation::Write => ("update", Capabilities::UPDATE),
            Operation::Read if is_head => ("header", Capabilities::READ),
            Operation::Read => ("read", Capabilities::READ),
            Operation::List => ("list", Capabilities::LIST),
            Operation::Patch => ("patch", Capabilities::PATCH),
            Operation::Delete => ("delete", Capabilities::DELETE),
        };
        let is_granted = self.request.rights.is_some_and(|it| it.contains(required));
        if !is_granted && !self.is_unauthenticated() {
            return Err(ApiError::permission_denied());
        }
        Ok(name)
    }

    fn message(&self, operation: &str) -> messages::Request {
        let (api_request, mount) = (self.routed.request, self.target.mount);
        let mut message = server_request(mount, operation, self.target.relative_path);
        message.id = api_request.request_id.to_string();
        message.unauthenticated = self.is_unauthenticated();
        let mut fields = serde_json::Map::clone(self.request.fields);
        if self.request.operation == Operation::List {
            fields.remove("list");
        }
        // Plugins tell an empty object from no body.
        let length = api_request.headers.get(http::header::CONTENT_LENGTH);
        let has_body = self.request.operation.has_body() && length.is_some_and(|it| it != "0");
        if (has_body || !fields.is_empty()) && !self.request.wants_help {
            message.data = serde_json::Value::Object(fields).to_string();
        }
        message.connection = Some(Connection {
            remote_port: api_request.client.socket_addr().port().into(),
            ..Connection::of_client(self.request)
        });
        message.wrap_info = api_request.wrap_ttl.map(|ttl| WrapInfo {
            ttl: to_nanos(ttl),
            ..WrapInfo::default()
        });

        let token = api_request.token.as_deref().map(String::as_str);
        if let Some(caller) = &self.request.caller {
            // It tells the mount's clients apart, and is of no use anywhere else.
            let salted = zeroize::Zeroizing::new([&mount.uuid, token.unwrap_or("")].concat());
            let barrier = self.routed.core.storage().barrier();
            message.client_token = hex::encode(barrier.hmac("plugin-token", salted.as_bytes()));
            message.client_token_accessor = caller.accessor.to_owned();
            message.display_name = caller.display_name.to_owned();
            message.entity_id = caller.entity_id.to_owned();
        }
        // The headers of a request that a control group has released are those of the unwrapping.
        let passed = mount.config.passthrough_request_headers.iter();
        for name in passed.filter(|_| api_request.approval.is_none()) {
            let name = name.to_ascii_lowercase();
            let values = api_request.headers.get_all(&name).iter();
            let values = values.filter_map(|value| value.to_str().ok());
            let values = values.filter(|value| token.is_none_or(|token| !value.contains(token)));
            let texts: Vec<_> = values.map(str::to_owned).collect();
            let is_withheld = |prefix: &&str| name.starts_with(prefix);
            if !texts.is_empty() && !WITHHELD_HEADER_PREFIXES.iter().any(is_withheld) {
                let values = TextList {
                    texts,
                    ..TextList::default()
                };
                message.headers.insert(canonical_header(&name), values);
            }
        }
        message
    }

    /// Calls the plugin, in a task of its own. A client that goes away thus interrupts no plugin
    /// between two of its writes, and leaves no secret that nobody knows of.
    async fn execute(&self, call: &Arc<PluginCall>) -> Result<(), ApiError> {
        let message = self.message(self.authorized_operation().await?);
        let backend = self.backend().await?;
        let plugins = self.routed.core.plugins()?;
        if let Some(ticket) = plugins.begin_mount_request(self.target.mount).await? {
            let _ = call.mount_ticket.set(ticket);
        }
        let RoutedRequest { mounts, now_ms, .. } = *self.routed;
        let mount = mounts.find_by_uuid(&self.target.mount.uuid);
        let mount = Arc::clone(mount.ok_or(ApiError::Overtaken)?);
        let (call, core) = (Arc::clone(call), Arc::clone(self.routed.core));
        let limit = self.time_limit();
        hsm_outage::forbid_retry();

        let executing = tokio::spawn(async move {
            let path = message.path.clone();
            let reply = backend.handle(message, limit).await;
            let reply = reply.map_err(|error| error.to_failure(mount.type_name()))?;
            // As in Vault, the TTL of a KV secret is only a hint.
            if let Some(secret) = reply.secret(&path, now_ms)
                && mount.type_name() != "kv"
            {
                let _ = call.secret.set(UnissuedSecret {
                    id: random::uuid()?,
                    core,
                    mount,
                    backend,
                    secret,
                });
            }
            let _ = call.reply.set(reply);
            Ok(())
        });
        executing.await.unwrap_or(Err(ApiError::OutcomeUnknown))
    }

    /// The handler of every endpoint of a plugin's mount.
    pub(super) async fn handle(
        &self,
        store: &Transaction<'_>,
    ) -> Result<(Response, HandlerEffects), ApiError> {
        let call = self.call()?;
        if call.reply.get().is_none() {
            self.execute(call).await?;
        }
        let reply = call.reply.get().ok_or(ApiError::OutcomeUnknown)?;
        let mount = self.target.mount;
        // The mount's removal may have revoked its leases already, and would miss this one.
        if mount.tainted && call.secret.get().is_some() {
            return Err(ApiError::bad_request(
                "the mount is being disabled or moved, and issues no credentials",
            ));
        }
        let translated = reply.to_response(&ClientRequest {
            operation: self.request.operation,
            path: self.target.relative_path,
            wants_help: self.request.wants_help,
            is_unauthenticated: self.is_unauthenticated(),
            is_auth_method: mount.is_auth(),
            allowed_headers: &mount.config.allowed_response_headers,
        });
        let ClientResponse {
            mut response,
            wrap_ttl,
        } = translated.map_err(|error| error.to_failure(mount.type_name()))?;

        if response.refusal.is_none() && !self.is_unauthenticated() {
            if let Some(UnissuedSecret { id, secret, .. }) = call.secret.get() {
                response = response.with_lease(store_secret(
                    (store, mount),
                    id,
                    secret,
                    RenewalParams::default(),
                )?);
            } else if let Some(hint) = reply.secret("", 0) {
                response.lease_duration = hint.ttl;
            }
        }
        let effects = HandlerEffects {
            forced_wrap_ttl: wrap_ttl,
            ..HandlerEffects::default()
        };
        Ok((response, effects))
    }
}

/// Writes a lower-case header name as Go does, because plugins look it up in that form.
fn canonical_header(name: &str) -> String {
    let words = name.split('-').map(|word| {
        let (first, rest) = word.split_at_checked(1).unwrap_or((word, ""));
        first.to_ascii_uppercase() + rest
    });
    words.collect::<Vec<_>>().join("-")
}
