//! The ID under which a write is applied at most once.

use bytes::Bytes;
use http::request::Parts;
use strongroom_kit::Operation;
use uuid::Uuid;

use super::{Server, request};
use crate::{message::error::ApiError, ports::RequestId, state::core::Core};

impl Server {
    /// The id under which a write is applied at most once.
    ///
    /// A follower has chosen it already. One that a client gave is bound to what the client asked for, so that using
    /// it again for something else is another request instead of being taken for a repetition. One that it gave to a read says
    /// nothing: should the read write, asking again is using again.
    pub(super) fn request_id(
        &self,
        core: Option<&Core>,
        head: &Parts,
        body: &Bytes,
        operation: Operation,
    ) -> Result<RequestId, ApiError> {
        let seen_at = core.map_or(0, |core| core.storage().committed());
        if self.from_follower
            && let Some(id) = request::passed_on_id(&head.headers, seen_at)
        {
            return Ok(id);
        }
        let (given, core) = match (request::given_id(&head.headers)?, core) {
            (Some(id), Some(core)) if operation.is_write() => (id, core),
            (Some(id), None) if operation.is_write() => return Ok(RequestId::new(id, seen_at)),
            _ => return Ok(RequestId::fresh_at(self.node.now_ms(), seen_at)),
        };
        let token = request::token(&head.headers);
        let mut asked = Vec::with_capacity(body.len() + 256);
        let target = head
            .uri
            .path_and_query()
            .map_or("", |target| target.as_str());
        for part in [
            given.as_bytes().as_slice(),
            head.method.as_str().as_bytes(),
            request::namespace(&head.headers)?.as_bytes(),
            target.as_bytes(),
            token.as_ref().map_or(&[], |token| token.as_bytes()),
            body,
        ] {
            asked.extend_from_slice(&(part.len() as u64).to_be_bytes());
            asked.extend_from_slice(part);
        }
        let asked = zeroize::Zeroizing::new(asked);
        let digest = core.storage().barrier().hmac("request", &asked);
        let mut id = [0; 16];
        id.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
        Ok(RequestId::new(Uuid::from_bytes(id), seen_at))
    }
}
