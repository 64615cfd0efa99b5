//! Managed keys: HSM keys that sign or encrypt for engines, with tokens and PINs that API clients
//! specify.
//!
//! In: a login, a key's label, a digest or a message. Out: public keys, signatures, ciphertexts and
//! plaintexts.
//!
//! Invariants
//! - Every login has its own [helper process](super::helper). PKCS#11 state is per process, so the
//!   seal's context, login and queue are never shared, even if the module and the token are.
//! - A new PIN, one that the token has not accepted yet, is tried only in
//!   [`ManagedKeyPool::register`]. After one wrong PIN, this node tries no new PIN with that
//!   library until an operator calls [`reset_guards`]. Accepted PINs have their own PIN guard for
//!   each token, and keep working.
//! - A seal's token never receives a PIN other than the seal's, because a counted wrong PIN would
//!   keep nodes from unsealing. If the token rejects that PIN because it was changed, the rejection
//!   is also recorded in the seal's guard.
//! - No key is registered or generated under a label that a seal uses, or would derive from it in a
//!   rotation.
//! - A signature is returned only if the registered public key verifies it.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use metrics::{Counter, counter, describe_counter};
use sha2::{Digest as _, Sha256};

pub use super::{
    config::ClientPin,
    keys::managed::key::{HsmKeyType, ManagedKeyLabel, ManagedPublicKey},
};
use super::{
    config::{HsmConfig, HsmHelperConfig, ProtectedSealToken, TokenFilter},
    helper::client::IsolatedModule,
    keys::managed::{aes, operation::ManagedKeyOperation},
    login::{guard, rejected},
};
use crate::{
    capabilities::KeyCapabilities,
    config::SealConfig,
    constant_time_eq,
    error::{HsmError, misconfigured, unavailable},
    mechanism::OaepHash,
    secret::{SecretBytes, SecretString},
    sync::lock,
};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::managed::*;

/// Maximum number of cached connections, each with its own helper process. The least recently used
/// one is evicted.
const MAX_CONNECTIONS: usize = 16;
/// Some modules show a key that was created after C_Initialize only after the next one, so a
/// connection older than this is replaced when a key is missing.
const MISSING_KEY_RECONNECT_AGE: Duration = Duration::from_secs(10);
const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// Each guard has its own directory, because a login locks the directory.
const GUARD_FILE: &str = "guard";
/// The one guard of a library under which all PINs are tried at registration.
const NEW_PINS_GUARD_DIR: &str = "new";

/// A PKCS#11 module that the operator offers for managed keys.
#[derive(Clone, Debug)]
pub struct Library {
    /// The name by which clients select the library.
    pub name: String,
    /// Path of the module.
    pub path: PathBuf,
    /// See [`HsmConfig::module_parameters`].
    pub module_parameters: Option<String>,
    /// Maximum number of concurrent calls for each login.
    pub max_parallel: usize,
    /// The directory of the library's PIN guards, created on demand.
    pub guards: PathBuf,
    /// The directory of the seals' PIN guards, which also holds the rejected PINs that all logins
    /// of a node share.
    pub data_dir: PathBuf,
}

/// Selects the token that holds a managed key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedKeyToken {
    /// [`Library::name`].
    pub library: String,
    /// Slot number.
    pub slot: Option<u64>,
    /// Label of the token.
    pub label: Option<String>,
    /// See [`HsmConfig::force_rw_session`].
    pub force_rw_session: bool,
}

/// A node's connections for managed keys. Their helper processes exit when this is dropped.
pub struct ManagedKeyPool {
    libraries: Vec<Library>,
    seals: Mutex<Vec<HsmConfig>>,
    helper: HsmHelperConfig,
    /// Ordered from least to most recently used.
    connections: Mutex<Vec<Arc<ManagedKeyConnection>>>,
    /// Serializes registrations, so that two of them do not both generate the key.
    registration_lock: tokio::sync::Mutex<()>,
}

struct ManagedKeyConnection {
    token: ManagedKeyToken,
    pin: SecretString,
    started: Instant,
    module: IsolatedModule,
}

/// Whether a client's PIN is being registered, or was accepted by an earlier registration.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PinStatus {
    New,
    Registered,
}

