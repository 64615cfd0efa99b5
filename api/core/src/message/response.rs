//! HTTP responses: Vault's envelope, its variants and its headers.
//!
//! Here, *envelope* is the JSON object around `data`, not seal wrap's; `Envelope::AlsoAtTop`
//! repeats the fields of `data` at its top level.

use std::{
    array, mem,
    pin::Pin,
    sync::LazyLock,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt as _, Full};
use serde::Serialize;
use serde_json::{Map, Value};
use strongroom_kit::{
    self as kit, Envelope, Failure as ApiError, ZeroizingVec, response::to_json_bytes,
};
use strongroom_plugins::backend::NAMED_HEADER;
use strongroom_responses::envelope::{WrapInfo, field_names};
use zeroize::Zeroizing;

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::http_response::*;
use crate::ports::{BodyStream, BoxError};

/// The maximum size of a response's warning headers. Proxies commonly reject a response whose
/// headers exceed 4 KiB, which would make a successful request look failed.
const MAX_WARNING_HEADER_BYTES: usize = 3000;

/// Maximum size of a response that is stored with its command. A longer one is stored as
/// [`TOO_LONG_MARKER`]. `storage/responses.rs` may omit a shorter one too.
const MAX_RECORDED_RESPONSE_BYTES: usize = 250_000;
/// The whole record of a response that is too long to store.
const TOO_LONG_MARKER: u8 = 0xff;
/// Set in the first byte of a stored response, the high byte of its status, if headers follow.
const HAS_HEADERS: u8 = 0x80;
/// Set in the same byte if the body matches [`DATA_ONLY_ENVELOPE`]. Only the request ID and the
/// data are then stored.
const IS_DATA_ONLY: u8 = 0x40;
/// The envelope of a response that has only data: the parts before the request ID, between that and
/// the data, and after the data.
const DATA_ONLY_ENVELOPE: [&[u8]; 3] = [
    br#"{"request_id":""#,
    br#"","lease_id":"","renewable":false,"lease_duration":0,"data":"#,
    b",\"wrap_info\":null,\"warnings\":null,\"auth\":null}\n",
];
/// The end of an envelope, around the mount's type. No supported type needs escaping.
const MOUNT_TYPE_OPENING: &[u8] = br#","mount_type":""#;
const MOUNT_TYPE_CLOSING: &[u8] = b"\"}\n";
/// From this size on, copying the data costs more than sending the body in parts.
const ZERO_COPY_MIN_BYTES: usize = 8 << 10;
const REQUEST_ID_LEN: usize = uuid::fmt::Hyphenated::LENGTH;

/// Serializes a struct to a JSON object.
pub(crate) fn to_json_object(value: &impl Serialize) -> Result<Map<String, Value>, ApiError> {
    match serde_json::to_value(value) {
        Ok(Value::Object(map)) => Ok(map),
        Ok(_) | Err(_) => Err(ApiError::Internal(
            "the response is not a JSON object".to_owned(),
        )),
    }
}

/// The envelope's own fields. A field of `data` that is repeated at the top level must not replace
/// one of them.
const ENVELOPE_FIELDS: [&str; 9] = [
    "mount_type",
    field_names::REQUEST_ID,
    field_names::LEASE_ID,
    field_names::RENEWABLE,
    field_names::LEASE_DURATION,
    field_names::DATA,
    field_names::WRAP_INFO,
    field_names::WARNINGS,
    field_names::AUTH,
];

/// A complete response: status, headers and body.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// If set, it is streamed instead of `body`.
    pub(crate) stream: Option<BodyStream>,
}

