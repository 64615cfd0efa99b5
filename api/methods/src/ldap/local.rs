//! Local settings for the directory's groups and users.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Change, Cx, Data, Failure, Kept, Keys, Name, case::Case as _, settings::normalize_policies,
};

use super::config::Settings;
use crate::check::require;

/// Longest name, bytes.
const MAX_NAME: usize = 256;

/// The policy mapping of an LDAP group.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Group {
    /// Policies assigned to members of the group.
    pub(super) policies: Vec<String>,
}

impl Kept for Group {
    const FOLDER: &str = "group";
}

/// The policies and additional groups of an LDAP user.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct User {
    /// Comma-separated groups that the user belongs to in addition to those in the directory.
    pub(super) groups: String,
    /// Policies assigned to the user.
    pub(super) policies: Vec<String>,
}

impl Kept for User {
    const FOLDER: &str = "user";
}

/// Whether something can be stored under it.
pub(super) fn is_storable(name: &str) -> bool {
    name.len() <= MAX_NAME
        && !name.contains(char::is_control)
        && name.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

pub(super) async fn find<T: Kept>(
    cx: Cx<'_>,
    settings: &Settings,
    name: &str,
) -> Result<Option<T>, Failure> {
    for form in settings.forms(name) {
        if is_storable(&form)
            && let Some(found) = cx.store.get(&form).await?
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Where the mapping for `name` is stored, or would be.
async fn place<T: Kept>(cx: Cx<'_>, name: &str) -> Result<String, Failure> {
    let settings = Settings::of(cx).await?;
    for form in settings.forms(name) {
        if is_storable(&form) && cx.store.contains::<T>(&form).await? {
            return Ok(form);
        }
    }
    let name = if settings.case_sensitive_names {
        name.to_owned()
    } else {
        name.fold_at(cx.store.feature_level())
    };
    require(is_storable(&name), "invalid name")?;
    Ok(name)
}

/// Whole names, those with slashes too.
pub(super) async fn names<T: Kept>(cx: Cx<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    Keys::of(cx.store.tree_page::<T>("", &cx.page()?).await?)
}

pub(super) async fn show<T: Kept + JsonSchema>(
    cx: Cx<'_>,
    Name { name }: Name,
) -> Result<Data<T>, Failure> {
    cx.store.need(&place::<T>(cx, &name).await?).await.map(Data)
}

pub(super) async fn set_group(cx: Cx<'_>, change: Change<Group>) -> Result<(), Failure> {
    let mut group = change.onto(None)?;
    normalize_policies(&mut group.policies);
    cx.store
        .put(&place::<Group>(cx, &change.name).await?, &group)
}

/// The policies and additional groups of an LDAP user.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct UserRequest {
    /// The LDAP username.
    name: String,
    /// Groups that the user belongs to in addition to those in the directory.
    groups: Vec<String>,
    /// Policies assigned to the user.
    policies: Vec<String>,
}

pub(super) async fn set_user(
    cx: Cx<'_>,
    UserRequest {
        name,
        groups,
        mut policies,
    }: UserRequest,
) -> Result<(), Failure> {
    let settings = Settings::of(cx).await?;
    let groups = groups.iter().filter(|group| !group.is_empty());
    let groups: BTreeSet<_> = groups.map(|group| settings.normalized(group)).collect();
    normalize_policies(&mut policies);
    let user = User {
        groups: Vec::from_iter(groups).join(","),
        policies,
    };
    cx.store.put(&place::<User>(cx, &name).await?, &user)
}

pub(super) async fn remove<T: Kept>(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    cx.store.remove::<T>(&place::<T>(cx, &name).await?);
    Ok(())
}

/// Stores a group's mapping under exactly this name: one that `case_sensitive_names` hides stays hidden.
pub fn import_group(cx: Cx<'_>, name: &str, mut policies: Vec<String>) -> Result<(), Failure> {
    require(is_storable(name), "its name is not valid in Strongroom")?;
    normalize_policies(&mut policies);
    cx.store.put(name, &Group { policies })
}

/// Stores a user's mapping under exactly this name.
pub fn import_user(
    cx: Cx<'_>,
    name: &str,
    mut groups: Vec<String>,
    mut policies: Vec<String>,
) -> Result<(), Failure> {
    require(is_storable(name), "its name is not valid in Strongroom")?;
    normalize_policies(&mut policies);
    groups.retain(|group| !group.is_empty());
    let groups = groups.join(",");
    cx.store.put(name, &User { groups, policies })
}
