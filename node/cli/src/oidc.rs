//! `login -method=oidc`. Either the identity provider redirects the browser to a local listener, or
//! the user logs in on another device while the command polls the server.

use std::{
    io::{self, BufRead as _, BufReader, Read, Write as _},
    net::{TcpListener, TcpStream},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use http::Method;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};
use strongroom_base::limited_input::limit_input;
use uuid::Uuid;

use super::{
    CliError, CommandContext,
    api::{CliClient, KnownServerError},
};

/// How long the user has to complete the login in the browser.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Size limit of a request to the callback listener.
const MAX_REQUEST_BYTES: u64 = 64 << 10;

const SUCCESS_MESSAGE: &str = "Signed in. You can close this page and return to the command line.";

/// Logs in at the auth method `mount`, such as `auth/oidc`, and returns the login response.
pub(super) fn log_in(
    cx: &mut CommandContext<'_>,
    api: &mut CliClient,
    mount: &str,
    fields: &Map<String, Value>,
) -> Result<Value, CliError> {
    let field = |name: &str, fallback: &str| match fields.get(name) {
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
        None => fallback.to_owned(),
    };

    let port = field("port", "8250");
    let host = field("callbackhost", "localhost");
    let redirect_uri = format!(
        "{}://{host}:{}/oidc/callback",
        field("callbackmethod", "http"),
        field("callbackport", &port)
    );
    let nonce = Uuid::new_v4().to_string();
    let auth_url_request =
        json!({"role": field("role", ""), "redirect_uri": redirect_uri, "client_nonce": nonce});
    api.clear_token();
    let response = api.call(
        Method::PUT,
        &format!("{mount}/oidc/auth_url"),
        Some(&auth_url_request),
    );
    let response = response.map_err(|error| error.with_context("Error authenticating"))?;

    let data = response
        .and_then(|response| response.get("data").cloned())
        .unwrap_or_default();
    let response_field = |name: &str| data.get(name).and_then(Value::as_str).unwrap_or_default();
    let url = response_field("auth_url");
    if url.is_empty() {
        return Err(auth_error(&format!(
            "the role does not allow the redirect_uri {redirect_uri:?}"
        )));
    }

    // A `state` in the response means that the login completes without the local listener.
    if !response_field("state").is_empty() {
        cx.print_stderr(&format!(
            "Complete the login at your identity provider, on any device:\n\n    {url}\n"
        ));
        if !response_field("user_code").is_empty() {
            cx.print_stderr(&format!(
                "When prompted, enter code {}\n",
                response_field("user_code")
            ));
        }
        let interval = response_field("poll_interval").parse().unwrap_or(5);
        let poll_request = json!({"state": response_field("state"), "client_nonce": nonce});
        return poll_until_authorized(api, mount, &poll_request, interval);
    }

    let listener = TcpListener::bind(format!("{}:{port}", field("listenaddress", "localhost")));
    let listener = listener.map_err(|error| {
        auth_error(&format!(
            "listening on port {port}: {error}. To use another port, add port=NUMBER, and allow \
             that redirect URI in the role and at the provider"
        ))
    })?;
    cx.print_stderr(&format!(
        "Complete the login via your identity provider. \
         Open the following link in your browser:\n\n    {url}\n"
    ));
    if !matches!(field("skip_browser", "false").as_str(), "true" | "1") {
        open_browser(url);
    }
    cx.print_stderr("Waiting for OIDC authentication to complete...");
    wait_for_callback(
        cx,
        api,
        mount,
        &listener,
        &query_parameter(url, "state"),
        nonce,
    )
}

fn auth_error(reason: &str) -> CliError {
    CliError::Remote(format!("Error authenticating: {reason}"))
}

