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
    CliError, CommandContext,
    api::{CliClient, CliRequestError},
};
use strongroom_client::HttpClientError;
use strongroom_core::VERSION;
use strongroom_import::PluginOptions;
use strongroom_kit::Feature;
use url::{Host, Url};

const IMPORT_PATH: &str = "sys/import";
/// The maximum number of attempts for one request. The requests are idempotent.
const MAX_ATTEMPTS: u32 = 30;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of requests to discard an import, that is, to delete its data. Each request
/// deletes for a few seconds.
const MAX_DISCARD_REQUESTS: usize = 10_000;
/// How often the state is read, [`RETRY_DELAY`] apart, while the cluster extends TTLs.
const MAX_EXTENSION_POLLS: u32 = 1800;
/// The exit code after a second Ctrl-C.
const EXIT_CODE_INTERRUPTED: i32 = 130;

/// The response of the `sys/import` endpoints.
#[derive(Deserialize, Serialize)]
pub(super) struct ClusterImportStatus {
    /// `none`, `loading` (batches are being sent), `loaded` (complete, but not activated),
    /// `active`, or `paused` (after a paused restore).
    pub(super) state: String,
    /// Whether the server is still deleting an import's data. Repeating the request continues that.
    pub(super) discarding: bool,
    pub(super) id: String,
    /// The source of the snapshot: Vault or OpenBao.
    pub(super) product: String,
    pub(super) product_version: String,
    /// The digest of the snapshot file.
    pub(super) sha256: String,
    pub(super) begin_time: Option<String>,
    pub(super) finish_time: Option<String>,
    pub(super) activation_time: Option<String>,
    /// Whether TTLs remain to be extended by the outage.
    #[serde(default)]
    pub(super) extension_pending: bool,
    /// The seconds by which the activation extends TTLs.
    pub(super) outage: Option<u64>,
    /// Whether the import must be compared with its source before it can be activated.
    #[serde(default)]
    pub(super) needs_verification: bool,
    pub(super) verification_time: Option<String>,
    pub(super) batches: u64,
    pub(super) items: u64,
    pub(super) warnings: Vec<String>,
    /// Whether requests are not audited, because none of the source's audit devices could be
    /// enabled and the cluster has no other.
    pub(super) unaudited: bool,
    /// In the state `none`, what must be deleted from the cluster before an import can start.
    pub(super) contents: Vec<String>,
    /// The plugins that were registered before the import, as `TYPE/NAME/VERSION`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    kept_plugins: Vec<String>,
    /// The server's version, which must be this program's.
    pub(super) version: String,
    /// Version 0.2.0 does not report it.
    pub(super) feature_level: Option<u32>,
}

impl ClusterImportStatus {
    /// Tells `plugins` which ones the cluster has, if its feature level allows any.
    pub(super) fn set_registered_plugins(&self, plugins: &mut PluginOptions) {
        if self.feature_level < Some(Feature::Plugins.level()) {
            return;
        }
        plugins.set_registered(self.kept_plugins.iter().filter_map(|entry| {
            let (kind, rest) = entry.split_once('/')?;
            let (name, version) = rest.split_once('/')?;
            Some([kind, name, if version == "-" { "" } else { version }])
        }));
    }

    fn is_extending(&self) -> bool {
        self.state == "active" && self.extension_pending
    }
}

#[derive(Deserialize)]
struct ImportStatusEnvelope {
    data: ClusterImportStatus,
}

/// What the cluster records about an import when it begins.
pub(super) struct NewImport<'a> {
    pub(super) sha256: &'a str,
    pub(super) product: &'a str,
    pub(super) product_version: &'a str,
    pub(super) outage_start_ms: Option<u64>,
    pub(super) needs_verification: bool,
}

/// The operator's options for an activation.
#[derive(Clone, Copy)]
pub(super) struct ActivationOptions {
    pub(super) outage_secs: Option<u64>,
    pub(super) skip_verification: bool,
}

/// A client for the cluster that is imported into.
pub(super) struct ImportClient {
    api: CliClient,
    is_interrupted: Arc<AtomicBool>,
}

impl ImportClient {
    pub(super) fn new(cx: &CommandContext<'_>) -> Result<Self, CliError> {
        let mut api = cx.api()?;
        if api.preview_only {
            let reason = "operator import does not support -output-curl-string or -output-policy";
            return Err(CliError::Local(reason.to_owned()));
        }
        api.disable_wrapping();
        Ok(Self {
            api,
            is_interrupted: Arc::default(),
        })
    }

