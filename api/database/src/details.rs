//! A connection's *details*: the fields that are specific to its plugin. Vault returns each as the
//! client wrote it, and clients depend on its JSON type.
//!
//! A *spelling* is the JSON in which a client wrote a detail, such as `"1h"` or `"5"`. It is stored
//! only if it differs from the canonical form.

use serde_json::{Map, Value};
use strongroom_kit::{
    Failure, Params, PartialUpdate, RequestFields, Secret,
    cpu_pool::offload_if_heavy,
    fields::{self, RawField},
};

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

/// The fields of a request that are not details.
#[rustfmt::skip]
const SETTINGS: [&str; 13] = [
    "allowed_roles", "disable_automated_rotation", "name", "password_policy", "plugin_name",
    "plugin_version", "root_rotation_statements", "rotation_period", "rotation_policy",
    "rotation_schedule", "rotation_window", "skip_static_role_import_rotation", "verify_connection",
];

/// The details that no read returns.
const SECRET_DETAILS: [&str; 4] = [
    "password",
    "private_key",
    "service_account_json",
    "tls_certificate_key",
];

pub(crate) fn is_detail(field: &str) -> bool {
    !SETTINGS.contains(&field)
}

/// Decodes the `fields` that are `is_wanted` as those of a request for the connection `name`.
pub(crate) fn to_params<P: Params>(
    name: &str,
    fields: &RequestFields,
    is_wanted: impl Fn(&str) -> bool,
    unknown_fields: &mut Vec<String>,
) -> Result<P, Failure> {
    let wanted = fields.iter().filter(|(field, _)| is_wanted(field));
    let mut raw_fields = vec![RawField::from_path("name", name)];
    raw_fields.extend(wanted.map(|(field, value)| RawField::from_json(field, value)));
    offload_if_heavy(fields.is_large(), || P::take(&raw_fields, unknown_fields))
}

/// The `connection_details` of a response.
pub(crate) fn connection_details(
    connection: &DatabaseConnection,
) -> Result<Map<String, Value>, Failure> {
    let details = with_secrets(connection, None)?;
    let public = details
        .iter()
        .filter(|(name, _)| !SECRET_DETAILS.contains(&name.as_str()));
    Ok(public
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect())
}

/// The details with which a plugin is initialized, with `password` as the connection's password.
pub(crate) fn with_secrets(
    connection: &DatabaseConnection,
    password: Option<&Secret>,
) -> Result<RequestFields, Failure> {
    let mut details = (*of_plugin(connection)?).clone();
    details.extend(spelled_details(connection)?);
    for (name, secret) in [
        ("password", password),
        ("private_key", connection.private_key.as_ref()),
        (
            "tls_certificate_key",
            connection.tls_certificate_key.as_ref(),
        ),
    ] {
        details.extend(secret.map(|secret| (name.to_owned(), secret.reveal().into())));
    }
    Ok(details.into())
}

/// The secrets that the errors of a connection's plugin must not quote.
pub(crate) fn secrets(connection: &DatabaseConnection) -> Vec<Secret> {
    let details = of_plugin(connection).unwrap_or_default();
    let in_details = SECRET_DETAILS
        .iter()
        .filter_map(|name| details.get(*name)?.as_str());
    let url = connection.connection_url.as_deref().unwrap_or_default();
    let in_url = find_password_range(url).and_then(|(start, end)| url.get(start..end));
    let texts = in_details.chain(in_url).map(|text| text.to_owned().into());
    texts.chain(connection.candidate_passwords()).collect()
}

/// The start and end of a literal password in the `user:password@` of `url`. A placeholder does not
/// count. A password with an unescaped `/` or `?`, or in a `password=` parameter, is not found.
pub(crate) fn find_password_range(url: &str) -> Option<(usize, usize)> {
    let start = url.find("://").map_or(0, |scheme_end| scheme_end + 3);
    let authority = url.get(start..)?;
    let end = authority.find(['/', '?']).unwrap_or(authority.len());
    let authority = authority.get(..end)?;
    let (user_info, _) = authority.rsplit_once('@')?;
    let (name, password) = user_info.split_once(':')?;
    let password_start = start + name.len() + 1;
    if password.is_empty() || password.contains("{{") {
        return None;
    }
    Some((password_start, password_start + password.len()))
}

/// [`DatabaseConnection::plugin_details`], which is empty for a built-in driver.
pub(crate) fn of_plugin(connection: &DatabaseConnection) -> Result<RequestFields, Failure> {
    let Some(json) = &connection.plugin_details else {
        return Ok(RequestFields::default());
    };
    let details = serde_json::from_str::<Map<_, _>>(json.reveal());
    details
        .map(Into::into)
        .map_err(|_| Failure::Internal("the details of a connection are malformed".to_owned()))
}

/// Replaces all details of a connection, which makes it one of an external plugin.
pub(crate) fn set_for_plugin(
    connection: &mut DatabaseConnection,
    mut details: Map<String, Value>,
) -> Result<(), Failure> {
    let mut take_text = |name: &str| {
        let text = details.get(name)?.as_str()?.to_owned();
        details.remove(name).iter_mut().for_each(fields::wipe);
        Some(text)
    };
    let connection_url = take_text("connection_url");
    let username = take_text("username");
    let password = take_text("password").map(Secret::from);
    let json = serde_json::to_string(&*RequestFields::from(details)).map_err(|_| {
        Failure::Internal("failed to encode the details of a connection".to_owned())
    })?;

    let old = std::mem::take(connection);
    *connection = DatabaseConnection {
        plugin_name: old.plugin_name,
        plugin_version: old.plugin_version,
        verify_connection: old.verify_connection,
        allowed_roles: old.allowed_roles,
        root_rotation_statements: old.root_rotation_statements,
        password_policy: old.password_policy,
        disable_automated_rotation: old.disable_automated_rotation,
        revision: old.revision,
        next_password: old.next_password,
        connection_url,
        username,
        password,
        plugin_details: Some(json.into()),
        ..DatabaseConnection::default()
    };
    Ok(())
}

/// The details that have a field of their own and are no secrets, as the client wrote them.
fn spelled_details(connection: &DatabaseConnection) -> Result<Map<String, Value>, Failure> {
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
