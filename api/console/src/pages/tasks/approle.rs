//! AppRole: roles, their role IDs, and secret IDs.

use futures_util::future::join_all;
use maud::{Markup, html};
use serde_json::{Value, json};

use super::{
    confirm::Confirmation,
    duration,
    field::{Field, Input},
    form::Form,
    listing, output,
    resource::{self, Action, Resource, Update},
    task::{CONCURRENCY, Task},
    tokens,
};
use crate::{
    client::api::{Said, at, text_at},
    layout::{
        page::{self, Mood},
        text::{self, with_query},
    },
    request::outcome::{Outcome, Stop},
};

const ROLES: Resource = Resource {
    folder: "role",
    title: "Roles",
    noun: "role",
    about: "An application logs in with the role ID of its role and a secret ID.",
    deletion: "The role ID and all secret IDs of the role stop working. Tokens that were already issued stay valid until they expire or are revoked.",
    fields,
    columns: &["token_policies", "token_ttl", "secret_id_ttl"],
    variants: None,
    update: Update::Merge,
};

#[rustfmt::skip]
const SECRET_ID_SETTINGS: [Field; 4] = [
    Field::new("secret_id_ttl", "Secret ID TTL", Input::Duration).hint("How long a secret ID is valid.").empty("no expiry"),
    Field::new("secret_id_num_uses", "Secret ID use limit", Input::Number).hint("The number of logins with one secret ID.").empty("unlimited"),
    Field::new("secret_id_bound_cidrs", "Login CIDR blocks", Input::List).hint("The addresses that can log in, one block per line.").empty("any address").advanced(),
    Field::new("bind_secret_id", "Require a secret ID", Input::Checkbox).hint("If turned off, the role needs CIDR blocks.").initial("true").advanced(),
];

#[rustfmt::skip]
const SECRET_ID: [Field; 3] = [
    Field::new("ttl", "TTL", Input::Duration).hint("At most the role’s secret ID TTL.").empty("the role’s setting"),
    Field::new("num_uses", "Use limit", Input::Number).hint("At most the role’s limit.").empty("the role’s setting"),
    Field::new("cidr_list", "Login CIDR blocks", Input::List).hint("The addresses that can log in with it, one block per line.").empty("the role’s setting").advanced(),
];

fn fields(_: &Value) -> Vec<Field> {
    [&tokens::FIELDS[..], &SECRET_ID_SETTINGS].concat()
}

pub(super) async fn serve(task: &Task) -> Outcome {
    match (task.section.as_str(), task.name.is_empty(), task.action()) {
        ("roles", false, "") => show(task).await,
        ("roles", false, "role-id") => role_id(task).await,
        ("roles", false, "secret-id") => generate(task).await,
        ("roles", false, "destroy") => destroy(task).await,
        ("roles", ..) => ROLES.serve(task).await,
        _ => Err(task.not_found()),
    }
}

/// An API path below the addressed role.
fn below(task: &Task, rest: &str) -> String {
    format!("{}/{rest}", ROLES.path(task))
}

async fn show(task: &Task) -> Outcome {
    let data = ROLES.load(task).await?;
    let actions = vec![
        Action::link(
            "Generate secret ID",
            task.link_to("secret-id"),
            below(task, "secret-id"),
        ),
        Action::read(
            "Get role ID",
            task.link_to("role-id"),
            below(task, "role-id"),
        ),
    ];
    let secret_ids = secret_ids(task).await?;
    ROLES.page(task, data.as_ref(), actions, &secret_ids).await
}

