//! Turns a plugin's reply into the response that Vault gives for it.
//!
//! A reply is outside data: nothing of it reaches a client's response without a check, and it can
//! grant only what the kind of request allows.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderName, HeaderValue};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Envelope, Failure, LoginAlias, LoginGrant, Operation, Response, Seconds, TokenSettings,
    ZeroizingVec, response::to_json_bytes,
};

use super::messages::{self, Auth, Reply, to_seconds};
use crate::{
    error::PluginError,
    records::{LOGIN_FIELD, StoredLogin, StoredSecret},
};

/// The name in [`Response::headers`] of a header whose value is `NAME:VALUE`, because its name is
/// known only at run time. The first one of a name replaces the server's default.
pub const NAMED_HEADER: &str = "";
/// Headers that frame a response or that nodes use among themselves, which no mount can allow.
const RESERVED_HEADER_PREFIXES: [&str; 8] = [
    "connection",
    "content-length",
    "content-security-policy",
    "keep-alive",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-strongroom-",
];
const MAX_HEADER_BYTES: usize = 16 << 10;

/// The numbers of the kinds of errors that decide the status.
const CODED_ERROR: u32 = 3;
const BAD_REQUEST: u32 = 4;
const UNSUPPORTED_OPERATION: u32 = 5;
const UNSUPPORTED_PATH: u32 = 6;
const INVALID_REQUEST: u32 = 7;
const PERMISSION_DENIED: u32 = 8;

/// The client's request that a reply belongs to.
pub struct ClientRequest<'a> {
    /// Its operation.
    pub operation: Operation,
    /// Its path in the mount.
    pub path: &'a str,
    /// Whether it asks for help.
    pub wants_help: bool,
    /// Whether its path needs no token.
    pub is_unauthenticated: bool,
    /// Whether the mount is an auth method.
    pub is_auth_method: bool,
    /// The mount's `allowed_response_headers`.
    pub allowed_headers: &'a [String],
}

/// A response, and what the plugin asks for besides.
#[derive(Default)]
pub struct ClientResponse {
    /// A failed request has a `refusal`, so that it can have any status, and headers.
    pub response: Response,
    /// The TTL in seconds with which the plugin wants the response wrapped.
    pub wrap_ttl: Option<u64>,
}

/// Parses a JSON object, or `null`.
pub(super) fn parse_object(json: &str) -> Result<Map<String, Value>, PluginError> {
    if json.is_empty() {
        return Ok(Map::new());
    }
    let parsed: Result<Option<_>, _> = serde_json::from_str(json);
    let parsed = parsed.map_err(|_| PluginError::Invalid("its data is not a JSON object"))?;
    Ok(parsed.unwrap_or_default())
}

fn or_null(json: &str) -> String {
    if json.is_empty() { "null" } else { json }.to_owned()
}

/// The message of an "error response": data that has `error`, and otherwise at most `data`.
fn error_message(data: &Map<String, Value>) -> Option<&str> {
    let has_details = data.get("data").is_some_and(|details| !details.is_null());
    let message = data.get("error")?.as_str()?;
    (data.len() == 1 + usize::from(has_details)).then_some(message)
}

fn failure(status: u16, message: String) -> Failure {
    match status {
        403 => Failure::DeniedBecause(message),
        404 => Failure::NoRoute(message),
        429 => Failure::RateLimited(message),
        400..500 => Failure::BadRequest(message),
        _ => Failure::Refused(message),
    }
}

impl messages::Error {
    /// The HTTP status. `otherwise` applies to an error that implies none.
    fn status(&self, otherwise: u16) -> u16 {
        match (self.kind, u16::try_from(self.status)) {
            (CODED_ERROR, Ok(status @ 400..600)) => status,
            (BAD_REQUEST | INVALID_REQUEST, _) => 400,
            (UNSUPPORTED_OPERATION, _) => 405,
            (UNSUPPORTED_PATH, _) => 404,
            (PERMISSION_DENIED, _) => 403,
            _ => otherwise,
        }
    }

    fn text(&self) -> &str {
        match self.kind {
            UNSUPPORTED_OPERATION => "unsupported operation",
            UNSUPPORTED_PATH => "unsupported path",
            INVALID_REQUEST => "invalid request",
            PERMISSION_DENIED => "permission denied",
            _ => &self.message,
        }
    }

