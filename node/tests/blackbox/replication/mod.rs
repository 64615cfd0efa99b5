//! DR replication between two sites with different HSM tokens, without faults. Those are in
//! `jepsen-tests/src/dr`.

mod activation;
mod backups;
mod control_groups;
mod fence;
mod incidents;
mod lifecycle;
mod lossless;
mod mistakes;
mod mount_recovery;
mod promotable;
mod promotion;
mod rejoin;
mod seals;
mod secondary;
mod storage;
mod switchover;
mod synchronous;
mod trust;
mod verification;

use std::{collections::BTreeSet, fs, path::PathBuf};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Client, Cluster, Options, Response,
    dr::{self, Sites},
};

use crate::BINARY;

const AUTOPILOT: &str = "sys/storage/raft/autopilot/configuration";

/// Two single-node sites with no process started.
fn prepare() -> Sites {
    let options = Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: true,
    };
    Sites::prepare(&options, |_| None)
}

/// Two replicating sites with the mount `kv`, and a token for a secondary. After a start, the first
/// primary waits for its secondary without a limit.
fn with_unlimited_wait(nodes: usize) -> (Sites, String) {
    let options = Options {
        binary: BINARY.into(),
        nodes,
        key_made_before: true,
    };
    let mut sites = Sites::prepare(&options, |_| None);
    for node in 1..=nodes {
        let setting = "\ndr_startup_wait = \"unlimited\"\n";
        sites
            .primary
            .configure(node, |config| config.extra.push_str(setting));
        sites.primary.configure(node, crate::conditions::observe);
    }
    sites.bring_up();
    sites.primary.mount_kv("kv", false);
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();
    (sites, operator)
}

/// Two initialized single-node sites. The secondary has an RSA seal key.
fn without_direct_seal_wrap() -> Sites {
    let mut sites = prepare();
    sites.secondary.configure(1, |config| {
        (config.key_label, config.generate_key) = ("rsa".to_owned(), true);
        let rsa = "mechanism = \"CKM_RSA_PKCS_OAEP\"\n  rsa_oaep_hash = \"sha1\"";
        config.seal = Some(config.hsm_seal(rsa));
    });
    sites.bring_up();
    sites
}

/// A PUT to `sys/replication/dr/OPERATION`.
#[track_caller]
fn call(client: &Client, operation: &str, body: &Value) -> Response {
    client.put(&format!("sys/replication/dr/{operation}"), body)
}

/// The body of a response that must be successful.
#[track_caller]
fn ok(response: Response) -> Value {
    assert!(
        matches!(response.status, 200 | 204),
        "{} {}",
        response.status,
        response.text()
    );
    response.json()
}

/// The error message of a response that must have status 400.
#[track_caller]
fn rejected(what: &str, response: Response) -> String {
    assert_eq!(response.status, 400, "{what}: {}", response.text());
    let message = response.errors().concat();
    assert!(!message.is_empty(), "{what}: no error message");
    message
}

#[track_caller]
fn text(value: &Value) -> String {
    let text = value.as_str();
    text.unwrap_or_else(|| panic!("{value} is not a string"))
        .to_owned()
}

#[track_caller]
fn status(cluster: &Cluster) -> Value {
    dr::status_at(cluster, 1).unwrap()
}

/// An activation token that is not bound to a public key.
#[track_caller]
fn activation_token(primary: &Cluster, request: &Value) -> String {
    let issued = ok(call(&primary.client(1), "primary/secondary-token", request));
    text(&issued["wrap_info"]["token"])
}

/// Creates an orphan token.
#[track_caller]
fn create_token(root: &Client, request: &Value) -> String {
    text(&ok(root.put("auth/token/create-orphan", request))["auth"]["client_token"])
}

/// The snapshots that node 1 has saved before full copies.
fn replaced(cluster: &Cluster) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(cluster.data_dir(1).join("replaced"));
    let entries = entries.into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Makes the harness use the primary's root token and these recovery shares on the secondary.
fn use_primary_credentials(sites: &mut Sites, shares: &[String]) {
    let init = json!({ "recovery_keys": shares, "root_token": sites.primary.root_token() });
    sites.secondary.keep_init(&init);
}

#[track_caller]
fn assert_no_panics(sites: &Sites) {
    sites.primary.assert_no_panics();
    sites.secondary.assert_no_panics();
}
