//! The [`RemoteKey`] of `seal "kmip"`: a KMIP server encrypts and decrypts the seal key with
//! AES-GCM.
//!
//! Invariants
//! - The server is needed to unseal, but not to serve requests.
//! - Encryption uses the configured key, and decryption the one that is recorded with the
//!   ciphertext. That record is not authenticated, so it never selects a server.
//! - A ciphertext is returned only after the server has decrypted it again, and never from the
//!   cluster's own KMIP engine, which is locked when the ciphertext is needed.
//! - Each operation has a connection of its own, and ends within the configured timeout. Retries
//!   are up to the caller.

mod error;
mod session;

use std::sync::Arc;

use async_trait::async_trait;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use rustls_pki_types::ServerName;
use strongroom_base::errors::format_chain;
use strongroom_config::KmipSealConfig;
use strongroom_seal::{
    config::{KMIP_KEY_PREFIX, kmip_key_id},
    constant_time_eq,
    hsm::{HsmError, RemoteCiphertext, RemoteKey},
    secret::{SecretBytes, random_array},
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use zeroize::Zeroizing;

use self::{
    error::KmipSealError,
    session::{GcmCiphertext, Session},
};
use crate::net::kmip::is_own_certificate;

/// Separates the IV from the ciphertext and its tag in a stored value. Both are in Base64.
const KMIP_IV_SEPARATOR: char = ':';

/// A key on a KMIP server that encrypts and decrypts the seal key.
pub struct KmipSealKey(Arc<KmipSealConfig>);

impl KmipSealKey {
    pub fn new(settings: &Arc<KmipSealConfig>) -> Self {
        Self(Arc::clone(settings))
    }

    /// Decrypts `data`, which ends with the tag, with any key of the server. The import uses this
    /// for the values of OpenBao's seal.
    pub async fn decrypt_with_key(
        &self,
        key_id: &str,
        iv: &[u8],
        data: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        let ciphertext = GcmCiphertext {
            iv: iv.to_vec(),
            data: data.to_vec(),
        };
        match self.decrypt_remotely(key_id, &ciphertext).await {
            Ok(mut plaintext) => Ok(std::mem::take(&mut *plaintext).into()),
            Err(error) => Err(self.to_hsm_error("decrypt", key_id, &error, error.is_key_lost())),
        }
    }

    async fn decrypt_remotely(
        &self,
        key_id: &str,
        ciphertext: &GcmCiphertext,
    ) -> Result<Zeroizing<Vec<u8>>, KmipSealError> {
        self.with_timeout(Box::pin(async {
            let mut session = Session::start(self.connect().await?).await?;
            let plaintext = session.decrypt(key_id, ciphertext).await;
            session.close().await;
            plaintext
        }))
        .await
    }

    async fn encrypt_and_verify(&self, plaintext: &[u8]) -> Result<GcmCiphertext, KmipSealError> {
        let key_id = &self.0.key_id;
        let iv = random_array::<12>()?;
        let encryption = Box::pin(async {
            let stream = self.connect().await?;
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            if chain.first().is_some_and(is_own_certificate) {
                return Err(KmipSealError::OwnServer);
            }
            let mut session = Session::start(stream).await?;
            let ciphertext = session.encrypt(key_id, iv.as_slice(), plaintext).await;
            session.close().await;
            ciphertext
        });
        let ciphertext = self.with_timeout(encryption).await?;

        // The ciphertext may become the only stored copy of the seal key. A new connection decrypts
        // it, as after a restart.
        let decrypted = self.decrypt_remotely(key_id, &ciphertext).await;
        let decrypted = decrypted.map_err(|cause| KmipSealError::CannotDecrypt(Box::new(cause)))?;
        if !constant_time_eq(&decrypted, plaintext) {
            return Err(KmipSealError::WrongPlaintext);
        }
        Ok(ciphertext)
    }

    /// Rereads the certificate files, so that a renewal needs no reload.
    async fn connect(&self) -> Result<TlsStream<TcpStream>, KmipSealError> {
        let KmipSealConfig {
            host,
            port,
            tls,
            cipher_suites,
            ..
        } = &*self.0;
        let connector = TlsConnector::from(Arc::new(tls.config_with_cipher_suites(cipher_suites)?));
        let name = ServerName::try_from(tls.server_name.as_ref().unwrap_or(host).clone());
        let name = name.map_err(|error| KmipSealError::Tls(error.to_string()))?;
        let stream = TcpStream::connect((host.as_str(), *port)).await;
        let stream = stream.map_err(KmipSealError::Unreachable)?;
        stream.set_nodelay(true)?;
        Ok(connector.connect(name, stream).await?)
    }

    async fn with_timeout<T>(
        &self,
        operation: impl Future<Output = Result<T, KmipSealError>>,
    ) -> Result<T, KmipSealError> {
        let outcome = tokio::time::timeout(self.0.timeout, operation).await;
        outcome.unwrap_or(Err(KmipSealError::Timeout))
    }

    fn to_hsm_error(
        &self,
        verb: &str,
        key_id: &str,
        error: &KmipSealError,
        is_permanent: bool,
    ) -> HsmError {
        let why = format!(
            "the kmip seal failed to {verb} with the key `{}` on {}, port {}: {}",
            key_id.escape_debug(),
            self.0.host,
            self.0.port,
            format_chain(error)
        );
        if is_permanent {
            HsmError::Misconfigured { why }
        } else {
            HsmError::KeyServer { why }
        }
    }
}

#[async_trait]
impl RemoteKey for KmipSealKey {
    /// The name omits the address, because nodes may reach the server in different ways.
    fn name(&self) -> String {
        format!("{KMIP_KEY_PREFIX}{}", self.0.key_id)
    }

    async fn encrypt(&self, plaintext: &[u8]) -> Result<String, HsmError> {
        match self.encrypt_and_verify(plaintext).await {
            Ok(GcmCiphertext { iv, data }) => {
                let (iv, data) = (BASE64.encode(iv), BASE64.encode(data));
                Ok(format!("{iv}{KMIP_IV_SEPARATOR}{data}"))
            }
            Err(error) => {
                Err(self.to_hsm_error("encrypt", &self.0.key_id, &error, error.is_key_unusable()))
            }
        }
    }

    async fn decrypt(&self, ciphertext: &str) -> Result<SecretBytes, HsmError> {
        let encrypted = RemoteCiphertext {
            key: self.name(),
            ciphertext: ciphertext.to_owned(),
        };
        self.decrypt_keyed(&encrypted).await
    }

    async fn decrypt_keyed(&self, encrypted: &RemoteCiphertext) -> Result<SecretBytes, HsmError> {
        let key_id = kmip_key_id(&encrypted.key).ok_or(HsmError::Rejected)?;
        let parts = encrypted.ciphertext.split_once(KMIP_IV_SEPARATOR);
        let (iv, data) = parts.ok_or(HsmError::Rejected)?;
        let decoded = |text: &str| BASE64.decode(text).map_err(|_| HsmError::Rejected);
        self.decrypt_with_key(key_id, &decoded(iv)?, &decoded(data)?)
            .await
    }
}
