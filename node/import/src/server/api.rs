//! The requests to the source, with their retries.
//!
//! The source answers 400 both for a record that it cannot read and when its storage fails. So
//! after an error, a *probe* lists a folder that always exists. If the probe works, the error counts
//! against the record. If it does not, the source is unavailable, and the request waits for it.

use std::time::{Duration, Instant};

use serde::{Deserialize, de::DeserializeOwned};
use strongroom_kit::{Secret, ZeroizingVec, backoff::Backoff, encoding};

use crate::ImportError;

const PROBE_PATH: &str = "sys/raw/core/";
const LIST_QUERY: &[(&str, &str)] = &[("list", "true")];
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long a request is retried. It covers a failover, and a rate limit's interval.
const MAX_WAIT: Duration = Duration::from_secs(120);
/// The same for the first request, whose failure more likely means a wrong address.
const MAX_FIRST_WAIT: Duration = Duration::from_secs(6);
/// How often a request must fail while the probe works, before the failure counts as permanent.
const MAX_REFUSALS: u32 = 8;
/// The maximum number of characters that are quoted from an error of the source.
const MAX_QUOTED_CHARS: usize = 300;

/// A connection to the source that sends its token.
pub trait SourceConnection: Send {
    /// Sends a `GET` request once, and returns the status and the body. `path` is relative to
    /// `/v1/`, and is not percent-encoded yet.
    fn get(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<(u16, ZeroizingVec), SourceConnectionError>;

    /// Pauses before a retry or a further pass.
    fn wait(&mut self, duration: Duration) {
        std::thread::sleep(duration);
    }
}

/// Why a request got no response.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum SourceConnectionError {
    /// A retry may help.
    Transient(String),
    /// A retry cannot help, as after a failed TLS handshake.
    Permanent(String),
}

/// The source's final response to a request.
pub(super) enum SourceReply<T> {
    Found(T),
    Absent,
    /// The source works, but not for this path. Holds the reason.
    Refused(String),
}

impl<T> SourceReply<T> {
    /// Turns a refusal of `path` into an error.
    pub(super) fn require(self, path: &str) -> Result<Option<T>, ImportError> {
        match self {
            Self::Found(value) => Ok(Some(value)),
            Self::Absent => Ok(None),
            Self::Refused(reason) => Err(ImportError::Source(format!(
                "{path:?} cannot be read: {reason}"
            ))),
        }
    }

    fn try_map<U>(
        self,
        convert: impl FnOnce(T) -> Result<U, ImportError>,
    ) -> Result<SourceReply<U>, ImportError> {
        Ok(match self {
            Self::Found(value) => SourceReply::Found(convert(value)?),
            Self::Absent => SourceReply::Absent,
            Self::Refused(reason) => SourceReply::Refused(reason),
        })
    }
}

/// The outcome of sending a request once.
enum Attempt {
    Found(ZeroizingVec),
    Absent,
    /// There was no response, or a rate limit rejected the request.
    Unavailable(String),
    Failed(String),
}

/// The fields of `sys/health`. All have their default in recovery mode, which lacks the endpoint.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SourceHealth {
    pub(super) standby: bool,
    pub(super) performance_standby: bool,
    enterprise: bool,
    version: String,
    server_time_utc: Option<u64>,
}

impl SourceHealth {
    pub(super) fn is_enterprise(&self) -> bool {
        let editions = ["+ent", "+prem", "+pro"];
        self.enterprise
            || editions
                .iter()
                .any(|edition| self.version.contains(edition))
    }

    /// The source's time, rounded up, in milliseconds since the Unix epoch.
    pub(super) fn time_ms(&self) -> Option<u64> {
        Some(self.server_time_utc?.saturating_add(1).saturating_mul(1000))
    }
}

#[derive(Deserialize)]
struct Envelope<T> {
    data: T,
}

#[derive(Deserialize)]
struct RawListing {
    keys: Vec<String>,
}

#[derive(Deserialize)]
struct RawRecord {
    /// It is `null` for some empty records, but never missing.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<Secret>,
}

#[derive(Deserialize)]
struct SourceErrors {
    errors: Vec<String>,
}

#[derive(Deserialize)]
struct SourceLeader {
    leader_address: String,
}

pub(super) struct SourceApi {
    connection: Box<dyn SourceConnection>,
    max_wait: Duration,
}

impl SourceApi {
    pub(super) fn new(connection: Box<dyn SourceConnection>) -> Self {
        Self {
            connection,
            max_wait: MAX_WAIT,
        }
    }

    pub(super) fn wait(&mut self, duration: Duration) {
        self.connection.wait(duration);
    }

    /// Like [`Self::health`], but gives up soon.
    pub(super) fn first_health(&mut self) -> Result<SourceHealth, ImportError> {
        self.max_wait = MAX_FIRST_WAIT;
        let health = self.health();
        self.max_wait = MAX_WAIT;
        health
    }

    pub(super) fn health(&mut self) -> Result<SourceHealth, ImportError> {
        let query = [("standbyok", "true"), ("perfstandbyok", "true")];
        match self.get("sys/health", &query)? {
            SourceReply::Found(health) => Ok(health),
            SourceReply::Absent | SourceReply::Refused(_) => Ok(SourceHealth::default()),
        }
    }

    pub(super) fn leader_address(&mut self) -> Result<Option<String>, ImportError> {
        let SourceReply::Found(SourceLeader { leader_address }) = self.get("sys/leader", &[])?
        else {
            return Ok(None);
        };
        Ok(Some(leader_address).filter(|address| !address.is_empty()))
    }

