//! The calls to `sys/import`, with retries through leader changes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use signal_hook::{consts::SIGINT, flag};
use strongroom_cli::{
    Context, Failure,
    api::{Api, ApiError},
};
use strongroom_core::VERSION;
use url::{Host, Url};

const PATH: &str = "sys/import";
/// Of one request. Every request can be repeated.
const ATTEMPTS: u32 = 30;
const PAUSE: Duration = Duration::from_secs(1);
/// Requests of one discard, each of which deletes for some seconds.
const MAX_ROUNDS: usize = 10_000;
/// The exit code after a second Ctrl-C.
const KILLED: i32 = 130;

/// The response of the endpoints.
#[derive(Deserialize, Serialize)]
pub(super) struct Status {
    pub(super) state: String,
    pub(super) discarding: bool,
    pub(super) id: String,
    pub(super) product: String,
    pub(super) product_version: String,
    pub(super) sha256: String,
    pub(super) begin_time: Option<String>,
    pub(super) finish_time: Option<String>,
    pub(super) activation_time: Option<String>,
    pub(super) batches: u64,
    pub(super) items: u64,
    pub(super) warnings: Vec<String>,
    pub(super) unaudited: bool,
    pub(super) contents: Vec<String>,
    pub(super) version: String,
}

#[derive(Deserialize)]
struct Response {
    data: Status,
}

/// The cluster that is imported into.
pub(super) struct Cluster {
    api: Api,
    is_interrupted: Arc<AtomicBool>,
}

impl Cluster {
    pub(super) fn new(cx: &Context<'_>) -> Result<Self, Failure> {
        let mut api = cx.api()?;
        if api.only_show {
            let why = "operator import does not support -output-curl-string or -output-policy";
            return Err(Failure::Local(why.to_owned()));
        }
        api.without_wrapping();
        Ok(Self {
            api,
            is_interrupted: Arc::default(),
        })
    }

    pub(super) fn status(&mut self) -> Result<Status, Failure> {
        let body = self
            .api
            .get_raw(PATH, &[])
            .map_err(|error| error.during("Error reading the state of the import"))?;
        parse(&body)
    }

    /// Fails if an import could not start.
    pub(super) fn check(&mut self) -> Result<(), Failure> {
        if is_exposed(self.api.address()) {
            return Err(Failure::Local(
                "An import sends every secret to the server: use an https:// address, or a loopback address.".to_owned(),
            ));
        }
        let status = self.status()?;
        let why = if status.version != VERSION {
            format!(
                "the server has version {}, and this command has version {VERSION}",
                status.version
            )
        } else if status.state == "active" {
            "an import was activated on this cluster, which permanently disables importing"
                .to_owned()
        } else if status.state == "loaded" {
            "the cluster already holds an import, which clients may have changed; run `strongroom operator import -discard` first".to_owned()
        } else if status.contents.is_empty() {
            return Ok(());
        } else {
            format!(
                "an import needs an empty cluster, and this one has: {}",
                status.contents.join("; ")
            )
        };
        Err(Failure::Remote(format!("Cannot import: {why}")))
    }

    /// From now on, Ctrl-C fails the next request instead of ending the process. A second one ends it.
    pub(super) fn catch_interrupt(&self) -> Result<(), Failure> {
        flag::register_conditional_shutdown(SIGINT, KILLED, Arc::clone(&self.is_interrupted))
            .and_then(|_| flag::register(SIGINT, Arc::clone(&self.is_interrupted)))
            .map(drop)
            .map_err(|error| Failure::Local(format!("Error handling signals: {error}")))
    }

    pub(super) fn check_interrupt(&self) -> Result<(), Failure> {
        if self.is_interrupted.load(Ordering::Relaxed) {
            return Err(Failure::Local("The import was interrupted.".to_owned()));
        }
        Ok(())
    }

    /// Starts an import, and returns its ID.
    pub(super) fn begin(
        &mut self,
        sha256: &str,
        product: &str,
        version: &str,
    ) -> Result<String, Failure> {
        let body = json!({ "version": VERSION, "product": product, "product_version": version });
        let action = format!("begin/{sha256}");
        Ok(self
            .through_discard(&action, &body, "Error starting the import")?
            .id)
    }

