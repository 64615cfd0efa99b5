//! Endpoints that read, update, delete and list the metadata of secrets.

use std::{collections::BTreeMap, fmt::Write as _, mem, time::Duration};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};
use strongroom_kit::{
    Cx, Data, Failure, KeyList, Operation, Page, Response, Seconds, duration, fields::StringMap,
    time::rfc3339,
};
use strongroom_responses::engines::{
    KvDetailedListEntry, KvDetailedListResponse, KvMetadataResponse, KvVersionMetadata,
};

use super::{
    KvConfig, KvKeyMetadata, KvSecretPath, attribution::KvAttributions, is_secret_path,
    key::KvSecretSettings,
};

/// Maximum number of secrets in one detailed listing, because each costs a storage read.
const MAX_DETAILED_KEYS: usize = 10_000;

async fn load_metadata_response(
    cx: Cx<'_>,
    config: &KvConfig,
    path: &str,
) -> Result<Option<KvMetadataResponse>, Failure> {
    let Some(metadata) = KvKeyMetadata::find(cx, path).await? else {
        return Ok(None);
    };
    let attributions = KvAttributions::load(cx, config, path).await?;
    Ok(Some(describe_metadata(&metadata, attributions.as_ref())))
}

pub(super) fn describe_metadata(
    metadata: &KvKeyMetadata,
    attributions: Option<&KvAttributions>,
) -> KvMetadataResponse {
    let versions = metadata.versions().map(|(number, version)| {
        let version_metadata = KvVersionMetadata {
            created_by: attributions
                .map(|recorded| recorded.created_by.get(&number).map(Into::into)),
            created_time: rfc3339(version.created),
            deleted_by: attributions
                .map(|recorded| recorded.deleted_by.get(&number).map(Into::into)),
            deletion_time: version.deletion.map(rfc3339).unwrap_or_default(),
            destroyed: version.destroyed,
        };
        (number, version_metadata)
    });

    let settings = &metadata.settings;
    let delete_after = Duration::from_secs(settings.delete_version_after.0);
    KvMetadataResponse {
        cas_required: settings.cas_required,
        created_time: rfc3339(metadata.created),
        current_metadata_version: metadata.settings_version,
        current_version: metadata.current_version,
        custom_metadata: settings.custom_metadata(),
        delete_version_after: duration::format_go(delete_after),
        last_updated_by: attributions
            .map(|recorded| recorded.last_updated_by.as_ref().map(Into::into)),
        max_versions: settings.max_versions,
        metadata_cas_required: settings.metadata_cas_required,
        oldest_version: metadata.oldest_version,
        updated_time: rfc3339(metadata.updated),
        versions: versions.collect(),
    }
}

pub(super) async fn read_metadata(
    cx: Cx<'_>,
    KvSecretPath { path }: KvSecretPath,
) -> Result<Data<KvMetadataResponse>, Failure> {
    let config = KvConfig::load(cx).await?;
    let metadata = load_metadata_response(cx, &config, &path).await?;
    metadata.map(Data).ok_or(Failure::NotFound)
}

pub(super) async fn delete_metadata(
    cx: Cx<'_>,
    KvSecretPath { path }: KvSecretPath,
) -> Result<(), Failure> {
    if let Some(metadata) = KvKeyMetadata::find(cx, &path).await? {
        metadata.remove(cx, &path);
        if KvConfig::load(cx).await?.record_attribution {
            cx.store.remove::<KvAttributions>(&path);
        }
    }
    Ok(())
}

/// Minimum number of names that a listing with `exclude_deleted` reads from storage at a time.
const MIN_SCAN_PAGE_SIZE: usize = 100;

/// Selects the keys to list.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ListKvMetadataRequest {
    /// Path of the folder to list.
    #[serde(default)]
    path: String,
    /// Omits secrets whose current version is deleted.
    #[serde(default)]
    exclude_deleted: bool,
}

impl ListKvMetadataRequest {
    async fn list_names(&self, cx: Cx<'_>) -> Result<Vec<String>, Failure> {
        let page = cx.page()?;
        if !self.exclude_deleted {
            return self.list_stored_names(cx, &page).await;
        }

        // Scan until the requested page is full of secrets that are not deleted.
        let mut scan_page = Page {
            after: page.after.clone(),
            limit: page.limit.map(|limit| limit.max(MIN_SCAN_PAGE_SIZE)),
        };
        let mut live_names = Vec::new();
        loop {
            let mut names = self.list_stored_names(cx, &scan_page).await?;
            for name in &names {
                let metadata = KvKeyMetadata::find(cx, &self.child_path(name)).await?;
                let current = metadata
                    .as_ref()
                    .and_then(|metadata| metadata.find_version(metadata.current_version));
                if !current.is_some_and(|version| version.is_deleted(cx.request.now_ms)) {
                    live_names.push(name.clone());
                }
                if page.is_full(live_names.len()) {
                    return Ok(live_names);
                }
            }

            if !scan_page.is_full(names.len()) {
                return Ok(live_names);
            }
            scan_page.after = names.pop().unwrap_or_default();
        }
    }

