//! The two servers. A [`Source`] has no way to write.

use std::{collections::BTreeSet, time::Duration};

use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::api::{Api, ApiError};

/// Every migration reads it from both servers, so a token that cannot read it is no longer valid.
const PROBE: &str = "sys/auth";
/// Seconds to wait before each retry of a request that a rate limit quota has rejected.
const BACKOFF: [u64; 4] = [1, 2, 4, 8];
/// Errors of OpenBao and Strongroom for a path that namespaces do not have. Vault returns 404.
const ROOT_ONLY: [&str; 3] = [
    "namespace is not sealable",
    "operation only available in root namespace",
    "operation unavailable in namespaces",
];

/// What stands under `data` in an answer.
pub(super) type Object = Map<String, Value>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// This one thing cannot move; others may.
    #[error("{0}")]
    Refused(String),
    /// The run cannot continue: a server is unavailable, sealed or overloaded, or rejects its token.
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
        self.exchange(path, body).map(drop)
    }

    /// Writes, and returns the data of the response.
    pub(super) fn exchange(&mut self, path: &str, body: impl Into<Value>) -> Result<Object, Error> {
        self.change(Method::PUT, path, Some(&body.into()))
    }

    pub(super) fn delete(&mut self, path: &str) -> Result<(), Error> {
        self.change(Method::DELETE, path, None).map(drop)
    }

    fn change(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Object, Error> {
        self.writes += 1;
        match self.send(|api| api.call(method.clone(), path, body)) {
            Ok(data) => Ok(data.unwrap_or_default()),
            Err(error) => Err(self.failed(&error)),
        }
    }

    fn get(&mut self, path: &str, query: &[(String, String)]) -> Result<Option<Object>, Error> {
        match self.send(|api| api.ask(Method::GET, path, query)) {
            Ok(data) => Ok(data),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
            Err(ApiError::Status {
                errors: Some(errors),
                ..
            }) if errors.iter().any(|text| ROOT_ONLY.contains(&text.as_str())) => Ok(None),
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// The data of the response. Waits for a rate limit quota, which applies to the migration too.
    fn send(
        &mut self,
        request: impl Fn(&mut Api) -> Result<Option<Value>, ApiError>,
    ) -> Result<Option<Object>, ApiError> {
        let mut outcome = request(&mut self.api);
        for seconds in BACKOFF {
            let status = outcome.as_ref().err().and_then(ApiError::status);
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

    /// Whether the failure is about one item, or about the server or its token.
    fn failed(&mut self, error: &ApiError) -> Error {
        let name = self.name;
        let why = match error {
            ApiError::Status { status, errors, .. }
                if !matches!(status.as_u16(), 429 | 502..=504) =>
            {
                let errors = errors.as_deref().unwrap_or_default().join(", ");
                format!("the {name} returned {}: {errors}", status.as_u16())
            }
            // A secret can be nested too deeply to be parsed.
            ApiError::NotJson { .. } => format!("the {name}'s response could not be parsed"),
            ApiError::Status { .. } | ApiError::Client { .. } | ApiError::Shown(_) => {
                return Error::Away(format!("the {name}: {error}"));
            }
        };
        match self.send(|api| api.get(PROBE)) {
            Ok(_) => Error::Refused(why),
            Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => Error::Away(format!(
                "the {name} rejects its token: it has expired, was revoked, or cannot read {PROBE}"
            )),
            Err(error) => Error::Away(format!("the {name}: {error}")),
        }
    }
}

/// The items below a folder, at any depth.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) paths: BTreeSet<String>,
    /// Folders that could not be listed and names that cannot be requested, with the reason.
    pub(super) refused: Vec<(String, String)>,
}

pub(super) fn walk(
    folder: &str,
    mut list: impl FnMut(&str) -> Result<BTreeSet<String>, Error>,
) -> Result<Listing, Error> {
    let mut listing = Listing::default();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        let names = match list(&folder) {
            Err(Error::Refused(why)) => {
                listing.refused.push((folder, why));
                continue;
            }
            other => other?,
        };
        for name in names {
            let path = format!("{folder}{name}");
            let mut segments = name.strip_suffix('/').unwrap_or(&name).split('/');
            if segments.any(|segment| matches!(segment, "" | "." | "..")) {
                let why = "this path cannot be addressed in a request";
                listing.refused.push((path, why.to_owned()));
            } else if name.ends_with('/') {
                folders.push(path);
            } else {
                listing.paths.insert(path);
            }
        }
    }
    Ok(listing)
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
