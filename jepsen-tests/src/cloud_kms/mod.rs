//! A loopback mock of AWS KMS, Google Cloud KMS or Azure Key Vault, with the endpoint that issues
//! its credentials.
//!
//! A key has versions, numbered from 1. In AWS each version is a separate key, and the key's name
//! is an alias for the newest. A ciphertext is a random handle to a stored plaintext.

mod aws;
mod azure;
mod google;
mod http;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use serde_json::Value;
use uuid::Uuid;

use self::http::{Request, Server};

/// A cloud's key service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// AWS KMS.
    Aws,
    /// Google Cloud KMS.
    Google,
    /// Azure Key Vault.
    Azure,
}

impl Service {
    /// The type of its seal.
    #[must_use]
    pub fn seal_type(self) -> &'static str {
        match self {
            Self::Aws => "awskms",
            Self::Google => "gcpckms",
            Self::Azure => "azurekeyvault",
        }
    }

    /// The label of a key version in `sys/sealwrap/keys`.
    #[must_use]
    pub fn label(self, key: &str, version: usize) -> String {
        match self {
            Self::Aws => format!("arn:aws:kms:eu-west-1:111122223333:key/{key}-{version}"),
            Self::Google => format!("{}/{key}/cryptoKeyVersions/{version}", google::KEYS),
            Self::Azure => format!("https://bank.vault.azure.net/keys/{key}/{key}-{version}"),
        }
    }

    /// The stanza for `key` at the mock with the URL `endpoint`, with `more` settings.
    #[must_use]
    pub fn stanza(self, endpoint: &str, key: &str, more: &str) -> String {
        let settings = match self {
            Self::Aws => format!("region = \"eu-west-1\"\n  kms_key_id = \"alias/{key}\""),
            Self::Google => format!(
                "project = \"bank\"\n  region = \"global\"\n  key_ring = \"ring\"\n  crypto_key = \"{key}\""
            ),
            Self::Azure => format!(
                "tenant_id = \"tenant\"\n  client_id = \"app\"\n  client_secret = \"hunter2\"\n  vault_name = \"bank\"\n  key_name = \"{key}\""
            ),
        };
        let kind = self.seal_type();
        format!("seal \"{kind}\" {{\n  endpoint = \"{endpoint}\"\n  {settings}\n  {more}\n}}")
    }
}

/// A fault that the mock injects into a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Reports a rate limit.
    Throttled,
    /// Reports an outage.
    Unavailable,
    /// The request's credentials expire permanently.
    Expired,
    /// The caller lacks the permission.
    Denied,
    /// Google only: a bit of the response is flipped after its checksum was computed.
    Corrupted,
}

enum Refusal {
    Fault(Fault),
    NotFound,
    Disabled,
    Invalid,
}

struct Ciphertext {
    key: String,
    version: usize,
    context: Value,
    plaintext: Vec<u8>,
}

/// The mock's keys, ciphertexts, tokens and faults.
#[derive(Default)]
pub struct State {
    /// Whether each version is enabled.
    keys: BTreeMap<String, Vec<bool>>,
    ciphertexts: BTreeMap<Vec<u8>, Ciphertext>,
    tokens: BTreeSet<String>,
    /// Faults for the next requests, consumed from the end.
    pub next_faults: Vec<Fault>,
    /// The fault for requests once `next_faults` is empty.
    pub fault: Option<Fault>,
    /// The number of key requests so far.
    pub requests: usize,
}

impl State {
    /// Creates `key`, or its next version.
    pub fn rotate(&mut self, key: &str) {
        self.keys.entry(key.to_owned()).or_default().push(true);
    }

    /// Enables or disables a version.
    pub fn set_enabled(&mut self, key: &str, version: usize, is_enabled: bool) {
        self.keys.get_mut(key).expect("the key exists")[version - 1] = is_enabled;
    }

    /// All plaintexts that the mock has encrypted.
    #[must_use]
    pub fn plaintexts(&self) -> Vec<Vec<u8>> {
        self.ciphertexts
            .values()
            .map(|one| one.plaintext.clone())
            .collect()
    }

