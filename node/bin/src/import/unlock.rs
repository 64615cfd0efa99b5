//! Opens the snapshot with the source's unseal keys or its seal.
//!
//! Invariants
//! - The file is verified before the operator is prompted for a key or a seal is contacted.
//! - The seal is used only to decrypt.

mod hsm;
mod shares;

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use strongroom_base::{environment::Environment, errors::format_chain};
use strongroom_cli::{
    CliError,
    progress::{ProgressPrinter, StageProgress},
};
use strongroom_config::{SealSettings, load_source_seal};
use strongroom_import::{
    ImportError, SourceSnapshot,
    snapshot::{EncryptedSourceSnapshot, SourceSeal, SourceSealKey},
};
use strongroom_seal::{
    hsm::{HsmError, RemoteKey as _},
    secret::SecretBytes,
};
use strongroom_server::{CloudKmsKey, KmipSealKey, TransitSealKey};
use zeroize::Zeroizing;

/// A snapshot whose keyring has been decrypted, so that its records can be read.
pub(super) struct UnlockedSnapshot {
    pub(super) source: SourceSnapshot,
    /// The SHA-256 digest of the file, in hexadecimal.
    pub(super) sha256: String,
}

/// The flags for a source that has no unseal keys.
#[derive(clap::Args)]
pub(super) struct SourceSealFlags {
    /// A configuration file with the source's seal stanza, for a source that has no unseal keys.
    #[arg(long, value_name = "FILE", requires = "snapshot")]
    from_seal: Option<PathBuf>,
    /// Allow one more attempt with a PIN of the source's HSM that the PIN guard blocks.
    #[arg(long, requires = "from_seal")]
    reset_pin_guard: bool,
}

impl SourceSealFlags {
    pub(super) fn is_set(&self) -> bool {
        self.from_seal.is_some()
    }
}

/// Reads and decrypts the snapshot. Blocks, and must not run inside an async runtime.
pub(super) fn open(
    snapshot: &Path,
    flags: &SourceSealFlags,
    progress: &mut ProgressPrinter<'_>,
) -> Result<UnlockedSnapshot, CliError> {
    let opened = read_and_open(snapshot, flags, progress);
    opened.map_err(|reason| {
        CliError::Local(format!("Error opening {}: {reason}", snapshot.display()))
    })
}

fn read_and_open(
    path: &Path,
    flags: &SourceSealFlags,
    progress: &mut ProgressPrinter<'_>,
) -> Result<UnlockedSnapshot, ImportError> {
    let mut file = File::open(path).map_err(|error| ImportError::Io(error.to_string()))?;
    let size = file.metadata().map_or(0, |metadata| metadata.len());
    let mut show_progress = |done, total| {
        progress.update("Reading the snapshot", StageProgress { done, total });
    };
    let snapshot = if path.is_dir() {
        EncryptedSourceSnapshot::read_directory(path, &mut show_progress)?
    } else {
        // A pipe has no size.
        EncryptedSourceSnapshot::read(&mut file, &mut |done| show_progress(done, size.max(done)))?
    };
    let sha256 = snapshot.sha256().to_owned();

    let source = match (snapshot.seal(), &flags.from_seal) {
        (SourceSeal::Shamir { threshold }, None) => {
            let key = shares::read_and_combine(threshold, &file)
                .map_err(|error| ImportError::WrongKey(format_chain(&error)))?;
            snapshot.open(&SourceSealKey::Shamir(&key))
        }
        (SourceSeal::Shamir { .. }, Some(_)) => Err(ImportError::WrongKey(
            "the snapshot has a Shamir seal: omit -from-seal, and provide the unseal keys"
                .to_owned(),
        )),
        (SourceSeal::Auto(kind), None) => Err(ImportError::WrongKey(format!(
            "the snapshot has a {kind:?} seal, and recovery keys cannot decrypt it: use \
             -from-seal=FILE with the source's seal stanza"
        ))),
        (SourceSeal::Auto(kind), Some(config)) => {
            let seal = load_source_seal(config, kind, &Environment::from_process());
            open_with_seal(snapshot, &seal.map_err(ImportError::WrongKey)?, flags)
        }
    }?;
    Ok(UnlockedSnapshot { source, sha256 })
}

fn open_with_seal(
    snapshot: EncryptedSourceSnapshot,
    seal: &SealSettings,
    flags: &SourceSealFlags,
) -> Result<SourceSnapshot, ImportError> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build();
    let runtime = runtime.map_err(|error| ImportError::Io(error.to_string()))?;

    match seal {
        SealSettings::Static(keys) => {
            let keys: Vec<_> = keys.iter().map(|key| (key.id(), key.reveal())).collect();
            snapshot.open(&SourceSealKey::Static(&keys))
        }
        SealSettings::Transit(settings) => {
            let key = TransitSealKey::without_renewal(settings);
            let decrypt =
                |ciphertext: &str| into_plaintext(runtime.block_on(key.decrypt(ciphertext)));
            snapshot.open(&SourceSealKey::Transit(&decrypt))
        }
        SealSettings::Cloud(settings) => {
            let service = CloudKmsKey::new(settings);
            let decrypt = |key_id: &str, wrapped: &[u8]| {
                into_plaintext(runtime.block_on(service.decrypt_imported(key_id, wrapped)))
            };
            snapshot.open(&SourceSealKey::Cloud(&decrypt))
        }
        SealSettings::Kmip(settings) => {
            let server = KmipSealKey::new(settings);
            snapshot.open_with_kmip(&|key_id, iv, ciphertext| {
                into_plaintext(runtime.block_on(server.decrypt_with_key(key_id, iv, ciphertext)))
            })
        }
        SealSettings::Pkcs11(seal) => hsm::open(snapshot, seal, flags.reset_pin_guard, &runtime),
        SealSettings::Shamir => Err(ImportError::Unsupported(format!(
            "-from-seal does not support seal {:?}",
            seal.seal_type()
        ))),
    }
}

fn into_plaintext(response: Result<SecretBytes, HsmError>) -> Result<Zeroizing<Vec<u8>>, String> {
    let plaintext = response.map(SecretBytes::into_zeroizing);
    plaintext.map_err(|error| error.to_string())
}
