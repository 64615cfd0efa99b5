//! Answers: Vault's envelope, its variants and its headers.

use std::{
    array,
    convert::Infallible,
    mem,
    pin::Pin,
    sync::LazyLock,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::Full;
use serde::Serialize;
use serde_json::{Map, Value};
use strongroom_kit::{self as kit, Envelope, Failure as ApiError, Secret, Text, answer::text};
use zeroize::Zeroizing;

use crate::ports::{BoxError, Stream};

/// Longest body that is remembered with a command, bytes; a longer one leaves only that there was one.
const MAX_REMEMBERED: usize = 24_000;
/// Stands for a longer one.
const TOO_LONG: u8 = 0xff;
/// Set in the first byte of what is remembered, which is a status, if headers follow.
const HAS_HEADERS: u8 = 0x80;
/// Set there too if the body is [`PLAIN`]: only what stands between those parts is kept.
const IS_PLAIN: u8 = 0x40;
/// The envelope of an answer that has nothing but data: before its request id, between that and the data, behind them.
const PLAIN: [&[u8]; 3] = [
    br#"{"request_id":""#,
    br#"","lease_id":"","renewable":false,"lease_duration":0,"data":"#,
    b",\"wrap_info\":null,\"warnings\":null,\"auth\":null}\n",
];
/// From so many bytes on, copying data costs more than sending a body in parts.
const LONG: usize = 8 << 10;
const ID_LEN: usize = uuid::fmt::Hyphenated::LENGTH;

/// A serialisable struct as the object it is in JSON.
pub(crate) fn object(value: &impl Serialize) -> Result<Map<String, Value>, ApiError> {
    match serde_json::to_value(value) {
        Ok(Value::Object(map)) => Ok(map),
        Ok(_) | Err(_) => Err(ApiError::Internal(
            "the response is not a JSON object".to_owned(),
        )),
    }
}

/// Names that the envelope itself uses: what `data` repeats beside it may not stand in their place.
const OWN_FIELDS: [&str; 8] = [
    "request_id",
    "lease_id",
    "renewable",
    "lease_duration",
    "data",
    "wrap_info",
    "warnings",
    "auth",
];

/// `wrap_info`: the token that an answer is wrapped in.
#[derive(Serialize)]
pub(crate) struct Wrapped {
    pub(crate) token: Secret,
    pub(crate) accessor: String,
    /// Seconds.
    pub(crate) ttl: u64,
    pub(crate) creation_time: String,
    pub(crate) creation_path: String,
    /// Of the token or AppRole secret ID in the wrapped response.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) wrapped_accessor: String,
}

/// A finished answer: status, headers, whole body.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// Goes out instead of `body`, as it comes.
    pub(crate) stream: Option<Stream>,
}

impl Answer {
    /// No body.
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

    /// A snapshot.
    pub(crate) fn archive(stream: Stream) -> Self {
        let mut answer = Self::empty(StatusCode::OK);
        answer.header(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/gzip"),
        );
        answer.header(
            header::CONTENT_DISPOSITION,
            HeaderValue::from_static("attachment"),
        );
        answer.stream = Some(stream);
        answer
    }

    /// Lines of text that are sent as they come.
    pub(crate) fn text_stream(stream: Stream) -> Self {
        let mut answer = Self::empty(StatusCode::OK);
        answer.header(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        );
        answer.stream = Some(stream);
        answer
    }

    /// `value` and a newline.
    pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Self {
        let mut answer = Self::empty(status);
        match serde_json::to_vec(value) {
            Ok(mut body) => {
                body.push(b'\n');
                answer.body = body.into();
            }
            Err(error) => {
                tracing::error!(%error, "failed to encode a response");
                answer.status = StatusCode::INTERNAL_SERVER_ERROR;
            }
        }
        answer
    }

    /// What a client gets.
    pub(crate) fn of(answer: &kit::Answer, request_id: &str) -> Result<Self, ApiError> {
        let says_nothing = answer.data.is_none()
            && answer.auth.is_none()
            && answer.warnings.is_empty()
            && answer.lease_id.is_empty();
        if says_nothing {
            return Self::head(answer, StatusCode::NO_CONTENT);
        }
        let mut finished = Self::head(answer, StatusCode::OK)?;
        finished.body = match (answer.envelope, &answer.data) {
            (Envelope::None, Some(data)) => wiped([data.as_slice(), b"\n"].concat()),
            (Envelope::Raw(kind), Some(data)) => {
                finished.header(header::CONTENT_TYPE, HeaderValue::from_static(kind));
                wiped(data.to_vec())
            }
            _ => wiped(enveloped(answer, request_id, None)?.0),
        };
        Ok(finished)
    }

