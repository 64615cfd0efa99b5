//! Sends request and response records to the audit devices. Costs next to nothing without devices.

use std::{borrow::Cow, net::SocketAddr, sync::OnceLock};

use strongroom_kit::Answer;

use super::ApiRequest;
use crate::{
    audit::{Answered, Audit, Auth, AuthKey, Begun, Mount, Queued, Record, Wrapped, operation},
    message::error::ApiError,
    state::{mounts, namespaces::Namespace, rights::Caller, token::Issued},
};

/// The facts about one request.
pub(super) struct Trail<'a> {
    audit: &'a Audit,
    api: &'a ApiRequest,
    namespace: &'a Namespace,
    mount: Option<&'a mounts::Mount>,
    caller: Option<&'a Caller>,
    now_ms: u64,
    id: String,
    /// All that the caller's token has.
    policies: Cow<'a, [String]>,
    auth_key: Option<AuthKey>,
    begun: OnceLock<Begun>,
}

/// What a request is answered with.
#[derive(Default)]
pub(super) struct Given<'a> {
    pub(super) answer: Option<&'a Answer>,
    /// A token that it gives.
    pub(super) issued: Option<&'a Issued>,
    /// A token that it is wrapped in.
    pub(super) wrapped: Option<&'a crate::message::response::Wrapped>,
    /// Why there is none.
    pub(super) error: &'a str,
}

/// Those of the token and of its entity, sorted.
fn policies(caller: &Caller) -> Cow<'_, [String]> {
    let own = caller.known.entry.policies.as_slice();
    let more = caller.standing.identity_policies.as_slice();
    if more.is_empty() && own.is_sorted_by(|one, next| one < next) {
        return own.into();
    }
    let mut all = [own, more].concat();
    all.sort_unstable();
    all.dedup();
    all.into()
}

impl<'a> Trail<'a> {
    /// `None` if nobody wants to know.
    pub(super) fn of(
        audit: &'a Audit,
        api: &'a ApiRequest,
        namespace: &'a Namespace,
        mount: Option<&'a mounts::Mount>,
        caller: Option<&'a Caller>,
        now_ms: u64,
    ) -> Option<Self> {
        audit.is_on().then(|| Self {
            audit,
            api,
            namespace,
            mount,
            caller,
            now_ms,
            id: api.request_id.to_string(),
            policies: caller.map(policies).unwrap_or_default(),
            auth_key: caller.map(|caller| {
                let (known, rights) = (&caller.known, caller.version().unwrap_or_default());
                (known.id.clone(), known.mod_index, rights)
            }),
            begun: OnceLock::new(),
        })
    }

    fn record(&self) -> Record<'_> {
        let token = self.api.token.as_ref().map_or("", |token| token.as_str());
        let auth = self.caller.map(|caller| {
            let entry = &caller.known.entry;
            Auth {
                client_token: token,
                accessor: &entry.accessor,
                display_name: &entry.display_name,
                policies: &self.policies,
                token_policies: &entry.policies,
                identity_policies: &caller.standing.identity_policies,
                metadata: Some(&entry.metadata),
                entity_id: &entry.entity_id,
                namespace: entry.namespace.path(),
                token_type: if entry.is_batch { "batch" } else { "service" },
                token_ttl: entry.creation_ttl,
                issue_time_ms: entry.issued_ms,
                uses: entry.num_uses,
                ..Auth::default()
            }
        });
        let mount = self.mount.map(|mount| Mount {
            path: &mount.path,
            kind: &mount.kind,
            accessor: &mount.accessor,
            version: mounts::ENGINE_VERSION,
            plain_request_keys: &mount.config.audit_non_hmac_request_keys,
            plain_response_keys: &mount.config.audit_non_hmac_response_keys,
        });
        Record {
            time_ms: self.now_ms,
            id: &self.id,
            operation: operation(self.api.operation, false),
            path: self.namespace.local(&self.api.path),
            namespace: self.namespace.path(),
            namespace_id: self.namespace.id(),
            fields: Some(&self.api.fields),
            headers: Some(&self.api.headers),
            client: Some(SocketAddr::new(self.api.client.ip(), 0)),
            wrap_ttl: self.api.wrap_ttl.unwrap_or_default(),
            client_token: token,
            auth,
            auth_key: self.auth_key.as_ref(),
            mount,
            ..Record::default()
        }
    }

    /// Before anything is done.
    pub(super) async fn begins(&self, refused: Option<&ApiError>) -> Result<(), ApiError> {
        let queued = self.announces(refused).await;
        Ok(self.audit.written(queued).await?)
    }

    /// The same without waiting for a device: that is for the caller to do, before it answers.
    pub(super) async fn announces(&self, refused: Option<&ApiError>) -> Queued {
        let error = refused.map_or_else(String::new, ToString::to_string);
        let record = Record {
            allowed: Some(refused.is_none()),
            error: &error,
            ..self.record()
        };
        let (queued, begun) = self.audit.begin(&record).await;
        // A request begins once.
        let _ = self.begun.set(begun);
        queued
    }

    /// Before the answer leaves.
    pub(super) async fn ends(&self, given: Given<'_>) -> Result<(), ApiError> {
        let record = Record {
            error: given.error,
            ..self.record()
        };
        let auth = given.issued.map(|issued| Auth {
            client_token: &issued.token,
            accessor: &issued.entry.accessor,
            display_name: &issued.entry.display_name,
            policies: &issued.entry.policies,
            token_policies: &issued.entry.policies,
            metadata: Some(&issued.entry.metadata),
            entity_id: &issued.entry.entity_id,
            namespace: issued.entry.namespace.path(),
            token_type: if issued.entry.is_batch {
                "batch"
            } else {
                "service"
            },
            token_ttl: issued.entry.creation_ttl,
            issue_time_ms: issued.entry.issued_ms,
            uses: issued.entry.num_uses,
            ..Auth::default()
        });
        let wrapped = given.wrapped.map(|wrapped| Wrapped {
            token: wrapped.token.reveal(),
            accessor: &wrapped.accessor,
            ttl: wrapped.ttl,
            creation_time_ms: self.now_ms,
            creation_path: &wrapped.creation_path,
            wrapped_accessor: &wrapped.wrapped_accessor,
        });
        let answered = Answered {
            lease_id: given.answer.map_or("", |answer| &answer.lease_id),
            data: given
                .answer
                .and_then(|answer| answer.data.as_ref())
                .map(|data| data.as_slice()),
            auth,
            wrapped,
            warnings: given.answer.map_or(&[], |answer| &answer.warnings),
            error: given.error,
        };
        Ok(self
            .audit
            .response(&record, &answered, self.begun.get())
            .await?)
    }
}
