//! The page of a secret: its keys, its versions, and its values on request.

use maud::{Html, html};
use serde_json::{Map, Value};
use strongroom_responses::engines::{KvMetadataResponse, KvReadMetadata};
use tokio::join;

use super::location::SecretLocation;
use crate::{
    client::api::{ApiResponse, MalformedResponse},
    layout::{
        page::{self, NavigationArea, Severity},
        text::{self, with_query},
    },
    pages::wrapping::render_revealed_value,
    request::{
        page_frame,
        page_result::{EarlyResponse, PageResult},
        params::FormParams,
        user::{ConsoleUser, PathCapabilities},
    },
};

/// The value of `show` that reveals all keys.
pub(super) const SHOW_ALL_KEYS: &str = "*";

/// One version in a secret's history.
pub(super) struct SecretVersionSummary {
    pub(super) number: u64,
    pub(super) created_time: String,
    /// Soft-deleted, which can be undone.
    pub(super) is_deleted: bool,
    /// Permanently destroyed.
    pub(super) is_destroyed: bool,
}

/// A secret's metadata and versions, without its values.
#[derive(Default)]
pub(super) struct SecretVersionHistory {
    pub(super) metadata: Option<KvMetadataResponse>,
    pub(super) versions: Vec<SecretVersionSummary>,
    /// The newest version; 0 if it is unknown.
    pub(super) current_version: u64,
}

impl SecretVersionHistory {
    pub(super) async fn load(
        user: &ConsoleUser,
        location: &SecretLocation<'_>,
    ) -> Result<Self, MalformedResponse> {
        if !location.mount.is_versioned {
            return Ok(Self::default());
        }
        let Some(response) = user.get_optional(&location.api_path("metadata"), &[]).await else {
            return Ok(Self::default());
        };

        let metadata: KvMetadataResponse = response.parse_data()?;
        let newest_first = metadata.versions.iter().rev();
        let versions = newest_first.map(|(number, version)| SecretVersionSummary {
            number: *number,
            created_time: version.created_time.clone(),
            is_deleted: text::parse_unix_ms(&version.deletion_time)
                .is_some_and(|time| time <= user.api.now_ms()),
            is_destroyed: version.destroyed,
        });
        Ok(Self {
            versions: versions.collect(),
            current_version: metadata.current_version,
            metadata: Some(metadata),
        })
    }

    pub(super) fn version(&self, number: u64) -> Option<&SecretVersionSummary> {
        self.versions
            .iter()
            .find(|version| version.number == number)
    }

    /// A version's `created_time`; empty if it is not known.
    pub(super) fn created_time(&self, number: u64) -> &str {
        self.version(number)
            .map_or("", |version| version.created_time.as_str())
    }
}

/// The parameter in which a form or a link has the `created_time` of its version. The number alone
/// is ambiguous: numbers start again at 1 when a secret's metadata is deleted.
pub(super) const CREATED_TIME_INPUT: &str = "created";

/// The hidden input for [`CREATED_TIME_INPUT`], if the time is known.
pub(super) fn render_created_time_input(created_time: &str) -> Html {
    html! {
        @if !created_time.is_empty() {
            input type="hidden" name=(CREATED_TIME_INPUT) value=(created_time);
        }
    }
}

/// A version's `created_time`; empty if there is no such version.
pub(super) fn created_time(metadata: &KvMetadataResponse, version: u64) -> &str {
    let version = metadata.versions.get(&version);
    version.map_or("", |version| version.created_time.as_str())
}

/// The version that a write must name for check-and-set, and its `created_time`. They come from the
/// metadata, or else from the secret itself. `None` if the user may read neither, or the mount has
/// no versions.
pub(super) async fn read_current_version(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
) -> Result<Option<(u64, String)>, ApiResponse> {
    if !location.mount.is_versioned {
        return Ok(None);
    }

    let response = user.get(&location.api_path("metadata")).await;
    match response.status {
        200 | 404 => {
            let metadata: KvMetadataResponse = response.parse_data().unwrap_or_default();
            let version = metadata.current_version;
            return Ok(Some((version, created_time(&metadata, version).to_owned())));
        }
        403 => {}
        _ => return Err(response),
    }

    let response = user.get(&location.api_path("data")).await;
    match response.status {
        200 | 404 => {
            let KvReadMetadata { metadata } = response.parse_data().unwrap_or_default();
            Ok(Some((metadata.version, metadata.created_time)))
        }
        403 => Ok(None),
        _ => Err(response),
    }
}

