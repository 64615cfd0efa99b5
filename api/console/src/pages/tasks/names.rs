//! The names of things that the API refers to by ID.
//!
//! These reads are optional: an ID whose name the user may not see is shown as it is.

use std::collections::BTreeMap;

use serde_json::Value;
use strongroom_kit::case::Case as _;

use super::task::run_concurrently;
use crate::{
    client::api::{ApiResponse, json_field, json_str},
    request::user::ConsoleUser,
};

/// The maximum number of options of a picker, and of names that one request looks up. With more, or
/// without permission to list them, the user types the name.
pub(super) const MAX_OPTIONS: usize = 200;

/// What an ID refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReferenceKind {
    Entity,
    Group,
    /// Its ID is the accessor, and its name the path.
    AuthMount,
    MfaMethod,
}

impl ReferenceKind {
    fn noun(self) -> &'static str {
        match self {
            Self::Entity => "entity",
            Self::Group => "group",
            Self::AuthMount => "auth method",
            Self::MfaMethod => "MFA method",
        }
    }

    fn id_folder(self) -> &'static str {
        match self {
            Self::Entity => "identity/entity/id",
            Self::Group => "identity/group/id",
            Self::AuthMount => "sys/auth",
            Self::MfaMethod => "identity/mfa/method/totp",
        }
    }

    pub(super) fn has_id_format(self, text: &str) -> bool {
        if self == Self::AuthMount {
            return text.starts_with("auth_");
        }
        // An ID from OpenBao can end with that of its namespace.
        let uuid = text.split('.').next().unwrap_or_default();
        uuid.split('-').map(str::len).eq([8, 4, 4, 4, 12])
    }
}

/// Why a typed name has no ID.
#[derive(Debug, thiserror::Error)]
pub(super) enum NameLookupError {
    #[error("no {} is named “{name}”", .kind.noun())]
    Unknown { kind: ReferenceKind, name: String },
    #[error("your policies do not allow looking up “{0}”, so enter its ID or accessor")]
    Denied(String),
    #[error("“{name}” could not be looked up: {cause}")]
    Failed { name: String, cause: String },
}

/// Names by ID.
#[derive(Default)]
pub(super) struct NameIndex {
    names: BTreeMap<String, String>,
    /// The first alias of each listed entity. A login gives its entity a meaningless name.
    aliases: BTreeMap<String, String>,
    /// Whether it has everything of its kind.
    is_complete: bool,
}

impl NameIndex {
    /// Loads the names of the first [`MAX_OPTIONS`] of `ids`.
    pub(super) async fn load(user: &ConsoleUser, kind: ReferenceKind, ids: &[&str]) -> Self {
        let mut index = Self::list(user, kind, "", MAX_OPTIONS + 1).await;
        if index.is_complete || kind == ReferenceKind::AuthMount {
            return index;
        }
        let may_list = !index.names.is_empty();
        let mut missing = ids.to_vec();
        missing.retain(|id| kind.has_id_format(id) && !index.names.contains_key(*id));
        missing.truncate(MAX_OPTIONS);
        let reads = missing
            .iter()
            .map(|id| load_entry(user, kind, id, may_list));
        let entries = run_concurrently(reads.collect()).await;
        index.names.extend(entries.into_iter().flatten());
        index
    }

    async fn list(user: &ConsoleUser, kind: ReferenceKind, after: &str, limit: usize) -> Self {
        if kind == ReferenceKind::AuthMount {
            return Self::list_auth_mounts(user).await;
        }
        let limit_text = limit.to_string();
        let query = [
            ("list", "true"),
            ("after", after),
            ("limit", limit_text.as_str()),
        ];
        let listing = user
            .get_without_offer(&format!("{}/", kind.id_folder()), &query)
            .await;
        let details = listing.data_field("key_info");
        let entries = listing.keys().into_iter().map(|id| {
            let name = display_name(json_field(details, &id));
            (id, name)
        });
        let names: BTreeMap<_, _> = entries.collect();
        let is_complete = listing.status == 404 || (listing.is_ok() && names.len() < limit);
        let first_alias = |id: &String| {
            let alias = json_field(details, id)
                .pointer("/aliases/0/name")?
                .as_str()?;
            Some((id.clone(), alias.to_owned()))
        };
        let aliases = names.keys().filter_map(first_alias).collect();
        Self {
            names,
            aliases,
            is_complete,
        }
    }

    async fn list_auth_mounts(user: &ConsoleUser) -> Self {
        let response = user.get_without_offer("sys/auth", &[]).await;
        let mut names = BTreeMap::new();
        for mount in &user.auth_methods {
            names.insert(mount.accessor.clone(), mount.path.clone());
        }
        for (path, mount) in response.data().into_iter().flatten() {
            names.insert(json_str(mount, "accessor").to_owned(), path.clone());
        }
        names.remove("");
        Self {
            names,
            aliases: BTreeMap::new(),
            is_complete: response.is_ok(),
        }
    }

