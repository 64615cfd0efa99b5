//! The ID under which a write is applied at most once.

use bytes::Bytes;
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{Server, head::Head, request};
use crate::{
    dispatch::Facts,
    message::{error::ApiError, headers::OWN_ID},
    ports::RequestId,
    state::core::Core,
};

impl Server {
    /// The request's ID, and whether its client has chosen it.
    ///
    /// A follower has derived it already. A client's ID is bound to the request and its credentials, so that using it with anything else is
    /// another request and not a retry. It is ignored on a read: should the read use a token, reading again uses it again.
    pub(super) fn request_id(
        &self,
        core: Option<&Core>,
        head: &Head,
        body: &Bytes,
        facts: Facts,
    ) -> Result<(RequestId, bool), ApiError> {
        let seen_at = core.map_or(0, |core| core.storage().committed());
        if self.from_follower
            && let Some(id) = request::passed_on_id(&head.headers, seen_at)
        {
            return Ok((id, head.headers.contains_key(&OWN_ID)));
        }
        let given = request::given_id(&head.headers)?;
        let Some(given) = given.filter(|_| head.operation.is_write()) else {
            return Ok((RequestId::fresh_at(self.node.now_ms(), seen_at), false));
        };
        let Some(core) = core else {
            return Ok((RequestId::new(given, seen_at), true));
        };
        let digest = core
            .storage()
            .barrier()
            .hmac("request", &bound(given, head, body, facts));
        let mut id = [0; 16];
        id.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
        Ok((RequestId::new(Uuid::from_bytes(id), seen_at), true))
    }
}

/// Everything that a client's ID is bound to.
///
/// Where the token is the only credential these are the bytes of version 0.1.0, so a retry is recognized in a mixed cluster, and from another
/// address. The token's own address binding is checked again for each replay.
fn bound(given: Uuid, head: &Head, body: &[u8], facts: Facts) -> Zeroizing<Vec<u8>> {
    let target = head.label.uri.path_and_query();
    let mut parts = vec![
        given.as_bytes().as_slice(),
        head.label.method.as_str().as_bytes(),
        head.path
            .as_bytes()
            .get(..head.header_len)
            .unwrap_or_default(),
        target.map_or("", |target| target.as_str()).as_bytes(),
        head.token.as_ref().map_or(&[], |token| token.as_bytes()),
        body,
    ];
    let address;
    if facts.reads_credentials {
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
    let mut bound = Zeroizing::new(Vec::with_capacity(len));
    for part in parts {
        bound.extend_from_slice(&(part.len() as u64).to_be_bytes());
        bound.extend_from_slice(part);
    }
    bound
}
