//! What a cluster does with an HSM, from initialization to managed keys, configured as the owner of
//! a profile's device would configure it.
//!
//! A feature either works, or is refused as a matter of configuration. Anything else panics.

use std::time::Duration;

use serde_json::Value;
use strongroom_seal::{
    capabilities::KeyCapabilities,
    config::{EstablishedKey, SealConfig, SealKey},
    hsm::{
        Hsm, HsmConfig, HsmError, KeyPolicy, Mechanism, NamedSeal, Seal,
        managed::{HsmKeyType, Library, ManagedKeyLabel, ManagedKeyPool, ManagedKeyToken},
    },
    wrap::{SealWrapper, is_partial, wrapped_by},
};

use crate::{
    common::{PIN, TOKEN, Token, seal_config},
    isolation::{helper_config, helper_for},
};

const FEATURE_LEVEL: u32 = 3;
const LONG_PATH_BYTES: usize = 4000;
const LARGE_VALUE_BYTES: usize = 100_000;
/// Core parameters, such as a keyring, on both sides of every device's limit.
const CORE_VALUE_BYTES: [usize; 4] = [32, 3000, 8192, 20_000];

/// `Err` holds the reason for a refusal.
pub(crate) type Outcome = Result<(), String>;

pub(crate) struct Results {
    pub(crate) key: KeyCapabilities,
    pub(crate) generates_seal_keys: bool,
    /// By the feature's name in a profile's verdicts.
    pub(crate) features: Vec<(&'static str, Outcome)>,
}

pub(crate) struct Scenario<'a> {
    pub(crate) token: &'a Token,
    /// The `device` object of a profile, or null for SoftHSM itself.
    pub(crate) device: &'a Value,
}

/// A value in each form that the seal stores.
struct Stored {
    core: Vec<Vec<u8>>,
    envelope: Vec<u8>,
    direct: Result<Vec<u8>, String>,
}

