//! Task pages: typed forms for the common work on PKI, transit, database, userpass and AppRole mounts.
//!
//! An address is `/ui/tasks/MOUNT/SECTION/NAME?do=ACTION`. A form is posted to the address that shows it, so one function serves both.
//!
//! Invariants
//! - A link reads only names, settings and certificates. Whatever changes state or returns a secret takes a form.
//! - Creating rejects a name that exists, and editing sends only the fields that the user changed ([`resource`]).
//! - Secret values in a response are masked, and a rejected form does not repeat those that were typed.

mod approle;
mod confirm;
mod database;
mod duration;
mod field;
mod form;
mod inputs;
mod listing;
mod output;
mod pki;
mod resource;
mod task;
mod tokens;
mod transit;
mod userpass;

use axum::extract::Path;

use self::task::{Engine, Task};
use super::endpoints;
use crate::request::{form::Form, outcome::Outcome, pairs::Query, user::User};

/// The page on which a mount opens: its task page if its type has one, else the API explorer. An auth method's path begins with `auth/`.
pub(crate) fn landing(mount: &str, kind: &str) -> String {
    match Engine::of(kind) {
        Some(_) => task::address(mount),
        None => endpoints::address(mount),
    }
}

/// Shows a task page.
pub(crate) async fn show(user: User, Path(path): Path<String>, Query(query): Query) -> Outcome {
    serve(&Task::find(user, &path, query, None)?).await
}

/// Handles the form of a task page.
pub(crate) async fn submit(
    user: User,
    Path(path): Path<String>,
    Query(query): Query,
    Form(form): Form,
) -> Outcome {
    serve(&Task::find(user, &path, query, Some(form))?).await
}

async fn serve(task: &Task) -> Outcome {
    if task.section == output::DOWNLOAD {
        return output::file(task);
    }
    match task.engine {
        Engine::Pki => Box::pin(pki::serve(task)).await,
        Engine::Transit => Box::pin(transit::serve(task)).await,
        Engine::Database => Box::pin(database::serve(task)).await,
        Engine::Userpass => Box::pin(userpass::serve(task)).await,
        Engine::AppRole => Box::pin(approle::serve(task)).await,
    }
}