    /// As [`Answer::of`], for an answer that is only sent, not remembered or wrapped: long data are taken out of it instead of copied.
    pub(crate) fn taking(answer: &mut kit::Answer, request_id: &str) -> Result<Self, ApiError> {
        let is_long = |data: &&mut Text| data.len() >= LONG && answer.envelope == Envelope::Usual;
        let Some(data) = answer.data.as_mut().filter(is_long).map(mem::take) else {
            return Self::of(answer, request_id);
        };
        let mut finished = Self::head(answer, StatusCode::OK)?;
        let (envelope, hole) = enveloped(answer, request_id, None)?;
        let mut before = Bytes::from(envelope);
        let behind = before.split_off(hole);
        let parts = [before, Bytes::from_owner(Sent(data)), behind];
        finished.stream = Some(Stream::new(Parts(parts.into_iter())));
        Ok(finished)
    }

    /// Status and headers; `usual` if the answer names no status.
    fn head(answer: &kit::Answer, usual: StatusCode) -> Result<Self, ApiError> {
        let status = answer.status.map_or(Ok(usual), StatusCode::from_u16);
        let status =
            status.map_err(|_| ApiError::Internal("invalid response status code".to_owned()))?;
        let mut head = Self::empty(status);
        for (name, value) in &answer.headers {
            let value = HeaderValue::from_str(value);
            let value = value
                .map_err(|_| ApiError::Internal("invalid response header value".to_owned()))?;
            head.headers.append(*name, value);
        }
        Ok(head)
    }

    /// What a client gets whose answer is wrapped.
    pub(crate) fn wrapped(wrapped: &Wrapped) -> Result<Self, ApiError> {
        let mut finished = Self::empty(StatusCode::OK);
        finished.body = wiped(enveloped(&kit::Answer::default(), "", Some(wrapped))?.0);
        Ok(finished)
    }

    /// What is kept of the answer, for a repetition of the request: status, headers that not every answer has, body.
    pub(crate) fn to_remember(&self) -> Zeroizing<Vec<u8>> {
        static USUAL: LazyLock<HeaderMap> = LazyLock::new(|| Answer::empty(StatusCode::OK).headers);
        let own = self.headers.iter();
        let own = own.filter(|(name, value)| USUAL.get(*name) != Some(*value));
        let mut kept = Zeroizing::new(Vec::with_capacity(self.body.len() + 2));
        kept.extend_from_slice(&self.status.as_u16().to_be_bytes());
        for (name, value) in own {
            for part in [name.as_str().as_bytes(), b":", value.as_bytes(), b"\n"] {
                kept.extend_from_slice(part);
            }
        }
        if kept.len() > 2 {
            // An empty line ends them, and this bit says that there are some.
            kept.push(b'\n');
            if let Some(first) = kept.first_mut() {
                *first |= HAS_HEADERS;
            }
        }
        if kept.len() + self.body.len() > MAX_REMEMBERED {
            return Zeroizing::new(vec![TOO_LONG]);
        }
        match (plain(&self.body), kept.first_mut()) {
            (Some(parts), Some(first)) => {
                *first |= IS_PLAIN;
                parts.iter().for_each(|part| kept.extend_from_slice(part));
            }
            _ => kept.extend_from_slice(&self.body),
        }
        kept
    }

    /// The answer that [`Answer::to_remember`] was made of.
    pub(crate) fn remembered(kept: &[u8]) -> Result<Self, ApiError> {
        // Carried out, and nobody knows any more what was answered.
        let ([high, low], mut body) = kept
            .split_first_chunk::<2>()
            .ok_or(ApiError::OutcomeUnknown)?;
        let status = [high & !(HAS_HEADERS | IS_PLAIN), *low];
        let status = StatusCode::from_u16(u16::from_be_bytes(status));
        let mut answer = Self::empty(status.map_err(|_| ApiError::OutcomeUnknown)?);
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
                answer.headers.insert(name, value);
            } else {
                answer.headers.append(name, value);
            }
        }
        answer.body = if high & IS_PLAIN == 0 {
            Bytes::copy_from_slice(body)
        } else {
            let parts = body.split_at_checked(ID_LEN);
            let (id, data) = parts.ok_or(ApiError::OutcomeUnknown)?;
            let [before, between, behind] = PLAIN;
            [before, id, between, data, behind].concat().into()
        };
        Ok(answer)
    }

    pub(crate) fn header(&mut self, name: HeaderName, value: HeaderValue) {
        self.headers.insert(name, value);
    }

    pub(crate) fn into_http(self) -> http::Response<Payload> {
        let body = match self.stream {
            None => Payload::Whole(Full::new(self.body)),
            Some(stream) => Payload::Stream(stream),
        };
        let mut response = http::Response::new(body);
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response
    }
}

