//! Opens a source that has OpenBao's PKCS#11 seal, under the user's PIN guard.

use strongroom_base::environment::Environment;
use strongroom_config::HsmSeal;
use strongroom_import::{
    ImportError, SourceSnapshot,
    snapshot::{EncryptedSourceSnapshot, SourceHsmBlob},
};
use strongroom_seal::{
    hsm::{ForeignCiphertext, ForeignHsm, HsmError, guard},
    secret::SecretBytes,
};
use strongroom_server::in_process_hsm_config;
use tokio::runtime::Runtime;

use crate::user_pin_guard;

pub(super) fn open(
    snapshot: EncryptedSourceSnapshot,
    seal: &HsmSeal,
    reset_pin_guard: bool,
    runtime: &Runtime,
) -> Result<SourceSnapshot, ImportError> {
    let mut config = in_process_hsm_config(seal);
    config.pin_guard = user_pin_guard::path(seal, &Environment::from_process())
        .map_err(|error| ImportError::Io(error.to_string()))?;
    if reset_pin_guard {
        let path = &config.pin_guard;
        guard::reset(path).map_err(|error| {
            ImportError::Io(format!("writing {} failed: {error}", path.display()))
        })?;
    }

    let hsm = runtime
        .block_on(ForeignHsm::connect(config))
        .map_err(|error| {
            ImportError::WrongKey(user_pin_guard::describe_failure(
                &error,
                seal.slot.is_some(),
            ))
        })?;
    let source = snapshot.open_with_hsm(&|blob: SourceHsmBlob| {
        let plaintext = runtime.block_on(hsm.decrypt(ForeignCiphertext {
            key_label: blob.key_label,
            key_ids: blob.key_ids,
            iv: blob.iv,
            ciphertext: blob.ciphertext,
        }));
        plaintext
            .map(SecretBytes::into_zeroizing)
            .map_err(|error: HsmError| ImportError::WrongKey(error.to_string()))
    });
    runtime.block_on(hsm.shutdown());
    source
}