    /// Whether the plugin does not serve the path or the operation.
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        matches!(self.kind, UNSUPPORTED_OPERATION | UNSUPPORTED_PATH)
    }

    /// The error of a failed existence check. `None` if the plugin does not serve the path, which
    /// it then reports for the request itself.
    #[must_use]
    pub fn to_existence_failure(&self) -> Option<Failure> {
        (self.kind != UNSUPPORTED_PATH).then(|| failure(self.status(500), self.text().to_owned()))
    }
}

impl Reply {
    /// The status and message, if the plugin has failed the request.
    fn error(&self, data: &Map<String, Value>, is_unauthenticated: bool) -> Option<(u16, String)> {
        match (&self.error, error_message(data)) {
            (None, None) => None,
            (Some(error), Some(message)) if error.kind != CODED_ERROR => {
                Some((error.status(400), message.to_owned()))
            }
            (_, Some(message)) => Some((400, message.to_owned())),
            (Some(error), None) => {
                let status = error.status(if self.response.is_some() { 400 } else { 500 });
                Some(match error.text() {
                    text if is_unauthenticated => (status, text.to_owned()),
                    text => (status, format!("1 error occurred:\n\t* {text}\n\n")),
                })
            }
        }
    }

    /// The response to a call that the server has made on its own, such as a revocation.
    pub fn into_result(self) -> Result<Option<messages::Response>, Failure> {
        let data = self.response.as_ref().map_or("", |it| &it.data);
        let data = parse_object(data).map_err(|error| Failure::Refused(error.to_string()))?;
        match self.error(&data, true) {
            Some((405, _)) => Err(Failure::UnsupportedOperation),
            Some((status, message)) => Err(failure(status, message)),
            None => Ok(self.response),
        }
    }

    /// The secret that the reply issues, which must be revoked unless it gets a lease.
    #[must_use]
    pub fn secret(&self, path: &str, issued_ms: u64) -> Option<StoredSecret> {
        self.response.as_ref()?.to_stored_secret(path, issued_ms)
    }

    /// The response for a client, without its lease.
    pub fn to_response(&self, request: &ClientRequest<'_>) -> Result<ClientResponse, PluginError> {
        let empty = messages::Response::default();
        let reply = self.response.as_ref().unwrap_or(&empty);
        let data = parse_object(&reply.data)?;
        let mut response = Response::default();
        for (name, values) in &reply.headers {
            let is_allowed = |allowed: &String| allowed.eq_ignore_ascii_case(name);
            let is_reserved = |prefix: &&str| name.to_ascii_lowercase().starts_with(prefix);
            if request.allowed_headers.iter().any(is_allowed)
                && !RESERVED_HEADER_PREFIXES.iter().any(is_reserved)
            {
                for value in &values.texts {
                    add_header(&mut response, name, value)?;
                }
            }
        }

        let mut wrap_ttl = None;
        if let Some((status, message)) = self.error(&data, request.is_unauthenticated) {
            response.status = Some(status);
            if let (Some(details), Some(_)) = (data.get("data"), error_message(&data)) {
                let body = json!({ "errors": [message], "data": details });
                response.data = Some(body.to_string().into_bytes().into());
                response.envelope = Envelope::None;
            }
            response.refusal = Some(Box::new(failure(status, message)));
        } else if is_not_found(request, self.response.as_ref(), &data) {
            response.refusal = Some(Box::new(Failure::NotFound));
        } else if self.response.is_some() {
            reply.fill(&mut response, &data, request)?;
            wrap_ttl = reply.wrap_info.as_ref().map(|it| to_seconds(it.ttl));
        }
        let wrap_ttl = wrap_ttl.filter(|ttl| *ttl > 0);
        Ok(ClientResponse { response, wrap_ttl })
    }
}

fn is_not_found(
    request: &ClientRequest<'_>,
    response: Option<&messages::Response>,
    data: &Map<String, Value>,
) -> bool {
    match (request.operation, response) {
        (Operation::Read | Operation::List, None) => true,
        (Operation::List, Some(response)) if !request.wants_help => match data.get("keys") {
            Some(Value::Array(keys)) => keys.is_empty(),
            _ => data.is_empty() && response.warnings.is_empty(),
        },
        _ => false,
    }
}

