//! The interface of a database driver, and the errors that drivers return.
//!
//! `Failure::Refused` means that the operation was rejected, and `Failure::Away` that the database
//! is unavailable.

use async_trait::async_trait;
use jiff::Timestamp;
use strongroom_kit::{Failure, Secret, lease::EXTERNAL_CALL_TIMEOUT};

/// Starts each statement of [`DatabaseDriver::exact_revocation_statements`]. Stored leases contain
/// this text, so it must not change.
pub(crate) const GENERATED_SQL_MARKER: &str = "/* generated */ ";

/// A user to create.
pub(crate) struct NewDatabaseUser<'u> {
    pub(crate) name: &'u str,
    pub(crate) password: &'u Secret,
    /// When the user expires, as an SQL timestamp.
    pub(crate) expiration: &'u str,
}

/// A user to remove.
#[derive(Clone, Copy)]
pub(crate) struct DatabaseUserRevocation<'r> {
    pub(crate) name: &'r str,
    /// The revocation statements. If empty, the driver's default applies.
    pub(crate) statements: &'r [String],
    /// The creation statements of the user's role, if the role still exists.
    pub(crate) creation_statements: &'r [String],
}

/// Why a user was not created.
pub(crate) struct CreateUserError {
    pub(crate) failure: Failure,
    /// Whether the attempt may have left something in the database.
    pub(crate) may_have_created: bool,
}

impl CreateUserError {
    /// For a failure before anything was sent.
    pub(crate) fn not_started(failure: Failure) -> Self {
        Self {
            failure,
            may_have_created: false,
        }
    }

    /// For an atomic change: it has no effect if the database rejects it. After any other failure
    /// its outcome is unknown.
    pub(crate) fn from_atomic_change(failure: Failure) -> Self {
        Self {
            may_have_created: !matches!(failure, Failure::Refused(_)),
            failure,
        }
    }
}

/// Manages the users of one database. `statements` are those that the operator has configured; if
/// they are empty, the driver's defaults apply.
#[async_trait]
pub(crate) trait DatabaseDriver: Send + Sync {
    /// Checks that the database is reachable and accepts the login.
    async fn ping(&self) -> Result<(), Failure>;

    /// The server's hosts and ports. Leases store this text.
    fn address(&self) -> String;

    /// Whether the server says that wrong passwords lock the connection's user.
    async fn locks_account(&self) -> Result<bool, Failure> {
        Ok(false)
    }

    /// Like [`DatabaseDriver::ping`], but a refusal that counts towards a lockout is `false`.
    async fn accepts_login(&self) -> Result<bool, Failure> {
        self.ping().await.map(|()| true)
    }

    /// Connects with a configuration that is about to be stored.
    async fn verify_connection(&self) -> Result<(), Failure> {
        self.ping().await
    }

    /// Checks a configuration that is about to be stored, and returns warnings. A stored
    /// configuration is used without this check.
    fn validate_config(&self, _feature_level: u32) -> Result<Vec<String>, Failure> {
        Ok(Vec::new())
    }

    /// The user whose password this driver logs in with. `None` if it needs no password.
    fn password_user(&self) -> Option<&str>;

    /// Whether a user of this name exists. `None` if the connection's user lacks the privilege to
    /// find out.
    async fn user_exists(&self, name: &str) -> Result<Option<bool>, Failure>;

    /// Creates a user.
    async fn create_user(
        &self,
        statements: &[String],
        user: NewDatabaseUser<'_>,
    ) -> Result<(), CreateUserError>;

    /// Statements that remove exactly the accounts that `creation_statements` create. Empty unless
    /// the driver's default revocation could remove more or fewer, as MySQL's can.
    fn exact_revocation_statements(&self, _creation_statements: &[String]) -> Vec<String> {
        Vec::new()
    }

    /// Changes the password of an existing user.
    async fn set_password(
        &self,
        statements: &[String],
        name: &str,
        password: &Secret,
    ) -> Result<(), Failure>;

    /// Sets an existing user's public key to that of `private_key`.
    async fn set_public_key(
        &self,
        _statements: &[String],
        _name: &str,
        _private_key: &Secret,
    ) -> Result<(), Failure> {
        Err(rejected("the plugin supports only passwords"))
    }

    /// Extends a user's expiration when its lease is renewed.
    async fn set_expiration(
        &self,
        statements: &[String],
        name: &str,
        expiration: Timestamp,
    ) -> Result<(), Failure>;

    /// Whether the server confirms that it has a user that is about to be removed.
    async fn has_user_to_revoke(
        &self,
        revocation: DatabaseUserRevocation<'_>,
    ) -> Result<bool, Failure> {
        Ok(self.user_exists(revocation.name).await? == Some(true))
    }

    /// Removes a user. Succeeds if the user does not exist.
    async fn revoke_user(&self, revocation: DatabaseUserRevocation<'_>) -> Result<(), Failure>;
}

/// Runs a database operation, and reports the database as unavailable after
/// [`EXTERNAL_CALL_TIMEOUT`].
pub(crate) async fn with_database_timeout<T>(
    operation: impl Future<Output = Result<T, Failure>> + Send,
) -> Result<T, Failure> {
    let outcome = tokio::time::timeout(EXTERNAL_CALL_TIMEOUT, operation).await;
    outcome.map_err(|_| unavailable("the database did not respond in time"))?
}

/// The value of the `{{expiration}}` placeholder.
pub(crate) fn sql_timestamp(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S+0000").to_string()
}

/// Turns the database's rejection of a query into `None`.
pub(crate) fn none_if_rejected<T>(outcome: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match outcome {
        Err(Failure::Refused(_)) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// The error for a URL that names a file or Unix socket, in a mount outside the root namespace.
pub(crate) fn root_namespace_only() -> Failure {
    Failure::bad_request(
        "connection_url can name files and Unix sockets only in the root namespace: use TCP, and \
         supply certificates and keys as fields",
    )
}

/// The error for an operation that was rejected, in Vault's multierror format.
pub(crate) fn rejected(reason: impl std::fmt::Display) -> Failure {
    Failure::Refused(format!("1 error occurred:\n\t* {reason}\n\n"))
}

/// The error for a database that is unavailable, in Vault's multierror format.
pub(crate) fn unavailable(reason: impl std::fmt::Display) -> Failure {
    Failure::Away(format!("1 error occurred:\n\t* {reason}\n\n"))
}

/// Removes verbatim copies of a password from an error, because the database may quote the
/// statement.
pub(crate) fn redact_password(error: Failure, secret: &Secret) -> Failure {
    if secret.reveal().is_empty() {
        return error;
    }
    let redact = |reason: &str| reason.replace(secret.reveal(), "[password]");
    if let Failure::Refused(reason) = &error {
        Failure::Refused(redact(reason))
    } else if let Failure::Away(reason) = &error {
        Failure::Away(redact(reason))
    } else {
        error
    }
}

/// The cause of a failed password change, without the database's message: that may quote a part of
/// the password, which [`redact_password`] misses.
pub(crate) fn public_rotation_cause(failure: &Failure) -> String {
    if matches!(failure, Failure::Refused(_)) {
        return "the database rejected the change; request a rotation to see its message"
            .to_owned();
    }
    failure.to_string()
}

/// Applies `map` to the reason of a rejection, and leaves other errors unchanged.
pub(crate) fn map_rejection(error: Failure, map: impl FnOnce(&str) -> Failure) -> Failure {
    if let Failure::Refused(reason) = &error {
        map(reason)
    } else {
        error
    }
}
