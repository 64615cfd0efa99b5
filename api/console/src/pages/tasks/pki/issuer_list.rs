//! The list of a mount's issuers, for the pages that show or count them.

use maud::{Html, html};
use strongroom_kit::time::UnixMillis;
use strongroom_responses::pki::{
    PkiIssuerCertificateResponse, PkiIssuerListEntry, PkiListResponse,
};

use super::x509::{self, CertificateSummary};
use crate::{
    layout::{page, text},
    pages::tasks::{listing, task::TaskRequest},
    request::page_result::EarlyResponse,
};

/// Lists the issuers. The API needs no capability for this, nor for their certificates.
pub(super) async fn list_issuers(
    task: &TaskRequest,
) -> Result<PkiListResponse<PkiIssuerListEntry>, EarlyResponse> {
    let response = task.user.require_success(task.list("issuers", &[]).await)?;
    Ok(response.parse_data()?)
}

/// One page of the issuers in `listing_data`, the default first.
pub(super) async fn render_table(
    task: &TaskRequest,
    listing_data: &PkiListResponse<PkiIssuerListEntry>,
) -> Result<Html, EarlyResponse> {
    let no_info = PkiIssuerListEntry::default();
    let info_of = |id: &str| listing_data.key_info.get(id).unwrap_or(&no_info);
    let mut ids = listing_data.keys.clone();
    ids.sort_by_key(|id| !info_of(id).is_default);
    let (ids, pagination) = listing::paginate(task, &ids);

    let paths: Vec<_> = ids.iter().map(|id| format!("issuer/{id}/json")).collect();
    let issuers = task.get_concurrently(&paths).await;
    let now = UnixMillis(task.user.api.now_ms());

    let rows = html! {
        @for (id, response) in ids.iter().zip(&issuers) {
            @let info = info_of(id);
            @let issuer = response.parse_data::<PkiIssuerCertificateResponse>()?;
            @let certificate = CertificateSummary::parse(&issuer.certificate);
            tr {
                td.mono {
                    a href=(task.section_url("issuers", id)) {
                        (certificate.as_ref().map_or(id.as_str(), CertificateSummary::name))
                    }
                }
                td.mono { (info.issuer_name) }
                td {
                    @if let Some(certificate) = &certificate { (certificate.ca_type()) }
                    (page::read_failure("The certificate", response))
                }
                td {
                    @if let Some(certificate) = &certificate {
                        (text::render_unix_ms(certificate.not_after_ms)) " "
                        (x509::render_expiry_warning(certificate.not_after_ms, now))
                    }
                }
                td {
                    @if info.is_default { span.badge.success { "Default" } " " }
                    @if info.key_id.is_empty() { span.badge.muted { "No private key" } }
                }
            }
        }
    };

    let headings = ["Common name", "Issuer name", "Type", "Expires", "Use"];
    Ok(html! { (listing::render_table("Issuers", &headings, &rows)) (pagination) })
}
