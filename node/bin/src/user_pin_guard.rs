//! The PIN guard of the commands that log in to an HSM without a node. It is in the user's state
//! directory, so the next run finds it.

use std::{fs, io, os::unix::fs::DirBuilderExt as _, path::PathBuf};

use strongroom_base::environment::Environment;
use strongroom_config::HsmSeal;
use strongroom_seal::hsm::{HsmError, guard::RESTART_ADVICE};

const RESET_HINT: &str = "If the PIN guard must be reset, run this command once with \
                          -reset-pin-guard: seal-reset-pin-guard resets only a node's guard.";

#[derive(Debug, thiserror::Error)]
pub(crate) enum PinGuardDirError {
    #[error("no PIN was tried, because the PIN guard needs a directory: set XDG_STATE_HOME")]
    NoHome,
    #[error(
        "no PIN was tried, because the PIN guard's directory {} cannot be created ({cause}): set \
         XDG_STATE_HOME",
        .dir.display()
    )]
    NotCreated { dir: PathBuf, cause: io::Error },
}

/// Returns the path of this user's guard for `seal`, and creates its directory.
pub(crate) fn path(seal: &HsmSeal, environment: &Environment) -> Result<PathBuf, PinGuardDirError> {
    let absolute = |variable: &str| {
        let path = environment.get(variable).map(PathBuf::from);
        path.filter(|path| path.is_absolute())
    };
    let dir = absolute("XDG_STATE_HOME")
        .or_else(|| Some(absolute("HOME")?.join(".local/state")))
        .ok_or(PinGuardDirError::NoHome)?
        .join("strongroom");

    match fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&dir)
    {
        Ok(()) => Ok(dir.join(seal.pin_guard_path.file_name().unwrap_or_default())),
        Err(cause) => Err(PinGuardDirError::NotCreated { dir, cause }),
    }
}

/// Adds a hint to the errors that the PIN guard may cause, because its advice names a command that
/// knows only a node's guard. With `has_slot`, it also refuses a slot that holds another token.
pub(crate) fn describe_failure(error: &HsmError, has_slot: bool) -> String {
    let may_be_guard = matches!(error, HsmError::PinRefused { .. })
        || (has_slot && matches!(error, HsmError::Misconfigured { .. }));
    if may_be_guard {
        format!("{error}\n{RESET_HINT}").replace(RESTART_ADVICE, "run this command again")
    } else {
        error.to_string()
    }
}
