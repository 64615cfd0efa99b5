//! The `connection_details` of a response. Vault returns each detail as the client wrote it, and
//! clients depend on its JSON type.
//!
//! A *spelling* is the JSON in which a client wrote a detail, such as `"1h"` or `"5"`. It is stored
//! only if it differs from the canonical form.

use serde_json::{Map, Value};
use strongroom_kit::{Failure, PartialUpdate, RequestFields, fields};

use crate::records::connection::DatabaseConnection;

/// The fields of a connection that are returned as details. The others are secrets, internal, or
/// returned beside the details.
#[rustfmt::skip]
const RETURNED_FIELDS: [&str; 17] = [
    "ca_cert", "connection_url", "disable_escaping", "host", "insecure_tls",
    "max_connection_lifetime", "max_idle_connections", "max_open_connections",
    "password_authentication", "port", "tls", "tls_ca", "tls_certificate", "tls_server_name",
    "tls_skip_verify", "username", "username_template",
];

pub(crate) fn connection_details(
    connection: &DatabaseConnection,
) -> Result<Map<String, Value>, Failure> {
    let mut details = canonical_details(connection)?;
    for (name, value) in &mut details {
        let spelling = connection.spellings.get(name);
        if let Some(spelling) = spelling.and_then(|json| serde_json::from_str(json).ok()) {
            *value = spelling;
        }
    }
    Ok(details)
}

/// Records the JSON form in which the request wrote each detail that it changes.
pub(crate) fn record_spellings(
    connection: &mut DatabaseConnection,
    change: &PartialUpdate<DatabaseConnection>,
    raw: &RequestFields,
) -> Result<(), Failure> {
    for (name, value) in canonical_details(connection)? {
        if !change.has_field(&name) {
            continue;
        }
        match raw
            .get(&name)
            .filter(|raw| !raw.is_null() && **raw != value)
        {
            Some(raw) => connection.spellings.insert(name, raw.to_string()),
            None => connection.spellings.remove(&name),
        };
    }
    Ok(())
}

/// The details in their canonical form: the JSON types that Vault's Terraform provider sends, and
/// requires in a response.
fn canonical_details(connection: &DatabaseConnection) -> Result<Map<String, Value>, Failure> {
    let mut details = fields::to_object(connection)?;
    details.retain(|name, value| !value.is_null() && RETURNED_FIELDS.contains(&name.as_str()));
    if let Some(lifetime) = connection.max_connection_lifetime {
        details.insert(
            "max_connection_lifetime".to_owned(),
            format!("{}s", lifetime.0).into(),
        );
    }
    Ok(details)
}
