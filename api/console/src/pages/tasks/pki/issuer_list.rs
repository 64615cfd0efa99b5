//! The list of a mount's issuers, for the pages that show or count them.

use maud::{Markup, html};

use super::x509::{self, CertificateSummary};
use crate::{
    client::api::{ApiResponse, json_field, json_str},
    layout::text,
    pages::tasks::{listing, task::TaskRequest},
    request::outcome::EarlyResponse,
};

/// Lists the issuers. The API needs no capability for this, nor for their certificates.
pub(super) async fn list_issuers(task: &TaskRequest) -> Result<ApiResponse, EarlyResponse> {
    task.user.require_success(task.list("issuers", &[]).await)
}

/// One page of the issuers in `listed`, the default first.
pub(super) async fn render_table(task: &TaskRequest, listed: &ApiResponse) -> Markup {
    let mut ids = listed.keys();
    ids.sort_by_key(|id| {
        json_field(json_field(listed.field("key_info"), id), "is_default") != true
    });
    let (ids, pagination) = listing::paginate(task, &ids);
    let paths: Vec<_> = ids.iter().map(|id| format!("issuer/{id}/json")).collect();
    let issuers = task.get_all(&paths).await;
    let now_ms = task.user.api.now_ms();
    let rows = html! {
        @for (id, issuer) in ids.iter().zip(&issuers) {
            @let info = json_field(listed.field("key_info"), id);
            @let certificate = CertificateSummary::parse(
                json_str(json_field(&issuer.body, "data"), "certificate"),
            );
            tr {
                td.path {
                    a href=(task.section_url("issuers", id)) {
                        (certificate.as_ref().map_or(id.as_str(), CertificateSummary::name))
                    }
                }
                td.path { (json_str(info, "issuer_name")) }
                td { @if let Some(certificate) = &certificate { (certificate.ca_type()) } }
                td {
                    @if let Some(certificate) = &certificate {
                        (text::render_unix_ms(certificate.not_after_ms)) " "
                        (x509::render_expiry_warning(certificate.not_after_ms, now_ms))
                    }
                }
                td {
                    @if json_field(info, "is_default") == true {
                        span.badge.sound { "Default" } " "
                    }
                    @if json_str(info, "key_id").is_empty() { span.badge.soft { "No private key" } }
                }
            }
        }
    };
    let headings = ["Common name", "Issuer name", "Type", "Expires", "Use"];
    html! { (listing::render_table("Issuers", &headings, &rows)) (pagination) }
}
