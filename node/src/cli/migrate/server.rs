//! The two servers. A [`Source`] has no way to write.

use std::collections::BTreeSet;

use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::cli::api::{Api, ApiError};

/// What stands under `data` in an answer.
pub(super) type Object = Map<String, Value>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// This one thing cannot move; others may.
    #[error("{0}")]
    Refused(String),
    /// A server is away, sealed or overloaded.
    #[error("{0}")]
    Away(String),
}

pub(super) struct Server {
    name: &'static str,
    api: Api,
    /// Changes so far.
    pub(super) writes: u64,
}

impl Server {
    pub(super) fn new(name: &'static str, mut api: Api) -> Self {
        api.without_wrapping();
        Self {
            name,
            api,
            writes: 0,
        }
    }

    /// `None`: nothing is there.
    pub(super) fn read(&mut self, path: &str) -> Result<Option<Object>, Error> {
        self.get(path, &[])
    }

    pub(super) fn need(&mut self, path: &str) -> Result<Object, Error> {
        self.read(path)?
            .ok_or_else(|| Error::Refused(format!("the {} returned no data at {path}", self.name)))
    }

    pub(super) fn list(&mut self, folder: &str) -> Result<BTreeSet<String>, Error> {
        let found = self.get(folder, &[("list".to_owned(), "true".to_owned())])?;
        field(&found.unwrap_or_default(), "keys")
    }

    /// The data of a secret's version; `None`: deleted, destroyed or too old.
    pub(super) fn version(&mut self, path: &str, number: u64) -> Result<Option<Value>, Error> {
        let found = self.get(path, &[("version".to_owned(), number.to_string())])?;
        Ok(found.and_then(|mut found| found.remove("data")))
    }

    pub(super) fn write(&mut self, path: &str, body: impl Into<Value>) -> Result<(), Error> {
        self.change(Method::PUT, path, Some(&body.into()))
    }

    pub(super) fn delete(&mut self, path: &str) -> Result<(), Error> {
        self.change(Method::DELETE, path, None)
    }

    fn change(&mut self, method: Method, path: &str, body: Option<&Value>) -> Result<(), Error> {
        self.writes += 1;
        self.api
            .call(method, path, body)
            .map(drop)
            .map_err(|error| self.failed(&error))
    }

    fn get(&mut self, path: &str, query: &[(String, String)]) -> Result<Option<Object>, Error> {
        match self.api.ask(Method::GET, path, query) {
            Ok(answer) => Ok(answer.and_then(|mut answer| {
                answer.get_mut("data")?.as_object_mut().map(std::mem::take)
            })),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
            Err(error) => Err(self.failed(&error)),
        }
    }

    fn failed(&self, error: &ApiError) -> Error {
        if let ApiError::Status { status, errors, .. } = error
            && !matches!(status.as_u16(), 429 | 502..=504)
        {
            let why = errors.as_deref().unwrap_or_default().join(", ");
            return Error::Refused(format!(
                "the {} returned {}: {why}",
                self.name,
                status.as_u16()
            ));
        }
        Error::Away(format!("the {}: {error}", self.name))
    }
}

pub(super) struct Source(Server);

impl Source {
    pub(super) fn new(api: Api) -> Self {
        Self(Server::new("source", api))
    }

    pub(super) fn read(&mut self, path: &str) -> Result<Option<Object>, Error> {
        self.0.read(path)
    }

    pub(super) fn need(&mut self, path: &str) -> Result<Object, Error> {
        self.0.need(path)
    }

    pub(super) fn list(&mut self, folder: &str) -> Result<BTreeSet<String>, Error> {
        self.0.list(folder)
    }

    pub(super) fn version(&mut self, path: &str, number: u64) -> Result<Option<Value>, Error> {
        self.0.version(path, number)
    }
}

/// A field of an answer; the default if it is absent or `null`.
pub(super) fn field<T: DeserializeOwned + Default>(
    object: &Object,
    name: &str,
) -> Result<T, Error> {
    match object.get(name) {
        None | Some(Value::Null) => Ok(T::default()),
        Some(value) => T::deserialize(value)
            .map_err(|_| Error::Refused(format!("the response has an invalid {name}"))),
    }
}

/// Only these fields.
pub(super) fn pick(object: &Object, names: &[&str]) -> Object {
    names
        .iter()
        .filter_map(|name| Some(((*name).to_owned(), object.get(*name)?.clone())))
        .collect()
}