    fn issue_token(&mut self) -> String {
        let token = Uuid::new_v4().to_string();
        self.tokens.insert(token.clone());
        token
    }

    /// Authenticates a request and applies the next fault. Returns whether to corrupt the response.
    fn admit(&mut self, token: &str) -> Result<bool, Refusal> {
        self.requests += 1;
        let token = token.trim_start_matches("Bearer ");
        if !self.tokens.contains(token) {
            return Err(Refusal::Fault(Fault::Expired));
        }
        match self.next_faults.pop().or(self.fault) {
            None => Ok(false),
            Some(Fault::Corrupted) => Ok(true),
            Some(fault) => {
                self.tokens
                    .retain(|own| fault != Fault::Expired || own != token);
                Err(Refusal::Fault(fault))
            }
        }
    }

    fn newest(&self, key: &str) -> Result<usize, Refusal> {
        self.keys.get(key).map(Vec::len).ok_or(Refusal::NotFound)
    }

    fn check(&self, key: &str, version: usize) -> Result<(), Refusal> {
        let found = self.keys.get(key).and_then(|all| all.get(version - 1));
        found
            .ok_or(Refusal::NotFound)?
            .then_some(())
            .ok_or(Refusal::Disabled)
    }

    fn encrypt(
        &mut self,
        key: &str,
        version: usize,
        context: &Value,
        plaintext: Vec<u8>,
    ) -> Result<Vec<u8>, Refusal> {
        self.check(key, version)?;
        // The first bytes differ between the two base64 alphabets.
        let handle = [&[0xfb, 0xff][..], Uuid::new_v4().as_bytes()].concat();
        let ciphertext = Ciphertext {
            key: key.to_owned(),
            version,
            context: context.clone(),
            plaintext,
        };
        self.ciphertexts.insert(handle.clone(), ciphertext);
        Ok(handle)
    }

    /// Without a `version`, the ciphertext selects it.
    fn decrypt(
        &self,
        key: &str,
        version: Option<usize>,
        context: &Value,
        handle: &[u8],
    ) -> Result<Vec<u8>, Refusal> {
        let found = self.ciphertexts.get(handle).ok_or(Refusal::Invalid)?;
        if found.key != key
            || found.context != *context
            || version.is_some_and(|own| own != found.version)
        {
            return Err(Refusal::Invalid);
        }
        self.check(key, found.version)?;
        Ok(found.plaintext.clone())
    }
}

/// Parses `KEY-VERSION`, which is a key ID in AWS and a version in Azure.
fn split_version(id: &str) -> Result<(&str, usize), Refusal> {
    let (key, version) = id.rsplit_once('-').ok_or(Refusal::NotFound)?;
    Ok((key, version.parse().or(Err(Refusal::NotFound))?))
}

/// A running mock. It stops when it is dropped.
pub struct CloudKms {
    service: Service,
    state: Arc<Mutex<State>>,
    server: Server,
}

impl CloudKms {
    /// Starts a mock without keys.
    #[must_use]
    pub fn start(service: Service) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        let respond = match service {
            Service::Aws => aws::respond,
            Service::Google => google::respond,
            Service::Azure => azure::respond,
        };
        let server =
            Server::start(move |request: &Request| respond(&mut shared.lock().unwrap(), request));
        Self {
            service,
            state,
            server,
        }
    }

    /// Locks the mock's state. Requests block while the guard is held.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The mock's base URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.server.address)
    }

    /// See [`Service::stanza`].
    #[must_use]
    pub fn stanza(&self, key: &str, more: &str) -> String {
        self.service.stanza(&self.url(), key, more)
    }

    /// The environment variable that makes a node get its credentials here.
    #[must_use]
    pub fn variable(&self) -> (String, String) {
        let (name, value) = match self.service {
            Service::Aws => (
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                self.url() + "/credentials",
            ),
            Service::Google => ("GCE_METADATA_HOST", self.server.address.to_string()),
            Service::Azure => ("AZURE_AUTHORITY_HOST", self.url()),
        };
        (name.to_owned(), value)
    }
}
