//! The page of a primary, or of a cluster without replication, for users who are logged in.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use tokio::join;

use super::{
    ADDRESS, SECONDARY_ADDRESS, TITLE, WITHHELD,
    action::{Action, CLUSTER_ADDRESS, Field, Kind},
    status,
};
use crate::{
    client::{
        api::{ApiResponse, json_field, json_str},
        replication,
    },
    layout::page::{self, NavigationArea},
    pages::cluster::{backup, render_cluster_tabs},
    request::{
        form::FormBody,
        page_result::{EarlyResponse, PageResult},
        params::{FormParams, QueryParams},
        user::ConsoleUser,
    },
};

const SECONDARY_ID: Field = Field {
    name: "id",
    label: "Secondary ID",
    hint: "The name by which the secondary is shown and revoked.",
    kind: Kind::Text,
    is_required: true,
};

const ENABLE_PRIMARY: Action = Action {
    name: "enable-primary",
    path: "sys/replication/dr/primary/enable",
    label: "Enable as primary",
    effect: "The cluster keeps serving clients, and can issue activation tokens for secondaries. \
             Writes that are in progress fail and must be retried.",
    fields: &[CLUSTER_ADDRESS],
    confirmation: None,
};
const PUBLIC_KEY: Action = Action {
    name: "public-key",
    path: "sys/replication/dr/secondary/generate-public-key",
    label: "Generate public key",
    effect: "Optional, before you enable this cluster as a secondary: only this cluster can use an \
             activation token that is issued for its key. A new key replaces the previous one.",
    fields: &[],
    confirmation: None,
};
const ENABLE_SECONDARY: Action = Action {
    name: "enable-secondary",
    path: "sys/replication/dr/secondary/enable",
    label: "Enable as secondary",
    effect: "The primary’s data replaces all data of this cluster, including its secrets, policies \
             and tokens. The cluster stops serving clients, and nobody can log in until it is \
             promoted.",
    fields: &[Field {
        name: "token",
        label: "Activation token",
        hint: "Issue it on the primary.",
        kind: Kind::Token,
        is_required: true,
    }],
    confirmation: Some("Yes, replace all data of this cluster."),
};
const ISSUE_TOKEN: Action = Action {
    name: "issue-token",
    path: "sys/replication/dr/primary/secondary-token",
    label: "Issue activation token",
    effect: "The token activates one secondary, which then receives a copy of all data. It is \
             shown only once.",
    fields: &[
        SECONDARY_ID,
        Field {
            name: "ttl",
            label: "TTL (optional)",
            hint: "The time within which the token must be used. Defaults to `30m`.",
            kind: Kind::Text,
            is_required: false,
        },
        Field {
            name: "secondary_public_key",
            label: "Public key of the secondary (optional)",
            hint: "With a key, only the cluster that generated it can use the token.",
            kind: Kind::Text,
            is_required: false,
        },
        Field {
            name: "allow_without_hsm",
            label: "Allow a secondary without an HSM",
            hint: "No HSM would protect the copy of seal-wrapped values there.",
            kind: Kind::Checkbox,
            is_required: false,
        },
    ],
    confirmation: None,
};
const REVOKE: Action = Action {
    name: "revoke",
    path: "sys/replication/dr/primary/revoke-secondary",
    label: "Revoke secondary",
    effect: "The secondary receives no more changes, and needs a new activation token to \
             reconnect. It keeps the data that it has.",
    fields: &[SECONDARY_ID],
    confirmation: Some("Yes, stop replicating to this secondary."),
};
const DEMOTE: Action = Action {
    name: "demote",
    path: "sys/replication/dr/primary/demote",
    label: "Demote to secondary",
    effect: "The cluster keeps its data, but stops serving clients at once, and nobody can log in. \
             There is no service until a cluster is promoted, which needs a DR operation token, or \
             a batch token that was created beforehand.",
    fields: &[],
    confirmation: Some("Yes, stop serving clients."),
};
const DISABLE: Action = Action {
    name: "disable",
    path: "sys/replication/dr/primary/disable",
    label: "Disable replication",
    effect: "The cluster keeps serving clients, but forgets its secondaries. They keep the data \
             that they have and receive no more, so later changes would be lost with this cluster.",
    fields: &[],
    confirmation: Some("Yes, stop replicating to all secondaries."),
};

/// The operations offered while replication is disabled.
const WHILE_DISABLED: &[&Action] = &[&ENABLE_PRIMARY, &PUBLIC_KEY, &ENABLE_SECONDARY];
const ON_PRIMARY: &[&Action] = &[&ISSUE_TOKEN, &DEMOTE, &DISABLE];

