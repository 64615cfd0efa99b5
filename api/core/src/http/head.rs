//! The head of an API request, decoded: all that is known before its body is read.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use http::{HeaderMap, request::Parts};
use strongroom_kit::{Fields, Operation, Where};
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{Connection, Server, admit::Asks, certificate, client, request};
use crate::{
    dispatch::{self, ApiRequest, Facts},
    message::{
        client::{Certificates, ClientAddr},
        error::ApiError,
        label::Label,
    },
    ports::RequestId,
    state::core::Core,
    sys,
};

/// See the module's description, and [`ApiRequest`] for the fields.
pub(super) struct Head {
    pub(super) operation: Operation,
    pub(super) path: String,
    pub(super) header_len: usize,
    pub(super) query: Vec<(String, String)>,
    pub(super) headers: HeaderMap,
    pub(super) wants_help: bool,
    pub(super) token: Option<Zeroizing<String>>,
    pub(super) client: ClientAddr,
    pub(super) certificates: Certificates,
    pub(super) deadline: Instant,
    pub(super) label: Arc<Label>,
    shares_suffice: bool,
}

impl Server {
    pub(super) fn read_head(
        &self,
        parts: Parts,
        connection: &Connection,
        deadline: Instant,
        label: Arc<Label>,
    ) -> Result<Head, ApiError> {
        let (from_follower, mut headers) = (self.from_follower, parts.headers);
        let forwarded_for = &self.settings.forwarded_for;
        let client = client::of_request(from_follower, connection, forwarded_for, &mut headers)?;
        let certificates =
            certificate::of_request(from_follower, connection, forwarded_for, &mut headers)?;
        // Set once, here.
        let _ = label.client.set(client.ip());
        let mut path = request::path(&parts.uri)?;
        let query = request::query(&parts.uri);
        let operation = request::operation(&parts.method, &headers, &query)?;
        refuse_loaded_snapshot(&query, &headers)?;
        let mut namespace = request::namespace(&headers)?;
        // A node answers for itself, sealed or not, whatever namespace its client works in.
        if !namespace.is_empty() && dispatch::facts(None, operation, &path).runs == Where::Here {
            namespace.clear();
        }
        if !namespace.is_empty() {
            path.insert_str(0, &namespace);
        }
        let listener = (!from_follower).then_some(self.settings.shares_suffice);
        let shares_suffice = sys::seal::shares::mark(&path, &mut headers, listener);
        if operation == Operation::List && !path.ends_with('/') {
            // What is listed is a folder: so policies have it, too.
            path.push('/');
        }
        Ok(Head {
            operation,
            path,
            header_len: namespace.len(),
            wants_help: request::wants_help(&query),
            query,
            token: request::token(&headers),
            headers,
            client,
            certificates,
            deadline,
            label,
            shares_suffice,
        })
    }

    /// The request with its query as its fields, under a new ID: its body is not read, or is streamed. Its response is never wrapped, so a
    /// policy that requires wrapping refuses it.
    pub(super) fn without_body(&self, head: Head, core: Option<&Core>) -> ApiRequest {
        let seen_at = core.map_or(0, |core| core.storage().committed());
        let fields = request::query_fields(&head.query).into();
        head.into_request(RequestId::fresh_at(self.node.now_ms(), seen_at), fields)
    }
}

/// Vault Enterprise can read from a loaded snapshot, or recover a value from one, on any path. If that were ignored, the request would
/// read or overwrite live data.
fn refuse_loaded_snapshot(query: &[(String, String)], headers: &HeaderMap) -> Result<(), ApiError> {
    let in_query = query.iter().any(|(name, value)| {
        matches!(name.as_str(), "read_snapshot_id" | "recover_snapshot_id") && !value.is_empty()
    });
    let header = request::first(headers, "x-vault-recover-snapshot-id");
    if in_query || header.is_some_and(|value| !value.is_empty()) {
        return Err(ApiError::bad(
            "unable to lock snapshot: loaded snapshots not supported",
        ));
    }
    Ok(())
}

impl Head {
    /// What this node knows of the endpoint.
    pub(super) fn facts(&self, core: Option<&Core>) -> Facts {
        let facts = dispatch::facts(core, self.operation, &self.path);
        if self.wants_help && facts.runs == Where::Here && core.is_some() {
            // Help is audited wherever there are audit devices.
            return Facts {
                runs: Where::Anywhere,
                ..facts
            };
        }
        facts
    }

    pub(super) fn asks<'a>(&'a self, facts: Facts, connection: &'a Connection) -> Asks<'a> {
        Asks {
            operation: self.operation,
            path: &self.path,
            facts,
            token: self.token.as_ref(),
            headers: &self.headers,
            client: self.client,
            connection,
        }
    }

    pub(super) fn into_request(self, request_id: RequestId, fields: Fields) -> ApiRequest {
        // Set once, here.
        let _ = self.label.id.set(Uuid::from_bytes(request_id.bytes()));
        let no_forwarding = request::first(&self.headers, "x-vault-no-request-forwarding");
        ApiRequest {
            operation: self.operation,
            path: self.path,
            header_len: self.header_len,
            moved_from: None,
            fields,
            body: Bytes::new(),
            upload: None,
            wants_help: self.wants_help,
            wrap_ttl: None,
            token: self.token,
            authorization: request::authorization(&self.headers),
            second_factor: request::second_factor(&self.headers),
            caller: None,
            client: self.client,
            certificates: self.certificates,
            no_forwarding: no_forwarding.is_some_and(|value| value == "true"),
            shares_suffice: self.shares_suffice,
            has_own_id: false,
            is_retry: false,
            request_id,
            deadline: self.deadline,
            label: self.label,
            headers: self.headers,
        }
    }
}
