//! The error type of commands, which determines the exit code.

/// Why a command did not succeed.
#[derive(Debug)]
pub enum CliError {
    /// A usage error or a failure on this machine: exit code 1.
    Local(String),
    /// A server or connection error: exit code 2. Some local failures use it too, such as an
    /// invalid environment variable.
    Remote(String),
    /// The text for `-output-curl-string` or `-output-policy`, to be printed: exit code 0.
    Preview(String),
    /// Exit with this code and print nothing more.
    ExitCode(u8),
}