impl HttpResponse {
    /// A response with the default headers and no body.
    pub(crate) fn empty(status: StatusCode) -> Self {
        let mut headers = HeaderMap::new();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(
            header::STRICT_TRANSPORT_SECURITY,
            HeaderValue::from_static("max-age=31536000; includeSubDomains"),
        );
        // Even without a body, as Vault does.
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        );
        Self {
            status,
            headers,
            body: Bytes::new(),
            stream: None,
        }
    }

    /// A response that streams a snapshot file.
    pub(crate) fn snapshot_archive(stream: BodyStream) -> Self {
        let mut response = Self::empty(StatusCode::OK);
        response.set_header(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/gzip"),
        );
        response.set_header(
            header::CONTENT_DISPOSITION,
            HeaderValue::from_static("attachment"),
        );
        response.stream = Some(stream);
        response
    }

    /// A response that streams lines of text.
    pub(crate) fn text_stream(stream: BodyStream) -> Self {
        let mut response = Self::empty(StatusCode::OK);
        response.set_header(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        );
        response.stream = Some(stream);
        response
    }

    /// A response whose body is `value` and a newline.
    pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Self {
        let mut response = Self::empty(status);
        match serde_json::to_vec(value) {
            Ok(mut body) => {
                body.push(b'\n');
                response.body = body.into();
            }
            Err(error) => {
                tracing::error!(%error, "failed to encode a response");
                response.status = StatusCode::INTERNAL_SERVER_ERROR;
            }
        }
        response
    }

    /// Renders a handler's response.
    pub(crate) fn from_response(
        response: &kit::Response,
        request_id: &str,
    ) -> Result<Self, ApiError> {
        Self::from_mount_response(response, request_id, None)
    }

    /// Like [`Self::from_response`], with `mount_type` in the envelope.
    pub(crate) fn from_mount_response(
        response: &kit::Response,
        request_id: &str,
        mount_type: Option<&str>,
    ) -> Result<Self, ApiError> {
        let is_empty = response.data.is_none()
            && response.auth.is_none()
            && response.warnings.is_empty()
            && response.lease_id.is_empty();
        if is_empty {
            return Self::from_status_and_headers(response, StatusCode::NO_CONTENT);
        }
        let mut http_response = Self::from_status_and_headers(response, StatusCode::OK)?;
        http_response.body = match (response.envelope, &response.data) {
            (Envelope::None, Some(data)) => zeroizing_bytes([data.as_slice(), b"\n"].concat()),
            (Envelope::Raw(content_type), Some(data)) => {
                http_response
                    .set_header(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
                // A plugin's content type is known only at run time.
                http_response.set_named_headers(response);
                zeroizing_bytes(data.to_vec())
            }
            _ => zeroizing_bytes(encode_envelope(response, request_id, None, mount_type)?.0),
        };
        Ok(http_response)
    }

    /// Like [`Self::from_response`], for a response that is only sent, not stored or wrapped. Large
    /// data is moved out of it instead of copied.
    pub(crate) fn from_response_zero_copy(
        response: &mut kit::Response,
        request_id: &str,
        mount_type: Option<&str>,
    ) -> Result<Self, ApiError> {
        let is_long = |data: &&mut ZeroizingVec| {
            data.len() >= ZERO_COPY_MIN_BYTES && response.envelope == Envelope::Usual
        };
        let Some(data) = response.data.as_mut().filter(is_long).map(mem::take) else {
            return Self::from_mount_response(response, request_id, mount_type);
        };
        let mut http_response = Self::from_status_and_headers(response, StatusCode::OK)?;
        let (envelope, data_offset) = encode_envelope(response, request_id, None, mount_type)?;
        let mut before = Bytes::from(envelope);
        let after = before.split_off(data_offset);
        let parts = [before, Bytes::from_owner(ZeroizingBody(data)), after];
        http_response.stream = Some(BodyStream::new(ThreePartBody(parts.into_iter())));
        Ok(http_response)
    }

    /// A response without a body, with the handler's headers and its status or else
    /// `default_status`.
    fn from_status_and_headers(
        response: &kit::Response,
        default_status: StatusCode,
    ) -> Result<Self, ApiError> {
        let status = response
            .status
            .map_or(Ok(default_status), StatusCode::from_u16);
        let status =
            status.map_err(|_| ApiError::Internal("invalid response status code".to_owned()))?;
        let mut head = Self::empty(status);
        let mut append = |name: &'static str, value: &str| {
            let value = HeaderValue::from_str(value);
            let value = value
                .map_err(|_| ApiError::Internal("invalid response header value".to_owned()))?;
            head.headers.append(name, value);
            Ok::<_, ApiError>(())
        };
        let (mut warning_bytes, mut omitted) = (0, 0);
        for (name, value) in &response.headers {
            if *name == NAMED_HEADER {
                continue;
            }
            if *name == kit::header_warning::NAME {
                let size = name.len() + value.len() + ": \r\n".len();
                if warning_bytes + size > MAX_WARNING_HEADER_BYTES {
                    omitted += 1;
                    continue;
                }
                warning_bytes += size;
            }
            append(name, value)?;
        }
        if omitted > 0 {
            let note = format!("{omitted} more warning(s) do not fit in the response's headers");
            append(kit::header_warning::NAME, &note)?;
        }
        head.set_named_headers(response);
        Ok(head)
    }

    /// Sets the [headers of a plugin](NAMED_HEADER), which its host has validated.
    fn set_named_headers(&mut self, response: &kit::Response) {
        let lines = response.headers.iter();
        let lines = lines.filter(|(name, _)| *name == NAMED_HEADER);
        let parse = |(_, line): &(_, String)| {
            let (name, value) = line.split_once(':')?;
            Some((name.parse::<HeaderName>().ok()?, value.parse().ok()?))
        };
        self.headers
            .extend(lines.filter_map(parse).collect::<HeaderMap>());
    }

    /// Completes the rendered refusal of `response` with the status, headers and body that a plugin
    /// has chosen for its error.
    pub(crate) fn with_parts_of_plugin(mut self, response: &kit::Response) -> Self {
        let status = response.status.and_then(|it| it.try_into().ok());
        self.status = status.unwrap_or(self.status);
        self.set_named_headers(response);
        if let (Envelope::None, Some(body)) = (response.envelope, &response.data) {
            self.body = zeroizing_bytes([body.as_slice(), b"\n"].concat());
        }
        self
    }

    /// Renders the response that is returned in place of a wrapped one.
    pub(crate) fn from_wrap_info(
        wrap_info: &WrapInfo,
        warnings: &[String],
    ) -> Result<Self, ApiError> {
        let response = kit::Response {
            warnings: warnings.to_vec(),
            ..kit::Response::default()
        };
        let mut http_response = Self::empty(StatusCode::OK);
        http_response.body =
            zeroizing_bytes(encode_envelope(&response, "", Some(wrap_info), None)?.0);
        Ok(http_response)
    }

    /// Encodes the response for storage, so that a retry gets it again: status, non-default
    /// headers, body.
    pub(crate) fn to_idempotency_record(&self) -> Zeroizing<Vec<u8>> {
        static DEFAULT_HEADERS: LazyLock<HeaderMap> =
            LazyLock::new(|| HttpResponse::empty(StatusCode::OK).headers);
        let extra_headers = self.headers.iter();
        let extra_headers =
            extra_headers.filter(|(name, value)| DEFAULT_HEADERS.get(*name) != Some(*value));

        let mut record = Zeroizing::new(Vec::with_capacity(self.body.len() + 2));
        record.extend_from_slice(&self.status.as_u16().to_be_bytes());
        for (name, value) in extra_headers {
            for part in [name.as_str().as_bytes(), b":", value.as_bytes(), b"\n"] {
                record.extend_from_slice(part);
            }
        }
        if record.len() > 2 {
            // An empty line ends the headers, and this bit marks their presence.
            record.push(b'\n');
            if let Some(first) = record.first_mut() {
                *first |= HAS_HEADERS;
            }
        }

        if record.len() + self.body.len() > MAX_RECORDED_RESPONSE_BYTES {
            return Zeroizing::new(vec![TOO_LONG_MARKER]);
        }
        match (split_data_only_envelope(&self.body), record.first_mut()) {
            (Some(parts), Some(first)) => {
                *first |= IS_DATA_ONLY;
                parts.iter().for_each(|part| record.extend_from_slice(part));
            }
            _ => record.extend_from_slice(&self.body),
        }
        record
    }

    /// Decodes a record of [`Self::to_idempotency_record`].
    pub(crate) fn from_idempotency_record(record: &[u8]) -> Result<Self, ApiError> {
        // After `TOO_LONG_MARKER`, the request was executed but its response is lost.
        let ([high, low], mut body) = record
            .split_first_chunk::<2>()
            .ok_or(ApiError::OutcomeUnknown)?;
        let status = [high & !(HAS_HEADERS | IS_DATA_ONLY), *low];
        let status = StatusCode::from_u16(u16::from_be_bytes(status));
        let mut response = Self::empty(status.map_err(|_| ApiError::OutcomeUnknown)?);

        let mut has_more = high & HAS_HEADERS != 0;
        while has_more {
            let end = body.iter().position(|byte| *byte == b'\n');
            let (line, rest) = end
                .and_then(|end| body.split_at_checked(end))
                .ok_or(ApiError::OutcomeUnknown)?;
            body = rest.get(1..).unwrap_or_default();
            let Some(colon) = line.iter().position(|byte| *byte == b':') else {
                has_more = false;
                continue;
            };
            let (name, value) = line.split_at(colon);
            let name = HeaderName::from_bytes(name);
            let value = HeaderValue::from_bytes(value.get(1..).unwrap_or_default());
            let (Ok(name), Ok(value)) = (name, value) else {
                return Err(ApiError::OutcomeUnknown);
            };
            if name == header::CONTENT_TYPE {
                response.headers.insert(name, value);
            } else {
                response.headers.append(name, value);
            }
        }

        response.body = if high & IS_DATA_ONLY == 0 {
            zeroizing_bytes(body.to_vec())
        } else {
            let parts = body.split_at_checked(REQUEST_ID_LEN);
            let (id, data) = parts.ok_or(ApiError::OutcomeUnknown)?;
            let [before, between, after] = DATA_ONLY_ENVELOPE;
            zeroizing_bytes([before, id, between, data, after].concat())
        };
        Ok(response)
    }

    /// Adds `mount_type` to an envelope that lacks it. A committed response is stored without, so
    /// that it matches [`DATA_ONLY_ENVELOPE`], which all releases share.
    pub(crate) fn add_mount_type(&mut self, mount_type: &str) {
        let [opening, ..] = DATA_ONLY_ENVELOPE;
        if self.body.starts_with(opening)
            && !self.body.ends_with(MOUNT_TYPE_CLOSING)
            && let Some(fields) = self.body.strip_suffix(b"}\n")
        {
            let parts = [
                fields,
                MOUNT_TYPE_OPENING,
                mount_type.as_bytes(),
                MOUNT_TYPE_CLOSING,
            ];
            self.body = zeroizing_bytes(parts.concat());
        }
    }

    pub(crate) fn set_header(&mut self, name: HeaderName, value: HeaderValue) {
        self.headers.insert(name, value);
    }

    pub(crate) fn into_http(self) -> http::Response<HttpResponseBody> {
        let body = match self.stream {
            None => HttpResponseBody::Whole(Full::new(self.body)),
            Some(stream) => HttpResponseBody::Stream(stream),
        };
        let mut response = http::Response::new(body);
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response
    }
}

