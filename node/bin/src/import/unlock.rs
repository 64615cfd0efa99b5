//! Opens the snapshot with the source's unseal keys or its seal.
//!
//! Invariants
//! - The file is verified before a key is asked for or a seal is contacted.
//! - The seal is only asked to decrypt.

mod shares;

use std::{fs::File, path::Path};

use strongroom_base::environment::Environment;
use strongroom_cli::Failure;
use strongroom_config::{Seal, source_seal};
use strongroom_import::{
    Error, Source,
    snapshot::{Key, Seal as SourceSeal, Snapshot},
};
use strongroom_seal::{
    hsm::{HsmError, RemoteKey as _},
    secret::SecretBytes,
};
use strongroom_server::{KeyService, TransitKey};
use zeroize::Zeroizing;

/// A snapshot whose records can all be read.
pub(super) struct Opened {
    pub(super) source: Source,
    /// Of the file, in hexadecimal.
    pub(super) sha256: String,
}

/// Blocks, and must not run inside an async runtime. `progress` gets the bytes read and the size of the file.
pub(super) fn open(
    snapshot: &Path,
    from_seal: Option<&Path>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Opened, Failure> {
    let opened = read_and_open(snapshot, from_seal, progress);
    opened.map_err(|why| Failure::Local(format!("Error opening {}: {why}", snapshot.display())))
}

fn read_and_open(
    path: &Path,
    from_seal: Option<&Path>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Opened, Error> {
    let mut file = File::open(path).map_err(|error| Error::Io(error.to_string()))?;
    let size = file.metadata().map_or(0, |metadata| metadata.len());
    // A pipe has no size.
    let snapshot = Snapshot::read(&mut file, &mut |read| progress(read, size.max(read)))?;
    let sha256 = snapshot.sha256().to_owned();
    let source = match (snapshot.seal(), from_seal) {
        (SourceSeal::Shamir { threshold }, None) => {
            let key = shares::ask(threshold, &file).map_err(Error::WrongKey)?;
            snapshot.open(&Key::Shamir(&key))
        }
        (SourceSeal::Shamir { .. }, Some(_)) => Err(Error::WrongKey(
            "the snapshot has a Shamir seal: omit -from-seal, and provide the unseal keys"
                .to_owned(),
        )),
        (SourceSeal::Auto(kind), None) => Err(Error::WrongKey(format!(
            "the snapshot has a {kind:?} seal, and recovery keys cannot decrypt it: use -from-seal=FILE with the source's seal stanza"
        ))),
        (SourceSeal::Auto(kind), Some(config)) => {
            let seal = source_seal(config, kind, &Environment::process());
            open_with(snapshot, &seal.map_err(Error::WrongKey)?)
        }
    }?;
    Ok(Opened { source, sha256 })
}

fn open_with(snapshot: Snapshot, seal: &Seal) -> Result<Source, Error> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build();
    let runtime = runtime.map_err(|error| Error::Io(error.to_string()))?;
    match seal {
        Seal::Static(keys) => {
            let keys: Vec<_> = keys.iter().map(|key| (key.id(), key.reveal())).collect();
            snapshot.open(&Key::Static(&keys))
        }
        Seal::Transit(settings) => {
            let key = TransitKey::without_renewal(settings);
            let decrypt = |ciphertext: &str| plaintext(runtime.block_on(key.decrypt(ciphertext)));
            snapshot.open(&Key::Transit(&decrypt))
        }
        Seal::Cloud(settings) => {
            let service = KeyService::new(settings);
            let decrypt = |key_id: &str, wrapped: &[u8]| {
                plaintext(runtime.block_on(service.decrypt_imported(key_id, wrapped)))
            };
            snapshot.open(&Key::Cloud(&decrypt))
        }
        Seal::Pkcs11(_) | Seal::Shamir => Err(Error::Unsupported(format!(
            "-from-seal does not support seal {:?}",
            seal.kind()
        ))),
    }
}

fn plaintext(response: Result<SecretBytes, HsmError>) -> Result<Zeroizing<Vec<u8>>, String> {
    let plaintext = response.map(SecretBytes::into_zeroizing);
    plaintext.map_err(|error| error.to_string())
}