fn add_header(response: &mut Response, name: &str, value: &str) -> Result<(), PluginError> {
    let size: usize = response.headers.iter().map(|(_, line)| line.len()).sum();
    if HeaderName::try_from(name).is_err()
        || HeaderValue::try_from(value).is_err()
        || size + name.len() + value.len() > MAX_HEADER_BYTES
    {
        return Err(PluginError::Invalid("a header is not valid, or too long"));
    }
    let line = format!("{name}:{value}");
    response.headers.push((NAMED_HEADER, line));
    Ok(())
}

impl messages::Response {
    /// What is stored for the secret in this response, if it has one.
    #[must_use]
    pub fn to_stored_secret(&self, path: &str, issued_ms: u64) -> Option<StoredSecret> {
        let secret = self.secret.as_ref()?;
        let lease = secret.lease.clone().unwrap_or_default();
        Some(StoredSecret {
            path: path.to_owned(),
            data: or_null(&self.data),
            internal_data: or_null(&secret.internal_data),
            ttl: to_seconds(lease.ttl),
            max_ttl: to_seconds(lease.max_ttl),
            renewable: lease.renewable,
            issued_ms,
        })
    }

    /// Fills in the response to a successful request.
    fn fill(
        &self,
        response: &mut Response,
        data: &Map<String, Value>,
        request: &ClientRequest<'_>,
    ) -> Result<(), PluginError> {
        let may_log_in = request.is_auth_method && request.is_unauthenticated;
        if self.auth.is_some() && (!may_log_in || request.wants_help) {
            return Err(PluginError::Invalid("only a login can issue a token"));
        }
        if self.secret.is_some() && (request.is_unauthenticated || request.wants_help) {
            return Err(PluginError::Invalid("a lease needs a request with a token"));
        }
        if !self.redirect.is_empty() {
            response.status = Some(307);
            return add_header(response, "location", &self.redirect);
        }
        if data.contains_key("http_status_code") {
            return fill_raw(response, data);
        }

        response.warnings.clone_from(&self.warnings);
        response.data = Some(or_null(&self.data).into_bytes().into());
        if request.wants_help {
            response.envelope = Envelope::None;
        }
        if let Some(auth) = &self.auth {
            response.grant = Some(Box::new(auth.to_grant(request.path)?));
        }
        Ok(())
    }
}

/// Fills in a response whose status, content type and body the plugin has chosen.
fn fill_raw(response: &mut Response, data: &Map<String, Value>) -> Result<(), PluginError> {
    let text = |name: &str| data.get(name).and_then(Value::as_str);
    let status = data.get("http_status_code").and_then(Value::as_u64);
    let status = status.and_then(|status| u16::try_from(status).ok());
    let status = status.filter(|status| (200..600).contains(status));
    response.status = Some(status.ok_or(PluginError::Invalid("its HTTP status is not valid"))?);

    let content_type = text("http_content_type");
    if content_type.is_none() && response.status != Some(204) {
        return Err(PluginError::Invalid("a raw response needs a content type"));
    }
    for (name, value) in [
        ("content-type", content_type),
        ("cache-control", text("http_raw_cache_control")),
        ("pragma", text("http_raw_pragma")),
        ("www-authenticate", text("http_www_authenticate")),
        // A plugin's page must not act with the origin of the console.
        (
            "content-security-policy",
            Some("sandbox allow-forms allow-scripts"),
        ),
    ] {
        if let Some(value) = value {
            add_header(response, name, value)?;
        }
    }

    // JSON has turned bytes into base64, and left a string as it was.
    let body = text("http_raw_body").filter(|_| response.status != Some(204));
    let body = body.unwrap_or_default();
    let bytes = BASE64_STANDARD.decode(body);
    response.data = Some(bytes.unwrap_or_else(|_| body.into()).into());
    response.envelope = Envelope::Raw("application/json");
    Ok(())
}