/// The request ID and the data of a body that matches [`DATA_ONLY_ENVELOPE`].
fn split_data_only_envelope(body: &[u8]) -> Option<[&[u8]; 2]> {
    let [before, between, after] = DATA_ONLY_ENVELOPE;
    let (id, rest) = body
        .strip_prefix(before)?
        .split_at_checked(REQUEST_ID_LEN)?;
    Some([id, rest.strip_prefix(between)?.strip_suffix(after)?])
}

/// Encodes Vault's envelope around a response, and returns it with the offset at which the data
/// ends. It is written by hand, so that reading a secret neither parses nor serializes it.
fn encode_envelope(
    response: &kit::Response,
    request_id: &str,
    wrap_info: Option<&WrapInfo>,
    mount_type: Option<&str>,
) -> Result<(Vec<u8>, usize), ApiError> {
    let null: &[u8] = b"null";
    let data = response.data.as_ref().map_or(null, |data| data.as_slice());
    let auth = response.auth.as_ref().map_or(null, |auth| auth.as_slice());
    let wrap_info = wrap_info.map(to_json_bytes).transpose()?;
    let wrap_info = wrap_info
        .as_ref()
        .map_or(null, |wrap_info| wrap_info.as_slice());
    let warnings = Some(&response.warnings).filter(|warnings| !warnings.is_empty());
    let warnings = warnings.map(to_json_bytes).transpose()?;
    let warnings = warnings
        .as_ref()
        .map_or(null, |warnings| warnings.as_slice());

    let mut body = Vec::with_capacity(
        data.len() + auth.len() + warnings.len() + wrap_info.len() + response.lease_id.len() + 224,
    );
    body.push(b'{');
    if response.envelope == Envelope::AlsoAtTop {
        let fields: Map<String, Value> = serde_json::from_slice(data)
            .map_err(|_| ApiError::Internal("the response is not a JSON object".to_owned()))?;
        for (name, value) in fields
            .iter()
            .filter(|(name, _)| !ENVELOPE_FIELDS.contains(&name.as_str()))
        {
            body.extend_from_slice(&to_json_bytes(name)?);
            body.push(b':');
            body.extend_from_slice(&to_json_bytes(value)?);
            body.push(b',');
        }
    }

    let lease_duration = response.lease_duration.to_string();
    let quoted;
    let lease_id: &[u8] = if response.lease_id.is_empty() {
        b"\"\""
    } else {
        quoted = to_json_bytes(&response.lease_id)?;
        &quoted
    };
    let renewable = if response.renewable { "true" } else { "false" };
    push_field(&mut body, field_names::REQUEST_ID, b"\"");
    body.extend_from_slice(request_id.as_bytes());
    body.push(b'"');
    for (name, value) in [
        (field_names::LEASE_ID, lease_id),
        (field_names::RENEWABLE, renewable.as_bytes()),
        (field_names::LEASE_DURATION, lease_duration.as_bytes()),
        (field_names::DATA, data),
    ] {
        body.push(b',');
        push_field(&mut body, name, value);
    }

    let data_end = body.len();
    for (name, value) in [
        (field_names::WRAP_INFO, wrap_info),
        (field_names::WARNINGS, warnings),
        (field_names::AUTH, auth),
    ] {
        body.push(b',');
        push_field(&mut body, name, value);
    }
    match mount_type {
        Some(name) => {
            for part in [MOUNT_TYPE_OPENING, name.as_bytes(), MOUNT_TYPE_CLOSING] {
                body.extend_from_slice(part);
            }
        }
        None => body.extend_from_slice(b"}\n"),
    }
    Ok((body, data_end))
}

