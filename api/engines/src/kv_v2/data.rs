//! Secrets and their versions.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};
use strongroom_kit::{Answer, Any, Cx, Failure, Fields, Seconds, Text, answer};

use super::{
    Chosen, Config, Key, Place, VersionInfo,
    attribution::{self, Event},
    is_secret,
    key::Found,
    parse,
    versions::Version,
};

type Object = Map<String, Value>;

/// A version of a secret.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "documentation: see `with_metadata`")]
pub(super) struct Secret {
    /// Key/value pairs of the secret. `null` if the version is deleted or destroyed.
    data: Option<Object>,
    /// Metadata of the version.
    metadata: VersionInfo,
}

/// The keys of a version of a secret, without their values.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "documentation: see `with_metadata`")]
pub(super) struct Outline {
    /// Metadata of the version.
    metadata: VersionInfo,
    /// Keys of the secret, each with its nested keys, or with `null` in place of its value. `null` if the version is deleted or destroyed.
    subkeys: Option<Object>,
}

/// `data`, under that name or another, as it is stored, beside what is known of the version. A 404 if there are none.
fn with_metadata(name: &str, data: Option<&Text>, info: &VersionInfo) -> Result<Answer, Failure> {
    let metadata = answer::text(info)?;
    let parts: [&[u8]; 7] = [
        b"{\"",
        name.as_bytes(),
        b"\":",
        data.map_or(b"null", |data| data.as_slice()),
        b",\"metadata\":",
        &metadata,
        b"}",
    ];
    Ok(Answer {
        data: Some(Text::new(parts.concat())),
        status: data.is_none().then_some(404),
        ..Answer::default()
    })
}

/// Selects a version of a secret.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Wanted {
    /// Path of the secret.
    #[serde(default)]
    path: String,
    /// Version to read. 0 reads the latest version.
    #[serde(default)]
    version: i64,
}

pub(super) async fn show(cx: Cx<'_>, wanted: Wanted) -> Result<Answer, Failure> {
    let Found { info, data, .. } = Key::version(cx, &wanted.path, wanted.version).await?;
    with_metadata("data", data.as_ref(), &info)
}

/// Selects a version of a secret, and the depth of the returned keys.
#[derive(Deserialize, JsonSchema)]
pub(super) struct WantedOutline {
    /// Path of the secret.
    #[serde(default)]
    path: String,
    /// Version to read. 0 reads the latest version.
    #[serde(default)]
    version: i64,
    /// Maximum nesting depth of the returned keys. 0 means no limit.
    #[serde(default)]
    depth: u32,
}

pub(super) async fn outline(cx: Cx<'_>, wanted: WantedOutline) -> Result<Answer, Failure> {
    let Found { info, data, .. } = Key::version(cx, &wanted.path, wanted.version).await?;
    let names = match data {
        Some(data) => Some(answer::text(&names(&*parse(&data)?, wanted.depth))?),
        None => None,
    };
    with_metadata("subkeys", names.as_ref(), &info)
}

/// `depth` levels of the names in `data`.
fn names(data: &Object, depth: u32) -> Value {
    let names = data.iter().map(|(name, value)| {
        let inside = value.as_object().filter(|inside| !inside.is_empty());
        let inside = inside.filter(|_| depth != 1);
        let inside = inside.map_or(Value::Null, |inside| names(inside, depth.saturating_sub(1)));
        (name.clone(), inside)
    });
    names.collect()
}

/// A new version of a secret.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "documentation: the data are taken as they come")]
pub(super) struct Sent {
    /// Key/value pairs of the secret.
    data: Object,
    /// Write options, such as the check-and-set version `cas`.
    options: Option<Options>,
    /// Ignored with a warning. Use `options.cas` for check-and-set.
    version: Option<u64>,
}

/// Write options.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "documentation")]
struct Options {
    /// Check-and-set: the write succeeds only if this is the current version. 0 requires that the secret has no version.
    cas: Option<u64>,
}

/// What is in the body besides, for a warning.
fn unknown(cx: Cx<'_>) -> Vec<String> {
    let is_known = |name: &str, value| match name {
        "data" | "options" | "path" => true,
        "version" => integer(value) == Some(0),
        _ => false,
    };
    let fields = cx.request.fields.iter();
    let unknown = fields.filter(|(name, value)| !is_known(name, value));
    unknown.map(|(name, _)| name.clone()).collect()
}

