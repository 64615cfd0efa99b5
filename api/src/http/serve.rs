//! One API request: decode the head, admit it, read the body, and choose the node that executes it.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use http::{Method, StatusCode, request::Parts};
use strongroom_kit::{Operation, Where};
use uuid::Uuid;

use super::{
    Connection, RequestBody, Server,
    admit::{Admitted, Asks},
    certificate, client, limits, metrics,
    read::{read, vault_index},
    request, snapshot,
    timeouts::hold,
};
use crate::{
    dispatch::{self, ApiRequest},
    message::{
        error::ApiError,
        headers::{CONSISTENCY, VAULT_INDEX},
        label::Label,
        response::Answer,
    },
    ports::Stream,
    state::core::Core,
    sys,
};

impl Server {
    /// Leaves `body` where it is unless it is needed.
    pub(super) async fn work<B: RequestBody>(
        &self,
        mut head: Parts,
        body: &mut Option<B>,
        connection: &Connection,
        deadline: Instant,
        label: Arc<Label>,
    ) -> Result<Answer, ApiError> {
        let forwarded_for = &self.settings.forwarded_for;
        let client = client::of_request(
            self.from_follower,
            connection,
            forwarded_for,
            &mut head.headers,
        )?;
        let certificates = certificate::of_request(
            self.from_follower,
            connection,
            forwarded_for,
            &mut head.headers,
        )?;
        // Set once, here.
        let _ = label.client.set(client.ip());
        let mut path = request::path(&head.uri)?;
        let query = request::query(&head.uri);
        let operation = request::operation(&head.method, &head.headers, &query)?;
        let mut namespace = request::namespace(&head.headers)?;
        // A node answers for itself, sealed or not, whatever namespace its client works in.
        if !namespace.is_empty() && dispatch::facts(None, operation, &path).runs == Where::Here {
            namespace.clear();
        }
        if !namespace.is_empty() {
            path.insert_str(0, &namespace);
        }
        let shares_suffice = sys::seal::shares::mark(
            &path,
            &mut head.headers,
            (!self.from_follower).then_some(self.settings.shares_suffice),
        );
        let is_head = head.method == Method::HEAD;
        if is_head && !dispatch::facts(self.node.core().as_deref(), operation, &path).answers_head {
            return Err(ApiError::MethodNotAllowed);
        }
        if operation == Operation::List && !path.ends_with('/') {
            // What is listed is a folder: so policies have it, too.
            path.push('/');
        }
        let wants_help = request::wants_help(&query);
        if path == metrics::PATH && !self.from_follower && !wants_help {
            let (node, core) = (&*self.node, self.node.core());
            let (core, access) = (core.as_deref(), self.settings.metrics);
            let (headers, ip) = (&head.headers, client.ip());
            let answer = metrics::answer(node, core, access, operation, headers, &query, ip);
            let place = self.settings.limits.unauthenticated(client.ip(), false)?;
            return Box::pin(place.hold(answer))
                .await
                .unwrap_or(Err(limits::TOO_MANY_UNAUTHENTICATED));
        }
        let token = request::token(&head.headers);
        if snapshot::is_streamed(head.uri.path()) && namespace.is_empty() && !wants_help {
            let asked = snapshot::Asked {
                operation,
                path,
                token,
                client,
                connection,
            };
            let body = body.take().map_or_else(Stream::empty, Stream::new);
            return Box::pin(self.snapshot(asked, head, body)).await;
        }
        let mut facts = dispatch::facts(self.node.core().as_deref(), operation, &path);
        let asks = Asks {
            operation,
            path: &path,
            facts,
            token: token.as_ref(),
            headers: &head.headers,
            client,
            connection,
        };
        let Admitted {
            core,
            caller,
            mut room,
            held,
        } = self.admit(asks, hold(deadline)).await?;
        let body = match body.take_if(|_| operation.has_body()) {
            Some(body) => room.body(self, body).await?,
            None => Bytes::new(),
        };
        if held {
            // Of a client that goes away nothing is heard while its body has not been read. Now its connection is looked at once more:
            // what it has given up must not be carried out later.
            tokio::task::yield_now().await;
            // The node may have learnt of the mount meanwhile.
            facts = dispatch::facts(core.as_deref(), operation, &path);
        }
        let fields = if facts.takes_bytes {
            serde_json::Map::new()
        } else if operation.has_body() {
            room.fields(&head.headers, &body)?
        } else {
            request::query_fields(&query)
        };
        room.keep(core.as_deref(), &path)?;
        let id = self.request_id(core.as_deref(), &head, &body, operation)?;
        // Set once, here.
        let _ = label.id.set(Uuid::from_bytes(id.bytes()));
        let mut api = ApiRequest {
            operation,
            path,
            header_len: namespace.len(),
            moved_from: None,
            fields: fields.into(),
            body: if facts.takes_bytes {
                body.clone()
            } else {
                Bytes::new()
            },
            wants_help,
            wrap_ttl: request::wrap_ttl(&head.headers)?,
            token,
            authorization: request::authorization(&head.headers),
            second_factor: request::second_factor(&head.headers),
            caller,
            client,
            certificates,
            no_forwarding: request::first(&head.headers, "x-vault-no-request-forwarding")
                .is_some_and(|value| value == "true"),
            shares_suffice,
            has_own_id: request::given_id(&head.headers).is_ok_and(|id| id.is_some()),
            request_id: id,
            deadline,
            label,
            headers: head.headers,
        };
        if facts.runs == Where::Here {
            return Box::pin(dispatch::for_itself(&self.node, &api)).await;
        }
        let core = core.ok_or(ApiError::Sealed)?;
        if !self.from_follower {
            dispatch::limit(&self.node, &core, &api, facts).await?;
        }
        let mut wanted = request::wanted(&api.headers)?;
        if api.caller.is_none() {
            // Unauthenticated clients do not wait for what they say they have seen.
            wanted.index = None;
        }
        if sys::seal::shares::is_about(&api.path) || !(api.operation.is_write() || facts.only_reads)
        {
            // Only the leader knows, or can.
            wanted.stale = false;
        }
        // What the leader should answer is answered here for who takes what this node knows: there may be no leader.
        let only_reads = facts.only_reads && facts.runs == Where::Anywhere;
        // The token has ended with an earlier copy of the request: this one is for its answer.
        let is_over = self.from_follower && api.caller.is_none() && api.token.is_some();
        let here = !is_over && (only_reads || (wanted.stale && !api.operation.is_write()));
        let leaders = if here && !wanted.stale && !self.from_follower && self.node.falls_behind() {
            Box::pin(self.read_at_leader(&api, &body)).await
        } else {
            // Was not asked.
            Err(ApiError::NotLeader)
        };
        let mut answer = if let Ok(answer) = leaders {
            answer
        } else if here {
            let mut perhaps_applied = matches!(leaders, Err(ApiError::OutcomeUnknown));
            let fresh = read(&core, &wanted, hold(deadline)).await?;
            match self.carry_out(&core, &api).await {
                // What looks like a read writes something (uses of a token, a wrapped answer), and could not: on its way as a write it
                // goes on.
                Err(
                    error @ (ApiError::NotLeader
                    | ApiError::NoLeader
                    | ApiError::Overtaken
                    | ApiError::OutcomeUnknown),
                ) if only_reads || api.wrap_ttl.is_some() => {
                    perhaps_applied |=
                        matches!(error, ApiError::OutcomeUnknown) || api.request_id.take_changed();
                    if matches!(error, ApiError::Overtaken) {
                        api.request_id = api.request_id.again();
                    }
                    // A write is never stale.
                    api.headers.remove(&CONSISTENCY);
                    Box::pin(self.write(&core, api, body, facts, perhaps_applied)).await?
                }
                outcome => fresh.mark(outcome?),
            }
        } else if wanted.stale {
            return Err(ApiError::BadRequest(
                "a write cannot be stale: leave X-Strongroom-Consistency out".to_owned(),
            ));
        } else {
            // Boxed, or every read would carry its size around.
            Box::pin(self.write(&core, api, body, facts, false)).await?
        };
        if let Some(value) = vault_index(&core, core.storage().applied()) {
            answer.headers.entry(&VAULT_INDEX).or_insert(value);
        }
        if is_head && answer.status == StatusCode::NO_CONTENT {
            // Of a HEAD nobody expects content.
            answer.status = StatusCode::OK;
        }
        Ok(answer)
    }

    /// Authenticates, authorises and answers, here and now.
    pub(super) async fn carry_out(
        &self,
        core: &Arc<Core>,
        api: &ApiRequest,
    ) -> Result<Answer, ApiError> {
        let done = Box::pin(dispatch::carry_out(&self.node, core, api, false)).await?;
        // Only who does not lead leaves it to somebody else.
        done.map(|done| done.answer).ok_or(ApiError::NotLeader)
    }
}
