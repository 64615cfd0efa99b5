//! A node's configuration file, as an operator would write it.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

use crate::tls::Tls;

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
        let Self {
            name,
            host,
            api_port,
            cluster_port,
            log_level,
            listener_extra,
            storage_extra,
            extra,
            ..
        } = self;

        let ca = tls.ca_file.display();
        let joins: String = self
            .retry_join
            .iter()
            .map(|address| {
                format!("  retry_join {{\n    leader_api_addr = \"{address}\"\n    leader_ca_cert_file = \"{ca}\"\n  }}\n")
            })
            .collect();

        format!(
            r#"cluster_name  = "strongroom-test"
api_addr      = "https://{host}:{api_port}"
cluster_addr  = "https://{host}:{cluster_port}"
disable_mlock = true
log_level     = "{log_level}"

listener "tcp" {{
  address         = "{host}:{api_port}"
  cluster_address = "{host}:{cluster_port}"
  tls_cert_file   = "{cert}"
  tls_key_file    = "{key}"
  {listener_extra}
}}

{seal}

storage "raft" {{
  path                   = "{data}"
  node_id                = "{name}"
  performance_multiplier = 1
  {storage_extra}
{joins}}}
{extra}
"#,
            cert = tls.cert_file.display(),
            key = tls.key_file.display(),
            seal = self.seal(),
            data = data.display(),
        )
    }

    fn seal(&self) -> String {
        self.seal.clone().unwrap_or_else(|| self.hsm_seal(""))
    }

    /// The stanza for the node's HSM, with `more` lines in it.
    #[must_use]
    pub fn hsm_seal(&self, more: &str) -> String {
        let token = match &self.slot {
            Some(slot) => format!("slot = \"{slot}\""),
            None => format!("token_label = \"{}\"", self.token_label),
        };
        format!(
            r#"seal "pkcs11" {{
  lib          = "{lib}"
  {token}
  pin          = "{pin}"
  key_label    = "{key_label}"
  generate_key = "{generate_key}"
  {more}
}}"#,
            lib = self.lib.display(),
            pin = self.pin,
            key_label = self.key_label,
            generate_key = self.generate_key,
        )
    }
}
