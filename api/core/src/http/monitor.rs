//! Admission of `sys/monitor`, whose response has no end.
//!
//! Invariant: it is never forwarded. Forwarded responses are buffered, and the client wants this node's log.

use super::{Connection, Server, head::Head, read::read, request, timeouts::hold};
use crate::{
    dispatch::{self, Mode},
    message::{error::ApiError, response::Answer},
};

impl Server {
    pub(super) async fn monitor(
        &self,
        head: Head,
        connection: &Connection,
    ) -> Result<Answer, ApiError> {
        let (facts, until) = (head.facts(None), hold(head.deadline));
        let admitted = match self.admit(head.asks(facts, connection), until).await {
            Ok(admitted) => admitted,
            Err(error) => return self.reject(head, facts, error).await,
        };
        if self.from_follower {
            // Version 0.1.0 forwards a read when it falls behind.
            return Err(ApiError::bad(
                "sys/monitor cannot be forwarded; send the request to an upgraded node",
            ));
        }
        let core = admitted.core.ok_or(ApiError::Sealed)?;
        let mut api = self.without_body(head, Some(&core));
        api.caller = admitted.caller;
        dispatch::limit(&self.node, &core, &api, facts).await?;
        let fresh = read(&core, &request::wanted(&api.headers)?, until).await?;
        Ok(fresh.mark(self.execute(&core, &api, Mode::Execute).await?))
    }
}
