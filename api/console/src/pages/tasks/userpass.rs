//! Userpass: users and their passwords.

use serde_json::Value;

use super::{
    field::{Field, Input, Scope},
    form::Form,
    resource::{Action, Resource, Update},
    task::Task,
    tokens,
};
use crate::request::outcome::Outcome;

const USERS: Resource = Resource {
    folder: "users",
    title: "Users",
    noun: "user",
    about: "Users log in with a username and password.",
    deletion: "The user can no longer log in. Tokens that were already issued stay valid until they expire or are revoked.",
    fields,
    columns: &["token_policies", "token_ttl"],
    variants: None,
    update: Update::Merge,
};

const PASSWORD: Field = Field::new("password", "Password", Input::Password).required();

fn fields(_: &Value) -> Vec<Field> {
    [&[PASSWORD.only(Scope::Create)][..], &tokens::FIELDS].concat()
}

pub(super) async fn serve(task: &Task) -> Outcome {
    let path = format!("{}/password", USERS.path(task));
    match (task.section.as_str(), task.name.is_empty(), task.action()) {
        ("users", false, "") => {
            let change = Action::link("Change password", task.link_to("password"), path);
            USERS.show(task, vec![change]).await
        }
        ("users", false, "password") => {
            let title = format!("Change the password of {}", task.name);
            let form = Form::new(task, &title, "Change password", &[PASSWORD]);
            let said = form.post(&path, &form.body().await?).await?;
            task.done(&said, &task.here(), "saved")
        }
        ("users", ..) => USERS.serve(task).await,
        _ => Err(task.not_found()),
    }
}
