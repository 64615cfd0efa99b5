//! Keeps secrets inside the process: no core dumps, no debugger without `CAP_SYS_PTRACE`, and no
//! swap unless `disable_mlock` is set.
//!
//! Invariant: runs before any key is decrypted or generated. Secrets in the configuration, such as
//! a PIN or a static key, are already in memory by then.

use rustix::{
    mm::{MlockAllFlags, mlockall},
    process::{DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit},
};

/// Whether all current and future memory is locked, so that no key reaches swap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MemoryLocking {
    Enabled,
    Disabled,
}

impl MemoryLocking {
    pub fn configured(config: &strongroom_config::ServerConfig) -> Self {
        if config.disable_mlock {
            Self::Disabled
        } else {
            Self::Enabled
        }
    }
}

/// Why the process could not be hardened.
#[derive(Debug, thiserror::Error)]
pub enum HardenError {
    #[error("core dumps could not be disabled")]
    CoreDumps(#[source] std::io::Error),
    #[error(
        "memory could not be locked (the limit is too low: set LimitMEMLOCK=infinity, give \
         CAP_IPC_LOCK, or set disable_mlock = true if this machine has no swap or only encrypted \
         swap)"
    )]
    LockMemory(#[source] std::io::Error),
}

/// Connections and database files need more descriptors than the 1,024 that most systems start
/// with.
fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "the limit of open files could not be raised");
    }
}

/// Disables core dumps, raises the open file limit, and locks memory as `locking` says.
pub fn harden(locking: MemoryLocking) -> Result<(), HardenError> {
    let zero_limit = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    setrlimit(Resource::Core, zero_limit).map_err(|e| HardenError::CoreDumps(e.into()))?;
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .map_err(|e| HardenError::CoreDumps(e.into()))?;
    raise_open_file_limit();
    if locking == MemoryLocking::Enabled {
        // ONFAULT: only pages that are used are locked, so reserved thread stacks cost nothing.
        let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
        mlockall(flags).map_err(|e| HardenError::LockMemory(e.into()))?;
    }
    Ok(())
}