    /// The name of `id`, or else `id` itself.
    pub(super) fn name<'a>(&'a self, id: &'a str) -> &'a str {
        let name = self.names.get(id).filter(|name| !name.is_empty());
        name.map_or(id, String::as_str)
    }

    /// The name for a picker, with an entity's alias if that differs.
    pub(super) fn label(&self, id: &str) -> String {
        let name = self.name(id);
        match self.aliases.get(id) {
            Some(alias) if alias != name => format!("{name} ({alias})"),
            Some(_) | None => name.to_owned(),
        }
    }

    /// All IDs of its kind, if they are known and fit into a picker.
    pub(super) fn all_ids(&self) -> Option<Vec<&str>> {
        (self.is_complete && self.names.len() <= MAX_OPTIONS)
            .then(|| self.names.keys().map(String::as_str).collect())
    }

    fn find(&self, kind: ReferenceKind, text: &str) -> Option<String> {
        let is_named = |name: &str| match kind {
            ReferenceKind::Entity | ReferenceKind::Group => name.eq_ignore_case(text),
            ReferenceKind::AuthMount => {
                let path = text.strip_prefix("auth/").unwrap_or(text);
                name.trim_end_matches('/') == path.trim_end_matches('/')
            }
            ReferenceKind::MfaMethod => name == text,
        };
        let entry = self.names.iter().find(|(_, name)| is_named(name));
        entry.map(|(id, _)| id.clone())
    }
}

/// An MFA method need not have a name.
fn display_name(item: &Value) -> String {
    match (json_str(item, "name"), json_str(item, "issuer")) {
        ("", issuer) if !issuer.is_empty() => format!("{issuer} ({})", json_str(item, "id")),
        (name, _) => name.to_owned(),
    }
}

/// One ID with its name. A listing that starts just before it needs no `read` capability.
async fn load_entry(
    user: &ConsoleUser,
    kind: ReferenceKind,
    id: &str,
    may_list: bool,
) -> Option<(String, String)> {
    if may_list {
        let prefix = id.get(..id.len().saturating_sub(1))?;
        return NameIndex::list(user, kind, prefix, 1)
            .await
            .names
            .remove_entry(id);
    }
    let item = user
        .get_optional(&format!("{}/{id}", kind.id_folder()), &[])
        .await?;
    Some((id.to_owned(), display_name(item.raw_data())))
}

/// The ID for what a user has typed. An existing ID takes precedence over a name, so that nobody
/// can attract another's memberships by being named like their ID.
pub(super) async fn find_id(
    user: &ConsoleUser,
    kind: ReferenceKind,
    name_or_id: &str,
) -> Result<String, NameLookupError> {
    /// The most entries for which a listing has details.
    const MAX_SEARCHED: usize = 10_000;

    let name = name_or_id.to_owned();
    if kind.has_id_format(&name) && !is_unused_id(user, kind, &name).await {
        return Ok(name);
    }
    if matches!(kind, ReferenceKind::Entity | ReferenceKind::Group) {
        let path = format!("identity/{}/name/{name}", kind.noun());
        let response = user.get_without_offer(&path, &[]).await;
        if response.status != 403 {
            return id_in_response(&response, kind, name);
        }
    }
    let index = NameIndex::list(user, kind, "", MAX_SEARCHED).await;
    match index.find(kind, &name) {
        Some(id) => Ok(id),
        None if index.is_complete => Err(NameLookupError::Unknown { kind, name }),
        None => Err(NameLookupError::Denied(name)),
    }
}

async fn is_unused_id(user: &ConsoleUser, kind: ReferenceKind, id: &str) -> bool {
    if kind == ReferenceKind::AuthMount {
        let mounts = NameIndex::list_auth_mounts(user).await;
        return mounts.is_complete && !mounts.names.contains_key(id);
    }
    let path = format!("{}/{id}", kind.id_folder());
    // An MFA method can belong to a parent namespace.
    kind != ReferenceKind::MfaMethod && user.get_without_offer(&path, &[]).await.status == 404
}

fn id_in_response(
    response: &ApiResponse,
    kind: ReferenceKind,
    name: String,
) -> Result<String, NameLookupError> {
    match response.data_field("id").as_str() {
        Some(id) => Ok(id.to_owned()),
        None if response.status == 404 => Err(NameLookupError::Unknown { kind, name }),
        None => Err(NameLookupError::Failed {
            name,
            cause: response.error_message(),
        }),
    }
}
