//! How a command fails.

/// Why a command did not succeed.
#[derive(Debug)]
pub enum CliError {
    /// The command line or something on this machine: exit code 1.
    Local(String),
    /// The server, or the way to it: exit code 2.
    Remote(String),
    /// `-output-curl-string` or `-output-policy`: printed, exit code 0.
    Preview(String),
    /// All is said already.
    ExitCode(u8),
}
