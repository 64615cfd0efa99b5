//! The ID under which a write is applied at most once.

use bytes::Bytes;
use strongroom_kit::time::UnixMillis;
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{HttpServer, head::RequestHead, request, snapshot_access::RECOVER_HEADERS};
use crate::{
    dispatch::EndpointProperties,
    message::{error::ApiError, headers::CLIENT_CHOSEN_ID},
    ports::RequestId,
    state::core::Core,
};

/// A request's ID, with its origin.
pub(super) struct AssignedRequestId {
    pub(super) id: RequestId,
    pub(super) is_client_chosen: bool,
}

impl HttpServer {
    /// The request's ID.
    ///
    /// For a forwarded request, the follower has derived the ID already. A client's ID is bound to
    /// the request and its credentials, so that the same ID with another path, body or credential
    /// is a new request and not a retry. It is ignored on a read, so a repeated read consumes
    /// another use of a use-limited token.
    pub(super) fn request_id(
        &self,
        core: Option<&Core>,
        head: &RequestHead,
        body: &Bytes,
        endpoint: EndpointProperties,
    ) -> Result<AssignedRequestId, ApiError> {
        let commit_index = core.map_or(0, |core| core.storage().committed());
        if self.from_follower
            && let Some(id) = request::forwarded_request_id(&head.headers, commit_index)
        {
            return Ok(AssignedRequestId {
                id,
                is_client_chosen: head.headers.contains_key(&CLIENT_CHOSEN_ID),
            });
        }

        let client_id = match request::client_request_id(&head.headers)? {
            Some(client_id) if head.operation.is_write() => client_id,
            Some(_) | None => {
                return Ok(AssignedRequestId {
                    id: RequestId::generate(UnixMillis(self.node.now_ms()), commit_index),
                    is_client_chosen: false,
                });
            }
        };
        let Some(core) = core else {
            return Ok(AssignedRequestId {
                id: RequestId::new(client_id, commit_index),
                is_client_chosen: true,
            });
        };

        let digest = core.storage().barrier().hmac(
            "request",
            &id_binding_input(client_id, head, body, endpoint),
        );
        let mut id = [0; 16];
        id.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
        Ok(AssignedRequestId {
            id: RequestId::new(Uuid::from_bytes(id), commit_index),
            is_client_chosen: true,
        })
    }
}

/// The HMAC input: everything that a client-chosen request ID is bound to.
///
/// Where the token is the only credential, the input is the same as in version 0.1.0, so a retry is
/// recognized in a mixed cluster, and from another address. The token's `bound_cidrs` are checked
/// again for each replay.
fn id_binding_input(
    client_id: Uuid,
    head: &RequestHead,
    body: &[u8],
    endpoint: EndpointProperties,
) -> Zeroizing<Vec<u8>> {
    let target = head.shared.uri.path_and_query();
    let mut parts = vec![
        client_id.as_bytes().as_slice(),
        head.shared.method.as_str().as_bytes(),
        head.path
            .as_bytes()
            .get(..head.namespace_header_len)
            .unwrap_or_default(),
        target.map_or("", |target| target.as_str()).as_bytes(),
        head.token.as_ref().map_or(&[], |token| token.as_bytes()),
        body,
    ];

    if head.snapshot.is_some() {
        for name in RECOVER_HEADERS {
            let value = request::first_header(&head.headers, name);
            parts.push(value.map_or(&[], |value| value.as_bytes()));
        }
    }

    let address;
    if endpoint.reads_non_token_credentials {
        address = head.client.ip().to_string();
        parts.extend([b"address".as_slice(), address.as_bytes()]);
        for certificate in head.certificates.iter() {
            parts.extend([b"certificate".as_slice(), certificate]);
        }
        for name in ["authorization", "x-vault-mfa"] {
            for value in head.headers.get_all(name) {
                parts.extend([name.as_bytes(), value.as_bytes()]);
            }
        }
    }

    let len = parts.iter().map(|part| part.len() + 8).sum();
    let mut input = Zeroizing::new(Vec::with_capacity(len));
    for part in parts {
        input.extend_from_slice(&(part.len() as u64).to_be_bytes());
        input.extend_from_slice(part);
    }
    input
}