/// The operation that the parameter `do` names.
fn chosen(given: &FormParams) -> Option<&'static Action> {
    let all = [WHILE_DISABLED, ON_PRIMARY, &[&REVOKE]].concat();
    Action::chosen(&all, given)
}

/// Whether the user's policies allow `action`.
fn may(user: &ConsoleUser, action: &Action) -> bool {
    user.common_capabilities.allows_write(action.path)
        && user.common_capabilities.allows("sudo", action.path)
}

/// `/ui/cluster/replication`
pub(crate) async fn show(user: ConsoleUser, QueryParams(query): QueryParams) -> PageResult {
    if let Some(action) = chosen(&query) {
        // A link can name the secondary to revoke, but cannot fill in a key or an address.
        let given = FormParams::from_pairs(&[("id", query.get("id"))]);
        return form(&user, action, &given, None);
    }
    let state = state(&user).await?;
    let content =
        html! { (render_cluster_tabs(&user, TITLE)) (page::live_region("replication", &state)) };
    user.render_page(TITLE, NavigationArea::Cluster, &content)
}

/// Renders the live region of the page.
pub(crate) async fn state(user: &ConsoleUser) -> Result<Markup, EarlyResponse> {
    let (dr, backup_status) = join!(replication::status(&*user.api), user.get(backup::PATH));
    let now_ms = user.api.now_ms();
    if replication::is_withheld(&dr) {
        let (title, text) = WITHHELD;
        return Ok(html! {
            div.head { div { h1 { (title) } p { (text) } } }
            (backup::section(&backup_status, now_ms))
        });
    }

    let dr = user.require_success(dr)?;
    let actions = match dr.data_field("mode").as_str() {
        Some("primary") => ON_PRIMARY,
        Some("disabled") => WHILE_DISABLED,
        Some(_) | None => &[],
    };
    let actions: Vec<_> = actions.iter().filter(|action| may(user, action)).collect();
    Ok(html! {
        (status::summary(&dr, now_ms))
        (status::peers(&dr, may(user, &REVOKE)))
        div.split.even.after { (status::facts(&dr)) (backup::section(&backup_status, now_ms)) }
        @if !actions.is_empty() {
            section { h2 { "Actions" } @for action in actions { (action.offer(ADDRESS)) } }
        }
    })
}

/// Renders the page of one operation. `refused` is the error response of a failed attempt.
fn form(
    user: &ConsoleUser,
    action: &Action,
    given: &FormParams,
    refused: Option<&ApiResponse>,
) -> PageResult {
    let content = action.form(ADDRESS, given, refused, &html! {});
    let mut response = user.render_page(action.label, NavigationArea::Cluster, &content)?;
    if let Some(said) = refused {
        *response.status_mut() = page::error_status(said);
    }
    Ok(response)
}

/// Runs an operation.
pub(crate) async fn change(user: ConsoleUser, FormBody(given): FormBody) -> PageResult {
    let Some(action) = chosen(&given) else {
        return Ok(Redirect::to(ADDRESS).into_response());
    };
    let said = match action.body(&given) {
        Ok(body) => user.post(action.path, &body).await,
        Err(refused) => refused,
    };
    if !said.is_ok() {
        return form(&user, action, &given, Some(&said));
    }

    let result = if action.name == ISSUE_TOKEN.name {
        activation_token(&said)
    } else if action.name == PUBLIC_KEY.name {
        public_key(&said)
    } else if [DEMOTE.name, ENABLE_SECONDARY.name].contains(&action.name) {
        return Ok(Redirect::to(SECONDARY_ADDRESS).into_response());
    } else {
        return Ok(Redirect::to(ADDRESS).into_response());
    };

    let content = html! {
        div.card.narrow {
            (result)
            (page::warnings(&said.body))
            p.after { a.button href=(ADDRESS) { "Done" } }
        }
    };
    user.render_page(TITLE, NavigationArea::Cluster, &content)
}

fn activation_token(said: &ApiResponse) -> Markup {
    let wrapped = json_str(json_field(&said.body, "wrap_info"), "token");
    let token = said.data_field("token").as_str().unwrap_or(wrapped);
    html! {
        h1 { "Activation token" }
        p {
            "The token is shown only once, and grants a copy of all data. On the other cluster, \
             choose "
            b { "Enable as secondary" } ", or " b { "Update primary" }
            " if it is a secondary already."
        }
        div.after { (page::masked_value("activation token", token)) }
    }
}

fn public_key(said: &ApiResponse) -> Markup {
    let key = said.data_field("secondary_public_key").as_str();
    html! {
        h1 { "Public key" }
        p { "Enter this key on the primary when you issue the activation token for this cluster." }
        p.path.after { code data-copy { (key.unwrap_or_default()) } }
    }
}
