//! Scopes. Each has its own objects and roles.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Cx, Data, Endpoint, Failure, KeyList, Placement, StoredRecord as _, delete, list, write,
};

use super::cleanup;
use crate::{
    layout::{CHANGED_FOLDER, INDEX_FOLDER, KEY_FOLDER, OBJECT_FOLDER},
    records::{Credential, Role, Scope, new_folder},
};

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        list("scope", list_scopes, "Lists the scopes"),
        write(
            "scope/{scope}",
            write_scope,
            "Creates a scope, unless it exists",
        ),
        delete(
            "scope/{scope}",
            delete_scope,
            "Deletes a scope with its roles, certificates and objects",
        )
        .runs_on(Placement::Leader),
    ]
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ScopePath {
    /// The name of the scope.
    pub(super) scope: String,
}

#[derive(Deserialize, JsonSchema)]
struct DeleteScopeRequest {
    /// The name of the scope.
    scope: String,
    /// Deletes the scope even if it has objects. Whatever they have encrypted becomes unreadable.
    #[serde(default)]
    force: bool,
}

pub(super) async fn load(cx: Cx<'_>, name: &str) -> Result<Scope, Failure> {
    let scope = cx.store.get(name).await?;
    scope.ok_or_else(|| Failure::BadRequest(format!("the scope {name} does not exist")))
}

async fn list_scopes(cx: Cx<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(cx.store.names_page::<Scope>("", &cx.page()?).await?)
}

async fn write_scope(cx: Cx<'_>, ScopePath { scope }: ScopePath) -> Result<(), Failure> {
    if cx.store.contains::<Scope>(&scope).await? {
        return Ok(());
    }
    cx.store.put(
        &scope,
        &Scope {
            folder: new_folder(&scope)?,
        },
    )
}

async fn delete_scope(cx: Cx<'_>, request: DeleteScopeRequest) -> Result<(), Failure> {
    let Some(Scope { folder }) = cx.store.get(&request.scope).await? else {
        return Ok(());
    };
    let below = |parent: &str| format!("{parent}/{folder}");
    if !request.force {
        // A listing is no precondition of the commit, but this entry is.
        cx.store.exists(&below(CHANGED_FOLDER), false).await?;
        let count = cx.store.list(&below(KEY_FOLDER)).await?.len();
        if count > 0 {
            return Err(Failure::BadRequest(format!(
                "the scope contains managed objects ({count}), and whatever they have encrypted \
                 would become unreadable; destroy them, or set force"
            )));
        }
    }
    cx.store.remove::<Scope>(&request.scope);
    cx.store.write(below(CHANGED_FOLDER), None, false);
    let folders = [
        KEY_FOLDER,
        Credential::FOLDER,
        Role::FOLDER,
        OBJECT_FOLDER,
        INDEX_FOLDER,
    ];
    cleanup::commit_and_purge(cx, folders.map(below).to_vec()).await
}