impl Scenario<'_> {
    pub(crate) async fn run(&self) -> Results {
        self.prepare_seal_key("seal");
        let hsm = Hsm::start(self.config("seal")).unwrap();
        let keys = initialize(&hsm).await.unwrap();
        let key = hsm.capabilities(keys.active().unwrap()).await.unwrap();
        assert_eq!(key.mechanism, self.best_mechanism());
        let stored = Stored::write(&hsm).await;
        hsm.shutdown().await;

        let direct = stored.direct.clone().map(drop);
        let mut features = vec![("unseal", Ok(())), ("envelope", Ok(())), ("direct", direct)];
        features.push(("rotation", self.restart_and_rotate(&keys, &stored).await));
        features.push(("two-seals", self.use_two_seals().await));
        for (feature, key_type) in [
            ("managed-aes", HsmKeyType::Aes),
            ("managed-rsa", HsmKeyType::Rsa(2048)),
            ("managed-ec", HsmKeyType::Ec(256)),
        ] {
            let outcome = self.use_managed_key(feature, key_type, &keys).await;
            features.push((feature, outcome));
        }

        Results {
            key,
            generates_seal_keys: self.generates_seal_keys(),
            features,
        }
    }

    /// Whether the list `fact` has `item`. A missing list has everything.
    fn has(&self, fact: &str, item: &str) -> bool {
        let list = self.device[fact].as_array();
        list.is_none_or(|list| list.iter().any(|listed| listed == item))
    }

    fn best_mechanism(&self) -> Mechanism {
        let offers = |mechanism| self.has("mechanisms", mechanism);
        if offers("CKM_AES_GCM") {
            Mechanism::AesGcm
        } else if offers("CKM_AES_CBC_PAD") && offers("CKM_SHA256_HMAC") {
            Mechanism::AesCbcPadHmac
        } else {
            Mechanism::RsaOaep
        }
    }

    fn seal_key_kinds(&self) -> &'static [&'static str] {
        match self.best_mechanism() {
            Mechanism::AesGcm => &["aes"],
            Mechanism::AesCbcPadHmac => &["aes", "hmac"],
            Mechanism::RsaOaep if self.has("mechanisms", "CKM_SHA256_HMAC") => &["rsa", "hmac"],
            Mechanism::RsaOaep => &["rsa"],
        }
    }

    fn generates_seal_keys(&self) -> bool {
        let kinds = self.seal_key_kinds();
        kinds.iter().all(|kind| self.has("generates", kind))
    }

    fn needs_rw_sessions(&self) -> bool {
        self.device["read_only_sessions"] == false
    }

    /// Stands in for the vendor's tool.
    fn make_key(&self, kind: &str, label: &str) {
        let arguments = match kind {
            "aes" => ["--keygen", "aes:32", "--usage-decrypt"],
            "hmac" => ["--keygen", "GENERIC:32", "--usage-sign"],
            "rsa" => ["--keypairgen", "rsa:2048", "--usage-decrypt"],
            _ => ["--keypairgen", "EC:prime256v1", "--usage-sign"],
        };
        let [action, key_type, usage] = arguments;
        let id = hex::encode(label);
        let mut arguments = vec![action, "--key-type", key_type, usage];
        arguments.extend(["--label", label, "--id", &id, "--sensitive", "--private"]);
        arguments.extend((kind == "rsa").then_some("--usage-sign"));
        self.token.tool(&arguments);
    }

    /// Makes the keys of a seal, unless the server can.
    pub(crate) fn prepare_seal_key(&self, label: &str) {
        if self.generates_seal_keys() {
            return;
        }
        for kind in self.seal_key_kinds() {
            let suffix = if *kind == "hmac" { "-hmac" } else { "" };
            self.make_key(kind, &format!("{label}{suffix}"));
        }
    }

    fn library(&self) -> std::path::PathBuf {
        if self.device.is_null() {
            self.token.config().lib
        } else {
            self.token.chaos()
        }
    }

    pub(crate) fn config(&self, key_label: &str) -> HsmConfig {
        HsmConfig {
            lib: self.library(),
            key_label: key_label.to_owned(),
            generate_key: self.generates_seal_keys(),
            force_rw_session: self.needs_rw_sessions(),
            call_deadline: Duration::from_secs(20),
            helper: Some(helper_config()),
            ..self.token.config()
        }
    }

    /// Restarts, rotates on request or to a key that was made beforehand, and restarts again.
    async fn restart_and_rotate(&self, keys: &SealConfig, old: &Stored) -> Outcome {
        // An RSA key without an HMAC key opens only under its own label.
        let is_requested = self.generates_seal_keys() || self.seal_key_kinds() == ["rsa"];
        let label = if is_requested { "seal" } else { "next" };
        if !is_requested {
            self.prepare_seal_key(label);
        }
        let seals = || {
            let config = HsmConfig {
                generate_key: is_requested,
                ..self.config(label)
            };
            vec![seal(None, config)]
        };

        let hsm = restart(seals(), keys).await;
        old.read(&hsm).await;
        let intent = hsm.plan_next(keys, is_requested).await;
        if intent.is_err() {
            hsm.shutdown().await;
        }
        let next = establish(&hsm, &or_refusal(intent)?.unwrap())
            .await
            .unwrap();
        assert_eq!(next.key.mechanism, self.best_mechanism());
        let keys = keys
            .with_prepared_key(next.key.clone())
            .with_capabilities(&next);
        hsm.open(&keys).await.unwrap();
        let keys = keys.with_prepared_key_activated().unwrap();
        hsm.open(&keys).await.unwrap();
        let new = Stored::write(&hsm).await;
        assert_eq!(wrapped_by(&new.envelope), Some(2));
        hsm.shutdown().await;

        let hsm = restart(seals(), &keys).await;
        old.read(&hsm).await;
        new.read(&hsm).await;
        hsm.shutdown().await;
        Ok(())
    }

    /// Initializes with two tokens, and restarts with each of them missing in turn.
    async fn use_two_seals(&self) -> Outcome {
        let other = Token::at(&self.token.dir.join("west"));
        other.init();
        let seals = |labels: [&str; 2]| {
            let named = [("east", self.token), ("west", &other)]
                .into_iter()
                .zip(labels);
            let seals = named.map(|((name, token), label)| {
                let config = HsmConfig {
                    token_label: Some(label.to_owned()),
                    pin_guard: token.guard(),
                    helper: Some(helper_for(token)),
                    ..self.config("paired")
                };
                seal(Some(name), config)
            });
            seals.collect()
        };
        self.prepare_seal_key("paired");
        let west = Scenario {
            token: &other,
            device: self.device,
        };
        west.prepare_seal_key("paired");

        let hsm = Hsm::with_seals(seals([TOKEN, TOKEN]), false).unwrap();
        let keys = initialize(&hsm).await;
        if keys.is_err() {
            hsm.shutdown().await;
        }
        let keys = or_refusal(keys)?;
        // Opening does not wait long for the slower seal.
        hsm.open_missing_parts().await;
        let stored = Stored::write(&hsm).await;
        hsm.shutdown().await;

        for labels in [[TOKEN, "missing"], ["missing", TOKEN]] {
            let hsm = restart(seals(labels), &keys).await;
            stored.read(&hsm).await;
            hsm.shutdown().await;
        }
        Ok(())
    }

    async fn use_managed_key(
        &self,
        label: &str,
        key_type: HsmKeyType,
        keys: &SealConfig,
    ) -> Outcome {
        let kind = label.trim_start_matches("managed-");
        let generate = self.has("generates", kind);
        if !generate {
            self.make_key(kind, label);
        }
        let library = Library {
            name: "hsm".to_owned(),
            path: self.library(),
            module_parameters: None,
            max_parallel: 2,
            guards: self.token.dir.join("guards"),
            data_dir: self.token.dir.clone(),
        };
        let token = ManagedKeyToken {
            library: library.name.clone(),
            slot: None,
            label: Some(TOKEN.to_owned()),
            force_rw_session: self.needs_rw_sessions(),
        };
        let name = ManagedKeyLabel {
            label: label.to_owned(),
            id: Vec::new(),
        };
        let pool = ManagedKeyPool::new(vec![library], Vec::new(), helper_config());
        let registered = pool.register(&token, PIN, name.clone(), key_type, generate, keys);
        let public = or_refusal(registered.await)?;
        let key = || (name.clone(), public.clone());

        if matches!(key_type, HsmKeyType::Aes) {
            let encrypted = pool.encrypt(&token, PIN, key(), b"value", b"context").await;
            let encrypted = encrypted.unwrap();
            let forged = pool.decrypt(&token, PIN, key(), &encrypted, b"other").await;
            assert_eq!(forged.err(), Some(HsmError::Rejected));
            let decrypted = pool.decrypt(&token, PIN, key(), &encrypted, b"context");
            assert_eq!(&*decrypted.await.unwrap(), b"value");
        } else {
            // The pool verifies each signature with the registered public key.
            let schemes = match key_type {
                HsmKeyType::Rsa(_) => &["CKM_RSA_PKCS", "CKM_RSA_PKCS_PSS"][..],
                HsmKeyType::Ec(_) | HsmKeyType::Aes => &["CKM_ECDSA"],
            };
            let mut offered = schemes.to_vec();
            offered.retain(|scheme| self.has("mechanisms", scheme));
            if offered.is_empty() {
                return Err(format!("the token does not offer {schemes:?}"));
            }
            for scheme in offered {
                let pss = scheme == "CKM_RSA_PKCS_PSS";
                pool.sign(&token, PIN, key(), &[7; 32], pss).await.unwrap();
            }
        }
        Ok(())
    }
}

