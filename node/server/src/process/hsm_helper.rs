//! `strongroom hsm-helper`: runs this binary as the process that loads a PKCS#11 module for a node
//! (`isolation = "process"`).
//!
//! Invariant: the helper sees the PIN and keys, so it is hardened like the node before it reads
//! from its socket.

use rustix::process::{Signal, set_parent_process_death_signal};
use strongroom_base::{environment::parse_bool, errors::format_chain};
use strongroom_config::{LogFormat, LogLevel, ServerConfig};
use strongroom_seal::hsm::helper::{self, HsmHelperConfig};

use super::harden::{MemoryLocking, harden};

/// The first argument of a helper process. The command is internal and appears in no help text.
pub const COMMAND: &str = "hsm-helper";

/// The memory use above which a helper is replaced, unless the configuration sets a limit.
pub(crate) const DEFAULT_MAX_MEMORY_BYTES: u64 = 512 << 20;

/// Builds the command with which a node starts a helper.
pub(crate) fn command(config: &ServerConfig, max_memory: u64) -> HsmHelperConfig {
    HsmHelperConfig {
        // The running binary, even if an upgrade has replaced its file.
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

/// Runs a helper with the `arguments` that follow [`COMMAND`], and returns the exit code.
pub fn main(arguments: &[String], init_logging: fn(LogLevel, LogFormat)) -> u8 {
    let Some(HelperArguments {
        log_level,
        log_format,
        memory_locking,
    }) = parse(arguments)
    else {
        eprintln!("{COMMAND} is started by the server and cannot be run directly");
        return 1;
    };
    init_logging(log_level, log_format);
    // When memory runs out, the kernel should kill the helper rather than the node. This comes
    // first, because a hardened process may not write to this file.
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000") {
        tracing::info!(%error, "the HSM helper process could not raise its OOM score");
    }
    match serve(memory_locking) {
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

/// The settings that [`command`] passes to a helper.
struct HelperArguments {
    log_level: LogLevel,
    log_format: LogFormat,
    memory_locking: MemoryLocking,
}

fn parse(arguments: &[String]) -> Option<HelperArguments> {
    let [level, format, lock_memory] = arguments else {
        return None;
    };
    Some(HelperArguments {
        log_level: LogLevel::parse(level)?,
        log_format: LogFormat::parse(format)?,
        memory_locking: if parse_bool(lock_memory)? {
            MemoryLocking::Enabled
        } else {
            MemoryLocking::Disabled
        },
    })
}

fn serve(memory_locking: MemoryLocking) -> Result<(), Box<dyn std::error::Error>> {
    harden(memory_locking)?;
    // When the node exits, the kernel kills the helper, which may be stuck and not notice that its
    // socket is closed.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    Ok(helper::serve()?)
}