/// The values of a version; 0 is the newest.
pub(super) async fn read_values(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    version: u64,
) -> Result<Map<String, Value>, ApiResponse> {
    let path = location.api_path("data");
    let number = version.to_string();
    let query = [("version", number.as_str())];
    let response = user
        .get_with_query(
            &path,
            if location.mount.is_versioned {
                &query
            } else {
                &[]
            },
        )
        .await;
    if !response.is_ok() {
        return Err(response);
    }
    let data = if location.mount.is_versioned {
        response.data_field(KvReadMetadata::DATA_FIELD).as_object()
    } else {
        response.data()
    };
    Ok(data.cloned().unwrap_or_default())
}

/// The keys of a version, without reading its values; `None` if the mount has no versions, or the
/// request to `subkeys` fails.
pub(super) async fn read_key_names(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    version: u64,
) -> Option<Vec<String>> {
    if !location.mount.is_versioned {
        return None;
    }
    let number = version.to_string();
    let query = [("version", number.as_str()), ("depth", "1")];
    let response = user
        .get_optional(&location.api_path("subkeys"), &query)
        .await?;
    Some(
        response
            .data_field(KvReadMetadata::SUBKEYS_FIELD)
            .as_object()?
            .keys()
            .cloned()
            .collect(),
    )
}

/// The user's capabilities on a secret.
pub(super) struct SecretCapabilities {
    pub(super) read: bool,
    pub(super) write: bool,
    pub(super) patch: bool,
    pub(super) delete: bool,
    pub(super) undelete: bool,
    pub(super) destroy: bool,
    pub(super) edit_metadata: bool,
    pub(super) delete_all_versions: bool,
}

impl SecretCapabilities {
    pub(super) async fn load(user: &ConsoleUser, location: &SecretLocation<'_>) -> Self {
        let paths =
            ["data", "metadata", "undelete", "destroy"].map(|endpoint| location.api_path(endpoint));
        let [data, metadata, undelete, destroy] = &paths;
        let capabilities: PathCapabilities = user
            .capabilities_at(&[data, metadata, undelete, destroy])
            .await;
        let has_versions = location.mount.is_versioned;
        Self {
            read: capabilities.allows("read", data),
            write: capabilities.allows_write(data),
            patch: has_versions && capabilities.allows("patch", data),
            delete: capabilities.allows("delete", data),
            undelete: has_versions && capabilities.allows_write(undelete),
            destroy: has_versions && capabilities.allows_write(destroy),
            edit_metadata: has_versions && capabilities.allows_write(metadata),
            delete_all_versions: if has_versions {
                capabilities.allows("delete", metadata)
            } else {
                capabilities.allows("delete", data)
            },
        }
    }
}

pub(super) async fn show_secret(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    query: &FormParams,
) -> PageResult {
    let requested_version: u64 = query.get("version").parse().unwrap_or_default();
    let (history, names, capabilities) = join!(
        SecretVersionHistory::load(user, location),
        read_key_names(user, location, requested_version),
        SecretCapabilities::load(user, location)
    );
    let history = history?;

    let revealed_keys: Vec<&str> = query.get_all("show").collect();
    let values = if revealed_keys.is_empty() {
        None
    } else {
        Some(
            read_values(user, location, requested_version)
                .await
                .map_err(|response| user.error_page(&response))?,
        )
    };
    let names = match (names, &values) {
        (Some(names), _) => Some(names),
        (None, Some(values)) => Some(values.keys().cloned().collect()),
        (None, None) => None,
    };

    let number = if requested_version == 0 {
        history.current_version
    } else {
        requested_version
    };
    let version = history.version(number);
    let is_deleted = version.is_some_and(|version| version.is_deleted || version.is_destroyed);
    if names.is_none()
        && !capabilities.read
        && !capabilities.write
        && !capabilities.patch
        && history.metadata.is_none()
    {
        return Err(user.error_page(&ApiResponse {
            status: 403,
            ..ApiResponse::default()
        }));
    }

    let content = html! {
        div.page-header {
            div {
                (location.breadcrumb())
                @if let Some(version) = version {
                    p.muted {
                        "Version " (number)
                        @if number == history.current_version { " (current)" }
                        ". Created " (text::render_time(&version.created_time)) "."
                    }
                }
            }
        }
        (render_notice(query))
        div.columns {
            div {
                section {
                    h2 { "Values" }
                    @match (&names, is_deleted) {
                        (_, true) => (render_deleted_notice(location, version, &capabilities)),
                        (None, false) => {
                            (render_keys_unavailable_notice(location, &capabilities, requested_version))
                        }
                        (Some(names), false) => {
                            (render_values(
                                user,
                                location,
                                names,
                                values.as_ref(),
                                &revealed_keys,
                                requested_version,
                                capabilities.read,
                            ))
                        }
                    }
                    (render_actions(location, &capabilities, number, &history, is_deleted))
                }
            }
            div {
                @if !history.versions.is_empty() {
                    (render_versions(location, &history, number, &capabilities))
                }
                (render_metadata(user, location, &history, &capabilities))
            }
        }
    };
    user.render_page(&location.full_path(), NavigationArea::Secrets, &content)
}