/// Waits for the browser's callback for the login with `state`, forwards it to the server, and
/// returns the login response.
fn wait_for_callback(
    cx: &mut CommandContext<'_>,
    api: &mut CliClient,
    mount: &str,
    listener: &TcpListener,
    state: &str,
    nonce: String,
) -> Result<Value, CliError> {
    let deadline = Instant::now() + LOGIN_TIMEOUT;
    while let Some(stream) = accept_before(listener, deadline) {
        let request = match read_request(&stream) {
            // Any web page can send such a request, so it must not end the login.
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                let message = format!("A callback was rejected: {error}.");
                cx.print_stderr(&message);
                respond_to_browser(stream, 413, &message);
                continue;
            }
            request => request.ok().flatten(),
        };
        let callback = request.and_then(|request| parse_callback(request, state));
        let Some((method, mut query)) = callback else {
            respond_to_browser(
                stream,
                404,
                "This callback does not belong to the login in progress.",
            );
            continue;
        };

        query.push(("client_nonce".to_owned(), nonce));
        let path = format!("{mount}/oidc/callback");
        let posted = if method == Method::POST {
            let form: Value = query.iter().cloned().collect();
            // An ID token must never appear in a URL.
            query.retain(|(name, _)| name != "id_token");
            api.call(Method::PUT, &path, Some(&form)).map(drop)
        } else {
            Ok(())
        };

        let response = posted.and_then(|()| api.call_with_query(Method::GET, &path, &query));
        return match response {
            Ok(response) => {
                respond_to_browser(stream, 200, SUCCESS_MESSAGE);
                Ok(response.unwrap_or_default())
            }
            Err(error) => {
                respond_to_browser(
                    stream,
                    400,
                    "The login failed. See the terminal for details.",
                );
                Err(error.with_context("Error authenticating"))
            }
        };
    }
    Err(auth_error("timed out waiting for response from provider"))
}

/// Polls the server, every `interval` seconds at first, until the user has logged in on the other
/// device.
fn poll_until_authorized(
    api: &mut CliClient,
    mount: &str,
    poll_request: &Value,
    mut interval: u64,
) -> Result<Value, CliError> {
    loop {
        std::thread::sleep(Duration::from_secs(interval.clamp(1, 60)));
        match api.call(
            Method::PUT,
            &format!("{mount}/oidc/poll"),
            Some(poll_request),
        ) {
            Ok(response) => return Ok(response.unwrap_or_default()),
            Err(error) if error.known_error() == Some(KnownServerError::SlowDown) => interval += 5,
            Err(error) if error.known_error() == Some(KnownServerError::AuthorizationPending) => {}
            Err(error) => return Err(error.with_context("Error authenticating")),
        }
    }
}

/// Opens `url` in the desktop's browser. A failure is ignored, because the user can open the
/// printed link.
fn open_browser(url: &str) {
    let mut browser = Command::new("xdg-open");
    browser
        .arg(url)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    std::thread::spawn(move || browser.status());
}