    /// Returns a page of names, including those of deleted secrets.
    async fn list_stored_names(&self, cx: Cx<'_>, page: &Page) -> Result<Vec<String>, Failure> {
        let mut names = cx
            .store
            .names_page::<KvKeyMetadata>(&self.path, page)
            .await?;
        // Add the secrets that KV version 1 stored. At the mount's root, that listing also contains
        // the internal folder `./`, so request one more name.
        let page_with_internal_folder = Page {
            after: page.after.clone(),
            limit: page.limit.map(|limit| limit.saturating_add(1)),
        };
        let v1_names = cx
            .store
            .list_page(&self.path, &page_with_internal_folder)
            .await?;
        names.extend(v1_names.into_iter().filter(|name| name != "./"));
        Ok(page.select_unsorted(names))
    }

    fn child_path(&self, name: &str) -> String {
        match self.path.as_str() {
            "" => name.to_owned(),
            folder => [folder, "/", name].concat(),
        }
    }
}

pub(super) async fn list_secrets(
    cx: Cx<'_>,
    params: ListKvMetadataRequest,
) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(params.list_names(cx).await?)
}

pub(super) async fn list_detailed_metadata(
    cx: Cx<'_>,
    params: ListKvMetadataRequest,
) -> Result<Data<KvDetailedListResponse>, Failure> {
    let Data(KeyList { keys }) = KeyList::or_not_found(params.list_names(cx).await?)?;
    if keys.len() > MAX_DETAILED_KEYS {
        return Err(Failure::BadRequest(format!(
            "there are more than {MAX_DETAILED_KEYS} keys: page through them with `limit` and \
             `after`"
        )));
    }
    let mut key_info = BTreeMap::new();
    let config = KvConfig::load(cx).await?;
    for name in &keys {
        let metadata = load_metadata_response(cx, &config, &params.child_path(name)).await?;
        let entry = metadata.map_or(KvDetailedListEntry::Folder {}, |metadata| {
            KvDetailedListEntry::Secret(Box::new(metadata))
        });
        key_info.insert(name.clone(), entry);
    }
    Ok(Data(KvDetailedListResponse { key_info, keys }))
}

/// Metadata of a secret. Omitted fields keep their values.
#[derive(Deserialize, JsonSchema)]
pub(super) struct UpdateKvMetadataRequest {
    /// Path of the secret.
    #[serde(default)]
    path: String,
    /// Requires the check-and-set parameter `options.cas` on every write to this secret. If false,
    /// the mount's setting applies.
    cas_required: Option<bool>,
    /// User-defined string pairs that describe the secret: at most 64, with keys of up to 128 bytes
    /// and values of up to 512. They are visible to callers that can read or list metadata, so do
    /// not store secrets in them.
    custom_metadata: Option<Map<String, Value>>,
    /// How long after its creation a version is soft-deleted. The shorter of this and the mount's
    /// setting applies. 0 uses the mount's setting.
    delete_version_after: Option<Seconds>,
    /// Number of versions to keep. The larger of this and the mount's `max_versions` applies. If
    /// both are 0, 10 versions are kept.
    max_versions: Option<u32>,
    /// Check-and-set: the update succeeds only if this is the `current_metadata_version`. 0
    /// requires that the metadata was never updated.
    metadata_cas: Option<i64>,
    /// Requires the check-and-set parameter `metadata_cas` on every metadata update of this secret.
    /// If false, the mount's setting applies.
    metadata_cas_required: Option<bool>,
}

