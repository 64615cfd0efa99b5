//! API clients for the source and target of a migration. A [`MigrationSource`] has no methods that
//! write.

use std::{collections::BTreeSet, time::Duration};

use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::api::{CliClient, CliRequestError, KnownServerError};

/// Every migration reads this path from both servers, so a token that cannot read it is no longer
/// valid.
const TOKEN_PROBE_PATH: &str = "sys/auth";
/// Seconds to wait before each retry of a request that a rate limit quota has rejected.
const BACKOFF_SECONDS: [u64; 4] = [1, 2, 4, 8];

/// The `data` object of a response.
pub(super) type MigratedFields = Map<String, Value>;

#[derive(Debug, thiserror::Error)]
pub(super) enum MigrateError {
    /// One item cannot be migrated; the run continues.
    #[error("{0}")]
    ItemFailed(String),
    /// The run cannot continue: a server is unavailable, sealed or overloaded, or rejects its
    /// token.
    #[error("{0}")]
    Fatal(String),
}

pub(super) struct MigrationClient {
    name: &'static str,
    api: CliClient,
    /// The number of write and delete requests so far.
    pub(super) write_count: u64,
}

impl MigrationClient {
    pub(super) fn new(name: &'static str, mut api: CliClient) -> Self {
        api.disable_wrapping();
        Self {
            name,
            api,
            write_count: 0,
        }
    }

    /// Reads the data at `path`; `None` if it does not exist.
    pub(super) fn read(&mut self, path: &str) -> Result<Option<MigratedFields>, MigrateError> {
        self.get(path, &[])
    }

    pub(super) fn read_required(&mut self, path: &str) -> Result<MigratedFields, MigrateError> {
        self.read(path)?.ok_or_else(|| {
            MigrateError::ItemFailed(format!("the {} returned no data at {path}", self.name))
        })
    }

    pub(super) fn list(&mut self, folder: &str) -> Result<BTreeSet<String>, MigrateError> {
        let data = self.get(folder, &[("list".to_owned(), "true".to_owned())])?;
        parse_field(&data.unwrap_or_default(), "keys")
    }

    /// Reads the data of a secret's version; `None` if it is deleted, destroyed or too old.
    pub(super) fn read_version(
        &mut self,
        path: &str,
        number: u64,
    ) -> Result<Option<Value>, MigrateError> {
        let data = self.get(path, &[("version".to_owned(), number.to_string())])?;
        Ok(data.and_then(|mut data| data.remove("data")))
    }

    pub(super) fn write(&mut self, path: &str, body: impl Into<Value>) -> Result<(), MigrateError> {
        self.write_with_response(path, body).map(drop)
    }

    /// Writes, and returns the data of the response.
    pub(super) fn write_with_response(
        &mut self,
        path: &str,
        body: impl Into<Value>,
    ) -> Result<MigratedFields, MigrateError> {
        self.send_write(Method::PUT, path, Some(&body.into()))
    }

    pub(super) fn delete(&mut self, path: &str) -> Result<(), MigrateError> {
        self.send_write(Method::DELETE, path, None).map(drop)
    }

