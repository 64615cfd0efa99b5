//! The phrases by which the CLI, the console and the import recognize an error or a warning, because
//! the API has no error codes. The code that writes such a message uses the same constant.
//!
//! Invariant: a phrase never changes. Clients also meet it in the responses of released servers,
//! and some in those of Vault and OpenBao.

/// The endpoint exists only in the root namespace.
pub const ROOT_NAMESPACE_ONLY: &str = "operation only available in root namespace";
/// Vault's error message for a path that a DR secondary does not serve.
pub const DISABLED_ON_SECONDARY: &str = "path disabled in replication DR secondary mode";
/// No token or held request has the accessor.
pub const INVALID_ACCESSOR: &str = "invalid accessor";
/// The token to look up does not exist.
pub const BAD_TOKEN: &str = "bad token";
/// The lease to look up does not exist.
pub const INVALID_LEASE: &str = "invalid lease";
/// `revoke-orphan` does not find its token.
pub const NOTHING_TO_ORPHAN: &str = "token to revoke not found";
/// A PKI or SSH mount has no default issuer.
pub const NO_DEFAULT_ISSUER: &str = "no default issuer";
/// An SSH mount has no CA.
pub const SSH_CA_MISSING: &str = "keys haven't been configured";
/// A login at `userpass` has failed.
pub const WRONG_PASSWORD: &str = "invalid username or password";
/// A login at `approle` has failed.
pub const WRONG_SECRET_ID: &str = "invalid role or secret ID";
/// A login at `ldap` has failed.
pub const LDAP_BIND_FAILED: &str = "failed to bind as user";
/// In a warning about a role that nobody can use.
pub const REJECTS_EVERY_LOGIN: &str = "rejects every login";
/// In a warning about a role that some clients cannot use.
pub const SOME_LOGINS_FAIL: &str = "logins fail";
/// Another version of the secret was written in the meantime.
pub const CAS_MISMATCH: &str = "check-and-set parameter did not match the current version";
/// Another mount has the path.
pub const PATH_IN_USE: &str = "already in use";
/// The server has no engine or auth method of the type.
pub const UNKNOWN_MOUNT_TYPE: &str = "plugin not found";
/// The wrapping token belongs to a request that is not approved yet.
pub const APPROVAL_PENDING: &str = "request needs further approval";
/// In the warning that a request has not been executed.
pub const REQUEST_HELD: &str = "held by a control group";
/// In the errors for a body that cannot be parsed.
pub const JSON_INPUT: &str = "JSON input";
/// Starts the error of a search that has found nothing.
pub const NOT_IN_BACKUP: &str = "the backups have no such secret";
/// Starts the error of a search that has not found a mount.
pub const MOUNT_NOT_IN_BACKUP: &str = "the backups have no mount";
/// Starts the error of a recovery that would replace a live secret.
pub const SECRET_EXISTS: &str = "a secret exists at this path";
/// In the error for an `update-primary` request that has neither a token nor addresses.
pub const PRIMARY_ADDRESSES: &str = "update_primary_addrs";
/// In the error for a managed key pair, which cannot encrypt.
pub const USE_TEST_SIGN: &str = "use test/sign";
/// The cluster was initialized without recovery shares.
pub const NO_RECOVERY_SHARES: &str = "no recovery shares yet";
/// Precedes the HTTP status in a node's entry in `sys/nodes`.
pub const NODE_STATUS: &str = "with status";
/// Ends an objection of `restart-check`.
pub const LAST_TO_UNSEAL: &str = "it is the last node that could auto-unseal";
/// Ends an objection of `restart-check`.
pub const LAST_TO_AUDIT: &str = "it is the last node with an audit device";
/// `restart-check` got no result from the node.
pub const NO_UNSEAL_TRIAL: &str = "cannot determine whether it could auto-unseal";
/// In a node's warning that it lacks an audit device that the cluster requires.
pub const AUDIT_REQUIRED: &str = "auditing is required, so";
/// Precedes the node's name in a reason to keep a seal key for its files.
pub const BEFORE_NODE: &str = "(s) on ";
/// Follows that name.
pub const AFTER_NODE: &str = " need it";
