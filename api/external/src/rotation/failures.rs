//! Shows failed rotations: as a warning on reads, and in the list `rotation-failures`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{
    Cx, Data, Endpoint, Failure, Feature, KeyList, Operation, Response, list, time::rfc3339,
};

use super::{
    credential::RotatedCredential,
    records::{CredentialKind, UnfinishedRotation},
};

impl RotatedCredential<'_> {
    /// Describes the failure of the credential's rotation, until one succeeds.
    pub async fn failure_warning(self, cx: Cx<'_>) -> Result<Option<String>, Failure> {
        let unfinished = self.unfinished(cx).await?.unwrap_or_default();
        if unfinished.failures == 0 {
            return Ok(None);
        }
        let since = rfc3339(unfinished.since_ms);
        let effect = if unfinished.is_uncertain {
            ", and the stored credential may be outdated"
        } else {
            ""
        };
        Ok(Some(format!(
            "Rotation has been failing since {since}{effect}: {}",
            unfinished.error
        )))
    }

    /// A response with `data` and any [failure warning](RotatedCredential::failure_warning).
    pub async fn respond(self, cx: Cx<'_>, data: impl Serialize) -> Result<Response, Failure> {
        let mut response = Response::from_data(&data)?;
        response.warnings.extend(self.failure_warning(cx).await?);
        Ok(response)
    }
}

#[derive(Serialize, JsonSchema)]
struct RotationFailuresResponse {
    /// A key for each credential whose last rotation failed.
    keys: Vec<String>,
    /// The failure of each key.
    key_info: BTreeMap<String, RotationFailureInfo>,
}

#[derive(Serialize, JsonSchema)]
struct RotationFailureInfo {
    /// `static-role`, `library` or `root`.
    kind: &'static str,
    /// Name of the role, service account or database connection.
    name: String,
    /// Number of consecutive failures.
    failures: u32,
    /// Time of the first of them, in RFC 3339 format.
    since: String,
    /// Cause of the last of them.
    error: String,
}

/// The row of `rotation-failures`, for an engine that lists its static roles at `roles_path`.
#[must_use]
pub fn failures_endpoint(roles_path: &'static str) -> Endpoint {
    list(
        "rotation-failures",
        list_failures,
        "Lists the credentials whose last rotation failed, with the cause",
    )
    .requires_feature(Feature::CredentialEngines)
    .vault_equivalents("rotat", &[(Operation::List, roles_path)])
}

async fn list_failures(cx: Cx<'_>, (): ()) -> Result<Data<RotationFailuresResponse>, Failure> {
    let mut page = cx.page()?;
    let mut key_info = BTreeMap::new();
    // Rotations in flight have a record too, so one page of records may not fill the response.
    while !page.is_full(key_info.len()) {
        let records = cx.store.records_page::<UnfinishedRotation>(&page).await?;
        let is_last_page = !page.is_full(records.len());
        for (key, unfinished) in records {
            page.after.clone_from(&key);
            if unfinished.failures > 0 && !page.is_full(key_info.len()) {
                let (kind, name) = CredentialKind::decode(&key);
                let info = RotationFailureInfo {
                    kind: kind.label(),
                    name,
                    failures: unfinished.failures,
                    since: rfc3339(unfinished.since_ms),
                    error: unfinished.error,
                };
                key_info.insert(key, info);
            }
        }
        if is_last_page {
            break;
        }
    }
    let Data(KeyList { keys }) = KeyList::or_not_found(key_info.keys().cloned().collect())?;
    Ok(Data(RotationFailuresResponse { keys, key_info }))
}