/// Reports the completed action that the parameter `done` names.
fn render_notice(query: &FormParams) -> Html {
    let text = match query.get("done") {
        "saved" => "Saved.",
        "deleted" => "The version was deleted. It can be undeleted.",
        "restored" => "The version was undeleted.",
        "destroyed" => "The version was permanently destroyed.",
        "about" => "Metadata saved.",
        _ => return html! {},
    };
    page::alert(Severity::Success, &html! { (text) })
}

fn render_values(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    names: &[String],
    values: Option<&Map<String, Value>>,
    revealed_keys: &[&str],
    version: u64,
    may_read: bool,
) -> Html {
    let is_revealed =
        |name: &str| revealed_keys.contains(&SHOW_ALL_KEYS) || revealed_keys.contains(&name);
    let css_class = if user.has_hsm && location.mount.is_seal_wrapped {
        "secret-mask seal-wrapped"
    } else {
        "secret-mask"
    };
    let number = version.to_string();

    // Reveals one more value; those already shown stay.
    let reveal_url = |name: &str| {
        let mut query: Vec<(&str, &str)> =
            revealed_keys.iter().map(|name| ("show", *name)).collect();
        query.push(("show", name));
        if version > 0 {
            query.push(("version", &number));
        }
        with_query(&location.url(), &query)
    };

    html! {
        @if names.is_empty() {
            p { "This version has no keys." }
        } @else {
            p.muted {
                "Showing or copying a masked value reads the secret. If an audit device is \
                 enabled, it records the read."
            }
        }
        dl.values {
            @for (index, name) in names.iter().enumerate() {
                dt.mono id={ "f" (index) } { (name) }
                dd data-name=(name) {
                    @match values.and_then(|values| values.get(name)) {
                        Some(value) if is_revealed(name) => (render_revealed_value(name, value)),
                        _ => {
                            div class=(css_class) {
                                @if may_read {
                                    a.reveal href={ (reveal_url(name)) "#f" (index) } {
                                        "Show" span.sr-only { " " (name) }
                                    }
                                } @else {
                                    span.reveal { "Masked" }
                                }
                            }
                        }
                    }
                }
            }
        }
        @if may_read && names.len() > 1 && !names.iter().all(|name| is_revealed(name)) {
            p.gap-above { a href=(reveal_url(SHOW_ALL_KEYS)) { "Show all" } }
        }
    }
}

/// Shown if the secret's keys cannot be listed without reading its values.
fn render_keys_unavailable_notice(
    location: &SecretLocation<'_>,
    capabilities: &SecretCapabilities,
    version: u64,
) -> Html {
    html! {
        @if capabilities.read {
            p {
                "Listing this secret’s keys requires reading it. If an audit device is enabled, it \
                 records the read."
            }
            p.gap-above {
                a.button href=(with_query(
                    &location.url(),
                    &[("show", ""), ("version", &version.to_string())],
                )) {
                    "Read secret"
                }
            }
        } @else {
            p { "Your policies do not allow reading this secret’s values." }
        }
    }
}

fn render_deleted_notice(
    location: &SecretLocation<'_>,
    version: Option<&SecretVersionSummary>,
    capabilities: &SecretCapabilities,
) -> Html {
    let Some(version) = version else {
        return html! {};
    };
    html! {
        @if version.is_destroyed {
            p { "This version was permanently destroyed." }
        } @else {
            p { "This version is deleted. Its data is still stored and can be undeleted." }
            @if capabilities.undelete {
                div.gap-above {
                    (render_version_button(
                        location,
                        "undelete",
                        version.number,
                        &version.created_time,
                        "Undelete",
                        "button primary",
                    ))
                }
            }
        }
    }
}

/// A button that applies `action` to one version.
fn render_version_button(
    location: &SecretLocation<'_>,
    action: &str,
    version: u64,
    created_time: &str,
    label: &str,
    class: &str,
) -> Html {
    html! {
        form method="post" action=(location.url()) {
            input type="hidden" name="version" value=(version);
            (render_created_time_input(created_time))
            button class=(class) name="do" value=(action) {
                (label)
                span.sr-only { " version " (version) }
            }
        }
    }
}