/// Accepts the next connection; `None` if none arrives before `deadline`.
fn accept_before(listener: &TcpListener, deadline: Instant) -> Option<TcpStream> {
    listener.set_nonblocking(true).ok()?;
    while Instant::now() < deadline {
        if let Ok((stream, _)) = listener.accept() {
            stream.set_nonblocking(false).ok()?;
            stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
            return Some(stream);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    None
}

/// A request to the callback listener.
struct CallbackRequest {
    method: Method,
    /// The query or the form, with a leading `?`.
    query: String,
}

/// Reads a request to the callback path. Any other request, and an incomplete one, yields `None`.
fn read_request(stream: impl Read) -> io::Result<Option<CallbackRequest>> {
    let mut reader = BufReader::new(limit_input(stream, MAX_REQUEST_BYTES));
    let mut line = String::new();
    reader.read_line(&mut line)?;

    // Read all headers: some browsers treat a response that arrives before they have sent them all
    // as an error.
    let mut header = String::new();
    let mut length = 0;
    while reader.read_line(&mut header)? > 2 {
        if let Some(value) = header.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
        header.clear();
    }

    if line.starts_with("POST /oidc/callback ") {
        // The response mode `form_post`. A form is encoded like a query.
        let mut form = "?".to_owned();
        let form_length = reader.take(length).read_to_string(&mut form)?;
        if form_length as u64 != length {
            return Ok(None);
        }
        return Ok(Some(CallbackRequest {
            method: Method::POST,
            query: form,
        }));
    }
    let rest = line.strip_prefix("GET /oidc/callback?");
    let query = rest.and_then(|rest| rest.split(' ').next());
    Ok(query.map(|query| CallbackRequest {
        method: Method::GET,
        query: format!("?{query}"),
    }))
}

/// Returns the method and parameters of the callback for the login with `state`. Any web page can
/// make the browser call this listener, so any other request yields `None`.
fn parse_callback(
    request: CallbackRequest,
    state: &str,
) -> Option<(Method, Vec<(String, String)>)> {
    let CallbackRequest {
        method,
        query: raw_query,
    } = request;
    let names = ["state", "code", "error", "id_token"];
    let query: Vec<_> = names
        .iter()
        .filter(|name| method == Method::POST || **name != "id_token")
        .map(|name| ((*name).to_owned(), query_parameter(&raw_query, name)))
        .filter(|(_, value)| !value.is_empty())
        .collect();
    if query_parameter(&raw_query, "state") != state || query.len() <= 1 {
        return None;
    }
    Some((method, query))
}

/// The decoded value of a query parameter of `url`; empty if it is absent.
fn query_parameter(url: &str, name: &str) -> String {
    let query = url.split_once('?').map_or("", |(_, query)| query);
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let value = pairs
        .find(|(other, _)| *other == name)
        .map_or("", |(_, value)| value);
    let with_spaces = value.replace('+', " ");
    percent_decode_str(&with_spaces)
        .decode_utf8_lossy()
        .into_owned()
}

fn respond_to_browser(mut stream: TcpStream, status: u16, text: &str) {
    let page =
        format!("<!doctype html><meta charset=\"utf-8\"><title>Strongroom</title><p>{text}</p>");
    let head = format!(
        "HTTP/1.1 {status} -\r\n\
         content-type: text/html; charset=utf-8\r\n\
         content-length: {}\r\n\
         connection: close\r\n\r\n",
        page.len()
    );
    // The login does not depend on the browser receiving this page.
    let _ = stream.write_all([head, page].concat().as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_callback_with_the_state_of_this_login_is_accepted() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        for (line, want) in [
            (
                "GET /oidc/callback?state=a%2Fb&code=c+d HTTP/1.1",
                Some(vec![("state", "a/b"), ("code", "c d")]),
            ),
            (
                "GET /oidc/callback?error=access_denied&state=a%2Fb HTTP/1.1",
                Some(vec![("state", "a/b"), ("error", "access_denied")]),
            ),
            ("GET /oidc/callback?state=x&code=c HTTP/1.1", None),
            ("GET /oidc/callback?state=a%2Fb HTTP/1.1", None),
            ("POST /oidc/callback?state=a%2Fb&code=c HTTP/1.1", None),
            (
                "POST /oidc/callback HTTP/1.1\r\nContent-Length: 22\r\n\r\nid_token=t&state=a%2Fb",
                Some(vec![("state", "a/b"), ("id_token", "t")]),
            ),
            ("GET /oidc/callback?state=a%2Fb&id_token=t HTTP/1.1", None),
            ("GET /favicon.ico HTTP/1.1", None),
            ("", None),
        ] {
            let mut browser = TcpStream::connect(address).unwrap();
            browser
                .write_all(format!("{line}\r\nhost: x\r\n\r\n").as_bytes())
                .unwrap();
            let stream = accept_before(&listener, Instant::now() + LOGIN_TIMEOUT).unwrap();
            let request = read_request(&stream).unwrap();
            let callback = request.and_then(|request| parse_callback(request, "a/b"));
            let want = want.map(|want| {
                let pairs = want.into_iter();
                let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
                pairs.collect::<Vec<_>>()
            });
            assert_eq!(callback.map(|(_, query)| query), want, "{line}");
        }
        assert!(accept_before(&listener, Instant::now()).is_none());
    }

    #[test]
    fn a_form_is_never_truncated() {
        let read = |length: usize, form: &str| {
            let head = format!("POST /oidc/callback HTTP/1.1\r\nContent-Length: {length}");
            read_request(format!("{head}\r\n\r\n{form}").as_bytes())
        };
        let form = format!("state=a&id_token={}", "t".repeat(64 << 10));
        let error = read(form.len(), &form).err().unwrap();
        assert!(error.to_string().ends_with("limit of 64 KiB"), "{error}");
        assert!(read(18, "state=a&id_token=t").unwrap().is_some());
        assert!(read(19, "state=a&id_token=t").unwrap().is_none());
    }
}
