//! The secrets that the cluster must hold, and the check that it does.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{
    Failure, Outcome,
    site::{Site, describe},
};
use crate::client::Session;

/// KV mounts and their initial seal wrap modes.
const MOUNTS: [(&str, Option<&str>); 4] = [
    ("plain", None),
    ("wrapped", Some("default")),
    ("direct", Some("direct")),
    ("uncached", Some("direct-uncached")),
];
/// The initial number of secrets in each mount: enough that a rewrap or a conversion is sometimes
/// caught in progress.
const INITIAL: usize = 70;
/// A secret that changes at every step, and so identifies which of two states the cluster is in.
pub(super) const MARKER: &str = "plain/marker";
const PLAINTEXT: &str = "c3Ryb25ncm9vbQ==";

#[derive(Clone, Debug)]
pub(super) struct Model {
    pub(super) secrets: BTreeMap<String, String>,
    /// Encrypted by a transit key, which is stored under seal wrap.
    ciphertext: Value,
}

impl Model {
    pub(super) fn set_up(site: &Site) -> Self {
        let client = site.cluster.client(1);
        let mut session = Session::new(client.clone());
        let mut secrets = BTreeMap::new();
        for (mount, mode) in MOUNTS {
            let body = json!({ "type": "kv", "seal_wrap": mode.is_some(), "seal_wrap_mode": mode.unwrap_or("default") });
            let _ = client
                .put(&format!("sys/mounts/{mount}"), &body)
                .expect(204);
            for number in 0..INITIAL {
                let path = format!("{mount}/{number}");
                // Some take several chunks in direct mode.
                let value = format!("{path};").repeat(if number % 20 == 19 { 2000 } else { 60 });
                let body = json!({ "value": value });
                let written = session.request("PUT", &format!("/v1/{path}"), Some(&body));
                let _ = written.expect("a response").expect(204);
                secrets.insert(path, value);
            }
        }

        let transit = json!({ "type": "transit" });
        let _ = client.put("sys/mounts/transit", &transit).expect(204);
        let encrypted = client.put("transit/encrypt/key", &json!({ "plaintext": PLAINTEXT }));
        Self {
            secrets,
            ciphertext: encrypted.expect(200).json()["data"]["ciphertext"].take(),
        }
    }

    /// Adds a secret to each mount and overwrites one, through `node`. Each write is repeated until
    /// it is acknowledged.
    pub(super) fn write(&mut self, site: &mut Site, node: usize, round: usize) -> Outcome {
        let names = [format!("round-{round}"), (round % INITIAL).to_string()];
        let in_mount = |(mount, _)| names.iter().map(move |name| format!("{mount}/{name}"));
        for path in MOUNTS.into_iter().flat_map(in_mount).chain([MARKER.into()]) {
            let value = format!("{path} in round {round}");
            let body = json!({ "value": value });
            site.put(node, &path, &body)?;
            self.secrets.insert(path, value);
        }
        Ok(())
    }

    /// The paths and former values of the secrets that have changed since `earlier`.
    pub(super) fn changed_since(&self, earlier: &Self) -> Vec<(String, String)> {
        let secrets = earlier.secrets.clone().into_iter();
        secrets
            .filter(|(path, value)| path != MARKER && self.secrets.get(path) != Some(value))
            .collect()
    }

    /// Whether the cluster is in this state, as opposed to that of another step.
    pub(super) fn is_current(&self, site: &mut Site) -> Outcome<bool> {
        let marker = site.wait("the marker", |site| site.get(1, MARKER))?;
        Ok(marker["data"]["value"] == self.secrets[MARKER])
    }

    /// Reads everything through `node`. An error is retried, since a repair may be in progress; a
    /// wrong result is not.
    pub(super) fn check(&self, site: &mut Site, node: usize) -> Outcome {
        self.check_every(1, site, node)
    }

    /// A cheaper [`Model::check`] that reads only a sample of the secrets with their initial values.
    pub(super) fn check_changes(&self, site: &mut Site, node: usize) -> Outcome {
        self.check_every(10, site, node)
    }

    fn check_every(&self, stride: usize, site: &mut Site, node: usize) -> Outcome {
        let mut session = Session::new(site.client(node));
        let mut expect =
            |method: &str, path: &str, body: Option<Value>, field: &str, expected: Value| {
                let response = site.wait(&format!("{path} at node {node}"), |_| {
                    match session
                        .request(method, &format!("/v1/{path}"), body.as_ref())
                        .ok()
                    {
                        Some(response) if response.status < 500 => Ok(response),
                        other => Err(describe(other.as_ref())),
                    }
                })?;
                if response.json()["data"][field] == expected {
                    return Ok(());
                }
                Err(Failure::Violation(format!(
                    "{path} at node {node} should be {expected}: {}",
                    describe(Some(&response))
                )))
            };

        let (changed, initial): (Vec<_>, Vec<_>) = self
            .secrets
            .iter()
            .partition(|(_, value)| value.contains(" in round "));
        for (path, value) in initial.into_iter().step_by(stride).chain(changed) {
            expect("GET", path, None, "value", json!(value))?;
        }
        for (mount, _) in MOUNTS {
            let folder = format!("{mount}/");
            let names = self
                .secrets
                .keys()
                .filter_map(|path| path.strip_prefix(&folder));
            expect("LIST", &folder, None, "keys", names.collect())?;
        }

        let body = json!({ "ciphertext": self.ciphertext });
        expect(
            "PUT",
            "transit/decrypt/key",
            Some(body),
            "plaintext",
            json!(PLAINTEXT),
        )
    }
}