    pub(super) fn status(&mut self) -> Result<ClusterImportStatus, CliError> {
        let body = self.api.get_raw(IMPORT_PATH, &[]).map_err(|error| {
            let context = if error.status() == Some(StatusCode::NOT_FOUND) {
                "This server cannot import; check that VAULT_ADDR is not the source's"
            } else {
                "Error reading the state of the import"
            };
            error.with_context(context)
        })?;
        parse_status(&body)
    }

    /// Fails if an import could not start. Also makes this client refuse to send any request to
    /// another machine without TLS.
    pub(super) fn ensure_can_import(&mut self) -> Result<ClusterImportStatus, CliError> {
        if is_cleartext_remote(self.api.address()) {
            return Err(CliError::Local(
                "An import sends every secret to the server: use an https:// address, or a \
                 loopback address."
                    .to_owned(),
            ));
        }
        // A proxy or a redirect can lead away from a loopback address.
        self.api.forbid_remote_cleartext();

        let status = self.status()?;
        let reason = if status.version != VERSION {
            format!(
                "the server has version {}, and this command has version {VERSION}",
                status.version
            )
        } else if status.state == "active" {
            "an import was activated on this cluster, which permanently disables importing"
                .to_owned()
        } else if status.state == "loaded" {
            "the cluster already holds an import, which clients may have changed; run `strongroom \
             operator import -discard` first"
                .to_owned()
        } else if status.contents.is_empty() {
            return Ok(status);
        } else {
            format!(
                "an import needs an empty cluster, and this one has: {}",
                status.contents.join("; ")
            )
        };
        Err(CliError::Remote(format!("Cannot import: {reason}")))
    }

    /// Makes Ctrl-C fail the next request instead of terminating the process. A second Ctrl-C
    /// terminates it.
    pub(super) fn catch_interrupt(&self) -> Result<(), CliError> {
        flag::register_conditional_shutdown(
            SIGINT,
            EXIT_CODE_INTERRUPTED,
            Arc::clone(&self.is_interrupted),
        )
        .and_then(|_| flag::register(SIGINT, Arc::clone(&self.is_interrupted)))
        .map(drop)
        .map_err(|error| CliError::Local(format!("Error handling signals: {error}")))
    }

    pub(super) fn check_interrupt(&self) -> Result<(), CliError> {
        if self.is_interrupted.load(Ordering::Relaxed) {
            return Err(CliError::Local("The import was interrupted.".to_owned()));
        }
        Ok(())
    }

    /// Starts an import.
    pub(super) fn begin(
        &mut self,
        import: &NewImport<'_>,
    ) -> Result<ClusterImportStatus, CliError> {
        let body = json!({
            "version": VERSION,
            "product": import.product,
            "product_version": import.product_version,
            "outage_start_ms": import.outage_start_ms,
            "needs_verification": import.needs_verification,
        });
        let action = format!("begin/{}", import.sha256);
        let status = self.call_while_discarding(&action, &body, "Error starting the import")?;
        if import.outage_start_ms.is_some() && !status.extension_pending {
            let reason = "The cluster's leader does not support -extend-ttls.";
            return Err(CliError::Remote(reason.to_owned()));
        }
        Ok(status)
    }

    pub(super) fn send_batch(
        &mut self,
        id: &str,
        sequence: u64,
        items: &Bytes,
    ) -> Result<(), CliError> {
        let action = format!("batch/{id}/{sequence}");
        self.post(&action, items, "Error storing records").map(drop)
    }

    pub(super) fn finish(&mut self, id: &str, items: u64) -> Result<ClusterImportStatus, CliError> {
        let action = format!("finish/{id}");
        let body = json!({ "items": items });
        self.call(&action, &body, "Error finishing the import")
    }

