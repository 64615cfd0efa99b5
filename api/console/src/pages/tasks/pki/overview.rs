//! The first page of a PKI mount: the next setup step, its CAs, and the certificates that expire soon.

use maud::{Markup, html};

use super::{
    inventory::{self, Inventory},
    issue, issuer_list, setup,
    x509::SOON_DAYS,
};
use crate::{layout::text::with_query, pages::tasks::task::Task, request::outcome::Outcome};

/// Most expiring certificates on this page.
const SHOWN: usize = 10;

const STEPS: [&str; 3] = ["Set up a CA", "Create a role", "Issue certificates"];

pub(super) async fn show(task: &Task) -> Outcome {
    let listed = issuer_list::all(task).await?;
    if listed.keys().is_empty() {
        let choices = setup::choices(task).await;
        let content = html! {
            (setup::steps(&STEPS, 0))
            @if let Some(choices) = choices { (choices) } @else { p { "This mount has no CA yet, and your policies do not allow adding one." } }
        };
        return task.page("Set up a CA", &html! {}, &content);
    }
    let roles = task.list("roles", &[("limit", "1")]).await;
    let needs_role = roles.is_ok() && roles.keys().is_empty() && task.may_write("roles/").await;
    let issuers = issuer_list::table(task, &listed).await;
    let inventory = Inventory::load(task, "").await?;
    let actions = html! {
        @if needs_role { a.button.main href=(with_query(&task.link("roles", ""), &[("do", "create")])) { "Create role" } }
        @else { (issue::button(task)) }
    };
    let content = html! {
        @if needs_role { (setup::steps(&STEPS, 1)) }
        section.first { h2 { "Issuers" } (issuers) }
        @if let Some(inventory) = &inventory { (expiring(task, inventory)) }
    };
    task.page("Overview", &actions, &content)
}

fn expiring(task: &Task, inventory: &Inventory) -> Markup {
    let now = task.user.api.now_ms();
    let soon = inventory.entries.iter();
    let soon: Vec<_> = soon
        .filter(|entry| entry.expires_within(SOON_DAYS, now))
        .collect();
    let all = with_query(
        &task.link("certificates", ""),
        &[("show", &SOON_DAYS.to_string())],
    );
    html! {
        section {
            h2 { "Certificates that expire within " (SOON_DAYS) " days" }
            (inventory.caveats(task))
            @match soon.chunks(SHOWN).next() {
                Some(first) => { (inventory::table(task, first)) }
                None => { p { "None found." } }
            }
            @if soon.len() > SHOWN || inventory.next.is_some() { p.after { a href=(all) { "All expiring certificates" } } }
        }
    }
}