impl ManagedKeyPool {
    /// Creates a pool without connecting. `seals` are all configured HSM seals, whose tokens and
    /// labels the pool protects.
    #[must_use]
    pub fn new(libraries: Vec<Library>, seals: Vec<HsmConfig>, helper: HsmHelperConfig) -> Self {
        Self {
            libraries,
            seals: Mutex::new(seals),
            helper,
            connections: Mutex::default(),
            registration_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Replaces the protected `seals`. Closes all connections, because they may use a seal's former
    /// PIN.
    pub fn reload(&self, seals: Vec<HsmConfig>) {
        *lock(&self.seals) = seals;
        lock(&self.connections).clear();
    }

    /// Logs in with `pin` and returns the public data that identifies the key `name`. If the key
    /// does not exist and `generate` is set, generates one of `key_type`. The labels recorded in
    /// `seal_config` are reserved.
    ///
    /// # Errors
    /// `PinRefused`; `KeyMissing` or `KeyDuplicate`; `Misconfigured` for an unknown library, a
    /// label reserved for the seal or an unsupported key type; `Unavailable` or `Timeout` when the
    /// HSM is unavailable.
    pub async fn register(
        &self,
        token: &ManagedKeyToken,
        pin: &str,
        name: ManagedKeyLabel,
        key_type: HsmKeyType,
        generate: bool,
        seal_config: &SealConfig,
    ) -> Result<ManagedPublicKey, HsmError> {
        self.check_label(&name.label, seal_config)?;
        let _guard = self.registration_lock.lock().await;

        // Log in again even if a connection already has this PIN: comparing with cached PINs would
        // bypass the PIN guard, and allow unlimited guesses.
        let module = self.start_helper(token, pin, PinStatus::New)?;
        let public_key_json = module
            .run_managed(
                ManagedKeyOperation::Find {
                    name,
                    key_type,
                    generate,
                },
                &[],
            )
            .await;
        module.shutdown().await;
        let public_key_json = public_key_json?;

        // Existing connections to the token may have a former PIN, or may not see the key.
        lock(&self.connections).retain(|existing| existing.token != *token);
        serde_json::from_slice(&public_key_json)
            .map_err(|_| unavailable("its helper process did not return a public key"))
    }

    /// Measures what a registered AES key can do, with plaintexts of up to `up_to_bytes`.
    ///
    /// # Errors
    /// As [`ManagedKeyPool::encrypt`].
    pub async fn measure(
        &self,
        token: &ManagedKeyToken,
        pin: &str,
        (name, public): (ManagedKeyLabel, ManagedPublicKey),
        up_to_bytes: usize,
    ) -> Result<KeyCapabilities, HsmError> {
        let operation = ManagedKeyOperation::Measure {
            name,
            public,
            up_to_bytes,
        };
        let json = self.run(token, pin, operation, &[]).await?;
        serde_json::from_slice(&json)
            .map_err(|_| unavailable("its helper process did not return a measurement"))
    }

    /// Signs a SHA-256, -384 or -512 `digest` with a registered key. RSA: PKCS#1 v1.5, or PSS with
    /// a salt as long as the digest. ECDSA: `r | s`, both of the curve's length.
    ///
    /// # Errors
    /// As [`ManagedKeyPool::register`]; `Misconfigured` also when the key under that name is not
    /// `public`'s.
    pub async fn sign(
        &self,
        token: &ManagedKeyToken,
        pin: &str,
        (name, public): (ManagedKeyLabel, ManagedPublicKey),
        digest: &[u8],
        pss: bool,
    ) -> Result<Vec<u8>, HsmError> {
        let operation = ManagedKeyOperation::Sign {
            name,
            public,
            digest: digest.to_vec(),
            pss,
        };
        Ok(self.run(token, pin, operation, &[]).await?.to_vec())
    }

    /// Encrypts `plaintext` with a registered AES key, and authenticates `associated_data`.
    ///
    /// # Errors
    /// As [`ManagedKeyPool::sign`].
    pub async fn encrypt(
        &self,
        token: &ManagedKeyToken,
        pin: &str,
        (name, public): (ManagedKeyLabel, ManagedPublicKey),
        plaintext: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        let aad = aes::associated_data(associated_data);
        encryption_counter(token, &name.label).increment(1);
        let operation = ManagedKeyOperation::Encrypt { name, public, aad };
        Ok(self.run(token, pin, operation, plaintext).await?.to_vec())
    }

    /// Decrypts the output of [`ManagedKeyPool::encrypt`].
    ///
    /// # Errors
    /// As [`ManagedKeyPool::encrypt`]; `Rejected` if `encrypted` or `associated_data` is not
    /// authentic.
    pub async fn decrypt(
        &self,
        token: &ManagedKeyToken,
        pin: &str,
        (name, public): (ManagedKeyLabel, ManagedPublicKey),
        encrypted: &[u8],
        associated_data: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        let aad = aes::associated_data(associated_data);
        let label = name.label.clone();
        let operation = ManagedKeyOperation::Decrypt { name, public, aad };
        let plaintext = self.run(token, pin, operation, encrypted).await;
        // The key encrypts a test value before a ciphertext is rejected.
        if matches!(plaintext, Err(HsmError::Rejected)) {
            encryption_counter(token, &label).increment(1);
        }
        plaintext
    }

    async fn run(
        &self,
        token: &ManagedKeyToken,
        pin: &str,
        operation: ManagedKeyOperation,
        input: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        let connection = self.connection(token, pin)?;
        match connection
            .module
            .run_managed(operation.clone(), input)
            .await
        {
            Err(HsmError::KeyMissing { .. })
                if connection.started.elapsed() > MISSING_KEY_RECONNECT_AGE =>
            {
                lock(&self.connections).retain(|existing| !Arc::ptr_eq(existing, &connection));
                self.connection(token, pin)?
                    .module
                    .run_managed(operation, input)
                    .await
            }
            result => result,
        }
    }

    fn check_label(&self, label: &str, seal_config: &SealConfig) -> Result<(), HsmError> {
        // Some modules truncate labels at a NUL, or pad them with spaces.
        if label.is_empty() || label.trim() != label || label.contains(char::is_control) {
            return Err(misconfigured(
                "key_label must be set, without control characters or leading or trailing spaces",
            ));
        }

        let seals = lock(&self.seals);
        let configured = seals
            .iter()
            .map(|seal| (&seal.key_label, &seal.hmac_key_label));
        let recorded = seal_config.keys().iter().flat_map(|key| key.parts());
        let reserved_labels = configured.chain(recorded.map(|key| (&key.label, &key.hmac_label)));
        let mut reserved_labels =
            reserved_labels.flat_map(|(key, hmac)| std::iter::once(key).chain(hmac));
        if reserved_labels.any(|seal_label| is_reserved_label(label, seal_label)) {
            return Err(misconfigured(
                "this key_label is reserved for the seal; choose another",
            ));
        }
        Ok(())
    }

    fn connection(
        &self,
        token: &ManagedKeyToken,
        pin: &str,
    ) -> Result<Arc<ManagedKeyConnection>, HsmError> {
        let mut connections = lock(&self.connections);
        let position = connections
            .iter()
            .position(|existing| existing.token == *token && is_same_pin(&existing.pin, pin));
        let connection = match position {
            Some(index) => connections.remove(index),
            None => Arc::new(ManagedKeyConnection {
                token: token.clone(),
                pin: pin.into(),
                started: Instant::now(),
                module: self.start_helper(token, pin, PinStatus::Registered)?,
            }),
        };
        if connections.len() >= MAX_CONNECTIONS {
            connections.remove(0);
        }
        connections.push(Arc::clone(&connection));
        Ok(connection)
    }

    fn start_helper(
        &self,
        token: &ManagedKeyToken,
        pin: &str,
        pin_status: PinStatus,
    ) -> Result<IsolatedModule, HsmError> {
        let is_new = pin_status == PinStatus::New;
        let library = self
            .libraries
            .iter()
            .find(|library| library.name.eq_ignore_ascii_case(&token.library));
        let library = library.ok_or_else(|| {
            misconfigured("this node's configuration has no kms_library of that name")
        })?;
        if pin.is_empty() || (token.slot.is_none() && token.label.is_none()) {
            return Err(misconfigured("pin, and slot or token_label, must be set"));
        }

        let folder = library.guards.join(if is_new {
            NEW_PINS_GUARD_DIR.to_owned()
        } else {
            guard_dir_name(token)
        });
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&folder);
        created.map_err(|error| {
            unavailable(format!(
                "no PIN is tried, because {} cannot be created: {error}",
                folder.display()
            ))
        })?;

        let seals = lock(&self.seals);
        let seals = seals
            .iter()
            .map(|seal| ProtectedSealToken {
                slot: seal.slot,
                label: seal.token_label.clone(),
                serial: seal.token_filter.serial.clone(),
                has_pin: is_same_pin(&seal.pin, pin),
                guard: seal.pin_guard.clone(),
                ignores_flags: seal.ignore_pin_flags,
            })
            .collect();

        let config = HsmConfig {
            lib: library.path.clone(),
            module_parameters: library.module_parameters.clone(),
            slot: token.slot,
            token_label: token.label.clone(),
            token_filter: TokenFilter::default(),
            force_rw_session: token.force_rw_session,
            max_parallel: library.max_parallel,
            call_deadline: CALL_DEADLINE,
            pin_guard: folder.join(GUARD_FILE),
            ignore_pin_flags: false,
            client_pin: Some(ClientPin {
                is_new,
                seals,
                data_dir: library.data_dir.clone(),
            }),
            // The PIN and the helper are passed to `start` separately.
            pin: SecretString::default(),
            helper: None,
            // The remaining fields concern seal keys, which this connection does not use.
            key_label: String::new(),
            key_id: None,
            hmac_key_label: None,
            hmac_key_id: None,
            mechanism: None,
            rsa_oaep_hash: OaepHash::Sha256,
            rsa_encrypt_local: None,
            generate_key: false,
            gives_entropy: false,
        };
        IsolatedModule::start(Arc::new(config), pin.into(), self.helper.clone())
    }
}

/// Returns the metric of this node's encryptions with the AES key `label`.
fn encryption_counter(token: &ManagedKeyToken, label: &str) -> Counter {
    describe_counter!(
        "strongroom.managed_key_encryptions_total",
        "AES-GCM encryptions with a managed key on this node; one key allows 4294967296 in all"
    );
    counter!(
        "strongroom.managed_key_encryptions_total",
        "library" => token.library.clone(),
        "key_label" => label.to_owned(),
    )
}

/// Calls [`guard::reset`] for all PIN guards of `library`, and clears the node's record of rejected
/// PINs for all tokens. Returns `false` if the library has no guards.
///
/// # Errors
/// If a guard file cannot be replaced, or a login is in progress.
pub fn reset_guards(library: &Library) -> io::Result<bool> {
    if !library.guards.try_exists()? {
        return Ok(false);
    }
    rejected::clear(&library.data_dir)?;
    for folder in fs::read_dir(&library.guards)? {
        guard::reset(&folder?.path().join(GUARD_FILE))?;
    }
    Ok(true)
}

/// Returns a directory name that is valid for any token label. Changing this scheme loses the
/// recorded PIN rejections.
fn guard_dir_name(token: &ManagedKeyToken) -> String {
    match (&token.label, token.slot) {
        (Some(label), _) => hex::encode(Sha256::digest(label)),
        (None, slot) => format!("slot-{}", slot.unwrap_or_default()),
    }
}

fn is_same_pin(expected: &SecretString, pin: &str) -> bool {
    constant_time_eq(expected.expose().as_bytes(), pin.as_bytes())
}

/// Whether `label` is `seal_label`, or a label that the seal derives from it: `-2`, `-hmac`,
/// `-2-hmac`.
#[expect(
    clippy::disallowed_methods,
    reason = "HSM labels are not names of Vault"
)]
fn is_reserved_label(label: &str, seal_label: &str) -> bool {
    let label = label.to_lowercase();
    let is_suffix = |part: &str| part == "hmac" || part.bytes().all(|byte| byte.is_ascii_digit());
    label
        .strip_prefix(&seal_label.to_lowercase())
        .is_some_and(|rest| rest.split('-').all(is_suffix))
}