/// The role's secret IDs by their accessors, if the user can list them.
async fn secret_ids(task: &Task) -> Result<Markup, Stop> {
    let Some(listed) = task.permitted(task.list(&below(task, "secret-id"), &[]).await)? else {
        return Ok(html! {});
    };
    let accessors = listed.keys();
    let (accessors, pages) = listing::paginate(task, &accessors);
    let mut details = Vec::new();
    for chunk in accessors.chunks(CONCURRENCY) {
        let requests: Vec<_> = chunk.iter().map(|one| look_up(task, one)).collect();
        details.extend(join_all(requests).await);
    }
    let may_destroy = task
        .may_write(&below(task, "secret-id-accessor/destroy"))
        .await;
    let rows = html! {
        @for (accessor, said) in accessors.iter().zip(&details) {
            @let data = at(&said.body, "data");
            tr {
                td.path { (accessor) }
                td { (text::time(text_at(data, "creation_time"))) }
                td { @if *at(data, "secret_id_ttl") == 0 { "Never" } @else { (text::time(text_at(data, "expiration_time"))) } }
                td { @if said.is_ok() { (uses(said)) } }
                td {
                    @if may_destroy {
                        a href=(with_query(&task.here(), &[("do", "destroy"), ("accessor", accessor.as_str())])) { "Destroy" span.unseen { " " (accessor) } }
                    }
                }
            }
        }
    };
    Ok(html! {
        section {
            h2 { "Secret IDs" }
            @if accessors.is_empty() { p { "This role has no secret IDs." } }
            @else { (listing::table("Secret IDs", &["Accessor", "Created", "Expires", "Uses left", "Action"], &rows)) (pages) }
        }
    })
}

async fn look_up(task: &Task, accessor: &str) -> Said {
    let body = json!({ "secret_id_accessor": accessor });
    task.post(&below(task, "secret-id-accessor/lookup"), &body)
        .await
}

fn uses(secret_id: &Said) -> String {
    match secret_id.field("secret_id_num_uses").as_u64() {
        None | Some(0) => "Unlimited".to_owned(),
        Some(uses) => text::number(uses),
    }
}

async fn role_id(task: &Task) -> Outcome {
    resource::require_form(task)?;
    let said = task.user.expect(task.get(&below(task, "role-id")).await)?;
    let content = html! {
        dl.facts { dt { "Role ID" } dd { (page::masked("role ID", text_at(at(&said.body, "data"), "role_id"))) } }
    };
    task.page(&format!("Role ID of {}", task.name), &back(task), &content)
}

async fn generate(task: &Task) -> Outcome {
    let title = format!("Generate a secret ID for {}", task.name);
    let form = Form::new(task, &title, "Generate", &SECRET_ID);
    let said = form
        .post(&below(task, "secret-id"), &form.body().await?)
        .await?;
    let role_id = task.get(&below(task, "role-id")).await;
    let data = at(&said.body, "data");
    let ttl = at(data, "secret_id_ttl").as_u64().filter(|ttl| *ttl > 0);
    let content = html! {
        (page::alert(Mood::Look, &html! { "Copy the secret ID before you leave this page. It cannot be shown again." }))
        (page::warnings(&said.body))
        dl.facts {
            @if let Some(role_id) = role_id.field("role_id").as_str() { dt { "Role ID" } dd { (page::masked("role ID", role_id)) } }
            dt { "Secret ID" } dd { (page::masked("secret ID", text_at(data, "secret_id"))) }
            dt { "Accessor" } dd { (output::copyable(text_at(data, "secret_id_accessor"))) }
            dt { "Valid for" } dd { (ttl.map_or_else(|| "No expiry".to_owned(), duration::exact)) }
            dt { "Uses" } dd { (uses(&said)) }
            dt { "Login path" } dd { (output::copyable(&task.path("login"))) }
        }
    };
    task.page(
        &format!("Secret ID for {}", task.name),
        &back(task),
        &content,
    )
}

async fn destroy(task: &Task) -> Outcome {
    let accessor = task
        .query
        .given("accessor")
        .ok_or_else(|| task.not_found())?;
    let confirmation = Confirmation {
        question: format!("Destroy the secret ID with accessor {accessor}?"),
        consequence: "Applications can no longer log in with it. Tokens that were already issued stay valid.",
        verb: "Destroy",
        path: below(task, "secret-id-accessor/destroy"),
        body: Some(json!({ "secret_id_accessor": accessor })),
        next: task.here(),
        notice: "destroyed",
    };
    confirmation.serve(task).await
}

fn back(task: &Task) -> Markup {
    html! { a.button href=(task.here()) { "Back to the role" } }
}
