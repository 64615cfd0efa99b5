//! The list of a mount's issuers, for the pages that show or count them.

use maud::{Markup, html};

use super::x509::{self, Certificate};
use crate::{
    client::api::{Said, at, text_at},
    layout::text,
    pages::tasks::{listing, task::Task},
    request::outcome::Stop,
};

/// Lists the issuers. The API needs no capability for this, nor for their certificates.
pub(super) async fn all(task: &Task) -> Result<Said, Stop> {
    task.user.expect(task.list("issuers", &[]).await)
}

/// One page of the issuers in `listed`, the default first.
pub(super) async fn table(task: &Task, listed: &Said) -> Markup {
    let mut ids = listed.keys();
    ids.sort_by_key(|id| at(at(listed.field("key_info"), id), "is_default") != true);
    let (ids, pages) = listing::paginate(task, &ids);
    let paths: Vec<_> = ids.iter().map(|id| format!("issuer/{id}/json")).collect();
    let issuers = task.get_all(&paths).await;
    let now = task.user.api.now_ms();
    let rows = html! {
        @for (id, issuer) in ids.iter().zip(&issuers) {
            @let info = at(listed.field("key_info"), id);
            @let certificate = Certificate::parse(text_at(at(&issuer.body, "data"), "certificate"));
            tr {
                td.path { a href=(task.link("issuers", id)) { (certificate.as_ref().map_or(id.as_str(), Certificate::name)) } }
                td.path { (text_at(info, "issuer_name")) }
                td { @if let Some(certificate) = &certificate { (certificate.kind()) } }
                td { @if let Some(certificate) = &certificate { (text::moment(certificate.not_after)) " " (x509::expiry_warning(certificate.not_after, now)) } }
                td {
                    @if at(info, "is_default") == true { span.badge.sound { "Default" } " " }
                    @if text_at(info, "key_id").is_empty() { span.badge.soft { "No private key" } }
                }
            }
        }
    };
    let headings = ["Common name", "Issuer name", "Type", "Expires", "Use"];
    html! { (listing::table("Issuers", &headings, &rows)) (pages) }
}
