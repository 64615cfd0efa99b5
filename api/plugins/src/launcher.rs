//! `strongroom plugin-launcher`: confines its own process, and then becomes the plugin.
//!
//! The server cannot do this between `fork` and `exec` without `unsafe`, so it starts itself with
//! this command. The plugin's open file is the launcher's standard input. The plugin's environment
//! is part of the [`Launch`], so that a variable such as `LD_PRELOAD` has no effect on the launcher,
//! which is not confined yet.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::process::CommandExt as _},
    path::PathBuf,
    process::Command,
};

use landlock::{
    Access as _, AccessFs, PathBeneath, PathFd, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _,
    RulesetError, Scope,
};
use rustix::{
    process::{Signal, getppid, set_parent_process_death_signal, setsid},
    thread::{CapabilitySet, CapabilitySets, set_capabilities, set_no_new_privs},
};
use serde::{Deserialize, Serialize};

use crate::sandbox::{HostSettings, LANDLOCK_ABI, write_access};

/// The first argument of a launcher. The command is internal and appears in no help text.
pub const COMMAND: &str = "plugin-launcher";
/// The environment variable that holds the [`Launch`] as JSON.
pub(crate) const VARIABLE: &str = "STRONGROOM_PLUGIN_LAUNCH";

/// What a launcher is to run.
#[derive(Serialize, Deserialize)]
pub(crate) struct Launch {
    pub(crate) server_pid: u32,
    /// The name that the plugin sees as its own.
    pub(crate) program: PathBuf,
    pub(crate) args: Vec<String>,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) private_directory: PathBuf,
    pub(crate) settings: HostSettings,
}

#[derive(Debug, thiserror::Error)]
enum LaunchError {
    #[error("{COMMAND} is started by the server and cannot be run directly")]
    NotFromServer,
    #[error("the plugin's process cannot be confined: {0}")]
    Process(#[from] rustix::io::Errno),
    #[error("the plugin's process cannot be confined: {0}")]
    Landlock(#[from] RulesetError),
    #[error(
        "the plugin cannot be executed: {0}; check that it is built for this machine, and that \
         plugin_read_paths covers a script's interpreter"
    )]
    Execute(#[from] io::Error),
}

/// Replaces this process with the plugin. Returns an exit code only if that fails. The process must
/// have no other thread.
#[must_use]
pub fn main() -> u8 {
    let Err(error) = launch();
    eprintln!("{error}");
    1
}

fn launch() -> Result<!, LaunchError> {
    let json = std::env::var(VARIABLE).unwrap_or_default();
    let launch: Launch = serde_json::from_str(&json).map_err(|_| LaunchError::NotFromServer)?;

    // The server recognizes the plugin's processes by their session, and kills them as a group.
    setsid()?;
    // When memory runs out, the kernel should kill the plugin rather than the node.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    // Together these leave the plugin without capabilities, even if the server runs as root.
    set_no_new_privs(true)?;
    let none = CapabilitySet::empty();
    let capabilities = CapabilitySets {
        effective: none,
        permitted: none,
        inheritable: none,
    };
    set_capabilities(None, capabilities)?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let parent = getppid().map(|pid| pid.as_raw_pid().unsigned_abs());
    if parent != Some(launch.server_pid) {
        return Err(LaunchError::NotFromServer);
    }

    // An HSM's library may have opened files that children inherit.
    close_fds::set_fds_cloexec(3, &[]);
    // This one is inherited, because the interpreter of a script opens it again.
    let file = rustix::io::dup(io::stdin())?;
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;

    let mut ruleset = Ruleset::default()
        .handle_access(AccessFs::from_all(LANDLOCK_ABI))?
        .scope(Scope::from_all(LANDLOCK_ABI))?
        .create()?
        .add_rule(PathBeneath::new(
            &file,
            AccessFs::ReadFile | AccessFs::Execute,
        ))?;
    let mut grants = launch.settings.grants();
    grants.push((launch.private_directory.clone(), write_access()));
    for (path, access) in grants {
        if let Ok(opened) = PathFd::new(path) {
            ruleset = ruleset.add_rule(PathBeneath::new(opened, access))?;
        }
    }
    ruleset.restrict_self()?;

    let error = Command::new(format!("/proc/self/fd/{}", file.as_raw_fd()))
        .arg0(launch.program)
        .args(launch.args)
        .env_clear()
        .envs(launch.env)
        .current_dir(launch.private_directory)
        .exec();
    Err(error.into())
}
