//! The stored CORS and UI header settings. They are loaded with the mount table, and a change of
//! them bumps that table's version.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::StoredRecord;

/// The stored settings for browsers.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WebSettings {
    pub(crate) cors: CorsConfig,
    /// The custom UI headers, by lowercase name.
    pub(crate) headers: BTreeMap<String, Vec<String>>,
}

impl StoredRecord for WebSettings {
    const FOLDER: &str = "web";
}

/// The CORS configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct CorsConfig {
    /// Whether CORS is enabled.
    pub(crate) enabled: bool,
    /// The origins that may send cross-origin requests, such as `https://example.com`. A single `*`
    /// allows all origins.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) allowed_origins: Vec<String>,
    /// The request headers that cross-origin requests may set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) allowed_headers: Vec<String>,
    /// Whether browsers may send credentials, such as cookies and client certificates, with
    /// cross-origin requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) allow_credentials: Option<bool>,
}