/// Appends `"name":` and the JSON text `value`. `name` must need no escaping.
fn push_field(body: &mut Vec<u8>, name: &str, value: &[u8]) {
    body.push(b'"');
    body.extend_from_slice(name.as_bytes());
    body.extend_from_slice(b"\":");
    body.extend_from_slice(value);
}

/// Reads all of `body` without leaving a copy in freed memory.
pub(crate) async fn collect_zeroizing<B: Body<Data = Bytes>>(body: B) -> Result<Bytes, B::Error> {
    let mut body = std::pin::pin!(body);
    let mut parts = Vec::new();
    while let Some(frame) = body.frame().await {
        parts.extend(frame?.into_data());
    }
    Ok(match parts.as_slice() {
        [whole] => whole.clone(),
        parts => zeroizing_bytes(parts.concat()),
    })
}

/// A body that is wiped when it has been sent.
fn zeroizing_bytes(body: Vec<u8>) -> Bytes {
    Bytes::from_owner(ZeroizingBody(Zeroizing::new(body)))
}

/// Data on its way to a client, wiped after it is sent.
struct ZeroizingBody(ZeroizingVec);

impl AsRef<[u8]> for ZeroizingBody {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for ZeroizingBody {
    fn drop(&mut self) {
        // Emptied so that `Zeroizing` wipes it faster: it wipes a vector's elements byte by byte,
        // and its spare capacity as a block.
        self.0.clear();
    }
}

/// A body in three parts, whose length is known.
struct ThreePartBody(array::IntoIter<Bytes, 3>);

impl Body for ThreePartBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        Poll::Ready(self.0.next().map(Frame::data).map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_slice().is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_slice().iter().map(|part| part.len() as u64).sum())
    }
}

