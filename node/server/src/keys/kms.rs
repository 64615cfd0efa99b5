//! The API's port for managed keys, on this node's libraries.
//!
//! Invariant: it belongs to a core, so its logins end when the node is sealed.

use std::sync::Arc;

use async_trait::async_trait;
use strongroom_base::errors::chain;
use strongroom_config::{Config, Seal, Seals};
use strongroom_core::ports::{Kms, KmsError, KmsKey, KmsKeyType, KmsPublicKey};
use strongroom_raft::Raft;
use strongroom_seal::hsm::{
    HsmError,
    managed::{KeyName, KeyType, ManagedKeys, PublicKey, Token},
};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use zeroize::Zeroizing;

use super::{bundle::SealBundle, seals::hsm_config};
use crate::process::hsm_helper;

pub(crate) struct KmsPort {
    keys: Arc<ManagedKeys>,
    raft: Raft,
    /// Ends the task that tells `keys` of reloaded seals.
    _follows: DropGuard,
}

impl KmsPort {
    pub(crate) fn new(config: &Arc<Config>, mut seals: watch::Receiver<Seals>, raft: Raft) -> Self {
        let helper = hsm_helper::command(config, hsm_helper::DEFAULT_MEMORY);
        let (libraries, config) = (config.kms_libraries.clone(), Arc::clone(config));
        let hsms = move |seals: &Seals| {
            let hsms = seals.all().filter_map(Seal::hsm);
            hsms.map(|seal| hsm_config(seal, &config)).collect()
        };
        let keys = Arc::new(ManagedKeys::new(
            libraries,
            hsms(&seals.borrow_and_update()),
            helper,
        ));
        let (told, stop) = (Arc::clone(&keys), CancellationToken::new());
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            while seals.changed().await.is_ok() {
                told.reload(hsms(&seals.borrow_and_update()));
            }
        }));
        Self {
            keys,
            raft,
            _follows: stop.drop_guard(),
        }
    }
}

#[async_trait]
impl Kms for KmsPort {
    async fn register(
        &self,
        key: &KmsKey,
        wanted: KmsKeyType,
        generate: bool,
    ) -> Result<KmsPublicKey, KmsError> {
        let bundle = SealBundle::from_state(&self.raft.state())
            .map_err(|error| KmsError::Internal(chain(&error)))?;
        let seal = bundle.ok_or(KmsError::Sealed)?.config;
        let (token, name) = place(key);
        let found = self.keys.register(
            &token,
            key.pin.reveal(),
            name,
            key_type(wanted),
            generate,
            &seal,
        );
        let found = found.await.map_err(failure)?;
        Ok(KmsPublicKey {
            key_type: match found.key_type {
                KeyType::Rsa(bits) => KmsKeyType::Rsa(bits),
                KeyType::Ec(bits) => KmsKeyType::Ec(bits),
                KeyType::Aes => KmsKeyType::Aes,
            },
            der: found.der,
        })
    }

    async fn sign(
        &self,
        key: &KmsKey,
        public: &KmsPublicKey,
        digest: &[u8],
        pss: bool,
    ) -> Result<Vec<u8>, KmsError> {
        let (token, named) = registered(key, public);
        let signed = self.keys.sign(&token, key.pin.reveal(), named, digest, pss);
        signed.await.map_err(failure)
    }

    async fn encrypt(
        &self,
        key: &KmsKey,
        public: &KmsPublicKey,
        plaintext: &[u8],
        data: &[u8],
    ) -> Result<Vec<u8>, KmsError> {
        let (token, named) = registered(key, public);
        let sealed = self
            .keys
            .encrypt(&token, key.pin.reveal(), named, plaintext, data);
        sealed.await.map_err(failure)
    }

    async fn decrypt(
        &self,
        key: &KmsKey,
        public: &KmsPublicKey,
        sealed: &[u8],
        data: &[u8],
    ) -> Result<Option<Zeroizing<Vec<u8>>>, KmsError> {
        let (token, named) = registered(key, public);
        let opened = self
            .keys
            .decrypt(&token, key.pin.reveal(), named, sealed, data);
        match opened.await {
            Ok(plaintext) => Ok(Some(plaintext.into_zeroizing())),
            Err(HsmError::Rejected) => Ok(None),
            Err(error) => Err(failure(error)),
        }
    }
}

fn registered(key: &KmsKey, public: &KmsPublicKey) -> (Token, (KeyName, PublicKey)) {
    let (token, name) = place(key);
    let public = PublicKey {
        key_type: key_type(public.key_type),
        der: public.der.clone(),
    };
    (token, (name, public))
}

fn place(key: &KmsKey) -> (Token, KeyName) {
    let token = Token {
        library: key.library.to_ascii_lowercase(),
        slot: key.slot,
        label: key.token_label.clone(),
        force_rw_session: key.force_rw_session,
    };
    (
        token,
        KeyName {
            label: key.key_label.clone(),
            id: key.key_id.clone(),
        },
    )
}

fn key_type(key_type: KmsKeyType) -> KeyType {
    match key_type {
        KmsKeyType::Rsa(bits) => KeyType::Rsa(bits),
        KmsKeyType::Ec(bits) => KeyType::Ec(bits),
        KmsKeyType::Aes => KeyType::Aes,
    }
}

fn failure(error: HsmError) -> KmsError {
    match error {
        HsmError::Misconfigured { why } | HsmError::PinRefused { why } => KmsError::BadRequest(why),
        HsmError::KeyMissing { .. } | HsmError::KeyDuplicate { .. } => {
            KmsError::BadRequest(error.to_string())
        }
        HsmError::Unavailable { .. }
        | HsmError::Timeout
        | HsmError::Overloaded
        | HsmError::KeyServer { .. }
        | HsmError::Locked
        | HsmError::KeyForeign { .. }
        | HsmError::Rejected
        | HsmError::KeyUnknown { .. } => KmsError::Unavailable(error.to_string()),
    }
}
