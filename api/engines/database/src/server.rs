//! The interface of a database driver, and the errors that drivers return.

use async_trait::async_trait;
use strongroom_kit::{Failure, Secret, elsewhere};

/// A user as it shall be.
pub(crate) struct User<'u> {
    pub(crate) name: &'u str,
    pub(crate) password: &'u Secret,
    /// When it ends, as databases take it.
    pub(crate) expiration: &'u str,
}

/// A database that answers. Statements are those of the operator; none: the usual ones.
#[async_trait]
pub(crate) trait Server: Send + Sync {
    /// Connects.
    async fn check(&self) -> Result<(), Failure>;

    /// Makes a user.
    async fn make(&self, statements: &[String], user: User<'_>) -> Result<(), Failure>;

    /// Gives a user another password.
    async fn set_password(
        &self,
        statements: &[String],
        name: &str,
        password: &Secret,
    ) -> Result<(), Failure>;

    /// Has a user end later.
    async fn set_end(
        &self,
        statements: &[String],
        name: &str,
        expiration: &str,
    ) -> Result<(), Failure>;

    /// Removes a user. Succeeds if there is none.
    async fn remove(&self, statements: &[String], name: &str) -> Result<(), Failure>;
}

/// Something done in a database, within the time that is given to it.
pub(crate) async fn done<T>(
    work: impl Future<Output = Result<T, Failure>> + Send,
) -> Result<T, Failure> {
    elsewhere(work).await
}

/// For a URL that names something on the server's machine where it may not.
pub(crate) fn only_in_root() -> Failure {
    Failure::bad(
        "connection_url can name files and Unix sockets only in the root namespace: use TCP, and give certificates and keys as fields",
    )
}

/// Vault's form of what went wrong elsewhere.
pub(crate) fn refused(why: impl std::fmt::Display) -> Failure {
    Failure::Refused(format!("1 error occurred:\n\t* {why}\n\n"))
}

/// The same for a database that answers nobody.
pub(crate) fn away(why: impl std::fmt::Display) -> Failure {
    Failure::Away(format!("1 error occurred:\n\t* {why}\n\n"))
}

/// The error without a secret that the database has repeated in it.
pub(crate) fn clean(error: Failure, secret: &Secret) -> Failure {
    if secret.reveal().is_empty() {
        return error;
    }
    let without = |why: &str| why.replace(secret.reveal(), "[password]");
    if let Failure::Refused(why) = &error {
        Failure::Refused(without(why))
    } else if let Failure::Away(why) = &error {
        Failure::Away(without(why))
    } else {
        error
    }
}

/// What was refused, in other words.
pub(crate) fn explained(error: Failure, explain: impl FnOnce(&str) -> Failure) -> Failure {
    if let Failure::Refused(why) = &error {
        explain(why)
    } else {
        error
    }
}
