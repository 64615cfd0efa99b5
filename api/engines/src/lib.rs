//! The secrets engines of Strongroom: what answers below a mount. Each is a table of endpoints, and knows nothing but the kit.
//!
//! In `recorded/` are requests with the answers of a real server; every engine must give the same.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic,
        clippy::wildcard_enum_match_arm
    )
)]

mod cubbyhole;
mod kv_v1;
mod kv_v2;
mod rabbitmq;
mod ssh;
mod totp;
mod transit;

use std::{collections::BTreeMap, sync::LazyLock};

use strongroom_kit::{Endpoints, Failure, Unsupported, table::is_name};

pub use strongroom_identity as identity;

pub use self::kv_v2::{KV_INTERNAL, KV_METADATA, kv_upgrade};

/// Stores what `strongroom operator import` cannot set through an endpoint. No request uses it.
pub mod import {
    pub use crate::{
        kv_v2::import::{KvActor, KvHistory, KvVersion, kv_history, kv_v1_secret, kv_version_data},
        ssh::import::ssh_issuer,
        transit::transit_wrapping_key,
    };
}

static KV_V1: LazyLock<Endpoints> = LazyLock::new(kv_v1::endpoints);
static KV_V2: LazyLock<Endpoints> = LazyLock::new(kv_v2::endpoints);
static CUBBYHOLE: LazyLock<Endpoints> = LazyLock::new(cubbyhole::endpoints);
static RABBITMQ: LazyLock<Endpoints> = LazyLock::new(rabbitmq::endpoints);
static SSH: LazyLock<Endpoints> = LazyLock::new(ssh::endpoints);
static TOTP: LazyLock<Endpoints> = LazyLock::new(totp::endpoints);
static TRANSIT: LazyLock<Endpoints> = LazyLock::new(transit::endpoints);
static PKI: LazyLock<Endpoints> = LazyLock::new(strongroom_pki::endpoints);

const NO_SNAPSHOTS: &str = "reading or recovering from a loaded snapshot is not supported";
const READ_SNAPSHOT: &[Unsupported] = &[Unsupported::refused("read_snapshot_id", NO_SNAPSHOTS)];
const RECOVER_SNAPSHOT: &[Unsupported] =
    &[Unsupported::refused("recover_snapshot_id", NO_SNAPSHOTS)];

/// The table for a mount of type `kind` with these options; `None` if there is no such engine.
#[must_use]
pub fn table(kind: &str, options: Option<&BTreeMap<String, String>>) -> Option<&'static Endpoints> {
    let version = options.and_then(|options| options.get("version"));
    match kind {
        "kv" | "generic" if version.is_some_and(|version| version == "2") => Some(&KV_V2),
        "kv" | "generic" => Some(&KV_V1),
        "cubbyhole" => Some(&CUBBYHOLE),
        "identity" => Some(&identity::TABLE),
        "rabbitmq" => Some(&RABBITMQ),
        "ssh" => Some(&SSH),
        "totp" => Some(&TOTP),
        "transit" => Some(&TRANSIT),
        "pki" => Some(&PKI),
        _ => None,
    }
}

/// Every engine, under the name by which operators enable it.
#[must_use]
pub fn kinds() -> [(&'static str, &'static Endpoints); 8] {
    [
        ("kv-v1", &KV_V1),
        ("kv-v2", &KV_V2),
        ("cubbyhole", &CUBBYHOLE),
        ("ssh", &SSH),
        ("totp", &TOTP),
        ("transit", &TRANSIT),
        ("pki", &PKI),
        ("rabbitmq", &RABBITMQ),
    ]
}

/// For names in paths that may hold an `@` too: Vault's "generic name with at".
fn check_name_with_at(name: &str) -> Result<(), Failure> {
    if is_name(&name.replace('@', "-")) {
        Ok(())
    } else {
        Err(Failure::unsupported_path())
    }
}

#[cfg(test)]
mod recorded;
