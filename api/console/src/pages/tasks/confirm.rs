//! The confirmation page in front of an action that cannot be undone.

use maud::html;
use serde_json::Value;

use super::task::Task;
use crate::{
    layout::page::{self, Mood},
    request::outcome::Outcome,
};

/// An action that runs only after the user has confirmed it.
pub(super) struct Confirmation<'a> {
    pub(super) question: String,
    pub(super) consequence: &'a str,
    /// The label of the button.
    pub(super) verb: &'a str,
    /// The API path below the mount.
    pub(super) path: String,
    /// The body to post; `None` deletes the path.
    pub(super) body: Option<Value>,
    /// The page to continue at.
    pub(super) next: String,
    /// See [`Task::done`].
    pub(super) notice: &'a str,
}

impl Confirmation<'_> {
    /// Asks on a link, and acts on a form.
    pub(super) async fn serve(self, task: &Task) -> Outcome {
        let mut error = None;
        if task.form.is_some() {
            let said = match &self.body {
                Some(body) => task.post(&self.path, body).await,
                None => task.user.delete(&task.path(&self.path)).await,
            };
            if said.is_ok() {
                return task.done(&said, &self.next, self.notice);
            }
            error = Some(said.why());
        }
        let content = html! {
            @if let Some(why) = error { (page::alert(Mood::Act, &html! { (why) })) }
            p { (page::words(self.consequence)) }
            form.actions.after method="post" action=(task.target()) {
                button.button.danger { (self.verb) }
                a.button href=(task.here()) { "Cancel" }
            }
        };
        task.page(&self.question, &html! {}, &content)
    }
}
