//! `strongroom hsm-helper`: this program as the process that loads a PKCS#11 module for a node (`isolation = "process"`).
//!
//! Invariant: it sees the PIN and keys, so it is hardened like the node before it reads anything.

use rustix::process::{Signal, set_parent_process_death_signal};
use strongroom_base::{environment::parse_bool, errors::format_chain};
use strongroom_config::{LogFormat, LogLevel, ServerConfig};
use strongroom_seal::hsm::helper::{self, HsmHelperConfig};

use super::harden::harden;

/// The first argument of a helper. It is no command for people, and in no help.
pub const COMMAND: &str = "hsm-helper";

/// Bytes beyond which a helper is replaced, where no setting says it.
pub(crate) const DEFAULT_MAX_MEMORY_BYTES: u64 = 512 << 20;

/// How the node of `config` starts a helper.
pub(crate) fn command(config: &ServerConfig, max_memory: u64) -> HsmHelperConfig {
    HsmHelperConfig {
        // The program that runs, even if an upgrade has replaced its file.
        program: "/proc/self/exe".into(),
        arguments: vec![
            COMMAND.to_owned(),
            format!("{:?}", config.log_level),
            format!("{:?}", config.log_format),
            (!config.disable_mlock).to_string(),
        ],
        max_memory,
    }
}

/// Runs a helper with the `arguments` after [`COMMAND`]; the exit code.
pub fn main(arguments: &[String], init_logging: fn(LogLevel, LogFormat)) -> u8 {
    let Some((level, format, lock_memory)) = parse(arguments) else {
        eprintln!("{COMMAND} is started by the server and cannot be run directly");
        return 1;
    };
    init_logging(level, format);
    // When memory runs out, the kernel should take the helper. First: a hardened process may not write there.
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000") {
        tracing::info!(%error, "the HSM helper process could not raise its OOM score");
    }
    match serve(lock_memory) {
        Ok(()) => 0,
        Err(error) => {
            tracing::error!(
                error = format_chain(&*error),
                "the HSM helper process failed"
            );
            1
        }
    }
}

fn parse(arguments: &[String]) -> Option<(LogLevel, LogFormat, bool)> {
    let [level, format, lock_memory] = arguments else {
        return None;
    };
    Some((
        LogLevel::parse(level)?,
        LogFormat::parse(format)?,
        parse_bool(lock_memory)?,
    ))
}

fn serve(lock_memory: bool) -> Result<(), Box<dyn std::error::Error>> {
    harden(lock_memory)?;
    // For a helper that is past noticing that its socket is closed.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    Ok(helper::serve()?)
}
