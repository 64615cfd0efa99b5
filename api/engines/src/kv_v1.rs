//! Key/value, version 1: one JSON object for each path, the last write wins.
//!
//! Invariants
//! - A secret is stored at its own path, as the JSON object that was sent, numbers digit by digit; a read gives out that text.
//! - A write reads nothing, so it has no condition and never fails as `Overtaken`.

use memchr::memchr_iter;
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Answer, Any, Cx, Data, Endpoints, Failure, Fields, Keys, Text, answer, delete, duration, list,
    read, write,
};

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("kv", "Stores key/value secrets without versioning (KV version 1)", [
        read  ("{*path}", show,   "Reads a secret").looks_up(),
        list  ("{*path}", names,  "Lists the secrets and folders under a path"),
        write ("{*path}", put,    "Creates or replaces a secret with the fields of the request body").creates_unless(exists),
        delete("{*path}", remove, "Permanently deletes a secret"),
    ])
}

/// Selects a secret or a folder.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Place {
    /// Path of the secret, or of the folder to list.
    #[serde(default)]
    pub(crate) path: String,
}

/// Secrets are wrapped by the HSM, in a mount for which that was asked.
pub(crate) const WRAPPED: bool = true;

/// Whether a secret can be there: it has a name, and a name does not end in a slash.
pub(crate) fn is_secret(path: &str) -> bool {
    !path.is_empty() && !path.ends_with('/')
}

async fn show(cx: Cx<'_>, Place { path }: Place) -> Result<Answer, Failure> {
    let data = secret(cx, &path).await?;
    let lease_duration = lease(&data)?.unwrap_or(cx.request.mount.default_lease_ttl);
    Ok(Answer {
        data: Some(data),
        lease_duration,
        ..Answer::default()
    })
}

/// The text of a secret.
pub(crate) async fn secret(cx: Cx<'_>, path: &str) -> Result<Text, Failure> {
    if !is_secret(path) {
        return Err(Failure::NotFound);
    }
    let data = cx.store.read(path, WRAPPED).await?;
    data.ok_or(Failure::NotFound)
}

/// Seconds after which a reader should ask again, if the secret says so: `ttl`, or else the older `lease`.
///
/// `stored` is the text that [`store()`] made, so a name in it is written one way only: a secret without these two is not parsed.
fn lease(stored: &[u8]) -> Result<Option<u64>, Failure> {
    let mut quoted = memchr_iter(b'"', stored).filter_map(|at| stored.get(at..));
    if !quoted.any(|text| text.starts_with(br#""ttl""#) || text.starts_with(br#""lease""#)) {
        return Ok(None);
    }
    let data = parse(stored)?;
    let field = data.get("ttl").or_else(|| data.get("lease"));
    Ok(field.and_then(duration::seconds))
}

/// A stored secret; `null` has no fields.
pub(crate) fn parse(stored: &[u8]) -> Result<Fields, Failure> {
    let data: Option<serde_json::Map<_, _>> = serde_json::from_slice(stored)
        .map_err(|_| Failure::Internal("a stored secret is not a JSON object".to_owned()))?;
    Ok(data.unwrap_or_default().into())
}

async fn names(cx: Cx<'_>, Place { path }: Place) -> Result<Data<Keys>, Failure> {
    Keys::of(cx.store.list_page(&path, &cx.page()?).await?)
}

async fn exists(cx: Cx<'_>, Any { path, .. }: Any<Place>) -> Result<bool, Failure> {
    is_there(cx, &path.path).await
}

/// Whether there is a secret.
pub(crate) async fn is_there(cx: Cx<'_>, path: &str) -> Result<bool, Failure> {
    Ok(is_secret(path) && cx.store.has(path, WRAPPED).await?)
}

async fn put(cx: Cx<'_>, Any { path, .. }: Any<Place>) -> Result<(), Failure> {
    if !is_secret(&path.path) {
        return Err(Failure::bad("missing path"));
    }
    store(cx, path.path)
}

/// Stores all that was sent.
pub(crate) fn store(cx: Cx<'_>, path: String) -> Result<(), Failure> {
    if cx.request.fields.is_empty() {
        return Err(Failure::bad("missing data fields"));
    }
    let data = answer::object_text(cx.request.fields)?;
    cx.store.write(path, Some(data), WRAPPED);
    Ok(())
}

/// As in Vault, removing a folder succeeds and does nothing.
pub(crate) async fn remove(cx: Cx<'_>, Place { path }: Place) -> Result<(), Failure> {
    if is_secret(&path) {
        cx.store.write(path, None, WRAPPED);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use strongroom_kit::{Operation, Rights, testing::TestMount};

    use super::*;

    #[test]
    fn the_lease_comes_from_the_secret_if_it_names_one() {
        for (json, want) in [
            (r#"{"a":"b"}"#, None),
            (r#"{"ttl":"1h"}"#, Some(3600)),
            (r#"{"ttl":"1.5h"}"#, Some(5400)),
            (r#"{"ttl":90}"#, Some(90)),
            (r#"{"lease":"3m"}"#, Some(180)),
            (r#"{"ttl":"1m","lease":"3m"}"#, Some(60)),
            (r#"{"ttl":"zz","lease":"5m"}"#, None),
            (r#"{"ttl":{"a":1}}"#, None),
            (r#"{"ttl":-1}"#, None),
            (r#"{"a":{"ttl":5}}"#, None),
        ] {
            assert_eq!(lease(json.as_bytes()).unwrap(), want, "{json}");
        }
    }

    #[test]
    fn numbers_keep_their_digits() {
        let table = endpoints();
        let mount = TestMount::new(&table);
        let secret = r#"{"big":12345678901234567890123,"n":1.10}"#;
        mount.ask(Operation::Write, "a", secret).unwrap();
        let data = mount.ask(Operation::Read, "a", "{}").unwrap().data.unwrap();
        assert_eq!(data.as_slice(), secret.as_bytes());
    }

    #[test]
    fn making_takes_another_right_than_changing() {
        let table = endpoints();
        let mut mount = TestMount::new(&table);
        let mut put = |rights| {
            mount.rights = Some(rights);
            mount.ask(Operation::Write, "a", r#"{"a":1}"#).is_ok()
        };
        let allowed = [
            Rights::UPDATE,
            Rights::CREATE,
            Rights::CREATE,
            Rights::UPDATE,
        ]
        .map(&mut put);
        assert_eq!(allowed, [false, true, false, true]);
    }
}