fn render_actions(
    location: &SecretLocation<'_>,
    capabilities: &SecretCapabilities,
    number: u64,
    history: &SecretVersionHistory,
    is_deleted: bool,
) -> Html {
    let created_time = history.created_time(number);
    let confirmation_url = |action: &str| {
        with_query(
            &location.url(),
            &[
                ("ask", action),
                ("version", &number.to_string()),
                (CREATED_TIME_INPUT, created_time),
            ],
        )
    };
    let editor = if capabilities.read || capabilities.patch {
        "fields"
    } else {
        "json"
    };
    let is_newest = number == history.current_version;

    html! {
        div.actions {
            @if (capabilities.write || capabilities.patch) && is_newest {
                a.button.primary href=(with_query(&location.url(), &[("edit", editor)])) { "Edit" }
            }
            @if capabilities.write && capabilities.read && !is_newest && !is_deleted {
                a.button href=(with_query(
                    &location.url(),
                    &[("edit", "json"), ("version", &number.to_string())],
                )) {
                    "Roll back to this version"
                }
            }
            @if capabilities.read && !is_deleted {
                a.button href=(confirmation_url("share")) { "Share with one-time link" }
            }
            @if capabilities.delete && location.mount.is_versioned && is_newest && !is_deleted {
                (render_version_button(
                    location,
                    "delete",
                    number,
                    created_time,
                    "Delete",
                    "button",
                ))
            }
            @if capabilities.delete_all_versions {
                a.button.danger href=(confirmation_url("remove")) {
                    @if location.mount.is_versioned { "Destroy all versions" } @else { "Delete" }
                }
            }
        }
    }
}

fn render_versions(
    location: &SecretLocation<'_>,
    history: &SecretVersionHistory,
    shown_version: u64,
    capabilities: &SecretCapabilities,
) -> Html {
    let link = |query: &[(&str, &str)]| with_query(&location.url(), query);
    let is_shown_readable = history
        .version(shown_version)
        .is_some_and(|version| !version.is_deleted && !version.is_destroyed);

    html! {
        section {
            h2 { "Versions" }
            table {
                caption.sr-only { "Versions of this secret" }
                thead {
                    tr {
                        th scope="col" { "No." }
                        th scope="col" { "Created" }
                        th scope="col" { span.sr-only { "Action" } }
                    }
                }
                tbody {
                    @for version in &history.versions {
                        @let number = version.number.to_string();
                        tr {
                            td {
                                @if version.number == shown_version {
                                    b { (number) }
                                } @else {
                                    a href=(link(&[("version", &number)])) { (number) }
                                }
                            }
                            td {
                                (text::render_time(&version.created_time))
                                @if version.is_destroyed {
                                    " " span.muted { "destroyed" }
                                } @else if version.is_deleted {
                                    " " span.muted { "deleted" }
                                }
                            }
                            td.numeric {
                                @if version.is_destroyed {
                                    // A destroyed version has no actions.
                                } @else if version.number == shown_version {
                                    "shown"
                                } @else if version.is_deleted {
                                    @if capabilities.undelete {
                                        (render_version_button(
                                            location,
                                            "undelete",
                                            version.number,
                                            &version.created_time,
                                            "Undelete",
                                            "button compact",
                                        ))
                                    }
                                } @else if capabilities.read && is_shown_readable {
                                    a href=(link(
                                        &[
                                            ("compare", &number),
                                            ("version", &shown_version.to_string()),
                                        ],
                                    )) {
                                        "Compare" span.sr-only { " version " (number) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            @if capabilities.destroy {
                p.gap-above {
                    a href=(link(
                        &[
                            ("ask", "destroy"),
                            ("version", &shown_version.to_string()),
                            (CREATED_TIME_INPUT, history.created_time(shown_version)),
                        ],
                    )) {
                        "Destroy version " (shown_version)
                    }
                }
            }
        }
    }
}

fn render_metadata(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    history: &SecretVersionHistory,
    capabilities: &SecretCapabilities,
) -> Html {
    let custom_metadata = history
        .metadata
        .as_ref()
        .and_then(|metadata| metadata.custom_metadata.as_ref());
    html! {
        section {
            h2 { "Metadata" }
            @if location.mount.is_versioned && history.metadata.is_none() {
                p.muted { "The versions and the custom metadata could not be read." }
            }
            dl.properties {
                dt { "Protection" } dd { (page_frame::render_protection_badge(user, location.mount)) }
                @for (name, value) in custom_metadata.into_iter().flatten() {
                    dt { (name) } dd { (value) }
                }
            }
            @if capabilities.edit_metadata {
                p.gap-above {
                    a href=(with_query(&location.url(), &[("edit", "about")])) { "Edit metadata" }
                }
            }
        }
    }
}

/// Like [`read_values`], but fails with an error page.
pub(super) async fn read_values_or_error_page(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    version: u64,
) -> Result<Map<String, Value>, EarlyResponse> {
    read_values(user, location, version)
        .await
        .map_err(|response| user.error_page(&response))
}
