//! Queries and errors of a PostgreSQL session. Only the simple query protocol is used, which works
//! through connection poolers.

use strongroom_kit::Failure;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::driver_api::{rejected, unavailable};

/// The first column of every row that `query` returns.
pub(super) async fn query_column(
    client: &Client,
    query: &str,
) -> Result<Vec<String>, tokio_postgres::Error> {
    let mut values = Vec::new();
    for message in client.simple_query(query).await? {
        if let SimpleQueryMessage::Row(row) = message {
            values.extend(row.try_get(0)?.map(str::to_owned));
        }
    }
    Ok(values)
}

/// Formats an error as other PostgreSQL clients do.
pub(super) fn error_message(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(db_error) => format!(
            "{}: {} (SQLSTATE {})",
            db_error.severity(),
            db_error.message(),
            db_error.code().code()
        ),
        None => {
            let source = std::error::Error::source(error);
            source.map_or_else(|| error.to_string(), ToString::to_string)
        }
    }
}

/// Classifies an error: the server rejected the statement, or it is unavailable.
pub(super) fn to_failure(error: tokio_postgres::Error) -> Failure {
    let reason = format!("failed to execute query: {}", error_message(&error));
    let is_unavailable = match error.code() {
        // The server is shutting down or starting (57P), or lacks resources such as connections
        // (53).
        Some(code) => code.code().starts_with("57P") || code.code().starts_with("53"),
        None => true,
    };
    if is_unavailable {
        unavailable(reason)
    } else {
        rejected(reason)
    }
}