/// A field of the body that is an object, `null`, or a list of objects: PHP and Lua encode an empty object as `[]`, and HCL 1 wraps an
/// object in a list.
fn object<'a>(cx: Cx<'a>, name: &str) -> Result<Option<&'a Value>, Failure> {
    match cx.request.fields.get(name) {
        value @ (None | Some(Value::Object(_) | Value::Null)) => Ok(value),
        Some(list @ Value::Array(items)) if items.iter().all(Value::is_object) => Ok(Some(list)),
        Some(_) => Err(Failure::BadRequest(format!(
            "error converting input for field \"{name}\": expected an object"
        ))),
    }
}

/// The fields of a list of objects; of two with the same name the last counts.
fn flattened(objects: &[Value]) -> Fields {
    let fields = objects.iter().filter_map(Value::as_object).flatten();
    let fields = fields.map(|(name, value)| (name.clone(), value.clone()));
    fields.collect::<Object>().into()
}

fn sent(cx: Cx<'_>) -> Result<&Value, Failure> {
    object(cx, "data")?.ok_or_else(|| Failure::bad("no data provided"))
}

/// Checks that the request knows which version it follows, if it says so or must.
fn check(cx: Cx<'_>, config: &Config, key: &Key) -> Result<(), Failure> {
    let cas = match object(cx, "options")? {
        Some(Value::Array(list)) => list.iter().rev().find_map(|options| options.get("cas")),
        options => options.and_then(|options| options.get("cas")),
    };
    let Some(cas) = cas else {
        if config.cas_required || key.settings.cas_required {
            return Err(Failure::bad(
                "check-and-set parameter required for this call",
            ));
        }
        return Ok(());
    };
    let cas = integer(cas).ok_or_else(|| Failure::bad("error parsing check-and-set parameter"))?;
    if u64::try_from(cas) != Ok(key.current_version) {
        return Err(Failure::bad(
            // The console and hvac's tests match this text.
            "check-and-set parameter did not match the current version",
        ));
    }
    Ok(())
}

/// As Vault reads it: `null` is 0 and not nothing.
fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Null => Some(0),
        Value::Bool(flag) => Some((*flag).into()),
        Value::Number(number) => number.as_i64(),
        Value::String(text) if text.is_empty() => Some(0),
        Value::String(text) => text.parse().ok(),
        Value::Array(_) | Value::Object(_) => None,
    }
}

pub(super) async fn put(cx: Cx<'_>, Any { path, .. }: Any<Place, Sent>) -> Result<Answer, Failure> {
    let Place { path } = path;
    if !is_secret(&path) {
        return Err(Failure::bad("missing path"));
    }
    let data = sent(cx)?;
    let data = match data.as_array() {
        Some(list) => answer::object_text(&flattened(list))?,
        None => answer::value_text(data)?,
    };
    let config = Config::of(cx).await?;
    let key = Key::find(cx, &path).await?.unwrap_or_default();
    check(cx, &config, &key)?;
    let info = key.add(cx, &config, &path, data)?;
    if config.record_attribution {
        Box::pin(attribution::record(cx, &path, Event::Created)).await?;
    }
    Ok(Answer::of(&info)?.warn_of(&unknown(cx)))
}

pub(super) async fn patch(
    cx: Cx<'_>,
    Any { path, .. }: Any<Place, Sent>,
) -> Result<Answer, Failure> {
    let Place { path } = path;
    let changes = sent(cx)?;
    let Found { key, info, data } = Key::version(cx, &path, 0).await?;
    let config = Config::of(cx).await?;
    check(cx, &config, &key)?;
    let Some(old) = data else {
        return Ok(Answer {
            status: Some(404),
            ..Answer::of(&info)?
        });
    };
    let list = changes.as_array().map(|list| flattened(list));
    let data = match list.as_deref().or(changes.as_object()) {
        Some(changes) => {
            let new = Fields::from(merged(&*parse(&old)?, changes));
            answer::object_text(&new)?
        }
        None => answer::text(changes)?,
    };
    let info = Arc::unwrap_or_clone(key).add(cx, &config, &path, data)?;
    if config.record_attribution {
        Box::pin(attribution::record(cx, &path, Event::Created)).await?;
    }
    Ok(Answer::of(&info)?.warn_of(&unknown(cx)))
}

