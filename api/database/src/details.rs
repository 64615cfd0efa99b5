//! The `connection_details` of a response. Vault returns them as they were written, and clients depend on their types.

use serde_json::{Map, Value};
use strongroom_kit::{Change, Failure, Fields, fields};

use crate::records::connection::Connection;

/// The details that are returned. The others are secrets.
#[rustfmt::skip]
const RETURNED: [&str; 17] = [
    "ca_cert", "connection_url", "disable_escaping", "host", "insecure_tls", "max_connection_lifetime", "max_idle_connections",
    "max_open_connections", "password_authentication", "port", "tls", "tls_ca", "tls_certificate", "tls_server_name", "tls_skip_verify",
    "username", "username_template",
];

pub(crate) fn of(connection: &Connection) -> Result<Map<String, Value>, Failure> {
    let mut details = canonical(connection)?;
    for (name, value) in &mut details {
        let written = connection.spellings.get(name);
        if let Some(written) = written.and_then(|json| serde_json::from_str(json).ok()) {
            *value = written;
        }
    }
    Ok(details)
}

/// Records how the request has written each detail that it changes.
pub(crate) fn note_spellings(
    connection: &mut Connection,
    change: &Change<Connection>,
    sent: &Fields,
) -> Result<(), Failure> {
    for (name, value) in canonical(connection)? {
        if !change.names(&name) {
            continue;
        }
        match sent
            .get(&name)
            .filter(|sent| !sent.is_null() && **sent != value)
        {
            Some(sent) => connection.spellings.insert(name, sent.to_string()),
            None => connection.spellings.remove(&name),
        };
    }
    Ok(())
}

/// The details in the types that the Terraform provider writes, and requires when it reads.
fn canonical(connection: &Connection) -> Result<Map<String, Value>, Failure> {
    let mut details = fields::json(connection)?;
    details.retain(|name, value| !value.is_null() && RETURNED.contains(&name.as_str()));
    if let Some(lifetime) = connection.max_connection_lifetime {
        details.insert(
            "max_connection_lifetime".to_owned(),
            format!("{}s", lifetime.0).into(),
        );
    }
    Ok(details)
}