/// The body of a response.
#[derive(Debug)]
pub enum HttpResponseBody {
    /// A body that is buffered in memory, as most are.
    Whole(Full<Bytes>),
    /// A streamed body of any length.
    Stream(BodyStream),
}

impl Body for HttpResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match self.get_mut() {
            Self::Whole(body) => Pin::new(body)
                .poll_frame(context)
                .map_err(|never| match never {}),
            Self::Stream(stream) => Pin::new(stream).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(body) => body.is_end_stream(),
            Self::Stream(stream) => stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(body) => body.size_hint(),
            Self::Stream(stream) => stream.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn body(response: kit::Response) -> String {
        let response = HttpResponse::from_response(&response, "id").unwrap();
        String::from_utf8(response.body.to_vec()).unwrap()
    }

    #[tokio::test]
    async fn a_zero_copy_response_equals_the_copied_one() {
        for (length, envelope, is_data_moved) in [
            (10, Envelope::Usual, false),
            (ZERO_COPY_MIN_BYTES, Envelope::Usual, true),
            (ZERO_COPY_MIN_BYTES, Envelope::AlsoAtTop, false),
            (ZERO_COPY_MIN_BYTES, Envelope::None, false),
        ] {
            let mut response = kit::Response {
                envelope,
                status: Some(202),
                headers: vec![("link", "x".to_owned())],
                ..response_with_data(&json!({ "a": "x".repeat(length) }).to_string())
                    .with_warning("w")
            };
            let want = HttpResponse::from_response(&response, "id").unwrap();
            let (head, body) = HttpResponse::from_response_zero_copy(&mut response, "id", None)
                .unwrap()
                .into_http()
                .into_parts();
            assert_eq!(response.data.unwrap().is_empty(), is_data_moved);
            assert_eq!((head.status, head.headers), (want.status, want.headers));
            assert_eq!(body.size_hint().exact(), Some(want.body.len() as u64));
            assert_eq!(body.collect().await.unwrap().to_bytes(), want.body);
        }
    }