impl Auth {
    /// The settings of the token. Only `policies` counts: the other lists are the server's to fill.
    pub fn token_settings(&self) -> Result<TokenSettings, PluginError> {
        let lease = self.lease.clone().unwrap_or_default();
        let num_uses = u64::try_from(self.num_uses);
        let token_type = match self.token_type {
            0 => "default",
            1 => "service",
            2 => "batch",
            3 => "default-service",
            4 => "default-batch",
            _ => return Err(PluginError::Invalid("its token type is unknown")),
        };
        Ok(TokenSettings {
            policies: self.policies.clone(),
            ttl: Seconds(to_seconds(lease.ttl)),
            max_ttl: Seconds(to_seconds(lease.max_ttl)),
            explicit_max_ttl: Seconds(to_seconds(self.explicit_max_ttl)),
            period: Seconds(to_seconds(self.period)),
            num_uses: num_uses.map_err(|_| PluginError::Invalid("num_uses is negative"))?,
            no_default_policy: self.no_default_policy,
            r#type: token_type.to_owned(),
            bound_cidrs: self.bound_cidrs.clone(),
            ..TokenSettings::default()
        })
    }

    /// What is stored for the renewal of the token.
    #[must_use]
    pub fn to_stored_login(&self, path: &str) -> StoredLogin {
        let groups = self.group_aliases.iter().map(|alias| alias.name.clone());
        StoredLogin {
            path: path.to_owned(),
            internal_data: or_null(&self.internal_data),
            display_name: self.display_name.clone(),
            alias: self.alias.as_ref().map(|alias| LoginAlias {
                name: alias.name.clone(),
                metadata: alias.metadata.clone(),
            }),
            group_aliases: groups.filter(|name| !name.is_empty()).collect(),
            renewable: self.lease.as_ref().is_some_and(|lease| lease.renewable),
        }
    }

    fn to_grant(&self, path: &str) -> Result<LoginGrant, PluginError> {
        let login = self.to_stored_login(path);
        if login.alias.as_ref().is_some_and(|it| it.name.is_empty()) {
            return Err(PluginError::Invalid("its alias has no name"));
        }
        let json: ZeroizingVec = to_json_bytes(&login).unwrap_or_default();
        let json = String::from_utf8_lossy(&json).into_owned();
        Ok(LoginGrant {
            display_name: login.display_name,
            alias: login.alias,
            group_aliases: login.group_aliases,
            metadata: self.metadata.clone(),
            token: self.token_settings()?,
            internal: [(LOGIN_FIELD.to_owned(), json)].into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOGIN: ClientRequest<'static> = ClientRequest {
        operation: Operation::Write,
        path: "login",
        wants_help: false,
        is_unauthenticated: true,
        is_auth_method: true,
        allowed_headers: &[],
    };

    fn reply(change: impl FnOnce(&mut messages::Response)) -> Reply {
        let mut reply = Reply::default();
        change(reply.response.insert(messages::Response::default()));
        reply
    }

    #[test]
    fn only_the_login_of_an_auth_method_issues_a_token() {
        let reply = reply(|response| response.auth = Some(Auth::default()));
        assert!(reply.to_response(&LOGIN).unwrap().response.grant.is_some());
        let changes: [fn(&mut ClientRequest<'_>); 3] = [
            |request| request.is_auth_method = false,
            |request| request.is_unauthenticated = false,
            |request| request.wants_help = true,
        ];
        for change in changes {
            let mut request = LOGIN;
            change(&mut request);
            assert!(reply.to_response(&request).is_err());
        }
    }

    #[test]
    fn data_cannot_break_out_of_the_envelope() {
        for data in [r#"{},"auth":{}"#, "[]", "1", "{"] {
            let reply = reply(|response| response.data = data.to_owned());
            assert!(reply.to_response(&LOGIN).is_err(), "{data}");
        }
    }

    #[test]
    fn only_allowed_and_valid_headers_pass() {
        let allowed = ["X-Ok", "Content-Length", "X-Strongroom-Not-Leader"].map(str::to_owned);
        let request = ClientRequest {
            allowed_headers: &allowed,
            ..LOGIN
        };
        let with_value = |value: &str| {
            let names = allowed.iter().map(String::as_str).chain(["X-Other"]);
            let mut values = messages::TextList::default();
            values.texts.push(value.to_owned());
            let headers = names.map(|name| (name.to_owned(), values.clone()));
            reply(|response| response.headers = headers.collect()).to_response(&request)
        };
        let headers = with_value("1").unwrap().response.headers;
        assert_eq!(headers, [(NAMED_HEADER, "X-Ok:1".to_owned())]);
        assert!(with_value("1\r\nX-Other: 2").is_err());
    }
}
