//! Implements the API's [`Kms`] trait, for managed keys, on this node's PKCS#11 libraries.
//!
//! Invariant: a [`KmsPort`] belongs to one core and is dropped with it, so its HSM logins end when
//! the node is sealed.

use std::sync::Arc;

use async_trait::async_trait;
use strongroom_base::errors::format_chain;
use strongroom_config::{SealSettings, SealStanzas, ServerConfig};
use strongroom_core::ports::{Kms, KmsError, KmsKey, KmsKeyCapabilities, KmsKeyType, KmsPublicKey};
use strongroom_raft::Raft;
use strongroom_seal::hsm::{
    HsmError,
    managed::{HsmKeyType, ManagedKeyLabel, ManagedKeyPool, ManagedKeyToken, ManagedPublicKey},
};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Instrument as _;
use zeroize::Zeroizing;

use super::{bundle::SealBundle, seals::hsm_config};
use crate::process::{hsm_helper, task_span};

pub(crate) struct KmsPort {
    keys: Arc<ManagedKeyPool>,
    raft: Raft,
    /// Stops the task that passes reloaded seals to `keys`.
    _reload_guard: DropGuard,
}

impl KmsPort {
    pub(crate) fn new(
        config: &Arc<ServerConfig>,
        mut seals: watch::Receiver<SealStanzas>,
        raft: Raft,
    ) -> Self {
        let helper = hsm_helper::command(config, hsm_helper::DEFAULT_MAX_MEMORY_BYTES);
        let libraries = config.kms_libraries.clone();
        let config = Arc::clone(config);
        let hsm_configs = move |seals: &SealStanzas| {
            let hsm_configs = seals.iter().filter_map(SealSettings::hsm);
            hsm_configs.map(|seal| hsm_config(seal, &config)).collect()
        };
        let keys = Arc::new(ManagedKeyPool::new(
            libraries,
            hsm_configs(&seals.borrow_and_update()),
            helper,
        ));

        let reloaded_keys = Arc::clone(&keys);
        let stop = CancellationToken::new();
        let reload = stop.clone().run_until_cancelled_owned(async move {
            while seals.changed().await.is_ok() {
                reloaded_keys.reload(hsm_configs(&seals.borrow_and_update()));
            }
        });
        let span = task_span("managed key reload");
        tokio::spawn(reload.instrument(span));
        Self {
            keys,
            raft,
            _reload_guard: stop.drop_guard(),
        }
    }
}

#[async_trait]
impl Kms for KmsPort {
    async fn register(
        &self,
        key: &KmsKey,
        requested_type: KmsKeyType,
        generate: bool,
    ) -> Result<KmsPublicKey, KmsError> {
        let bundle = SealBundle::from_state(&self.raft.state())
            .map_err(|error| KmsError::Internal(format_chain(&error)))?;
        let seal = bundle.ok_or(KmsError::Sealed)?.config;

        let (token, name) = token_and_key_label(key);
        let public_key = self.keys.register(
            &token,
            key.pin.reveal(),
            name,
            hsm_key_type(requested_type),
            generate,
            &seal,
        );
        let public_key = public_key.await.map_err(kms_error)?;

        Ok(KmsPublicKey {
            key_type: match public_key.key_type {
                HsmKeyType::Rsa(bits) => KmsKeyType::Rsa(bits),
                HsmKeyType::Ec(bits) => KmsKeyType::Ec(bits),
                HsmKeyType::Aes => KmsKeyType::Aes,
            },
            der: public_key.der,
        })
    }

    async fn measure(
        &self,
        key: &KmsKey,
        public: &KmsPublicKey,
        up_to_bytes: usize,
    ) -> Result<Option<KmsKeyCapabilities>, KmsError> {
        let (token, key_ref) = token_and_key(key, public);
        let measured = self
            .keys
            .measure(&token, key.pin.reveal(), key_ref, up_to_bytes)
            .await
            .map_err(kms_error)?;
        Ok(Some(KmsKeyCapabilities {
            hsm_generates_iv: measured.iv_source.is_hsm(),
            max_plaintext_bytes: measured.max_input_bytes,
        }))
    }

    async fn sign(
        &self,
        key: &KmsKey,
        public: &KmsPublicKey,
        digest: &[u8],
        pss: bool,
    ) -> Result<Vec<u8>, KmsError> {
        let (token, key_ref) = token_and_key(key, public);
        let signed = self
            .keys
            .sign(&token, key.pin.reveal(), key_ref, digest, pss);
        signed.await.map_err(kms_error)
    }

    async fn encrypt(
        &self,
        key: &KmsKey,
        public: &KmsPublicKey,
        plaintext: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, KmsError> {
        let (token, key_ref) = token_and_key(key, public);
        let ciphertext = self.keys.encrypt(
            &token,
            key.pin.reveal(),
            key_ref,
            plaintext,
            associated_data,
        );
        ciphertext.await.map_err(kms_error)
    }

    async fn decrypt(
        &self,
        key: &KmsKey,
        public: &KmsPublicKey,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<Option<Zeroizing<Vec<u8>>>, KmsError> {
        let (token, key_ref) = token_and_key(key, public);
        let decrypted = self.keys.decrypt(
            &token,
            key.pin.reveal(),
            key_ref,
            ciphertext,
            associated_data,
        );
        match decrypted.await {
            Ok(plaintext) => Ok(Some(plaintext.into_zeroizing())),
            Err(HsmError::Rejected) => Ok(None),
            Err(error) => Err(kms_error(error)),
        }
    }
}

fn token_and_key(
    key: &KmsKey,
    public: &KmsPublicKey,
) -> (ManagedKeyToken, (ManagedKeyLabel, ManagedPublicKey)) {
    let (token, name) = token_and_key_label(key);
    let public = ManagedPublicKey {
        key_type: hsm_key_type(public.key_type),
        der: public.der.clone(),
    };
    (token, (name, public))
}

fn token_and_key_label(key: &KmsKey) -> (ManagedKeyToken, ManagedKeyLabel) {
    let token = ManagedKeyToken {
        library: key.library.to_ascii_lowercase(),
        slot: key.slot,
        label: key.token_label.clone(),
        force_rw_session: key.force_rw_session,
    };
    (
        token,
        ManagedKeyLabel {
            label: key.key_label.clone(),
            id: key.key_id.clone(),
        },
    )
}

fn hsm_key_type(key_type: KmsKeyType) -> HsmKeyType {
    match key_type {
        KmsKeyType::Rsa(bits) => HsmKeyType::Rsa(bits),
        KmsKeyType::Ec(bits) => HsmKeyType::Ec(bits),
        KmsKeyType::Aes => HsmKeyType::Aes,
    }
}

fn kms_error(error: HsmError) -> KmsError {
    match error {
        HsmError::Misconfigured { why: reason } | HsmError::PinRefused { why: reason } => {
            KmsError::BadRequest(reason)
        }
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
