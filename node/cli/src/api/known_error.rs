//! Classifies the error messages of a server.
//!
//! Invariant: this is the only code of the CLI that decides by the text of an error. The API's
//! errors have a status and messages but no code, and these share their status with other errors.
//! The phrases are shared with the code that writes them, or defined by another product or an RFC.

use strongroom_backup::snapshot::archive::DECOMPRESSION_FAILED;
use strongroom_responses::phrases;

/// Errors of OpenBao and Strongroom for a path that namespaces do not have. Vault returns 404.
const ROOT_NAMESPACE_ONLY_ERRORS: [&str; 3] = [
    "namespace is not sealable",
    phrases::ROOT_NAMESPACE_ONLY,
    "operation unavailable in namespaces",
];

/// Parts of the errors for an unknown or expired token or lease, and for a missing SSH CA.
const NO_SUCH_OBJECT_ERRORS: [&str; 5] = [
    phrases::INVALID_ACCESSOR,
    phrases::BAD_TOKEN,
    phrases::INVALID_LEASE,
    phrases::SSH_CA_MISSING,
    phrases::NO_DEFAULT_ISSUER,
];

/// Parts of the errors of `userpass`, `approle` and `ldap` that count toward a lockout.
const WRONG_CREDENTIALS_ERRORS: [&str; 3] = [
    phrases::WRONG_PASSWORD,
    phrases::WRONG_SECRET_ID,
    phrases::LDAP_BIND_FAILED,
];

/// An error of the server that a command handles specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KnownServerError {
    /// The path exists only in the root namespace.
    RootNamespaceOnly,
    /// What was looked up does not exist, although the status is not 404.
    NoSuchObject,
    /// A search of backups has not found the secret or the mount.
    NotInBackup,
    /// The body is not a snapshot, which is also how version 0.3.0 refuses a search.
    NotSnapshot,
    /// A recovery would replace a live secret.
    SecretExists,
    /// A DR secondary does not serve the path.
    DisabledOnSecondary,
    /// The server cannot parse the body as JSON.
    BodyNotJson,
    /// An `update-primary` request has neither an activation token nor addresses.
    MissingPrimary,
    /// The managed key is a key pair, which cannot encrypt.
    KeyCannotEncrypt,
    /// `slow_down` of RFC 8628 §3.5.
    SlowDown,
    /// `authorization_pending` of RFC 8628 §3.5.
    AuthorizationPending,
    /// In a node's entry in `sys/nodes`: the token may not read that node's report.
    NodeReportDenied,
    /// `revoke-orphan` does not find its token.
    NothingToOrphan,
    /// The cluster was initialized without recovery shares, and has none yet.
    NoRecoveryShares,
    /// The only objection of `restart-check` is that no other voter could auto-unseal, or audit.
    IndispensableNode,
    /// A node's warning that it has no audit device, although the cluster requires one.
    LacksRequiredAudit,
    /// `restart-check` got no result from the node, as while that is starting.
    NoUnsealTrial,
    /// A login's password or secret ID is wrong.
    WrongCredentials,
}

