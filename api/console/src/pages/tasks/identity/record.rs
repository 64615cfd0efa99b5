//! Reads an entity or a group through the API path that the user's policies allow.

use serde::Deserialize;
use serde_json::Value;
use strongroom_responses::access::AliasSummary;

use crate::{
    client::api::{json_field, json_strings},
    pages::tasks::{
        names::{self, NameIndex, ReferenceKind},
        task::TaskRequest,
    },
    request::page_result::EarlyResponse,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IdentityKind {
    Entity,
    Group,
}

impl IdentityKind {
    /// Also the first segment of its API paths.
    pub(super) fn noun(self) -> &'static str {
        match self {
            Self::Entity => "entity",
            Self::Group => "group",
        }
    }

    fn reference(self) -> ReferenceKind {
        match self {
            Self::Entity => ReferenceKind::Entity,
            Self::Group => ReferenceKind::Group,
        }
    }
}

/// What reads and listings of both kinds have in common.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct IdentitySummary {
    pub(super) id: String,
    pub(super) name: String,
    /// Only in a listing of groups.
    pub(super) num_member_entities: Option<usize>,
    pub(super) aliases: Vec<AliasSummary>,
    /// A group's, which is empty if it has none.
    pub(super) alias: AliasSummary,
}

impl IdentitySummary {
    pub(super) fn all_aliases(&self) -> impl Iterator<Item = &AliasSummary> {
        self.aliases
            .iter()
            .chain([&self.alias])
            .filter(|alias| !alias.id.is_empty())
    }

    /// Such as `ada (auth/ldap/)`. It identifies an entity whose name was generated at a login.
    pub(super) fn describe_aliases(&self) -> String {
        let aliases = self
            .all_aliases()
            .map(|alias| format!("{} ({})", alias.name, mount_of(alias)));
        aliases.collect::<Vec<_>>().join(", ")
    }
}

/// The path of the alias's auth method, or its accessor if it has been disabled.
pub(super) fn mount_of(alias: &AliasSummary) -> &str {
    alias
        .mount
        .mount_path
        .as_deref()
        .unwrap_or(&alias.mount.mount_accessor)
}

/// An entity or a group, as it is stored now.
pub(super) struct StoredIdentity {
    pub(super) kind: IdentityKind,
    pub(super) summary: IdentitySummary,
    pub(super) data: Value,
}

impl StoredIdentity {
    pub(super) async fn load(
        task: &TaskRequest,
        kind: IdentityKind,
        id_or_name: &str,
    ) -> Result<Self, EarlyResponse> {
        let noun = kind.noun();
        let id_path = |id: &str| format!("{noun}/id/{id}");
        let name_path = |name: &str| format!("{noun}/name/{name}");
        let mut response;
        if kind.reference().has_id_format(id_or_name) {
            response = task.get(&id_path(id_or_name)).await;
            if matches!(response.status, 403 | 404) {
                let names = NameIndex::load(&task.user, kind.reference(), &[id_or_name]).await;
                let by_name = task.get(&name_path(names.name(id_or_name))).await;
                response = by_name.ok().unwrap_or(response);
            }
        } else {
            response = task.get(&name_path(id_or_name)).await;
            if response.status == 403
                && let Ok(id) = names::find_id(&task.user, kind.reference(), id_or_name).await
            {
                response = task.get(&id_path(&id)).await;
            }
        }
        let response = task.user.require_success(response)?;
        Ok(Self {
            kind,
            summary: response.parse_data()?,
            data: response.raw_data().clone(),
        })
    }

    pub(super) fn strings(&self, field: &str) -> Vec<&str> {
        json_strings(json_field(&self.data, field))
    }

    pub(super) fn id_path(&self) -> String {
        format!("{}/id/{}", self.kind.noun(), self.summary.id)
    }

    /// The path by ID if the user has `capability` there, else the path by name.
    pub(super) async fn path_for(&self, task: &TaskRequest, capability: &str) -> String {
        let path = task.api_path(&self.id_path());
        if task
            .user
            .capabilities_at(&[&path])
            .await
            .allows(capability, &path)
        {
            return self.id_path();
        }
        format!("{}/name/{}", self.kind.noun(), self.summary.name)
    }
}
