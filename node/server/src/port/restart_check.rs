//! Tests what a restart needs beyond the [unseal trial](crate::keys::trial), which uses the open
//! session: the seals' credentials, a login that the PIN guard allows, and a search for the key.
//!
//! Invariants
//! - It runs only on request, and its result never affects the node's health. One mistyped PIN on a
//!   shared HSM fails it on all nodes, although they can still serve.
//! - Other errors in the configuration are ignored, because the files may already have the settings
//!   of the version that starts next.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use strongroom_base::{environment::Environment, errors::format_chain};
use strongroom_config::{self as config, SealSettings, SealStanzas};
use strongroom_seal::hsm::HsmError;

use crate::{
    handles::HostHandle,
    keys::{
        bundle::SealBundle,
        trial::{UnsealTrialError, run_unseal_trial},
    },
};

/// How long reading the configuration and its secret files may take.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum RestartObstacle {
    #[error(transparent)]
    Trial(#[from] UnsealTrialError),
    #[error(transparent)]
    Seal(#[from] HsmError),
    #[error("the seal's file {} cannot be read", .0.display())]
    UnreadableFile(PathBuf, #[source] io::Error),
    #[error("the seal's file {} is empty", .0.display())]
    EmptyFile(PathBuf),
    #[error(
        "the configured PIN or key of the seal `{0}` has changed, and may be wrong; reload the node \
         to test it"
    )]
    ChangedSecret(String),
    #[error("its configuration could not be read in time")]
    Timeout,
}

/// Returns the reason that this node would stay sealed after a restart, if one is known.
pub(crate) async fn obstacle(host: &HostHandle, bundle: &SealBundle) -> Option<String> {
    let outcome = check(host, bundle).await;
    outcome.err().map(|obstacle| format_chain(&obstacle))
}

async fn check(host: &HostHandle, bundle: &SealBundle) -> Result<(), RestartObstacle> {
    run_unseal_trial(&host.hsm, bundle).await?;
    host.hsm.check_restart(&bundle.config).await?;

    let paths = host.config.paths.clone();
    let in_use = host.seals.borrow().clone();
    let task = tokio::task::spawn_blocking(move || check_secrets(&paths, &in_use));
    match tokio::time::timeout(READ_TIMEOUT, task).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) | Err(_) => Err(RestartObstacle::Timeout),
    }
}

/// Checks that the configuration at `paths` still provides the secrets of the seals `in_use`.
fn check_secrets(paths: &[PathBuf], in_use: &SealStanzas) -> Result<(), RestartObstacle> {
    if paths.is_empty() || paths.iter().any(|path| is_stream(path)) {
        return Ok(());
    }
    let environment = Environment::from_process();
    for secret in config::find_node_files(paths, &environment).secrets {
        if is_stream(&secret.path) {
            return Ok(());
        }
        match File::open(&secret.path).and_then(|file| file.metadata()) {
            Ok(metadata) if metadata.len() > 0 => {}
            Ok(_) => return Err(RestartObstacle::EmptyFile(secret.path)),
            Err(error) => return Err(RestartObstacle::UnreadableFile(secret.path, error)),
        }
    }

    let Ok(loaded) = config::load(paths, &environment) else {
        return Ok(());
    };
    for new in loaded.config.seals().iter_named() {
        let old = in_use.iter_named().find(|old| old.name == new.name);
        if old.is_some_and(|old| has_other_secret(&old.seal, &new.seal)) {
            return Err(RestartObstacle::ChangedSecret(new.name.clone()));
        }
    }
    Ok(())
}

/// Whether `path` is a pipe or a device, which cannot be read a second time.
fn is_stream(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

/// Tokens and cloud credentials are not compared, because agents replace them routinely.
fn has_other_secret(old: &SealSettings, new: &SealSettings) -> bool {
    if let (SealSettings::Static(old), SealSettings::Static(new)) = (old, new) {
        return old.iter().any(|old| {
            new.iter()
                .any(|new| new.id() == old.id() && !new.is_same_key(old))
        });
    }
    old.hsm()
        .zip(new.hsm())
        .is_some_and(|(old, new)| old.pin != new.pin)
}
