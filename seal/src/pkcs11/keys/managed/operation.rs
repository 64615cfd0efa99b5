//! The operations on a managed key, as they are sent to a helper process and run there.

use cryptoki::{object::ObjectClass, session::Session};
use serde::{Deserialize, Serialize};

use super::{
    aes,
    key::{HsmKeyType, ManagedKeyLabel, ManagedPublicKey, unusable_key},
    pair::{find_or_generate_pair, sign},
};
use crate::{
    error::{HsmError, HsmFault},
    pkcs11::{
        busy,
        keys::{conn::HsmConnection, proof, provision::KEYGEN_DEADLINE_FACTOR, trial},
    },
    secret::SecretBytes,
};

/// A request to a helper process to use a managed key. `public` is the public key, or the AES key's
/// fingerprint, that was stored when the key was registered.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum ManagedKeyOperation {
    /// Finds or generates the key. Returns a [`ManagedPublicKey`] in JSON.
    Find {
        name: ManagedKeyLabel,
        /// The type of key to find or generate.
        key_type: HsmKeyType,
        generate: bool,
    },
    /// Returns the signature of `digest`.
    Sign {
        name: ManagedKeyLabel,
        public: ManagedPublicKey,
        digest: Vec<u8>,
        pss: bool,
    },
    /// Returns the ciphertext of the input.
    Encrypt {
        name: ManagedKeyLabel,
        public: ManagedPublicKey,
        aad: Vec<u8>,
    },
    /// Returns the plaintext of the input.
    Decrypt {
        name: ManagedKeyLabel,
        public: ManagedPublicKey,
        aad: Vec<u8>,
    },
    /// Returns the capabilities of an AES key in JSON.
    Measure {
        name: ManagedKeyLabel,
        public: ManagedPublicKey,
        up_to_bytes: usize,
    },
}

impl ManagedKeyOperation {
    /// The operation's deadline, as a multiple of the configured call deadline.
    pub(crate) fn deadline_factor(&self) -> u32 {
        match self {
            Self::Find { .. } => KEYGEN_DEADLINE_FACTOR,
            Self::Measure { .. } => trial::DEADLINE_FACTOR,
            Self::Sign { .. } | Self::Encrypt { .. } | Self::Decrypt { .. } => 1,
        }
    }

    /// Executes the operation. Safe to retry.
    pub(crate) fn run(
        &self,
        conn: &HsmConnection,
        session: &Session,
        input: &[u8],
    ) -> Result<SecretBytes, HsmFault> {
        let outcome = self.execute(conn, session, input);
        // A lost login hides the private keys. Report it instead, so that the worker logs in again.
        if let Err(HsmFault::Classified(
            HsmError::KeyMissing { .. } | HsmError::Misconfigured { .. },
        )) = &outcome
        {
            proof::check_key(conn, session, None)?;
        }
        outcome
    }

    fn execute(
        &self,
        conn: &HsmConnection,
        session: &Session,
        input: &[u8],
    ) -> Result<SecretBytes, HsmFault> {
        Ok(match self {
            Self::Find {
                name,
                key_type,
                generate,
            } => {
                let public = match key_type {
                    HsmKeyType::Aes => aes::find_or_generate(conn, session, name, *generate)?,
                    HsmKeyType::Rsa(_) | HsmKeyType::Ec(_) => {
                        find_or_generate_pair(conn, session, name, generate.then_some(*key_type))?
                    }
                };
                to_json(&public)?
            }
            Self::Measure {
                name,
                public,
                up_to_bytes,
            } => {
                let key = aes::find_registered_key(session, name, public)?;
                to_json(&aes::measure(conn, key, *up_to_bytes)?)?
            }
            Self::Sign {
                name,
                public,
                digest,
                pss,
            } => {
                let key = name.find_one(session, ObjectClass::PRIVATE_KEY)?;
                sign(session, key, public, digest, *pss)?.into()
            }
            Self::Encrypt { name, public, aad } => busy::in_one_session(session, |session| {
                aes::encrypt_with_registered_key(conn, session, (name, public), aad, input)
            })?
            .into(),
            Self::Decrypt { name, public, aad } => {
                aes::decrypt_with_registered_key(conn, session, (name, public), aad, input)?
            }
        })
    }
}

fn to_json(value: &impl Serialize) -> Result<SecretBytes, HsmFault> {
    let json = serde_json::to_vec(value).map_err(|error| unusable_key(&error.to_string()))?;
    Ok(json.into())
}
