//! The operations on a managed key, as they are sent to a helper process and run there.

use cryptoki::{object::ObjectClass, session::Session};
use serde::{Deserialize, Serialize};

use super::{
    aes,
    key::{KeyName, KeyType, PublicKey, unfit},
    pair::{find_pair, sign},
};
use crate::{
    error::Fault,
    pkcs11::keys::{conn::Conn, make::SLOW},
    secret::SecretBytes,
};

/// What a helper is asked.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Gives a [`PublicKey`] in JSON.
    Find {
        name: KeyName,
        wanted: KeyType,
        generate: bool,
    },
    /// Gives the signature.
    Sign {
        name: KeyName,
        public: PublicKey,
        digest: Vec<u8>,
        pss: bool,
    },
    /// Gives the ciphertext of the input.
    Encrypt {
        name: KeyName,
        public: PublicKey,
        aad: Vec<u8>,
    },
    /// Gives the plaintext of the input.
    Decrypt {
        name: KeyName,
        public: PublicKey,
        aad: Vec<u8>,
    },
}

impl Operation {
    /// How many times the usual deadline it may take.
    pub(crate) fn deadlines(&self) -> u32 {
        match self {
            Self::Find { .. } => SLOW,
            Self::Sign { .. } | Self::Encrypt { .. } | Self::Decrypt { .. } => 1,
        }
    }

    /// May be repeated.
    pub(crate) fn run(
        &self,
        conn: &Conn,
        session: &Session,
        input: &[u8],
    ) -> Result<SecretBytes, Fault> {
        Ok(match self {
            Self::Find {
                name,
                wanted,
                generate,
            } => {
                let public = match wanted {
                    KeyType::Aes => aes::find(conn, session, name, *generate)?,
                    KeyType::Rsa(_) | KeyType::Ec(_) => {
                        find_pair(conn, session, name, generate.then_some(*wanted))?
                    }
                };
                serde_json::to_vec(&public)
                    .map_err(|error| unfit(&error.to_string()))?
                    .into()
            }
            Self::Sign {
                name,
                public,
                digest,
                pss,
            } => {
                let key = name.one(session, ObjectClass::PRIVATE_KEY)?;
                sign(session, key, public, digest, *pss)?.into()
            }
            Self::Encrypt { name, public, aad } => {
                aes::encrypt_proved(session, (name, public), aad, input)?.into()
            }
            Self::Decrypt { name, public, aad } => {
                aes::decrypt_proved(conn, session, (name, public), aad, input)?
            }
        })
    }
}