/// Request id and data of a body that is [`PLAIN`].
fn plain(body: &[u8]) -> Option<[&[u8]; 2]> {
    let [before, between, behind] = PLAIN;
    let (id, rest) = body.strip_prefix(before)?.split_at_checked(ID_LEN)?;
    Some([id, rest.strip_prefix(between)?.strip_suffix(behind)?])
}

/// Vault's envelope around an answer, written by hand: reading a secret neither parses nor writes it. And where in it the data end.
fn enveloped(
    answer: &kit::Answer,
    request_id: &str,
    wrapped: Option<&Wrapped>,
) -> Result<(Vec<u8>, usize), ApiError> {
    let null: &[u8] = b"null";
    let data = answer.data.as_ref().map_or(null, |data| data.as_slice());
    let auth = answer.auth.as_ref().map_or(null, |auth| auth.as_slice());
    let wrapped = wrapped.map(text).transpose()?;
    let wrapped = wrapped.as_ref().map_or(null, |wrapped| wrapped.as_slice());
    let warnings = Some(&answer.warnings).filter(|warnings| !warnings.is_empty());
    let warnings = warnings.map(text).transpose()?;
    let warnings = warnings
        .as_ref()
        .map_or(null, |warnings| warnings.as_slice());
    let mut body = Vec::with_capacity(
        data.len() + auth.len() + warnings.len() + wrapped.len() + answer.lease_id.len() + 192,
    );
    body.push(b'{');
    if answer.envelope == Envelope::AlsoAtTop {
        let fields: Map<String, Value> = serde_json::from_slice(data)
            .map_err(|_| ApiError::Internal("the response is not a JSON object".to_owned()))?;
        for (name, value) in fields
            .iter()
            .filter(|(name, _)| !OWN_FIELDS.contains(&name.as_str()))
        {
            body.extend_from_slice(&text(name)?);
            body.push(b':');
            body.extend_from_slice(&text(value)?);
            body.push(b',');
        }
    }
    let lease = answer.lease_duration.to_string();
    let quoted;
    let lease_id: &[u8] = if answer.lease_id.is_empty() {
        b"\"\""
    } else {
        quoted = text(&answer.lease_id)?;
        &quoted
    };
    let renewable = if answer.renewable { "true" } else { "false" };
    for part in [
        br#""request_id":""#.as_slice(),
        request_id.as_bytes(),
        br#"","lease_id":"#,
        lease_id,
        br#","renewable":"#,
        renewable.as_bytes(),
        br#","lease_duration":"#,
        lease.as_bytes(),
        br#","data":"#,
        data,
    ] {
        body.extend_from_slice(part);
    }
    let end = body.len();
    for part in [
        br#","wrap_info":"#.as_slice(),
        wrapped,
        br#","warnings":"#,
        warnings,
        br#","auth":"#,
        auth,
        b"}\n",
    ] {
        body.extend_from_slice(part);
    }
    Ok((body, end))
}

/// A body that is wiped when it has been sent.
fn wiped(body: Vec<u8>) -> Bytes {
    Bytes::from_owner(Sent(Zeroizing::new(body)))
}

/// Data on their way to a client; wiped when they are sent.
struct Sent(Text);

impl AsRef<[u8]> for Sent {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        // `zeroize` wipes what a vector holds byte by byte, and its spare capacity as a block.
        self.0.clear();
    }
}

/// A body in three parts, whose length is known.
struct Parts(array::IntoIter<Bytes, 3>);

impl Body for Parts {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.next().map(Frame::data).map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_slice().is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_slice().iter().map(|part| part.len() as u64).sum())
    }
}

/// An answer's body.
#[derive(Debug)]
pub enum Payload {
    /// What most answers are.
    Whole(Full<Bytes>),
    /// As long as it gets.
    Stream(Stream),
}

impl Body for Payload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match self.get_mut() {
            Self::Whole(whole) => Pin::new(whole)
                .poll_frame(context)
                .map_err(|never| match never {}),
            Self::Stream(stream) => Pin::new(stream).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(whole) => whole.is_end_stream(),
            Self::Stream(stream) => stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(whole) => whole.size_hint(),
            Self::Stream(stream) => stream.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use serde_json::json;

