//! Classifies the error messages of the API, so that pages do not decide by their text. The API's
//! errors have a status and messages but no code, and these share their status with other errors.

use strongroom_responses::control_groups::APPROVAL_REQUIRED;

/// An error of the API that a page handles specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KnownApiError {
    /// A DR secondary does not serve the path.
    DisabledOnSecondary,
    /// Another version of the secret was written in the meantime.
    CasMismatch,
    /// The path or name is taken.
    AlreadyInUse,
    /// In a node's entry in `sys/nodes`: the user may not read that node's report.
    NodeReportDenied,
    /// A control group applies, and the request was neither executed nor stored.
    ApprovalRequired,
    /// The wrapping token belongs to a request that is not approved yet.
    ApprovalPending,
    /// No endpoint matches the path.
    UnsupportedPath,
    /// An SSH mount has no CA yet, which it reports with 400.
    SshCaMissing,
}

impl KnownApiError {
    pub(crate) fn from_message(message: &str) -> Option<Self> {
        if message == "path disabled in replication DR secondary mode" {
            Some(Self::DisabledOnSecondary)
        } else if message.contains("check-and-set parameter did not match the current version") {
            Some(Self::CasMismatch)
        } else if message.contains("already in use") {
            Some(Self::AlreadyInUse)
        } else if message.ends_with("status 403") {
            Some(Self::NodeReportDenied)
        } else if message.contains(APPROVAL_REQUIRED) {
            Some(Self::ApprovalRequired)
        } else if message.contains("needs further approval") {
            Some(Self::ApprovalPending)
        } else if message == "unsupported path" {
            Some(Self::UnsupportedPath)
        } else if message.contains("keys haven't been configured") {
            Some(Self::SshCaMissing)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::KnownApiError::{self, *};

    #[test]
    fn the_messages_of_the_api_are_classified() {
        for (message, expected) in [
            (
                "path disabled in replication DR secondary mode",
                Some(DisabledOnSecondary),
            ),
            (
                "check-and-set parameter did not match the current version",
                Some(CasMismatch),
            ),
            ("check-and-set parameter required for this call", None),
            ("path is already in use at userpass/", Some(AlreadyInUse)),
            ("the node responded with status 403", Some(NodeReportDenied)),
            ("the node responded with status 500", None),
            ("no connection to node-2:8403", None),
        ] {
            assert_eq!(KnownApiError::from_message(message), expected, "{message}");
        }
    }
}
