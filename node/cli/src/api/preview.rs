//! Renders a request as text instead of sending it, for `-output-curl-string` and `-output-policy`.

use std::path::Path;

use http::Method;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use strongroom_client::{ClientTlsSettings, PemSource};
use strongroom_kit::glob;

use super::{CliClient, CliRequestError};

/// Paths at which every operation needs `sudo`, in Strongroom or in Vault.
const SUDO_PATHS: &[&str] = &[
    "auth/token/accessors",
    "auth/token/revoke-orphan",
    "auth/token/revoke-orphan-accessor",
    "identity/entity/merge",
    "pki/issuer/*/sign-self-issued",
    "pki/root",
    "pki/root/sign-self-issued",
    "ssh/config/zeroaddress",
    "sys/audit",
    "sys/audit/*",
    "sys/auth/*",
    "sys/config/auditing/*",
    "sys/config/cors",
    "sys/config/ui/*",
    "sys/import",
    "sys/import/*",
    "sys/internal/counters/activity/export",
    "sys/internal/inspect/*",
    "sys/leases",
    "sys/leases/count",
    "sys/leases/lookup/*",
    "sys/leases/revoke-entity/*",
    "sys/leases/revoke-force/*",
    "sys/leases/revoke-prefix/*",
    "sys/leases/revoke-role/*",
    "sys/leases/revoke-user/*",
    "sys/leases/tidy",
    "sys/migration-journal/*",
    "sys/plugins/catalog/*",
    "sys/plugins/runtimes/catalog",
    "sys/plugins/runtimes/catalog/*",
    "sys/raw",
    "sys/raw/*",
    "sys/remount",
    "sys/replication/dr/primary/*",
    "sys/replication/dr/secondary/enable",
    "sys/replication/dr/secondary/generate-public-key",
    "sys/replication/performance/primary/secondary-token",
    "sys/replication/reindex",
    "sys/revoke-force/*",
    "sys/revoke-prefix/*",
    "sys/rotate",
    "sys/rotate/cluster-ca",
    "sys/rotate/keyring",
    "sys/rotate/root",
    "sys/rotate/seal",
    "sys/rotate/seal/revert",
    "sys/seal",
    "sys/seal/*",
    "sys/sealwrap/*",
    "sys/step-down",
    "sys/storage/raft/backup/config",
    "sys/storage/raft/backup/location",
    "sys/storage/raft/backup/location/*",
    "sys/storage/raft/backup/new-chain",
    "sys/storage/raft/snapshot-auto/config",
    "sys/storage/raft/snapshot-auto/config/*",
    "sys/storage/raft/snapshot-auto/location",
    "sys/storage/raft/snapshot-auto/location/*",
    "sys/storage/raft/snapshot-auto/run/*",
    "sys/storage/raft/snapshot-recover-mount",
    "sys/storage/raft/verify",
];
/// Paths at which only writes need `sudo`.
const SUDO_WRITE_PATHS: &[&str] = &["sys/managed-keys/*", "sys/storage/raft/feature-level"];

#[derive(Clone)]
pub(super) enum RequestPreview {
    /// A curl command line with these connection options.
    Curl(Vec<String>),
    /// The ACL policy that the request needs.
    Policy,
}

