//! A node's configuration file, as an operator would write it.

use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use serde_json::json;

use crate::{launcher, tls::Tls};

/// The settings in a node's configuration file.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// `node_id`.
    pub name: String,
    /// The address on which the node listens.
    pub host: IpAddr,
    /// Port of the API.
    pub api_port: u16,
    /// Port for other nodes.
    pub cluster_port: u16,
    /// `lib` of the seal.
    pub lib: PathBuf,
    /// `token_label` of the seal; not written when a slot is given.
    pub token_label: String,
    /// `slot` of the seal.
    pub slot: Option<String>,
    /// `pin` of the seal, a reference or the PIN itself.
    pub pin: String,
    /// `key_label` of the seal.
    pub key_label: String,
    /// `generate_key` of the seal.
    pub generate_key: bool,
    /// A stanza that replaces the HSM's `seal` stanza verbatim.
    pub seal: Option<String>,
    /// Addresses of `retry_join` blocks.
    pub retry_join: Vec<String>,
    /// `log_level`.
    pub log_level: &'static str,
    /// Text inserted verbatim into the `listener` stanza.
    pub listener_extra: String,
    /// Text inserted verbatim into the `storage` stanza.
    pub storage_extra: String,
    /// Text appended verbatim to the file.
    pub extra: String,
    /// Environment variables of the process, in addition to the HSM's.
    pub environment: Vec<(String, String)>,
}

impl NodeConfig {
    /// The file's text, for data in `data` and the certificates of `tls`.
    #[must_use]
    pub fn hcl(&self, data: &Path, tls: &Tls) -> String {
        let seal = self.seal.clone().unwrap_or_else(|| self.hsm_seal(""));
        let arguments = json!({
            "name": self.name,
            "address": SocketAddr::new(self.host, self.api_port),
            "cluster_address": SocketAddr::new(self.host, self.cluster_port),
            "data": data,
            "tls": tls.dir(),
            "join": self.retry_join,
            "log_level": self.log_level,
            "listener_extra": self.listener_extra,
            "storage_extra": self.storage_extra,
            "extra": format!("{seal}\n{}", self.extra),
        });
        launcher::text(&launcher::call("configuration", &arguments)).to_owned()
    }

    /// The stanza for the node's HSM, with `more` lines in it.
    #[must_use]
    pub fn hsm_seal(&self, more: &str) -> String {
        let (selector, token) = match &self.slot {
            Some(slot) => ("slot", slot),
            None => ("token_label", &self.token_label),
        };
        let settings = json!({
            "lib": self.lib,
            selector: token,
            "pin": self.pin,
            "key_label": self.key_label,
            "generate_key": self.generate_key.to_string(),
        });
        let arguments = json!({"settings": settings, "more": more});
        launcher::text(&launcher::call("seal_stanza", &arguments)).to_owned()
    }
}