    pub(super) fn send(&mut self, id: &str, sequence: u64, items: &Bytes) -> Result<(), Failure> {
        let action = format!("batch/{id}/{sequence}");
        self.post(&action, items, "Error storing records").map(drop)
    }

    pub(super) fn finish(&mut self, id: &str, items: u64) -> Result<Status, Failure> {
        let (action, body) = (format!("finish/{id}"), json!({ "items": items }));
        self.call(&action, &body, "Error finishing the import")
    }

    /// Activates the import `id`, or the loaded one if that is empty.
    pub(super) fn activate(&mut self, id: &str) -> Result<Status, Failure> {
        let before = self.status()?;
        let wanted = if id.is_empty() {
            before.id.as_str()
        } else {
            id
        };
        let body = json!({ "id": wanted });
        let activated = self.call("activate", &body, "Error activating the import");
        // The retry of a request whose response was lost is refused.
        activated.or_else(|failure| match self.status() {
            Ok(now) if before.state == "loaded" && now.state == "active" && now.id == wanted => {
                Ok(now)
            }
            Ok(_) | Err(_) => Err(failure),
        })
    }

    pub(super) fn discard(&mut self) -> Result<Status, Failure> {
        // Fails at once if there is no server.
        self.status()?;
        self.through_discard("discard", &json!({}), "Error discarding the import")
    }

    /// Repeats a request for as long as the server is discarding.
    fn through_discard(
        &mut self,
        action: &str,
        body: &Value,
        context: &str,
    ) -> Result<Status, Failure> {
        for _ in 0..MAX_ROUNDS {
            let status = self.call(action, body, context)?;
            if !status.discarding {
                return Ok(status);
            }
        }
        Err(Failure::Remote(format!(
            "{context}: the discard is not complete; run the command again"
        )))
    }

    fn call(&mut self, action: &str, body: &Value, context: &str) -> Result<Status, Failure> {
        parse(&self.post(action, &Bytes::from(body.to_string()), context)?)
    }

    fn post(&mut self, action: &str, body: &Bytes, context: &str) -> Result<Bytes, Failure> {
        let (path, mut attempt) = (format!("{PATH}/{action}"), 1);
        loop {
            self.check_interrupt()?;
            match self.api.post_bytes(&path, body) {
                Err(error) if attempt < ATTEMPTS && is_transient(&error) => {
                    attempt += 1;
                    std::thread::sleep(PAUSE);
                }
                outcome => return outcome.map_err(|error| error.during(context)),
            }
        }
    }
}

fn parse(body: &[u8]) -> Result<Status, Failure> {
    let response = serde_json::from_slice::<Response>(body);
    response.map(|response| response.data).map_err(|_| {
        Failure::Remote(format!(
            "The response of {PATH} is not that of version {VERSION}."
        ))
    })
}

fn is_transient(error: &ApiError) -> bool {
    match error {
        ApiError::Client { source, .. } => !source.is_tls_refusal(),
        ApiError::Status { status, .. } => {
            status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS
        }
        ApiError::NotJson { .. } | ApiError::Shown(_) => false,
    }
}

/// Whether requests to `address` would cross a network without TLS.
fn is_exposed(address: &str) -> bool {
    Url::parse(address).is_ok_and(|url| {
        let is_loopback = match url.host() {
            Some(Host::Domain(name)) => name == "localhost",
            Some(Host::Ipv4(ip)) => ip.is_loopback(),
            Some(Host::Ipv6(ip)) => ip.is_loopback(),
            None => false,
        };
        url.scheme() == "http" && !is_loopback
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_only_for_loopback() {
        for (address, exposed) in [
            ("http://127.0.0.1:8200", false),
            ("http://[::1]:8200", false),
            ("http://localhost", false),
            ("https://server.invalid", false),
            ("HTTP://server.invalid", true),
            ("http://localhost.invalid", true),
            ("http://192.0.2.1:8200", true),
        ] {
            assert_eq!(is_exposed(address), exposed, "{address}");
        }
    }
}