    /// The names in a storage folder. Those of folders end with a slash.
    pub(super) fn list(&mut self, folder: &str) -> Result<SourceReply<Vec<String>>, ImportError> {
        let listing = self.get_raw(folder, LIST_QUERY)?;
        listing.try_map(|listing: RawListing| Ok(listing.keys))
    }

    pub(super) fn read(&mut self, path: &str) -> Result<SourceReply<ZeroizingVec>, ImportError> {
        let record = self.get_raw(path, &[("encoding", "base64"), ("compressed", "false")])?;
        record.try_map(|record: RawRecord| {
            let text = record.value.as_ref().map_or("", Secret::reveal);
            encoding::base64(text).map_err(|_| unexpected_response(path))
        })
    }

    /// The `data` of a listing outside `sys/raw`.
    pub(super) fn list_endpoint<T: DeserializeOwned>(
        &mut self,
        path: &str,
    ) -> Result<SourceReply<T>, ImportError> {
        self.get_data(path, LIST_QUERY)
    }

    fn get_raw<T: DeserializeOwned>(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<SourceReply<T>, ImportError> {
        // The source would redirect such a request to another record.
        let is_dot_segment = |segment| matches!(segment, "." | "..");
        if path.starts_with('/') || path.contains("//") || path.split('/').any(is_dot_segment) {
            let reason = "a URL cannot name this path";
            return Ok(SourceReply::Refused(reason.to_owned()));
        }
        self.get_data(&format!("sys/raw/{path}"), query)
    }

    fn get_data<T: DeserializeOwned>(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<SourceReply<T>, ImportError> {
        let response = self.get(path, query)?;
        response.try_map(|envelope: Envelope<T>| Ok(envelope.data))
    }

    fn get<T: DeserializeOwned>(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<SourceReply<T>, ImportError> {
        let started = Instant::now();
        let mut waited = Duration::ZERO;
        let mut backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut refusals = 0;
        loop {
            let reason = match self.attempt(path, query)? {
                Attempt::Found(body) => {
                    // The parser's own message may quote a secret.
                    let parsed = serde_json::from_slice(&body);
                    return Ok(SourceReply::Found(
                        parsed.map_err(|_| unexpected_response(path))?,
                    ));
                }
                Attempt::Absent => return Ok(SourceReply::Absent),
                Attempt::Unavailable(reason) => reason,
                Attempt::Failed(reason) => match self.attempt(PROBE_PATH, LIST_QUERY)? {
                    Attempt::Found(_) | Attempt::Absent => {
                        refusals += 1;
                        if refusals == MAX_REFUSALS {
                            return Ok(SourceReply::Refused(reason));
                        }
                        reason
                    }
                    Attempt::Unavailable(reason) | Attempt::Failed(reason) => reason,
                },
            };

            if waited.max(started.elapsed()) >= self.max_wait {
                return Err(ImportError::Source(format!(
                    "no usable response in {} seconds: {reason}",
                    self.max_wait.as_secs()
                )));
            }
            let delay = backoff.next_delay();
            self.connection.wait(delay);
            waited += delay;
        }
    }

    /// Fails if no retry can help.
    fn attempt(&mut self, path: &str, query: &[(&str, &str)]) -> Result<Attempt, ImportError> {
        let (status, body) = match self.connection.get(path, query) {
            Ok(response) => response,
            Err(SourceConnectionError::Transient(reason)) => {
                return Ok(Attempt::Unavailable(reason));
            }
            Err(SourceConnectionError::Permanent(reason)) => {
                return Err(ImportError::Source(reason));
            }
        };
        if status == 200 {
            return Ok(Attempt::Found(body));
        }

        let errors = serde_json::from_slice(&body).map(|SourceErrors { errors }| errors);
        // Only this exact response means that nothing is stored. A proxy, or a node without the
        // endpoint, also answers 404.
        if status == 404 && errors.as_ref().is_ok_and(Vec::is_empty) {
            return Ok(Attempt::Absent);
        }
        let text = errors.map_or_else(
            |_| String::from_utf8_lossy(&body).into_owned(),
            |errors| errors.join(" "),
        );
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let quoted: String = text.chars().take(MAX_QUOTED_CHARS).collect();
        let reason = format!("the source returned {status} {quoted:?}");
        match status {
            403 => Err(ImportError::Source(format!(
                "permission denied on {path:?}: the source's token has expired, or lacks a \
                 capability. It needs read, list and sudo on sys/raw/*, in the root namespace, \
                 and with Vault Enterprise, list on sys/namespaces in every namespace"
            ))),
            404 if path == PROBE_PATH && text.contains("unsupported path") => {
                Err(ImportError::Source(
                    "the server does not offer sys/raw: set `raw_storage_endpoint = true` in the \
                     configuration of every node of the source, and restart them. Also check \
                     that this is the address of the source, and not of the new cluster"
                        .to_owned(),
                ))
            }
            429 => Ok(Attempt::Unavailable(format!(
                "{reason}; exempt sys/raw from the source's rate limit"
            ))),
            _ => Ok(Attempt::Failed(reason)),
        }
    }
}

fn unexpected_response(path: &str) -> ImportError {
    ImportError::Source(format!(
        "the response for {path:?} is not that of a supported version of Vault or OpenBao"
    ))
}