    /// Activates the import `id`, or the loaded one if `id` is empty. From then on the cluster
    /// revokes leases and rotates credentials. Returns when it has extended TTLs, if it does.
    pub(super) fn activate(
        &mut self,
        id: &str,
        options: ActivationOptions,
    ) -> Result<ClusterImportStatus, CliError> {
        let mut status = self.status()?;
        // A repeated command only waits.
        if !status.is_extending() || options.outage_secs.is_some() || !id.is_empty() {
            status = self.request_activation(&status, id, options)?;
        }
        for _ in 0..MAX_EXTENSION_POLLS {
            if !status.is_extending() {
                return Ok(status);
            }
            self.check_interrupt()?;
            std::thread::sleep(RETRY_DELAY);
            match self.api.get_raw(IMPORT_PATH, &[]) {
                Ok(body) => status = parse_status(&body)?,
                Err(error) if is_transient(&error) => {}
                Err(error) => {
                    return Err(error.with_context("Activated, but error reading the state"));
                }
            }
        }
        Err(CliError::Remote(
            "The import is activated, but the cluster has not confirmed that TTLs are extended. \
             See the leader's log, and `strongroom operator import -status`."
                .to_owned(),
        ))
    }

    fn request_activation(
        &mut self,
        before: &ClusterImportStatus,
        id: &str,
        options: ActivationOptions,
    ) -> Result<ClusterImportStatus, CliError> {
        let import_id = if id.is_empty() {
            before.id.as_str()
        } else {
            id
        };
        let body = json!({ "id": import_id, "outage": options.outage_secs, "skip_verification": options.skip_verification });
        let activated = self.call("activate", &body, "Error activating the import");
        // If the response was lost, the server rejects the retry although the import is active.
        activated.or_else(|failure| match self.status() {
            Ok(after)
                if before.state == "loaded" && after.state == "active" && after.id == import_id =>
            {
                Ok(after)
            }
            Ok(after) if before.state == "paused" && after.state != "paused" => Ok(after),
            Ok(_) | Err(_) => Err(failure),
        })
    }

    /// Deletes an import that is not activated, and everything written since.
    pub(super) fn discard(&mut self) -> Result<ClusterImportStatus, CliError> {
        // Fail without retries if the server is unreachable.
        self.status()?;
        self.call_while_discarding("discard", &json!({}), "Error discarding the import")
    }

    /// Repeats a request for as long as the server reports that it is still deleting an earlier
    /// import.
    fn call_while_discarding(
        &mut self,
        action: &str,
        body: &Value,
        context: &str,
    ) -> Result<ClusterImportStatus, CliError> {
        for _ in 0..MAX_DISCARD_REQUESTS {
            let status = self.call(action, body, context)?;
            if !status.discarding {
                return Ok(status);
            }
        }
        Err(CliError::Remote(format!(
            "{context}: the discard is not complete; run the command again"
        )))
    }

    fn call(
        &mut self,
        action: &str,
        body: &Value,
        context: &str,
    ) -> Result<ClusterImportStatus, CliError> {
        parse_status(&self.post(action, &Bytes::from(body.to_string()), context)?)
    }

    fn post(&mut self, action: &str, body: &Bytes, context: &str) -> Result<Bytes, CliError> {
        let path = format!("{IMPORT_PATH}/{action}");
        let mut attempt = 1;
        loop {
            self.check_interrupt()?;
            match self.api.post_bytes(&path, body) {
                Err(error) if attempt < MAX_ATTEMPTS && is_transient(&error) => {
                    attempt += 1;
                    std::thread::sleep(RETRY_DELAY);
                }
                outcome => return outcome.map_err(|error| error.with_context(context)),
            }
        }
    }
}

fn parse_status(body: &[u8]) -> Result<ClusterImportStatus, CliError> {
    let response = serde_json::from_slice::<ImportStatusEnvelope>(body);
    response.map(|response| response.data).map_err(|_| {
        CliError::Remote(format!(
            "The response of {IMPORT_PATH} is not that of version {VERSION}."
        ))
    })
}

fn is_transient(error: &CliRequestError) -> bool {
    match error {
        CliRequestError::Client { source, .. } => {
            !source.is_tls_handshake_failure()
                && !matches!(source, HttpClientError::RemoteCleartext(_))
        }
        CliRequestError::Status { status, .. } => {
            status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS
        }
        CliRequestError::Held(_)
        | CliRequestError::NotJson { .. }
        | CliRequestError::Unfinished(_)
        | CliRequestError::Preview(_) => false,
    }
}

/// Whether requests to `address` would cross a network without TLS.
fn is_cleartext_remote(address: &str) -> bool {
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
            assert_eq!(is_cleartext_remote(address), exposed, "{address}");
        }
    }
}
