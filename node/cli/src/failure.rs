//! How a command fails.

/// Why a command did not succeed.
#[derive(Debug)]
pub enum Failure {
    /// The command line or something on this machine: exit code 1.
    Local(String),
    /// The server, or the way to it: exit code 2.
    Remote(String),
    /// `-output-curl-string` or `-output-policy`: printed, exit code 0.
    Shown(String),
    /// All is said already.
    Quiet(u8),
}
