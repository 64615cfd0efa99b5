//! The page of a primary, or of a cluster without replication, for users who are logged in.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};
use strongroom_responses::envelope::ResponseEnvelope;
use strongroom_responses::replication::{
    ActivationTokenResponse, DrMode, DrStatus, PublicKeyResponse,
};
use tokio::join;

use super::{
    PRIMARY_PAGE_URL, SECONDARY_PAGE_URL, STATUS_DISABLED_TEXT, STATUS_DISABLED_TITLE, TITLE,
    action::{CLUSTER_ADDRESS_FIELD, DrAction, DrField, DrFieldKind},
    status,
};
use crate::{
    client::{
        api::{ApiResponse, MalformedResponse},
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

const SECONDARY_ID: DrField = DrField {
    name: "id",
    label: "Secondary ID",
    hint: "The name by which the secondary is shown and revoked.",
    kind: DrFieldKind::Text,
    is_required: true,
};

const ENABLE_PRIMARY: DrAction = DrAction {
    name: "enable-primary",
    path: "sys/replication/dr/primary/enable",
    label: "Enable as primary",
    effect: "The cluster keeps serving clients, and can issue activation tokens for secondaries. \
             Writes that are in progress fail and must be retried.",
    fields: &[CLUSTER_ADDRESS_FIELD],
    confirmation: None,
};
const PUBLIC_KEY: DrAction = DrAction {
    name: "public-key",
    path: "sys/replication/dr/secondary/generate-public-key",
    label: "Generate public key",
    effect: "Optional, before you enable this cluster as a secondary: only this cluster can use an \
             activation token that is issued for its key. A new key replaces the previous one.",
    fields: &[],
    confirmation: None,
};
const ENABLE_SECONDARY: DrAction = DrAction {
    name: "enable-secondary",
    path: "sys/replication/dr/secondary/enable",
    label: "Enable as secondary",
    effect: "The primary’s data replaces all data of this cluster, including its secrets, policies \
             and tokens. The cluster stops serving clients, and nobody can log in until it is \
             promoted.",
    fields: &[DrField {
        name: "token",
        label: "Activation token",
        hint: "Issue it on the primary.",
        kind: DrFieldKind::Token,
        is_required: true,
    }],
    confirmation: Some("Yes, replace all data of this cluster."),
};
const ISSUE_TOKEN: DrAction = DrAction {
    name: "issue-token",
    path: "sys/replication/dr/primary/secondary-token",
    label: "Issue activation token",
    effect: "The token activates one secondary, which then receives a copy of all data. It is \
             shown only once.",
    fields: &[
        SECONDARY_ID,
        DrField {
            name: "ttl",
            label: "TTL (optional)",
            hint: "The time within which the token must be used. Defaults to `30m`.",
            kind: DrFieldKind::Text,
            is_required: false,
        },
        DrField {
            name: "secondary_public_key",
            label: "Public key of the secondary (optional)",
            hint: "With a key, only the cluster that generated it can use the token.",
            kind: DrFieldKind::Text,
            is_required: false,
        },
        DrField {
            name: "allow_without_hsm",
            label: "Allow a secondary without an HSM",
            hint: "No HSM would protect the copy of seal-wrapped values there.",
            kind: DrFieldKind::Checkbox,
            is_required: false,
        },
    ],
    confirmation: None,
};
const REVOKE: DrAction = DrAction {
    name: "revoke",
    path: "sys/replication/dr/primary/revoke-secondary",
    label: "Revoke secondary",
    effect: "The secondary receives no more changes, and needs a new activation token to \
             reconnect. It keeps the data that it has.",
    fields: &[SECONDARY_ID],
    confirmation: Some("Yes, stop replicating to this secondary."),
};
const DEMOTE: DrAction = DrAction {
    name: "demote",
    path: "sys/replication/dr/primary/demote",
    label: "Demote to secondary",
    effect: "The cluster keeps its data, but stops serving clients at once, and nobody can log in. \
             There is no service until a cluster is promoted, which needs a DR operation token, or \
             a batch token that was created beforehand.",
    fields: &[],
    confirmation: Some("Yes, stop serving clients."),
};
const DISABLE: DrAction = DrAction {
    name: "disable",
    path: "sys/replication/dr/primary/disable",
    label: "Disable replication",
    effect: "The cluster keeps serving clients, but forgets its secondaries. They keep the data \
             that they have and receive no more, so later changes would be lost with this cluster.",
    fields: &[],
    confirmation: Some("Yes, stop replicating to all secondaries."),
};

/// The operations offered while replication is disabled.
const ACTIONS_WHILE_DISABLED: &[&DrAction] = &[&ENABLE_PRIMARY, &PUBLIC_KEY, &ENABLE_SECONDARY];
const ACTIONS_ON_PRIMARY: &[&DrAction] = &[&ISSUE_TOKEN, &DEMOTE, &DISABLE];

/// The operation that the parameter `do` names.
fn find_requested(params: &FormParams) -> Option<&'static DrAction> {
    let all = [ACTIONS_WHILE_DISABLED, ACTIONS_ON_PRIMARY, &[&REVOKE]].concat();
    DrAction::find_requested(&all, params)
}

/// Whether the user's policies allow `action`.
fn is_allowed(user: &ConsoleUser, action: &DrAction) -> bool {
    user.preloaded_capabilities.allows_write(action.path)
        && user.preloaded_capabilities.allows("sudo", action.path)
}

/// `/ui/cluster/replication`
pub(crate) async fn show_primary(user: ConsoleUser, QueryParams(query): QueryParams) -> PageResult {
    if let Some(action) = find_requested(&query) {
        // A link can name the secondary to revoke, but cannot fill in a key or an address.
        let params = FormParams::from_pairs(&[("id", query.get("id"))]);
        return render_form(&user, action, &params, None);
    }
    let state = render_live_region(&user).await?;
    let content =
        html! { (render_cluster_tabs(&user, TITLE)) (page::live_region("replication", &state)) };
    user.render_page(TITLE, NavigationArea::Cluster, &content)
}

/// Renders the live region: the part of the page that server-sent events update.
pub(crate) async fn render_live_region(user: &ConsoleUser) -> Result<Html, EarlyResponse> {
    let (dr, backup_status) = join!(
        replication::status(&*user.api),
        user.get(backup::STATUS_PATH)
    );
    let now_ms = user.api.now_ms();
    if replication::is_status_disabled(&dr) {
        return Ok(html! {
            div.page-header { div { h1 { (STATUS_DISABLED_TITLE) } p { (STATUS_DISABLED_TEXT) } } }
            (backup::render_section(&backup_status, now_ms))
        });
    }

    let Ok(dr) = user.require_success(dr)?.parse_data::<DrStatus>() else {
        return Ok(html! {
            div.page-header { div { h1 { (status::UNKNOWN_TITLE) } } }
            (page::alert(page::Severity::Error, &html! { "Unseal this node, or use another one." }))
            (backup::render_section(&backup_status, now_ms))
        });
    };
    let actions = match dr.mode {
        DrMode::Primary => ACTIONS_ON_PRIMARY,
        DrMode::Disabled => ACTIONS_WHILE_DISABLED,
        DrMode::Secondary => &[],
    };
    let actions: Vec<_> = actions
        .iter()
        .filter(|action| is_allowed(user, action))
        .collect();
    let peer_action = if is_allowed(user, &REVOKE) {
        status::PeerAction::Revoke
    } else {
        status::PeerAction::None
    };

    Ok(html! {
        (status::render_summary(&dr, now_ms))
        (status::render_peers(&dr, peer_action))
        div.columns.equal.gap-above {
            (status::render_details(&dr)) (backup::render_section(&backup_status, now_ms))
        }
        @if !actions.is_empty() {
            section {
                h2 { "Actions" } @for action in actions { (action.render_link(PRIMARY_PAGE_URL)) }
            }
        }
    })
}

/// Renders the page of one operation. `rejection` is the error response of a failed attempt.
fn render_form(
    user: &ConsoleUser,
    action: &DrAction,
    params: &FormParams,
    rejection: Option<&ApiResponse>,
) -> PageResult {
    let content = action.render_form(PRIMARY_PAGE_URL, params, rejection, &html! {});
    let mut response = user.render_page(action.label, NavigationArea::Cluster, &content)?;
    if let Some(rejection) = rejection {
        *response.status_mut() = page::error_status(rejection);
    }
    Ok(response)
}

/// Runs an operation.
pub(crate) async fn submit_primary(user: ConsoleUser, FormBody(params): FormBody) -> PageResult {
    let Some(action) = find_requested(&params) else {
        return Ok(Redirect::to(PRIMARY_PAGE_URL).into_response());
    };
    let response = match action.request_body(&params) {
        Ok(body) => user.post(action.path, &body).await,
        Err(rejection) => rejection,
    };
    if !response.is_ok() {
        return render_form(&user, action, &params, Some(&response));
    }

    let result = if action.name == ISSUE_TOKEN.name {
        render_activation_token(&response)?
    } else if action.name == PUBLIC_KEY.name {
        render_public_key(&response)?
    } else if [DEMOTE.name, ENABLE_SECONDARY.name].contains(&action.name) {
        return Ok(Redirect::to(SECONDARY_PAGE_URL).into_response());
    } else {
        return Ok(Redirect::to(PRIMARY_PAGE_URL).into_response());
    };

    let content = html! {
        div.card.narrow {
            (result)
            (page::warnings(&response.body))
            p.gap-above { a.button href=(PRIMARY_PAGE_URL) { "Done" } }
        }
    };
    user.render_page(TITLE, NavigationArea::Cluster, &content)
}

fn render_activation_token(response: &ApiResponse) -> Result<Html, MalformedResponse> {
    let ResponseEnvelope { wrap_info, .. } = response.parse_envelope()?;
    let encrypted: ActivationTokenResponse;
    let token = match wrap_info.as_ref().map_or("", |info| info.token.reveal()) {
        "" => {
            encrypted = response.parse_data()?;
            encrypted.token.reveal()
        }
        token => token,
    };
    Ok(html! {
        h1 { "Activation token" }
        p {
            "The token is shown only once, and grants a copy of all data. On the other cluster, \
             choose "
            b { "Enable as secondary" } ", or " b { "Update primary" }
            " if it is a secondary already."
        }
        div.gap-above { (page::masked_value("activation token", token)) }
    })
}

fn render_public_key(response: &ApiResponse) -> Result<Html, MalformedResponse> {
    let key: PublicKeyResponse = response.parse_data()?;
    Ok(html! {
        h1 { "Public key" }
        p { "Enter this key on the primary when you issue the activation token for this cluster." }
        p.mono.gap-above { code data-copy { (key.secondary_public_key) } }
    })
}
