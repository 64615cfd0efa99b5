//! Removes expired entries from the identity access list and the role tag deny list.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Change, Cx, Data, Failure, Kept, Seconds, record, store::warning};

use super::{access_list::KnownInstance, deny_list::DeniedTag, expiration::Expiring};

pub(in crate::aws) const INTERVAL: Duration = Duration::from_secs(3600);
/// Entries that one transaction removes at most.
const BATCH: usize = 256;
const MANUAL_SAFETY_BUFFER: Seconds = Seconds(72 * 3600);

/// Settings of the hourly removal of a list's expired entries.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(in crate::aws) struct TidySettings {
    /// Disables the hourly removal of expired entries.
    disable_periodic_tidy: bool,
    /// How long an entry is kept after it has expired. Defaults to 72 hours for the identity access list, and to 180 days for the role tag
    /// deny list.
    safety_buffer: Seconds,
}

/// By the folder of their list.
impl Kept for TidySettings {
    const FOLDER: &str = "tidy";
}

async fn settings<T: Expiring>(cx: Cx<'_>) -> Result<TidySettings, Failure> {
    Ok(cx.store.get(T::FOLDER).await?.unwrap_or(TidySettings {
        disable_periodic_tidy: false,
        safety_buffer: Seconds(T::SAFETY_BUFFER),
    }))
}

pub(in crate::aws) async fn exists<T: Expiring>(cx: Cx<'_>, (): ()) -> Result<bool, Failure> {
    cx.store.contains::<TidySettings>(T::FOLDER).await
}

pub(in crate::aws) async fn show<T: Expiring>(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<TidySettings>, Failure> {
    cx.store.need(T::FOLDER).await.map(Data)
}

pub(in crate::aws) async fn change<T: Expiring>(
    cx: Cx<'_>,
    change: Change<TidySettings>,
) -> Result<(), Failure> {
    let new = change.onto(Some(settings::<T>(cx).await?))?;
    cx.store.put(T::FOLDER, &new)
}

pub(in crate::aws) async fn reset<T: Expiring>(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    cx.store.remove::<TidySettings>(T::FOLDER);
    Ok(())
}

/// Which entries to remove.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(in crate::aws) struct TidyRequest {
    /// Only entries that expired at least this long ago are removed.
    #[schemars(extend("default" = 259_200))]
    safety_buffer: Option<Seconds>,
}

pub(in crate::aws) async fn run<T: Expiring>(
    cx: Cx<'_>,
    request: TidyRequest,
) -> Result<Answer, Failure> {
    let buffer = request.safety_buffer.unwrap_or(MANUAL_SAFETY_BUFFER);
    let removed = remove_expired::<T>(cx, buffer).await?;
    Ok(Answer {
        status: Some(202),
        ..warning(format!(
            "Tidy operation finished. Entries removed: {removed}."
        ))?
    })
}

pub(in crate::aws) async fn periodically(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    // A failure with one list must not hold up the other.
    let first = as_configured::<KnownInstance>(cx).await;
    first.and(as_configured::<DeniedTag>(cx).await)
}

async fn as_configured<T: Expiring>(cx: Cx<'_>) -> Result<(), Failure> {
    let settings = settings::<T>(cx).await?;
    if !settings.disable_periodic_tidy {
        remove_expired::<T>(cx, settings.safety_buffer).await?;
    }
    Ok(())
}

async fn remove_expired<T: Expiring>(cx: Cx<'_>, buffer: Seconds) -> Result<usize, Failure> {
    let cutoff_ms = cx
        .request
        .now_ms
        .saturating_sub(buffer.0.saturating_mul(1000));
    let is_expired = |entry: T| entry.expires_ms() < cutoff_ms;
    let mut removed = 0;
    for name in cx.store.names::<T>("").await? {
        // Only expired entries become conditions of the transaction, so logins of other instances do not fail it.
        let path = format!("{}/{name}", T::FOLDER);
        let stored = cx.store.glance(&path, T::WRAPPED).await?;
        let entry = stored.and_then(|stored| record::decode(&stored).ok());
        if entry.is_some_and(is_expired) && cx.store.get(&name).await?.is_some_and(is_expired) {
            cx.store.remove::<T>(&name);
            removed += 1;
            if removed % BATCH == 0 {
                cx.store.save().await?;
            }
        }
    }
    Ok(removed)
}