/// The body of a request.
#[derive(Clone, Copy)]
pub enum PreviewBody<'a> {
    Json(&'a str),
    File(&'a Path),
}

impl RequestPreview {
    pub(super) fn curl(tls: &ClientTlsSettings, socket: Option<&Path>) -> Self {
        fn file(pem: &PemSource) -> Option<&Path> {
            match pem {
                PemSource::File(path) => Some(path),
                PemSource::Inline(_) => None,
            }
        }

        let identity = tls.client_identity.as_ref();
        let paths = [
            ("--cacert", tls.ca.as_ref().and_then(file)),
            ("--capath", tls.ca_dir.as_deref()),
            ("--cert", identity.and_then(|(cert, _)| file(cert))),
            ("--key", identity.and_then(|(_, key)| file(key))),
            ("--unix-socket", socket),
        ];

        let path_options = paths.into_iter().filter_map(|(option, path)| {
            Some(format!(
                "{option} {}",
                shell_quote(&path?.to_string_lossy())
            ))
        });
        let mut options = Vec::new();
        if tls.skip_verify {
            options.push("--insecure".to_owned());
        }
        options.extend(path_options);
        Self::Curl(options)
    }
}

impl CliClient {
    /// Renders the preview of a request to `target`, an encoded path with its query.
    pub fn preview_request(
        &self,
        method: &Method,
        target: &str,
        body: Option<PreviewBody<'_>>,
    ) -> CliRequestError {
        CliRequestError::Preview(match &self.preview {
            RequestPreview::Curl(options) => self.curl_command(options, method, target, body),
            RequestPreview::Policy => required_policy(method, target),
        })
    }

    /// Renders a curl command. It obtains the token by command substitution, so the token itself is
    /// never printed.
    fn curl_command(
        &self,
        options: &[String],
        method: &Method,
        target: &str,
        request_body: Option<PreviewBody<'_>>,
    ) -> String {
        let mut words = vec!["curl".to_owned()];
        words.extend_from_slice(options);
        if method != Method::GET {
            words.push(format!("-X {method}"));
        }

        words.push("-H \"X-Vault-Request: true\"".to_owned());
        if self.token.is_some() {
            words.push("-H \"X-Vault-Token: $(strongroom print token)\"".to_owned());
        }
        if *method == Method::PATCH {
            words.push("-H \"Content-Type: application/merge-patch+json\"".to_owned());
        }
        for (name, value) in &self.headers {
            let value = String::from_utf8_lossy(value.as_bytes());
            words.push(format!("-H {}", shell_quote(&format!("{name}: {value}"))));
        }

        if let Some(PreviewBody::Json(body)) = request_body {
            words.push(format!("-d {}", shell_quote(body)));
        }
        words.push(shell_quote(&self.url(target)));
        if let Some(PreviewBody::File(file)) = request_body {
            let file = shell_quote(&format!("@{}", file.display()));
            words.push(format!("--data-binary {file}"));
        }
        words.join(" ")
    }
}

/// Quotes `text` as one shell word.
fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

fn required_policy(method: &Method, target: &str) -> String {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let path = percent_decode_str(path).decode_utf8_lossy();
    let is_list = method.as_str() == "LIST" || query.split('&').any(|pair| pair == "list=true");
    let capabilities = match method.as_str() {
        _ if is_list => r#""list""#,
        "GET" => r#""read""#,
        "DELETE" => r#""delete""#,
        "PATCH" => r#""patch""#,
        "RECOVER" => r#""recover""#,
        _ => r#""create", "update""#,
    };
    let matches_any =
        |patterns: &[&str]| patterns.iter().any(|pattern| glob::matches(pattern, &path));
    let is_write = !is_list && method != Method::GET && !path.ends_with("/test/sign");
    let needs_sudo = matches_any(SUDO_PATHS) || (is_write && matches_any(SUDO_WRITE_PATHS));
    let sudo = if needs_sudo { r#", "sudo""# } else { "" };
    let path = Value::from(path.as_ref());
    format!("path {path} {{\n  capabilities = [{capabilities}{sudo}]\n}}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_endpoint_that_needs_sudo_gets_it() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/api");
        let pages = std::fs::read_dir(folder).unwrap();
        let pages = pages.map(|page| std::fs::read_to_string(page.unwrap().path()).unwrap());
        let reference: String = pages.collect();
        let lines = reference.lines();
        let rows = lines.filter(|line| line.starts_with("### `") && line.contains("(**sudo**"));
        let rows: Vec<_> = rows.map(|line| line.split('`').nth(1).unwrap()).collect();
        assert!(rows.len() > 50);
        for row in rows {
            let (method, path) = row.split_once(' ').unwrap();
            let printed = required_policy(&method.parse().unwrap(), path);
            assert!(
                printed.contains("\"sudo\""),
                "add the path of {row} to SUDO_PATHS"
            );
        }
        for path in ["sys/auth", "sys/seal-status", "sys/managed-keys/pkcs11/a"] {
            assert!(
                !required_policy(&Method::GET, path).contains("sudo"),
                "{path}"
            );
        }
    }
}
