//! The seals that the operator has configured, and their configuration stanzas.

use crate::{cloud_kms::Service, cluster::NodeConfig, hsm::KEY_LABEL};

/// The service of the cloud seal.
pub(super) const CLOUD: Service = Service::Google;

/// A type of seal. Each is also the name of its seal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Pkcs11,
    Static,
    Cloud,
}

/// The seal configuration. It is the same on every node, except during a rolling restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seals {
    /// The enabled seals. If empty, operators unseal the nodes.
    pub(super) enabled: Vec<Kind>,
    /// The seal that the cluster migrates from.
    pub(super) disabled: Option<Kind>,
    pub(super) key_label: String,
    pub(super) current_key: u8,
    pub(super) previous_key: Option<u8>,
    pub(super) cloud_url: String,
    pub(super) cloud_key: String,
}

impl Default for Seals {
    fn default() -> Self {
        Self {
            enabled: vec![Kind::Pkcs11],
            disabled: None,
            key_label: KEY_LABEL.to_owned(),
            current_key: 0,
            previous_key: None,
            cloud_url: String::new(),
            cloud_key: String::new(),
        }
    }
}

/// The ID of the static key with this number.
pub(super) fn static_id(number: u8) -> String {
    format!("static-{number}")
}

impl Seals {
    pub(super) fn has(&self, kind: Kind) -> bool {
        self.enabled.contains(&kind)
    }

    /// Whether new data is meant to be wrapped by this entry of `sys/sealwrap/keys`.
    pub(super) fn uses(&self, kind: &str, name: &str) -> bool {
        match kind {
            "pkcs11" => self.has(Kind::Pkcs11) && name == self.key_label,
            "static" => self.has(Kind::Static) && name == static_id(self.current_key),
            "gcpckms" => self.has(Kind::Cloud) && name == CLOUD.label(&self.cloud_key, 1),
            _ => self.enabled.is_empty(),
        }
    }

    /// Drops the `previous_key` or the disabled stanza that names this key.
    pub(super) fn forget(&mut self, kind: &str, name: &str) {
        self.previous_key
            .take_if(|number| static_id(*number) == name);
        self.disabled.take_if(|disabled| match disabled {
            Kind::Pkcs11 => kind == "pkcs11" && name == self.key_label,
            Kind::Static => kind == "static" && name == static_id(self.current_key),
            Kind::Cloud => name == CLOUD.label(&self.cloud_key, 1),
        });
    }

    pub(super) fn apply(&self, config: &mut NodeConfig) {
        config.key_label.clone_from(&self.key_label);
        let mut stanzas = Vec::new();
        if let [only] = self.enabled[..] {
            stanzas.push(self.stanza(only, config, ""));
        } else if !self.enabled.is_empty() {
            stanzas.push("enable_multiseal = true".to_owned());
            for (priority, kind) in (1..).zip(&self.enabled) {
                stanzas.push(self.stanza(*kind, config, &format!("priority = {priority}")));
            }
        }
        let disabled = self.disabled.iter();
        stanzas.extend(disabled.map(|kind| self.stanza(*kind, config, "disabled = \"true\"")));
        config.seal = Some(stanzas.join("\n"));
    }

    fn stanza(&self, kind: Kind, config: &NodeConfig, more: &str) -> String {
        if kind == Kind::Pkcs11 {
            return config.hsm_seal(more);
        }
        if kind == Kind::Cloud {
            return CLOUD.stanza(&self.cloud_url, &self.cloud_key, more);
        }
        let key = |which: &str, number: u8| {
            let id = static_id(number);
            let key = format!("{number:02x}5a").repeat(16);
            format!("  {which}_key_id = \"{id}\"\n  {which}_key = \"{key}\"\n")
        };
        let previous = self.previous_key.map(|number| key("previous", number));
        format!(
            "seal \"static\" {{\n{}{}  {more}\n}}",
            key("current", self.current_key),
            previous.unwrap_or_default()
        )
    }
}