/// `old` with `changes`, as a JSON merge patch has them (RFC 7396).
fn merged(old: &Object, changes: &Object) -> Object {
    let kept = old.iter().filter(|(name, _)| !changes.contains_key(*name));
    let kept = kept.map(|(name, value)| (name.clone(), value.clone()));
    let changed = changes.iter().filter(|(_, value)| !value.is_null());
    let changed = changed.map(|(name, value)| {
        let Some(changes) = value.as_object() else {
            return (name.clone(), value.clone());
        };
        let nothing = Object::new();
        let old = old.get(name).and_then(Value::as_object);
        let new = merged(old.unwrap_or(&nothing), changes);
        (name.clone(), Value::Object(new))
    });
    kept.chain(changed).collect()
}

pub(super) async fn delete(cx: Cx<'_>, Place { path }: Place) -> Result<(), Failure> {
    let Some(mut key) = Key::find(cx, &path).await? else {
        return Ok(());
    };
    let Some(latest) = key.get_mut(key.current_version) else {
        return Ok(());
    };
    let deleted = latest
        .delete(cx.request.now_ms)
        .then_some(key.current_version);
    key.save(cx, &path)?;
    attribute(cx, &path, deleted.as_slice(), Event::Deleted).await
}

pub(super) async fn delete_some(cx: Cx<'_>, chosen: Chosen) -> Result<(), Failure> {
    if chosen.versions.is_empty() {
        return Err(Failure::bad("No version number provided"));
    }
    let change = |_, _, version: &mut Version| version.delete(cx.request.now_ms);
    let changed = change_each(cx, &chosen, change).await?;
    attribute(cx, &chosen.path, &changed, Event::Deleted).await
}

pub(super) async fn undelete(cx: Cx<'_>, chosen: Chosen) -> Result<(), Failure> {
    if chosen.versions.is_empty() {
        return Err(Failure::bad("No version number provided"));
    }
    let config = Config::of(cx).await?;
    let change = |after, _, version: &mut Version| {
        let was_deleted = version.is_deleted(cx.request.now_ms);
        version.undelete(config.deletion(cx.request.now_ms, after));
        was_deleted
    };
    let changed = change_each(cx, &chosen, change).await?;
    attribute(cx, &chosen.path, &changed, Event::Undeleted).await
}

pub(super) async fn destroy(cx: Cx<'_>, chosen: Chosen) -> Result<(), Failure> {
    if chosen.versions.is_empty() {
        return Err(Failure::bad("no version number provided"));
    }
    let change = |_, number, version: &mut Version| {
        version.destroyed = true;
        Key::forget(cx, &chosen.path, number, version);
        true
    };
    change_each(cx, &chosen, change).await.map(drop)
}

/// Changes those of the chosen versions that are there and not destroyed. `change` gets the secret's `delete_version_after`, and a number.
/// Returns the numbers for which it has returned true.
async fn change_each(
    cx: Cx<'_>,
    chosen: &Chosen,
    change: impl Fn(Seconds, u64, &mut Version) -> bool,
) -> Result<Vec<u64>, Failure> {
    let mut changed = Vec::new();
    let Some(mut key) = Key::find(cx, &chosen.path).await? else {
        return Ok(changed);
    };
    let (numbers, after) = (chosen.versions.iter(), key.settings.delete_version_after);
    for number in numbers.filter_map(|number| u64::try_from(*number).ok()) {
        let version = key.get_mut(number);
        if version.is_some_and(|version| !version.destroyed && change(after, number, version)) {
            changed.push(number);
        }
    }
    key.save(cx, &chosen.path)?;
    Ok(changed)
}

/// Records who has `changed` these versions, if the mount records that.
async fn attribute<'a>(
    cx: Cx<'_>,
    path: &str,
    changed: &'a [u64],
    event: impl FnOnce(&'a [u64]) -> Event<'a>,
) -> Result<(), Failure> {
    if changed.is_empty() || !Config::of(cx).await?.record_attribution {
        return Ok(());
    }
    attribution::record(cx, path, event(changed)).await
}
