//! The stored CORS and UI header settings, which every node knows as of the same moment as the mounts.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::Kept;

/// What is stored.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Web {
    pub(crate) cors: Cors,
    /// By name, in small letters.
    pub(crate) headers: BTreeMap<String, Vec<String>>,
}

impl Kept for Web {
    const FOLDER: &str = "web";
}

/// Which pages may send requests, besides those of this server.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Cors {
    /// Whether others may at all.
    pub(crate) enabled: bool,
    /// As `https://example.com`; `*` alone: all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) allowed_origins: Vec<String>,
    /// Request headers that they may set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) allowed_headers: Vec<String>,
    /// Whether browsers send what they know of the user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) allow_credentials: Option<bool>,
}