impl KnownServerError {
    pub(crate) fn from_message(message: &str) -> Option<Self> {
        if ROOT_NAMESPACE_ONLY_ERRORS.contains(&message) {
            Some(Self::RootNamespaceOnly)
        } else if message.contains(phrases::DISABLED_ON_SECONDARY) {
            Some(Self::DisabledOnSecondary)
        } else if NO_SUCH_OBJECT_ERRORS
            .iter()
            .any(|part| message.contains(part))
        {
            Some(Self::NoSuchObject)
        } else if message.starts_with(phrases::NOT_IN_BACKUP)
            || message.starts_with(phrases::MOUNT_NOT_IN_BACKUP)
        {
            Some(Self::NotInBackup)
        } else if message.starts_with(DECOMPRESSION_FAILED) {
            Some(Self::NotSnapshot)
        } else if message.starts_with(phrases::SECRET_EXISTS) {
            Some(Self::SecretExists)
        } else if message.contains(phrases::JSON_INPUT) {
            Some(Self::BodyNotJson)
        } else if message.contains(phrases::PRIMARY_ADDRESSES) {
            Some(Self::MissingPrimary)
        } else if message.contains(phrases::USE_TEST_SIGN) {
            Some(Self::KeyCannotEncrypt)
        } else if message.contains("slow_down") {
            Some(Self::SlowDown)
        } else if message.contains("authorization_pending") {
            Some(Self::AuthorizationPending)
        } else if message.ends_with(&format!("{} 403", phrases::NODE_STATUS)) {
            Some(Self::NodeReportDenied)
        } else if message.contains(phrases::NOTHING_TO_ORPHAN) {
            Some(Self::NothingToOrphan)
        } else if message.contains(phrases::NO_RECOVERY_SHARES) {
            Some(Self::NoRecoveryShares)
        } else if message.ends_with(phrases::LAST_TO_UNSEAL)
            || message.ends_with(phrases::LAST_TO_AUDIT)
        {
            Some(Self::IndispensableNode)
        } else if message.contains(phrases::AUDIT_REQUIRED) {
            Some(Self::LacksRequiredAudit)
        } else if message.contains(phrases::NO_UNSEAL_TRIAL) {
            Some(Self::NoUnsealTrial)
        } else if WRONG_CREDENTIALS_ERRORS
            .iter()
            .any(|part| message.contains(part))
        {
            Some(Self::WrongCredentials)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{KnownServerError::*, *};

    /// The texts are those of released servers, so this fails if a shared phrase is changed.
    #[test]
    fn the_messages_of_released_servers_are_classified() {
        for (message, expected) in [
            ("namespace is not sealable", Some(RootNamespaceOnly)),
            (
                "operation only available in root namespace",
                Some(RootNamespaceOnly),
            ),
            (
                "path disabled in replication DR secondary mode",
                Some(DisabledOnSecondary),
            ),
            ("invalid accessor", Some(NoSuchObject)),
            ("bad token", Some(NoSuchObject)),
            ("invalid lease", Some(NoSuchObject)),
            ("keys haven't been configured yet", Some(NoSuchObject)),
            ("no default issuer currently configured", Some(NoSuchObject)),
            (
                "the backups have no such secret or version",
                Some(NotInBackup),
            ),
            (
                "failed to decompress snapshot: gzip: invalid header",
                Some(NotSnapshot),
            ),
            (
                "a secret exists at this path, and overwriting it was not requested",
                Some(SecretExists),
            ),
            ("token to revoke not found", Some(NothingToOrphan)),
            (
                "this cluster has no recovery shares yet: generate them",
                Some(NoRecoveryShares),
            ),
            (
                "it is the last node that could auto-unseal",
                Some(IndispensableNode),
            ),
            (
                "auditing is required, and it is the last node with an audit device",
                Some(IndispensableNode),
            ),
            (
                "auditing is required, so requests are refused",
                Some(LacksRequiredAudit),
            ),
            (
                "cannot determine whether it could auto-unseal: timeout",
                Some(NoUnsealTrial),
            ),
            ("invalid username or password", Some(WrongCredentials)),
            ("invalid role or secret ID", Some(WrongCredentials)),
            (
                "ldap operation failed: failed to bind as user",
                Some(WrongCredentials),
            ),
            (
                "failed to decode JSON input: not an object",
                Some(BodyNotJson),
            ),
            (
                "token or update_primary_addrs is required",
                Some(MissingPrimary),
            ),
            (
                "only AES managed keys can encrypt; use test/sign for a key pair",
                Some(KeyCannotEncrypt),
            ),
            ("slow_down", Some(SlowDown)),
            ("authorization_pending", Some(AuthorizationPending)),
            ("the node responded with status 403", Some(NodeReportDenied)),
            ("it answers with status 403", Some(NodeReportDenied)),
            ("the node responded with status 500", None),
            ("permission denied", None),
        ] {
            assert_eq!(
                KnownServerError::from_message(message),
                expected,
                "{message}"
            );
        }
    }
}
