//! Admission of `sys/monitor`, which streams the server log until the client disconnects.
//!
//! Invariant: it is never forwarded. Forwarded responses are buffered, and the client wants this
//! node's log.

use super::{
    ApiConnection, HttpServer, head::RequestHead, read::wait_for_consistency, request,
    timeouts::leader_wait_deadline,
};
use crate::{
    dispatch::{self, DispatchMode},
    message::{error::ApiError, response::HttpResponse},
};

impl HttpServer {
    pub(super) async fn serve_monitor(
        &self,
        head: RequestHead,
        connection: &ApiConnection,
    ) -> Result<HttpResponse, ApiError> {
        let endpoint = head.endpoint_properties(None);
        let deadline = leader_wait_deadline(head.deadline);
        let admitted = match self
            .admit(head.admission_request(endpoint, connection), deadline)
            .await
        {
            Ok(admitted) => admitted,
            Err(error) => return self.reject(head, endpoint, error).await,
        };
        if self.from_follower {
            // Version 0.1.0 forwards a read when it falls behind.
            return Err(ApiError::bad_request(
                "sys/monitor cannot be forwarded; send the request to an upgraded node",
            ));
        }

        let core = admitted.core.ok_or(ApiError::Sealed)?;
        let mut request = self.request_without_body(head, Some(&core));
        request.cached_token = admitted.cached_token;
        dispatch::enforce_rate_limit(&self.node, &core, &request, endpoint).await?;
        let freshness = wait_for_consistency(
            &core,
            &request::read_consistency(&request.headers)?,
            deadline,
        )
        .await?;
        Ok(freshness.add_headers(self.execute(&core, &request, DispatchMode::Execute).await?))
    }
}
