//! Decodes the head of an API request: everything that is known before its body is read.
//!
//! `shares_suffice` lists the operations that recovery key shares authorize without a token.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use http::{HeaderMap, Method, Uri, request::Parts};
use strongroom_kit::{Operation, Placement, RequestFields, time::UnixMillis};
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{
    ApiConnection, HttpServer, admit::AdmissionRequest, certificate, chroot, client, ocsp_path,
    request, snapshot_access,
};
use crate::{
    dispatch::{self, ApiRequest, EndpointProperties, SnapshotAccess},
    message::{
        client::{Certificates, ClientAddr},
        error::ApiError,
        request_state::SharedRequestState,
    },
    ports::RequestId,
    state::core::Core,
    sys::{self, metrics},
};

const NO_FORWARDING: &str = "x-vault-no-request-forwarding";

/// The decoded head of a request. [`ApiRequest`] documents the fields.
pub(super) struct RequestHead {
    pub(super) operation: Operation,
    pub(super) path: String,
    pub(super) namespace_header_len: usize,
    pub(super) query: Vec<(String, String)>,
    pub(super) headers: HeaderMap,
    pub(super) wants_help: bool,
    pub(super) snapshot: Option<Arc<SnapshotAccess>>,
    pub(super) token: Option<Zeroizing<String>>,
    pub(super) client: ClientAddr,
    pub(super) certificates: Certificates,
    pub(super) deadline: Instant,
    pub(super) shared: Arc<SharedRequestState>,
    accepts_shares_without_token: bool,
}

impl HttpServer {
    pub(super) fn decode_head(
        &self,
        parts: Parts,
        connection: &ApiConnection,
        deadline: Instant,
        shared: Arc<SharedRequestState>,
    ) -> Result<RequestHead, ApiError> {
        let from_follower = self.from_follower;
        let mut headers = parts.headers;
        let forwarded_for = &self.settings.forwarded_for;
        let client = if from_follower {
            client::forwarded_client_address(connection, &mut headers)
        } else {
            client::client_address(connection, forwarded_for, &mut headers)?
        };
        let certificates = certificate::client_certificates(
            from_follower,
            connection,
            forwarded_for,
            &mut headers,
        )?;
        // Cannot fail: it is set only here.
        let _ = shared.client.set(client.ip());

        let token = request::client_token(&headers);
        self.apply_listener_options(&mut headers, token.as_deref())?;

        let mut path = self.decode_path(&parts.method, &parts.uri)?;
        let query = request::parse_query(&parts.uri);
        let operation = request::parse_operation(&parts.method, &headers, &query)?;

        let mut namespace = request::namespace(&headers)?;
        let wants_help = request::wants_help(&query);
        let snapshot =
            snapshot_access::parse(&parts.method, operation, &namespace, &query, &headers)?;
        // Neither help nor `sys/` supports a loaded snapshot. That is checked here, unlike for
        // other endpoints, because some endpoints of `sys/` bypass the pipeline.
        if snapshot.is_some() && (wants_help || path.starts_with("sys/")) {
            return Err(dispatch::snapshot_unsupported_error());
        }

        // Node-local endpoints, which work while the node is sealed, ignore the client's namespace.
        if !namespace.is_empty()
            && dispatch::endpoint_properties(None, operation, &path).placement
                == Placement::ThisNode
        {
            if self.listener_options.chroot_namespace.is_some()
                && (wants_help || !chroot::is_status_request(operation, &path))
            {
                return Err(dispatch::root_only_error());
            }
            namespace.clear();
        }
        if !namespace.is_empty() {
            path.insert_str(0, &namespace);
        }
        if self.listener_options.metrics_only && (path != metrics::PATH || wants_help) {
            return Err(sys::unsupported_path_error());
        }

        let listener_setting = (!from_follower).then_some(self.settings.shares_suffice);
        let accepts_shares_without_token = sys::seal::shares::resolve_unauthenticated_access(
            &path,
            &mut headers,
            listener_setting,
        );
        if operation == Operation::List && !path.ends_with('/') {
            // A list always addresses a folder, which is also how policies match it.
            path.push('/');
        }

        Ok(RequestHead {
            operation,
            path,
            namespace_header_len: namespace.len(),
            wants_help,
            snapshot,
            query,
            token,
            headers,
            client,
            certificates,
            deadline,
            shared,
            accepts_shares_without_token,
        })
    }

