//! Checks a client's signed request, and has STS say whose it is.
//!
//! Invariants
//! - What is sent is a POST of `GetCallerIdentity` and nothing else, to the configured endpoint or one of STS, with known headers, each once.
//! - The server's id counts only if it is among the signed headers, in an `Authorization` that can be read in one way only.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use strongroom_cloud::aws::{
    partition::is_sts,
    sigv4::{FORM, is_transient},
    xml,
};
use strongroom_kit::{
    Failure, Fields, Text, encoding,
    remote::{Call, Trust},
};
use url::Url;

use super::{Client, login_request::Login};
use crate::check::require;

const GLOBAL: &str = "sts.amazonaws.com";
const SERVER_ID: &str = "x-vault-aws-iam-server-id";
const BODIES: [&[u8]; 2] = [
    b"Action=GetCallerIdentity&Version=2011-06-15",
    b"Version=2011-06-15&Action=GetCallerIdentity",
];
/// Headers that are sent on. `Host`, `Content-Length` and `Accept` are made here.
const SENT_ON: &[&str] = &[
    "amz-sdk-invocation-id",
    "amz-sdk-request",
    "amz-sdk-retry",
    "authorization",
    "content-type",
    "user-agent",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-security-token",
    "x-amz-user-agent",
    SERVER_ID,
];

/// The ARN and the user id of who has signed the request.
pub(super) async fn caller(client: &Client, login: &Login) -> Result<(String, String), Failure> {
    require(
        login.iam_http_request_method == "POST",
        "iam_http_request_method must be POST",
    )?;
    let body = decoded(&login.iam_request_body).filter(|body| BODIES.contains(&body.as_slice()));
    let body = body.ok_or_else(|| {
        Failure::bad("iam_request_body must contain only a GetCallerIdentity request")
    })?;
    let host = host(&login.iam_request_url)
        .ok_or_else(|| Failure::bad("iam_request_url must be a URL without path and query"))?;
    let unreadable = || Failure::bad("iam_request_headers must have one value for each header");
    let given = object(&login.iam_request_headers).ok_or_else(unreadable)?;
    let headers = checked(client, by_name(&given).ok_or_else(unreadable)?)?;
    let (url, trust) = (endpoint(client, &host)?, Trust::default());
    let mut call = Call::post(&url, &trust, FORM, body);
    for (name, value) in &headers {
        call = call.with(name, value);
    }
    let call = call
        .with("host", &host)
        .with("accept", "text/xml")
        .at_most(xml::MAX_ANSWER)
        .retrying(client.retry());
    let answer = call.send().await.map_err(|error| {
        tracing::warn!(%error, "STS is unreachable");
        Failure::Away("STS is unreachable".to_owned())
    })?;
    if answer.status != 200 {
        let code = xml::error_code(&answer);
        let why = format!("received error code {} from STS: {code}", answer.status);
        if !is_transient(&answer) {
            return Err(Failure::BadRequest(why));
        }
        tracing::warn!(status = answer.status, code, "STS is unavailable");
        return Err(Failure::Away(why));
    }
    let field = |name| {
        xml::text(
            &answer.body,
            &["GetCallerIdentityResponse", "GetCallerIdentityResult", name],
        )
    };
    field("Arn")
        .zip(field("UserId"))
        .ok_or_else(|| Failure::Refused("error parsing STS response".to_owned()))
}

fn decoded(text: &str) -> Option<Text> {
    encoding::base64(text).ok()
}

fn host(url: &str) -> Option<String> {
    let url = Url::parse(str::from_utf8(&decoded(url)?).ok()?).ok()?;
    (url.path() == "/" && url.query().is_none()).then(|| url.authority().to_owned())
}

fn object(headers: &Value) -> Option<Fields> {
    let object: Map<_, _> = match headers.as_str() {
        Some(text) => serde_json::from_slice(&decoded(text)?).ok()?,
        None => headers.as_object()?.clone(),
    };
    Some(object.into())
}

/// By names in small letters; `None` unless each has one value.
fn by_name(given: &Fields) -> Option<BTreeMap<String, &str>> {
    let mut headers = BTreeMap::new();
    for (name, value) in given.iter() {
        // Some clients give it as a number.
        if name.eq_ignore_ascii_case("content-length") {
            continue;
        }
        let value = match value.as_array().map(Vec::as_slice) {
            Some([only]) => only.as_str()?,
            _ => value.as_str()?,
        };
        if value.contains(char::is_control)
            || headers.insert(name.to_ascii_lowercase(), value).is_some()
        {
            return None;
        }
    }
    Some(headers)
}

/// The headers to send on.
fn checked<'a>(
    client: &Client,
    mut headers: BTreeMap<String, &'a str>,
) -> Result<BTreeMap<String, &'a str>, Failure> {
    let allowed = &client.allowed_sts_header_values;
    headers.retain(|name, _| {
        SENT_ON.contains(&name.as_str()) || allowed.iter().any(|one| one.eq_ignore_ascii_case(name))
    });
    let signed = headers
        .get("authorization")
        .copied()
        .and_then(signed_headers);
    let signed = signed.ok_or_else(|| Failure::bad("missing or malformed Authorization header"))?;
    let is_sent =
        |name: &&str| headers.contains_key(*name) || matches!(*name, "host" | "content-length");
    require(
        signed.iter().all(is_sent),
        "a signed header is missing, or not in allowed_sts_header_values",
    )?;
    require(
        headers
            .get("content-type")
            .is_none_or(|kind| kind.starts_with(FORM)),
        "the Content-Type of the signed request must be application/x-www-form-urlencoded",
    )?;
    let id = client.iam_server_id_header_value.as_str();
    let is_for_us = headers.get(SERVER_ID) == Some(&id) && signed.contains(&SERVER_ID);
    require(
        id.is_empty() || is_for_us,
        "error validating X-Vault-AWS-IAM-Server-ID header: missing, wrong or not signed",
    )?;
    Ok(headers)
}

fn signed_headers(authorization: &str) -> Option<Vec<&str>> {
    let parts = authorization
        .split([' ', ',', '='])
        .filter(|part| !part.is_empty());
    match *parts.collect::<Vec<_>>() {
        [
            "AWS4-HMAC-SHA256",
            "Credential",
            _,
            "SignedHeaders",
            names,
            "Signature",
            _,
        ] => Some(names.split(';').collect()),
        _ => None,
    }
}

/// Where a request goes that was signed for `host`. That is sent as `Host`, by which a proxy might route: so it is checked in any case.
fn endpoint(client: &Client, host: &str) -> Result<String, Failure> {
    let configured = &client.sts_endpoint;
    if Url::parse(configured).is_ok_and(|url| url.authority() == host) {
        return Ok(configured.clone());
    }
    require(is_sts(host), "iam_request_url is not an STS endpoint")?;
    Ok(match configured.as_str() {
        _ if client.use_sts_region_from_client => format!("https://{host}"),
        "" => format!("https://{GLOBAL}"),
        _ => configured.clone(),
    })
}