    use super::*;

    fn body(answer: kit::Answer) -> String {
        let answer = Answer::of(&answer, "id").unwrap();
        String::from_utf8(answer.body.to_vec()).unwrap()
    }

    #[tokio::test]
    async fn long_data_go_out_the_same_without_a_copy() {
        for (length, envelope, is_taken) in [
            (10, Envelope::Usual, false),
            (LONG, Envelope::Usual, true),
            (LONG, Envelope::AlsoAtTop, false),
            (LONG, Envelope::None, false),
        ] {
            let mut answer = kit::Answer {
                envelope,
                status: Some(202),
                headers: vec![("link", "x".to_owned())],
                ..of(&json!({ "a": "x".repeat(length) }).to_string()).warn("w")
            };
            let want = Answer::of(&answer, "id").unwrap();
            let (head, body) = Answer::taking(&mut answer, "id")
                .unwrap()
                .into_http()
                .into_parts();
            assert_eq!(answer.data.unwrap().is_empty(), is_taken);
            assert_eq!((head.status, head.headers), (want.status, want.headers));
            assert_eq!(body.size_hint().exact(), Some(want.body.len() as u64));
            assert_eq!(body.collect().await.unwrap().to_bytes(), want.body);
        }
    }

    fn of(data: &str) -> kit::Answer {
        kit::Answer {
            data: Some(Zeroizing::new(data.as_bytes().to_vec())),
            ..kit::Answer::default()
        }
    }

    #[test]
    fn the_envelope_has_vaults_fields_in_vaults_order() {
        assert_eq!(
            body(of(r#"{"n":1.10}"#)),
            concat!(
                r#"{"request_id":"id","lease_id":"","renewable":false,"lease_duration":0,"#,
                r#""data":{"n":1.10},"wrap_info":null,"warnings":null,"auth":null}"#,
                "\n"
            )
        );
    }

    #[test]
    fn data_beside_the_envelope_does_not_replace_its_fields() {
        let answer = kit::Answer {
            envelope: Envelope::AlsoAtTop,
            ..of(&json!({ "auth": 1, "kv/": 2 }).to_string())
        };
        assert_eq!(
            body(answer),
            concat!(
                r#"{"kv/":2,"request_id":"id","lease_id":"","renewable":false,"lease_duration":0,"#,
                r#""data":{"auth":1,"kv/":2},"wrap_info":null,"warnings":null,"auth":null}"#,
                "\n"
            )
        );
    }

    #[test]
    fn warnings_are_a_list_or_null() {
        let answer = kit::Answer::default().warn("w");
        assert!(body(answer).contains(r#""data":null,"wrap_info":null,"warnings":["w"]"#));
    }

    #[test]
    fn an_answer_is_remembered_as_it_was() {
        let nothing = Answer::of(&kit::Answer::default(), "").unwrap();
        let short = Answer::of(&of(r#"{"a":1}"#), "id").unwrap();
        let raw = kit::Answer {
            status: Some(201),
            headers: vec![
                ("link", "<a>".to_owned()),
                ("link", "<b>: c".to_owned()),
                ("replay-nonce", String::new()),
            ],
            ..kit::Reply::answer(kit::Raw("text/plain", b"\n:\n".to_vec())).unwrap()
        };
        let raw = Answer::of(&raw, "id").unwrap();
        assert_eq!(raw.headers.get_all("link").iter().count(), 2);
        assert_eq!(raw.headers[header::CONTENT_TYPE], "text/plain");
        let id = "1".repeat(ID_LEN);
        let plain = Answer::of(&of("{}"), &id).unwrap();
        assert_eq!(plain.to_remember().len(), 2 + ID_LEN + 2);
        let warned = Answer::of(&of("{}").warn("w"), &id).unwrap();
        let with_headers = kit::Answer {
            headers: vec![("link", "<a>".to_owned())],
            ..of("1")
        };
        let with_headers = Answer::of(&with_headers, &id).unwrap();
        for answer in [nothing, short, raw, plain, warned, with_headers] {
            let again = Answer::remembered(&answer.to_remember()).unwrap();
            assert_eq!(
                (again.status, again.body, again.headers),
                (answer.status, answer.body, answer.headers)
            );
        }
        let long = Answer::of(&of(&"1".repeat(MAX_REMEMBERED)), "").unwrap();
        assert!(matches!(
            Answer::remembered(&long.to_remember()),
            Err(ApiError::OutcomeUnknown)
        ));
    }
}