    fn decode_path(&self, method: &Method, uri: &Uri) -> Result<String, ApiError> {
        if let Some(metrics_path) = &self.listener_options.metrics_path
            && metrics_path == uri.path()
        {
            return Ok(metrics::PATH.to_owned());
        }
        request::parse_path(uri).or_else(|error| ocsp_path::parse(method, uri).ok_or(error))
    }

    fn apply_listener_options(
        &self,
        headers: &mut HeaderMap,
        token: Option<&String>,
    ) -> Result<(), ApiError> {
        let options = &self.listener_options;
        if let Some(max_bytes) = options.max_token_header_size
            && token.is_some_and(|token| token.len() > max_bytes)
        {
            return Err(ApiError::BadRequest(format!(
                "the token is longer than this listener's max_token_header_size of {max_bytes} bytes"
            )));
        }
        if let Some(chroot) = &options.chroot_namespace {
            chroot.confine(headers)?;
        }
        if options.chroot_namespace.is_some()
            || options.redact_addresses
            || self.node_options.has_confined_listener
        {
            // A redirect reveals the leader's address, whose listener may serve another namespace.
            headers.remove(NO_FORWARDING);
        }
        Ok(())
    }

    /// Builds a request whose body is not read, or is streamed, with its query as its fields and a
    /// new ID. Its response is never wrapped, so a policy that requires wrapping refuses it.
    pub(super) fn request_without_body(
        &self,
        head: RequestHead,
        core: Option<&Core>,
    ) -> ApiRequest {
        let commit_index = core.map_or(0, |core| core.storage().committed());
        let fields = request::query_fields(&head.query).into();
        head.into_request(
            RequestId::generate(UnixMillis(self.node.now_ms()), commit_index),
            fields,
        )
    }
}

impl RequestHead {
    /// The endpoint's properties, according to this node's mount table.
    pub(super) fn endpoint_properties(&self, core: Option<&Core>) -> EndpointProperties {
        let endpoint = dispatch::endpoint_properties(core, self.operation, &self.path);
        if self.wants_help && endpoint.placement == Placement::ThisNode && core.is_some() {
            // On an unsealed node, help goes through the pipeline, so that it is audited.
            return EndpointProperties {
                placement: Placement::AnyNode,
                ..endpoint
            };
        }
        if self.snapshot.is_some() {
            // Only the leader has the snapshot.
            return EndpointProperties {
                placement: Placement::Leader,
                ..endpoint
            };
        }
        endpoint
    }

    pub(super) fn admission_request<'a>(
        &'a self,
        endpoint: EndpointProperties,
        connection: &'a ApiConnection,
    ) -> AdmissionRequest<'a> {
        AdmissionRequest {
            operation: self.operation,
            path: &self.path,
            endpoint,
            token: self.token.as_ref(),
            headers: &self.headers,
            client: self.client,
            connection,
        }
    }

    pub(super) fn into_request(self, request_id: RequestId, fields: RequestFields) -> ApiRequest {
        // Cannot fail: it is set only here.
        let _ = self.shared.id.set(Uuid::from_bytes(request_id.bytes()));
        let no_forwarding = request::first_header(&self.headers, NO_FORWARDING);
        ApiRequest {
            operation: self.operation,
            path: self.path,
            namespace_header_len: self.namespace_header_len,
            moved_from: None,
            fields,
            body: Bytes::new(),
            upload: None,
            approval: None,
            snapshot: self.snapshot,
            wants_help: self.wants_help,
            wrap_ttl: None,
            token: self.token,
            authorization: request::authorization(&self.headers),
            mfa_credentials: request::mfa_credentials(&self.headers),
            cached_token: None,
            client: self.client,
            certificates: self.certificates,
            no_forwarding: no_forwarding.is_some_and(|value| value == "true"),
            accepts_shares_without_token: self.accepts_shares_without_token,
            has_client_request_id: false,
            is_retry: false,
            request_id,
            deadline: self.deadline,
            shared: self.shared,
            headers: self.headers,
        }
    }
}
