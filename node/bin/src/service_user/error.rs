//! Why a command cannot run as the service's user.

use std::{io, path::PathBuf};

/// No variant holds the value of a variable, which may be a PIN.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceUserError {
    #[error("core dumps could not be disabled: {0}")]
    CoreDumps(rustix::io::Errno),
    #[error("{0} is internal, and must not be set")]
    InternalVariable(&'static str),
    #[error("{0} can be read only once: put the configuration into a file")]
    PipedConfiguration(PathBuf),
    #[error("{0} cannot be read: {1}")]
    Read(PathBuf, io::Error),
    #[error(
        "{unit} sets {name} with an escape or a specifier, which this command does not interpret: \
         set the variable for the command"
    )]
    EscapedVariable { unit: String, name: String },
    #[error("the service's user {0} is not in /etc/passwd")]
    UnknownUser(String),
    #[error("the service's group {0} is not in /etc/group")]
    UnknownGroup(String),
    #[error("user {user} cannot read {path}")]
    UnreadableConfiguration { user: String, path: PathBuf },
    #[error("this command could not continue as user {user}: {error}")]
    Execute { user: String, error: io::Error },
    #[error("run this command as root, or as user {owner}, who owns {dir}")]
    CallerIsNotOwner { owner: String, dir: PathBuf },
    #[error(
        "{dir} belongs to user {owner}, but the service runs as user {user}: run `chown -R \
         {user}: {dir}` first"
    )]
    ServiceIsNotOwner {
        owner: String,
        user: String,
        dir: PathBuf,
    },
    #[error("create {0} first")]
    MissingDataDir(PathBuf),
    #[error("{dir} does not exist yet: run `install -d -m 0700 -o {user} -g {group} {dir}` first")]
    MissingServiceDataDir {
        user: String,
        group: String,
        dir: PathBuf,
    },
}