    fn send_write(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<MigratedFields, MigrateError> {
        self.write_count += 1;
        match self.send(|api| api.call(method.clone(), path, body)) {
            Ok(data) => Ok(data.unwrap_or_default()),
            Err(error) => Err(self.classify_error(&error)),
        }
    }

    fn get(
        &mut self,
        path: &str,
        query: &[(String, String)],
    ) -> Result<Option<MigratedFields>, MigrateError> {
        match self.send(|api| api.call_with_query(Method::GET, path, query)) {
            Ok(data) => Ok(data),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
            Err(error) if error.known_error() == Some(KnownServerError::RootNamespaceOnly) => {
                Ok(None)
            }
            Err(error) if error.known_error() == Some(KnownServerError::NoSuchObject) => Ok(None),
            Err(error) => Err(self.classify_error(&error)),
        }
    }

    /// Sends a request and returns the data of the response. Backs off and retries when a rate
    /// limit quota rejects it.
    fn send(
        &mut self,
        request: impl Fn(&mut CliClient) -> Result<Option<Value>, CliRequestError>,
    ) -> Result<Option<MigratedFields>, CliRequestError> {
        let mut outcome = request(&mut self.api);
        for seconds in BACKOFF_SECONDS {
            let status = outcome.as_ref().err().and_then(CliRequestError::status);
            if status != Some(StatusCode::TOO_MANY_REQUESTS) {
                break;
            }
            std::thread::sleep(Duration::from_secs(seconds));
            outcome = request(&mut self.api);
        }
        Ok(outcome?.and_then(|mut response| {
            response
                .get_mut("data")?
                .as_object_mut()
                .map(std::mem::take)
        }))
    }

    /// Determines whether a failure concerns one item, or the server or its token.
    fn classify_error(&mut self, error: &CliRequestError) -> MigrateError {
        let name = self.name;
        let reason = match error {
            CliRequestError::Status { status, errors, .. }
                if !matches!(status.as_u16(), 429 | 502..=504) =>
            {
                let errors = errors.as_deref().unwrap_or_default().join(", ");
                format!("the {name} returned {}: {errors}", status.as_u16())
            }
            CliRequestError::Held(_) => format!("the {name}: {error}"),
            // A secret can be nested too deeply to be parsed.
            CliRequestError::NotJson { .. } => format!("the {name}'s response could not be parsed"),
            CliRequestError::Unfinished(reason) => reason.clone(),
            CliRequestError::Status { .. }
            | CliRequestError::Client { .. }
            | CliRequestError::Preview(_) => {
                return MigrateError::Fatal(format!("the {name}: {error}"));
            }
        };

        // The failure is specific to the item only if the token still works.
        match self.send(|api| api.get(TOKEN_PROBE_PATH)) {
            Ok(_) => MigrateError::ItemFailed(reason),
            Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => {
                MigrateError::Fatal(format!(
                    "the {name} rejects its token: \
                     it has expired, was revoked, or cannot read {TOKEN_PROBE_PATH}"
                ))
            }
            Err(error) => MigrateError::Fatal(format!("the {name}: {error}")),
        }
    }
}

/// The items below a folder, at any depth.
#[derive(Default)]
pub(super) struct RecursiveListing {
    pub(super) paths: BTreeSet<String>,
    /// Folders that could not be listed and names that cannot be requested, with the reason.
    pub(super) failures: Vec<(String, String)>,
}

pub(super) fn list_recursively(
    folder: &str,
    mut list: impl FnMut(&str) -> Result<BTreeSet<String>, MigrateError>,
) -> Result<RecursiveListing, MigrateError> {
    let mut listing = RecursiveListing::default();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        let names = match list(&folder) {
            Err(MigrateError::ItemFailed(reason)) => {
                listing.failures.push((folder, reason));
                continue;
            }
            other => other?,
        };

        for name in names {
            let path = format!("{folder}{name}");
            let mut segments = name.strip_suffix('/').unwrap_or(&name).split('/');
            if segments.any(|segment| matches!(segment, "" | "." | "..")) {
                let reason = "this path cannot be addressed in a request";
                listing.failures.push((path, reason.to_owned()));
            } else if name.ends_with('/') {
                folders.push(path);
            } else {
                listing.paths.insert(path);
            }
        }
    }
    Ok(listing)
}

/// A request that needs a body, and changes nothing.
#[derive(Clone, Copy)]
pub(super) enum ReadOnlyLookup {
    Token,
    Capabilities,
    /// The capabilities that a policy document gives. Only Strongroom has this.
    PolicyText,
    Lease,
    SecretId,
}

/// A server that is only read.
pub(super) struct MigrationSource(MigrationClient);

impl MigrationSource {
    pub(super) fn new(api: CliClient) -> Self {
        Self::named("source", api)
    }

    pub(super) fn named(name: &'static str, api: CliClient) -> Self {
        Self(MigrationClient::new(name, api))
    }

    /// Looks something up below `prefix`, a namespace or an AppRole role; `None` if it is unknown.
    pub(super) fn look_up(
        &mut self,
        prefix: &str,
        lookup: ReadOnlyLookup,
        body: &Value,
    ) -> Result<Option<MigratedFields>, MigrateError> {
        let endpoint = match lookup {
            ReadOnlyLookup::Token => "auth/token/lookup-accessor",
            ReadOnlyLookup::Capabilities => "sys/capabilities-accessor",
            ReadOnlyLookup::PolicyText => "sys/capabilities/explain",
            ReadOnlyLookup::Lease => "sys/leases/lookup",
            ReadOnlyLookup::SecretId => "secret-id-accessor/lookup",
        };
        let path = format!("{prefix}{endpoint}");
        match self.0.send(|api| api.call(Method::PUT, &path, Some(body))) {
            Ok(data) => Ok(data),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
            Err(error) if error.known_error() == Some(KnownServerError::NoSuchObject) => Ok(None),
            Err(error) => Err(self.0.classify_error(&error)),
        }
    }

    pub(super) fn read(&mut self, path: &str) -> Result<Option<MigratedFields>, MigrateError> {
        self.0.read(path)
    }

    pub(super) fn read_required(&mut self, path: &str) -> Result<MigratedFields, MigrateError> {
        self.0.read_required(path)
    }

    pub(super) fn list(&mut self, folder: &str) -> Result<BTreeSet<String>, MigrateError> {
        self.0.list(folder)
    }

    pub(super) fn read_version(
        &mut self,
        path: &str,
        number: u64,
    ) -> Result<Option<Value>, MigrateError> {
        self.0.read_version(path, number)
    }
}

/// Parses a field of a response; the default value if it is absent or `null`.
pub(super) fn parse_field<T: DeserializeOwned + Default>(
    object: &MigratedFields,
    name: &str,
) -> Result<T, MigrateError> {
    match object.get(name) {
        None | Some(Value::Null) => Ok(T::default()),
        Some(value) => T::deserialize(value)
            .map_err(|_| MigrateError::ItemFailed(format!("the response has an invalid {name}"))),
    }
}

/// Copies the named fields of `object`.
pub(super) fn pick_fields(object: &MigratedFields, names: &[&str]) -> MigratedFields {
    names
        .iter()
        .filter_map(|name| Some(((*name).to_owned(), object.get(*name)?.clone())))
        .collect()
}
