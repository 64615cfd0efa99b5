//! Lets a command finish or undo its current step when it is interrupted.

use std::sync::{Arc, atomic::AtomicBool};

use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM},
    flag,
};

use crate::CliError;

/// A flag that the first signal sets. A second Ctrl-C ends the process.
///
/// # Errors
/// A signal handler cannot be installed.
pub fn catch_signals() -> Result<Arc<AtomicBool>, CliError> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let failed =
        |error: std::io::Error| CliError::Local(format!("Error handling signals: {error}"));
    flag::register_conditional_shutdown(SIGINT, 130, Arc::clone(&interrupted)).map_err(failed)?;
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        flag::register(signal, Arc::clone(&interrupted)).map_err(failed)?;
    }
    Ok(interrupted)
}