impl Stored {
    async fn write(hsm: &Hsm) -> Self {
        let wrapper = SealWrapper::new(hsm.clone());
        let (path, large) = (long_path(), value(LARGE_VALUE_BYTES));
        let mut core = Vec::new();
        for len in CORE_VALUE_BYTES {
            core.push(hsm.wrap_core("core/x", &value(len)).await.unwrap());
        }
        let envelope = wrapper.wrap(&path, &large).await.unwrap();
        assert!(!is_partial(&envelope));

        let direct = or_refusal(wrapper.wrap_direct(&path, &large).await);
        // A mount must be refused when it is tuned, not when it is written to.
        assert_eq!(wrapper.direct_refusal().is_some(), direct.is_err());
        Self {
            core,
            envelope,
            direct,
        }
    }

    async fn read(&self, hsm: &Hsm) {
        let wrapper = SealWrapper::new(hsm.clone());
        let (path, large) = (long_path(), value(LARGE_VALUE_BYTES));
        for (core, len) in self.core.iter().zip(CORE_VALUE_BYTES) {
            assert!(*hsm.unwrap_core("core/x", core).await.unwrap() == *value(len));
        }
        assert!(wrapper.unwrap(&path, &self.envelope).await.unwrap() == large);
        if let Ok(direct) = &self.direct {
            assert!(wrapper.unwrap_direct(&path, direct).await.unwrap() == large);
        }
    }
}

fn long_path() -> String {
    "p".repeat(LONG_PATH_BYTES)
}

fn value(len: usize) -> Vec<u8> {
    (0..=250).cycle().take(len).collect()
}

fn seal(name: Option<&str>, config: HsmConfig) -> NamedSeal {
    NamedSeal {
        name: name.map(str::to_owned),
        seal: Seal::Hsm(Box::new(config)),
        disabled: false,
    }
}

async fn establish(hsm: &Hsm, intent: &SealKey) -> Result<EstablishedKey, HsmError> {
    let policy = KeyPolicy::new(FEATURE_LEVEL, Vec::new());
    hsm.establish(intent, &policy).await.outcome
}

pub(crate) async fn initialize(hsm: &Hsm) -> Result<SealConfig, HsmError> {
    hsm.connected().await;
    let first = establish(hsm, &hsm.plan_key().await?).await?;
    let keys = seal_config(first.key.clone()).at_level(FEATURE_LEVEL);
    let keys = keys.with_capabilities(&first);
    hsm.open(&keys).await?;
    Ok(keys)
}

/// Starts a node that knows only the stored form of `keys`.
async fn restart(seals: Vec<NamedSeal>, keys: &SealConfig) -> Hsm {
    let keys = SealConfig::from_json(&keys.to_json().unwrap()).unwrap();
    let hsm = Hsm::with_seals(seals, false).unwrap();
    hsm.wait_until_openable(&keys).await;
    hsm.open(&keys).await.unwrap();
    hsm
}

#[track_caller]
fn or_refusal<T>(result: Result<T, HsmError>) -> Result<T, String> {
    match result {
        Ok(value) => Ok(value),
        Err(HsmError::Misconfigured { why }) => Err(why),
        Err(error) => panic!("neither a success nor a refusal: {error}"),
    }
}
