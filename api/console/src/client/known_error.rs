//! Classifies the error messages of the API, so that pages do not decide by their text. The API's
//! errors have a status and messages but no code, and these share their status with other errors.

use strongroom_responses::{control_groups::APPROVAL_REQUIRED, phrases};

/// An error of the API that a page handles specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KnownApiError {
    /// A DR secondary does not serve the path.
    DisabledOnSecondary,
    /// Another version of the secret was written in the meantime.
    CasMismatch,
    /// Another mount has the path.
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
        if message == phrases::DISABLED_ON_SECONDARY {
            Some(Self::DisabledOnSecondary)
        } else if message.contains(phrases::CAS_MISMATCH) {
            Some(Self::CasMismatch)
        } else if message.contains(phrases::PATH_IN_USE) {
            Some(Self::AlreadyInUse)
        } else if message.ends_with(&format!("{} 403", phrases::NODE_STATUS)) {
            Some(Self::NodeReportDenied)
        } else if message.contains(APPROVAL_REQUIRED) {
            Some(Self::ApprovalRequired)
        } else if message.contains(phrases::APPROVAL_PENDING) {
            Some(Self::ApprovalPending)
        } else if message == "unsupported path" {
            Some(Self::UnsupportedPath)
        } else if message.contains(phrases::SSH_CA_MISSING) {
            Some(Self::SshCaMissing)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use strongroom_kit::Failure;

    use super::KnownApiError::{self, *};
    use crate::client::api::ApiResponse;

    /// The kit writes this message, and cannot use the shared phrases.
    #[test]
    fn the_kits_error_for_an_unsupported_path_is_classified() {
        let response = ApiResponse::error(404, &Failure::unsupported_path().to_string());
        assert_eq!(response.known_error(), Some(UnsupportedPath));
    }

    /// The texts are those of released servers, so this fails if a shared phrase is changed.
    #[test]
    fn the_messages_of_released_servers_are_classified() {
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
            ("request needs further approval", Some(ApprovalPending)),
            ("keys haven't been configured yet", Some(SshCaMissing)),
            ("the node responded with status 403", Some(NodeReportDenied)),
            ("the node responded with status 500", None),
            ("no connection to node-2:8403", None),
        ] {
            assert_eq!(KnownApiError::from_message(message), expected, "{message}");
        }
    }
}