/// Handles both writes and patches. A patch requires an existing secret, and keeps the custom
/// metadata that it does not mention.
pub(super) async fn update_metadata(
    cx: Cx<'_>,
    mut params: UpdateKvMetadataRequest,
) -> Result<Response, Failure> {
    if !is_secret_path(&params.path) {
        return Err(Failure::bad_request("missing path"));
    }

    // In a patch, `null` clears the custom metadata and an empty map does not.
    let custom_metadata = cx.request.fields.get("custom_metadata");
    let clears_custom_metadata = custom_metadata.is_some_and(Value::is_null);
    let sets_no_field = params.cas_required.is_none()
        && params.custom_metadata.is_none()
        && params.delete_version_after.is_none()
        && params.max_versions.is_none()
        && params.metadata_cas_required.is_none();
    if sets_no_field && !clears_custom_metadata {
        return Ok(Response::default());
    }

    let is_patch = cx.request.operation == Operation::Patch;
    let config = KvConfig::load(cx).await?;
    let mut metadata = match KvKeyMetadata::find(cx, &params.path).await? {
        None if is_patch => return Err(Failure::NotFound),
        metadata => metadata.unwrap_or_default(),
    };
    check_metadata_cas(&config, &metadata, params.metadata_cas)?;

    let KvSecretSettings {
        max_versions,
        cas_required,
        metadata_cas_required,
        delete_version_after,
        custom_metadata,
    } = &mut metadata.settings;
    if clears_custom_metadata || (!is_patch && params.custom_metadata.is_some()) {
        custom_metadata.clear();
    }
    if let Some(updates) = params.custom_metadata.take() {
        *custom_metadata = merge_custom_metadata(mem::take(custom_metadata), updates, is_patch)?;
    }

    *max_versions = params.max_versions.unwrap_or(*max_versions);
    *cas_required = params.cas_required.unwrap_or(*cas_required);
    *delete_version_after = params.delete_version_after.unwrap_or(*delete_version_after);
    let required = params.metadata_cas_required;
    *metadata_cas_required = required.unwrap_or(*metadata_cas_required);

    metadata.settings_version += 1;
    metadata.updated = cx.request.now_ms;
    if metadata.created == 0 {
        metadata.created = metadata.updated;
    }
    metadata.save(cx, &params.path)?;

    if config.cas_required && params.cas_required == Some(false) {
        return Ok(Response::default().with_warning(
            "cas_required=false has no effect, because the mount's configuration requires \
             check-and-set.",
        ));
    }
    Ok(Response::default())
}

/// Checks `metadata_cas` against the current metadata version. It may be omitted unless the mount
/// or the secret has `metadata_cas_required`.
fn check_metadata_cas(
    config: &KvConfig,
    metadata: &KvKeyMetadata,
    cas: Option<i64>,
) -> Result<(), Failure> {
    match cas {
        Some(cas) if u64::try_from(cas) != Ok(metadata.settings_version) => {
            Err(Failure::bad_request(
                "metadata check-and-set failed: metadata_cas is not the current metadata version",
            ))
        }
        None if config.metadata_cas_required || metadata.settings.metadata_cas_required => Err(
            Failure::bad_request("metadata check-and-set parameter required for this call"),
        ),
        Some(_) | None => Ok(()),
    }
}

/// Merges `updates` into `metadata` and validates the result. In a patch, `null` removes a key.
fn merge_custom_metadata(
    mut metadata: StringMap,
    updates: Map<String, Value>,
    is_patch: bool,
) -> Result<StringMap, Failure> {
    for (name, value) in updates {
        let text = match value {
            Value::Null if is_patch => {
                metadata.remove(&name);
                continue;
            }
            Value::Null => String::new(),
            Value::Bool(flag) => u8::from(flag).to_string(),
            Value::Number(number) => number.to_string(),
            Value::String(text) => text,
            Value::Array(_) | Value::Object(_) => {
                return Err(Failure::bad_request(
                    "custom_metadata validation failed: values must be strings",
                ));
            }
        };
        metadata.insert(name, text);
    }
    validate_custom_metadata(&metadata)?;
    Ok(metadata)
}

/// Enforces Vault's limits, with Vault's error messages. The messages may quote keys because custom
/// metadata is not secret.
fn validate_custom_metadata(metadata: &StringMap) -> Result<(), Failure> {
    let mut violations = Vec::new();
    let count = metadata.len();
    if count > 64 {
        violations.push(format!(
            "payload must contain at most 64 keys, provided {count}"
        ));
    } else {
        for (key, value) in metadata {
            let key_len = key.len();
            let value_len = value.len();
            if !(1..=128).contains(&key_len) {
                violations.push(format!(
                    "key {key:?} has {key_len} bytes; 1 to 128 are allowed"
                ));
            }
            if !(1..=512).contains(&value_len) {
                violations.push(format!(
                    "the value of key {key:?} has {value_len} bytes; 1 to 512 are allowed"
                ));
            }
            if !is_printable(key) {
                violations.push(format!(
                    "key {key:?} ({key}) contains unprintable characters"
                ));
            }
            if !is_printable(value) {
                violations.push(format!(
                    "value for key {key:?} contains unprintable characters"
                ));
            }
        }
    }

    let errors = match violations.len() {
        0 => return Ok(()),
        1 => "1 error".to_owned(),
        count => format!("{count} errors"),
    };
    let mut message = format!("{errors} occurred:\n");
    for violation in violations {
        // Writing to a String cannot fail.
        let _ = writeln!(
            message,
            "\t* custom_metadata validation failed: {violation}"
        );
    }
    Err(Failure::BadRequest(message + "\n"))
}

/// Whether `text` is free of control characters, invisible characters, and whitespace other than
/// the space.
fn is_printable(text: &str) -> bool {
    text.chars().all(|character| {
        let is_blank = character.is_whitespace() && character != ' ';
        let is_invisible = matches!(character,
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
            | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}');
        !character.is_control() && !is_blank && !is_invisible
    })
}
