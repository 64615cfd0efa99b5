//! Writes the recommended `seal` stanza.
//!
//! Invariant: it keeps each of the operator's settings, unless the token does not work with it.

use super::{
    options::Options,
    report::Report,
    seal_key::TestedKey,
    throughput::{possible_parallelism, recommended_parallelism},
};
use crate::{
    mechanism::{Mechanism, OaepHash},
    pkcs11::config::HsmConfig,
};

const PIN_VARIABLE: &str = "env://VAULT_HSM_PIN";

/// The settings of a stanza. A private value identifies the installation.
pub(super) struct Stanza(Vec<Setting>);

struct Setting {
    name: &'static str,
    /// In HCL syntax.
    value: String,
    /// The value for a report that is published.
    anonymous_value: String,
}

impl Stanza {
    /// Recommends the operator's token and key names, with the settings under which `key` worked.
    pub(super) fn recommend(
        config: &HsmConfig,
        options: &Options,
        key: &TestedKey,
        report: &Report,
    ) -> Self {
        let mut stanza = Self(Vec::new());
        stanza.private("name", options.kept("name"));
        stanza.add_token(config, &report.token_label);
        stanza.add_pin(options);
        stanza.add_key(config, key);
        let is_generation_untested = config.generate_key && options.use_existing_key;
        stanza.public("generate_key", key.is_generated() || is_generation_untested);

        if options.is_strict {
            stanza.public("strict", true);
        }
        if config.force_rw_session || report.device.read_only_sessions == Some(false) {
            stanza.public("force_rw_session", true);
        }
        if config.ignore_pin_flags {
            stanza.public("ignore_pin_flags", true);
        }
        let max_parallel = recommended_parallelism(&report.throughput)
            .filter(|_| options.kept("max_parallel").is_none())
            .unwrap_or(config.max_parallel)
            .min(possible_parallelism(report.device.max_sessions));
        stanza.public("max_parallel", max_parallel);
        let deadline = match config.call_deadline.as_millis().max(1000) {
            ms if ms.is_multiple_of(1000) => format!("{}s", ms / 1000),
            ms => format!("{ms}ms"),
        };
        stanza.public("call_deadline", quote(&deadline));

        for (name, value) in &options.kept_settings {
            if stanza.0.iter().all(|setting| setting.name != *name) {
                stanza.private(name, Some(value));
            }
        }
        stanza
    }

    fn add_pin(&mut self, options: &Options) {
        // Another seal's PIN would count as a wrong attempt.
        let (variable, anonymous) = match options.kept("name") {
            Some(name) => (format!("{PIN_VARIABLE}_{name}"), "PIN"),
            None => (PIN_VARIABLE.to_owned(), PIN_VARIABLE),
        };
        self.0.push(Setting {
            name: "pin",
            value: quote(options.kept("pin").unwrap_or(&variable)),
            anonymous_value: quote(anonymous),
        });
    }

    fn add_token(&mut self, config: &HsmConfig, reported_label: &str) {
        self.private("lib", Some(config.lib.to_string_lossy()));
        self.private("module_parameters", config.module_parameters.as_ref());
        self.private("slot", config.slot.map(|slot| slot.to_string()));
        // With a slot alone, renumbered slots would send the PIN to another token.
        let filter = &config.token_filter;
        let needs_label = filter.serial.is_none() && !reported_label.is_empty();
        let label = config.token_label.as_deref();
        self.private(
            "token_label",
            label.or(needs_label.then_some(reported_label)),
        );
        self.private("serial", filter.serial.as_ref());
        self.private("token_manufacturer", filter.manufacturer.as_ref());
        self.private("token_model", filter.model.as_ref());
    }

    fn add_key(&mut self, config: &HsmConfig, key: &TestedKey) {
        let hex_id = |id: &Vec<u8>| format!("0x{}", hex::encode(id));
        self.private("key_label", Some(&config.key_label));
        self.private("key_id", config.key_id.as_ref().map(hex_id));
        if key.record.hmac_label.is_some() || config.hmac_key_label.is_some() {
            self.private("hmac_key_label", Some(config.hmac_label()));
        }
        self.private("hmac_key_id", config.hmac_key_id.as_ref().map(hex_id));

        let mechanism = match key.record.mechanism {
            Mechanism::AesGcm => "CKM_AES_GCM",
            Mechanism::AesCbcPadHmac => "CKM_AES_CBC_PAD",
            Mechanism::RsaOaep => "CKM_RSA_PKCS_OAEP",
        };
        self.public("mechanism", quote(mechanism));
        let configured = Some(config.rsa_oaep_hash).filter(|hash| *hash != OaepHash::default());
        if let Some(hash) = key.record.oaep_hash.or(configured) {
            self.public("rsa_oaep_hash", serde_json::json!(hash));
        }
        if let Some(is_local) = config.rsa_encrypt_local {
            self.public("rsa_encrypt_local", is_local);
        }
    }

    fn public(&mut self, name: &'static str, value: impl ToString) {
        self.0.push(Setting {
            name,
            value: value.to_string(),
            anonymous_value: value.to_string(),
        });
    }

    fn private(&mut self, name: &'static str, value: Option<impl AsRef<str>>) {
        self.0.extend(value.map(|value| Setting {
            name,
            value: quote(value.as_ref()),
            anonymous_value: quote(&name.to_ascii_uppercase()),
        }));
    }

    pub(super) fn text(&self) -> String {
        self.render(|setting| setting.value.clone())
    }

    /// Like [`Stanza::text`], with each private value replaced by its setting's name in capitals.
    pub(super) fn anonymous_text(&self) -> String {
        self.render(|setting| setting.anonymous_value.clone())
    }

    fn render(&self, value: impl Fn(&Setting) -> String) -> String {
        let width = self.0.iter().map(|setting| setting.name.len()).max();
        let width = width.unwrap_or_default();
        let line = |setting: &Setting| format!("  {:width$} = {}\n", setting.name, value(setting));
        let lines: String = self.0.iter().map(line).collect();
        format!("seal \"pkcs11\" {{\n{lines}}}\n")
    }
}

/// A JSON string is also one in HCL.
fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
