//! Why a plugin cannot run, or has failed a call.

use std::{io, path::PathBuf, process::ExitStatus, sync::Arc};

use strongroom_kit::Failure;

/// Why a plugin cannot run, or has failed a call. The text completes "the plugin cannot be used: ".
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum PluginError {
    #[error("the FIPS build does not run plugins")]
    Fips,
    #[error("this node's configuration has no plugin_directory")]
    Disabled,
    #[error("it is not in the catalog")]
    NotRegistered,
    #[error("{} cannot be read: {source}", path.display())]
    Unreadable {
        path: PathBuf,
        source: Arc<io::Error>,
    },
    #[error("{} is not an executable file inside plugin_directory", .0.display())]
    NotExecutable(PathBuf),
    #[error("checksums did not match: the SHA-256 of {} is not the registered one", .0.display())]
    Checksum(PathBuf),
    #[error("its temporary directory or socket cannot be created (see plugin_tmpdir): {0}")]
    TemporaryDirectory(Arc<io::Error>),
    #[error("its process cannot be started: {0}")]
    Spawn(Arc<io::Error>),
    #[error("its handshake is not valid: {0}")]
    Handshake(HandshakeError),
    #[error("its socket cannot be used: {0}")]
    Connect(Arc<io::Error>),
    #[error("its process exited before the handshake ({status})")]
    ExitedEarly {
        status: ExitStatus,
        /// The end of its output, which may contain anything and is shown only to operators.
        output: String,
    },
    #[error("its process exited ({0})")]
    Exited(ExitStatus),
    #[error("its process closed the connection")]
    Disconnected,
    #[error("its process stopped responding, and was killed")]
    Hung,
    #[error("its process wrote too much output, and was killed")]
    Flood,
    #[error("its process was stopped")]
    Stopped,
    #[error("it did not respond within {0} seconds")]
    Timeout(u64),
    #[error("it has too many calls in flight")]
    Busy,
    #[error("it sent a message that is too large (the limit is {} MiB)", crate::grpc::MAX_MESSAGE_BYTES >> 20)]
    TooLarge,
    #[error("it sent an invalid response: {0}")]
    Invalid(&'static str),
    #[error("it is not a plugin of type {0}")]
    WrongType(&'static str),
    /// The plugin's own message, which may name secrets and must not be logged.
    #[error("{0}")]
    Returned(String),
    #[error("{cause}; it restarts in {seconds} s")]
    Paused { cause: Box<Self>, seconds: u64 },
}

/// What is wrong with a handshake. The line is not quoted, because a program that is not a plugin
/// may print anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum HandshakeError {
    #[error("the first line of its output is not that of a plugin")]
    NotPlugin,
    #[error("it speaks version {0} of the plugin protocol; rebuild it with a current SDK")]
    Version(u32),
    #[error("it must serve gRPC on a Unix socket, and use TLS only if the server asks for that")]
    Transport,
}

impl PluginError {
    /// The error for a client of the plugin with this name.
    #[must_use]
    pub fn to_failure(&self, name: &str) -> Failure {
        let text = format!("the plugin {name:?} cannot be used: {self}");
        if let Self::Busy = self {
            Failure::Overloaded("the plugin has too many calls in flight")
        } else if let Self::Returned(message) = self {
            Failure::Refused(message.clone())
        } else if let Self::TooLarge | Self::Invalid(_) = self {
            Failure::Refused(text)
        } else {
            Failure::Away(text)
        }
    }

    /// The error for an operator who registers, mounts or reloads the plugin with this name.
    #[must_use]
    pub fn to_operator_failure(&self, name: &str) -> Failure {
        let mut text = format!("the plugin {name:?} cannot be used: {self}");
        if let Self::ExitedEarly { output, .. } = self
            && !output.is_empty()
        {
            text = format!("{text}; its last output was {output:?}");
        }
        Failure::BadRequest(text)
    }

    /// The text for the server log, which omits what the plugin has written.
    #[must_use]
    pub fn to_log_text(&self) -> String {
        if let Self::Returned(_) = self {
            return "it returned an error; reload it to see the message".to_owned();
        }
        self.to_string()
    }
}
