//! The table of endpoints for each type of mount.

use std::{collections::BTreeMap, sync::LazyLock};

use strongroom_identity as identity;
use strongroom_kit::Endpoints;

use crate::{cubbyhole, kv_v1, kv_v2, rabbitmq, ssh, totp, transit};

pub(crate) static KV_V1: LazyLock<Endpoints> = LazyLock::new(kv_v1::endpoints);
pub(crate) static KV_V2: LazyLock<Endpoints> = LazyLock::new(kv_v2::endpoints);
pub(crate) static CUBBYHOLE: LazyLock<Endpoints> = LazyLock::new(cubbyhole::endpoints);
pub(crate) static RABBITMQ: LazyLock<Endpoints> = LazyLock::new(rabbitmq::endpoints);
pub(crate) static SSH: LazyLock<Endpoints> = LazyLock::new(ssh::endpoints);
pub(crate) static TOTP: LazyLock<Endpoints> = LazyLock::new(totp::endpoints);
pub(crate) static TRANSIT: LazyLock<Endpoints> = LazyLock::new(transit::endpoints);
static PKI: LazyLock<Endpoints> = LazyLock::new(strongroom_pki::endpoints);

/// Returns the endpoints of a mount of type `engine_type` with these options, or `None` for any
/// other type. `api/full` adds the database engine.
#[must_use]
pub fn table(
    engine_type: &str,
    options: Option<&BTreeMap<String, String>>,
) -> Option<&'static Endpoints> {
    let version = options.and_then(|options| options.get("version"));
    match engine_type {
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

/// Returns the engines of [`table`] except the identity store, each with the name of its mount
/// type. The two versions of KV are listed separately.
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
