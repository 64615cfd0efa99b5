//! Sets of service accounts: who has which, checking one out, and checking it in.

use maud::{Html, html};
use serde_json::{Map, Value, json};

use crate::{
    client::api::{json_field, json_str},
    layout::{page, text::with_query},
    pages::tasks::{
        confirm::ConfirmationPage,
        credentials,
        field::{InputKind, TaskField},
        form::TaskForm,
        listing,
        resource::{ActionButton, ResourceUpdateMethod, TaskResource},
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

const SETS: TaskResource = TaskResource {
    folder: "library",
    title: "Library sets",
    noun: "set",
    description: "A set lends each of its accounts to one borrower at a time, and changes the \
                  password when the account is checked in.",
    deletion_warning: "The accounts stay in the directory, with passwords that nobody knows. All \
                       must be checked in first.",
    fields: |_| SET_FIELDS.to_vec(),
    columns: &["service_account_names", "ttl"],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const SET_FIELDS: &[TaskField] = &[
    TaskField::new("service_account_names", "Accounts", InputKind::List)
        .hint("One existing username per line. Adding an account changes its password.")
        .required(),
    TaskField::new("ttl", "Check-out TTL", InputKind::Duration)
        .hint("The account is then checked in, unless its lease is renewed.")
        .initial("3600"),
    TaskField::new("max_ttl", "Maximum TTL", InputKind::Duration)
        .hint("The limit for renewals.")
        .initial("86400"),
    TaskField::new(
        "disable_check_in_enforcement",
        "Borrowers can check in each other’s accounts",
        InputKind::Checkbox,
    )
    .advanced(),
];
const CHECK_OUT_FIELDS: &[TaskField] =
    &[TaskField::new("ttl", "TTL", InputKind::Duration).when_empty("the set’s TTL")];
const CREDENTIAL_FIELDS: &[TaskField] = &[
    TaskField::new("service_account_name", "Username", InputKind::Text),
    credentials::PASSWORD_FIELD,
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match task.item_action() {
        Some("") => show_set(task).await,
        Some("check-out") => {
            let title = format!("Check out an account of {}", task.item_name);
            let form = TaskForm::new(task, &title, "Check out", CHECK_OUT_FIELDS);
            credentials::post_and_show(
                &form,
                &set_path(task, "check-out"),
                CREDENTIAL_FIELDS,
                SETS.noun,
            )
            .await
        }
        Some("check-in") => check_in(task).await,
        _ => SETS.serve(task).await,
    }
}

fn set_path(task: &TaskRequest, endpoint: &str) -> String {
    format!("{}/{endpoint}", SETS.item_path(task))
}

async fn show_set(task: &TaskRequest) -> PageResult {
    let link =
        |label, action| ActionButton::link(label, task.action_url(action), set_path(task, action));
    let data = SETS.load(task).await?;
    let status = task.get(&set_path(task, "status")).await;
    let mut actions = vec![link("Check out", "check-out")];
    let accounts = match status.data() {
        Some(accounts) => render_accounts(task, accounts).await,
        None => {
            actions.push(link("Check in", "check-in"));
            page::read_failure("The status of the accounts", &status)
        }
    };
    SETS.render_item_page(task, data.as_ref(), actions, &accounts)
        .await
}

async fn render_accounts(task: &TaskRequest, accounts: &Map<String, Value>) -> Html {
    let accounts: Vec<_> = accounts.iter().collect();
    let (accounts, pagination) = listing::paginate(task, &accounts);
    let mut rows = Vec::new();
    for (name, status) in accounts {
        let borrower = entity_name(task, json_str(status, "borrower_entity_id")).await;
        let is_available = json_field(status, "available").as_bool() == Some(true);
        let url = with_query(
            &task.current_url(),
            &[("do", "check-in"), ("account", name.as_str())],
        );
        rows.push(html! {
            td.mono { (name) }
            @if is_available {
                td { span.badge.success { "Available" } } td {} td {}
            } @else {
                td { span.badge.warning { "Checked out" } }
                td { (borrower) }
                td { a href=(url) { "Check in" span.sr-only { " " (name) } } }
            }
        });
    }
    let rows = html! { @for cells in rows { tr { (cells) } } };
    html! {
        section {
            h2 { "Accounts" }
            (listing::render_table("Accounts", &["Account", "Status", "Borrower", "Action"], &rows))
            (pagination)
        }
    }
}

/// The entity's name, or its ID if the user may not read it.
async fn entity_name(task: &TaskRequest, id: &str) -> String {
    if id.is_empty() {
        return "A token without an entity".to_owned();
    }
    match task
        .user
        .get_optional(&format!("identity/entity/id/{id}"), &[])
        .await
    {
        Some(entity) => json_str(entity.raw_data(), "name").to_owned(),
        None => id.to_owned(),
    }
}

/// Checks in the account in the parameter `account`, or else the one that the user has borrowed.
async fn check_in(task: &TaskRequest) -> PageResult {
    let account = task.query.get_non_empty("account");
    let manage_path = format!("library/manage/{}/check-in", task.item_name);
    let is_manager = account.is_some() && task.may_write(&manage_path).await;
    let confirmation = ConfirmationPage {
        question: format!("Check in {}?", account.unwrap_or("your account")),
        consequence: "Its password is changed, and whoever has borrowed it can no longer log in.",
        button_label: "Check in",
        path: if is_manager {
            manage_path
        } else {
            set_path(task, "check-in")
        },
        body: Some(json!({ "service_account_names": account.as_slice() })),
        next_url: task.current_url(),
        notice: "checked-in",
    };
    confirmation.serve(task).await
}