    fn response_with_data(data: &str) -> kit::Response {
        kit::Response {
            data: Some(Zeroizing::new(data.as_bytes().to_vec())),
            ..kit::Response::default()
        }
    }

    #[test]
    fn the_envelope_has_vaults_fields_in_vaults_order() {
        assert_eq!(
            body(response_with_data(r#"{"n":1.10}"#)),
            concat!(
                r#"{"request_id":"id","lease_id":"","renewable":false,"lease_duration":0,"#,
                r#""data":{"n":1.10},"wrap_info":null,"warnings":null,"auth":null}"#,
                "\n"
            )
        );
    }

    #[test]
    fn data_repeated_at_the_top_level_does_not_replace_envelope_fields() {
        let response = kit::Response {
            envelope: Envelope::AlsoAtTop,
            ..response_with_data(&json!({ "auth": 1, "kv/": 2 }).to_string())
        };
        assert_eq!(
            body(response),
            concat!(
                r#"{"kv/":2,"request_id":"id","lease_id":"","renewable":false,"lease_duration":0,"#,
                r#""data":{"auth":1,"kv/":2},"wrap_info":null,"warnings":null,"auth":null}"#,
                "\n"
            )
        );
    }

    #[test]
    fn the_console_decodes_every_field_of_its_envelope() {
        use strongroom_responses::envelope::ResponseEnvelope;

        let response = kit::Response {
            lease_id: "lease".to_owned(),
            lease_duration: 60,
            auth: Some(Zeroizing::new(b"{}".to_vec())),
            ..kit::Response::default()
        };
        let (encoded, _) =
            encode_envelope(&response, "id", Some(&WrapInfo::default()), None).unwrap();
        let fields: Map<String, Value> = serde_json::from_slice(&encoded).unwrap();
        let ResponseEnvelope {
            lease_id,
            lease_duration,
            wrap_info,
            auth,
        } = ResponseEnvelope::from_body(&fields).unwrap();
        assert_eq!((lease_id, lease_duration), ("lease", 60));
        assert!(wrap_info.is_some() && auth.is_some());
    }

    #[test]
    fn warnings_are_a_list_or_null() {
        let response = kit::Response::default().with_warning("w");
        assert!(body(response).contains(r#""data":null,"wrap_info":null,"warnings":["w"]"#));
    }

    #[test]
    fn a_response_round_trips_through_its_idempotency_record() {
        let nothing = HttpResponse::from_response(&kit::Response::default(), "").unwrap();
        let short = HttpResponse::from_response(&response_with_data(r#"{"a":1}"#), "id").unwrap();
        let raw = kit::Response {
            status: Some(201),
            headers: vec![
                ("link", "<a>".to_owned()),
                ("link", "<b>: c".to_owned()),
                ("replay-nonce", String::new()),
            ],
            ..kit::IntoResponse::answer(kit::RawResponse("text/plain", b"\n:\n".to_vec())).unwrap()
        };
        let raw = HttpResponse::from_response(&raw, "id").unwrap();
        assert_eq!(raw.headers.get_all("link").iter().count(), 2);
        assert_eq!(raw.headers[header::CONTENT_TYPE], "text/plain");
        let id = "1".repeat(REQUEST_ID_LEN);
        let plain = HttpResponse::from_response(&response_with_data("{}"), &id).unwrap();
        assert_eq!(plain.to_idempotency_record().len(), 2 + REQUEST_ID_LEN + 2);
        let warned =
            HttpResponse::from_response(&response_with_data("{}").with_warning("w"), &id).unwrap();
        let with_headers = kit::Response {
            headers: vec![("link", "<a>".to_owned())],
            ..response_with_data("1")
        };
        let with_headers = HttpResponse::from_response(&with_headers, &id).unwrap();
        for response in [nothing, short, raw, plain, warned, with_headers] {
            let again =
                HttpResponse::from_idempotency_record(&response.to_idempotency_record()).unwrap();
            assert_eq!(
                (again.status, again.body, again.headers),
                (response.status, response.body, response.headers)
            );
        }
        let long = HttpResponse::from_response(
            &response_with_data(&"1".repeat(MAX_RECORDED_RESPONSE_BYTES)),
            "",
        )
        .unwrap();
        assert!(matches!(
            HttpResponse::from_idempotency_record(&long.to_idempotency_record()),
            Err(ApiError::OutcomeUnknown)
        ));
    }
}
