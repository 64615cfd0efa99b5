//! The stored certificates of a mount, loaded in bounded batches and ordered by expiry.
//!
//! The API lists certificates only in the order of their serial numbers. Sorting and filtering
//! therefore cover one batch, and pages show a warning if there are more batches.

use std::collections::BTreeSet;

use maud::{Html, html};
use strongroom_kit::{case::Case as _, time::UnixMillis};
use strongroom_responses::pki::{PkiCertificateListEntry, PkiListResponse};

use super::x509;
use crate::{
    layout::{
        page::{self, Severity},
        text,
    },
    pages::tasks::{duration::SECONDS_PER_DAY, listing, task::TaskRequest},
    request::page_result::EarlyResponse,
};

/// The listing that has the certificates' names and expiry.
pub(super) const DETAILED_LISTING_PATH: &str = "certs/detailed";
/// The maximum number of certificates that one page loads.
const BATCH_SIZE: usize = 5_000;
/// DNS names shown in a row.
const MAX_SHOWN_NAMES: usize = 3;

/// One stored certificate.
pub(super) struct CertificateInventoryEntry {
    serial: String,
    common_name: String,
    dns_names: Vec<String>,
    /// Milliseconds since the Unix epoch.
    pub(super) not_after_ms: u64,
    pub(super) is_revoked: bool,
}

impl CertificateInventoryEntry {
    /// Whether it is valid at `now_ms`, but not `days` later.
    pub(super) fn expires_within(&self, days: u64, UnixMillis(now_ms): UnixMillis) -> bool {
        let end_ms = now_ms.saturating_add(days.saturating_mul(SECONDS_PER_DAY * 1_000));
        !self.is_revoked && (now_ms..=end_ms).contains(&self.not_after_ms)
    }

    /// Whether a name or the serial number contains the lowercase `search_term`.
    pub(super) fn matches(&self, search_term: &str) -> bool {
        let mut names = [&self.serial, &self.common_name]
            .into_iter()
            .chain(&self.dns_names);
        names.any(|text| text.case_insensitive_key().contains(search_term))
    }
}

/// One batch of certificates.
pub(super) struct CertificateInventory {
    /// Unexpired certificates first, by expiry; then expired ones, the latest first.
    pub(super) entries: Vec<CertificateInventoryEntry>,
    /// The serial number after which the next batch begins, if there is one.
    pub(super) next_cursor: Option<String>,
    /// Whether the mount has certificates outside this batch.
    is_partial: bool,
    /// False if the user may not list the revoked certificates.
    has_revocation_status: bool,
}

impl CertificateInventory {
    /// Loads the batch after the serial number `after`; `None` if the user cannot list
    /// certificates.
    pub(super) async fn load(
        task: &TaskRequest,
        after: &str,
    ) -> Result<Option<Self>, EarlyResponse> {
        let limit = (BATCH_SIZE + 1).to_string();
        let query = [("after", after), ("limit", limit.as_str())];
        let Some(list_response) =
            task.none_if_denied(task.list(DETAILED_LISTING_PATH, &query).await)?
        else {
            return Ok(None);
        };

        let PkiListResponse {
            keys: mut serials,
            mut key_info,
        } = list_response.parse_data::<PkiListResponse<PkiCertificateListEntry>>()?;
        let has_more = serials.len() > BATCH_SIZE;
        serials.truncate(BATCH_SIZE);
        let revoked =
            load_revoked_serials(task, after, serials.last().map_or("", String::as_str)).await?;

        let entry = |serial: &String| {
            let info = key_info.remove(serial)?;
            Some(CertificateInventoryEntry {
                serial: serial.clone(),
                common_name: info.common_name,
                dns_names: info.dns_names,
                not_after_ms: text::parse_unix_ms(&info.not_after).unwrap_or(u64::MAX),
                is_revoked: revoked
                    .as_ref()
                    .is_some_and(|revoked_serials| revoked_serials.contains(serial)),
            })
        };
        let mut entries: Vec<_> = serials.iter().filter_map(entry).collect();

        let now_ms = task.user.api.now_ms();
        entries.sort_by_key(|entry| {
            (
                entry.not_after_ms < now_ms,
                entry.not_after_ms.abs_diff(now_ms),
            )
        });
        let next_cursor = if has_more { serials.pop() } else { None };
        Ok(Some(Self {
            entries,
            next_cursor,
            is_partial: has_more || !after.is_empty(),
            has_revocation_status: revoked.is_some(),
        }))
    }

    /// Warnings about what this batch does not cover.
    pub(super) fn render_warnings(&self, task: &TaskRequest) -> Html {
        html! {
            @if self.is_partial {
                (page::alert(Severity::Warning, &html! {
                    "This mount stores more than " (text::format_number(BATCH_SIZE as u64))
                    " certificates. This list covers one batch of them, by serial number."
                }))
            }
            @if !self.has_revocation_status {
                (page::alert(Severity::Warning, &html! {
                    "Revoked certificates are not marked: that needs the " code { "list" }
                    " capability on " code { (task.api_path("certs/revoked")) } "."
                }))
            }
        }
    }
}

/// The revoked serial numbers after `after`, at least up to `last`; `None` if the user cannot list
/// them.
async fn load_revoked_serials(
    task: &TaskRequest,
    after: &str,
    last: &str,
) -> Result<Option<BTreeSet<String>>, EarlyResponse> {
    let limit = BATCH_SIZE.to_string();
    let mut revoked_serials = BTreeSet::new();
    let mut after = after.to_owned();
    // Revocations can outlive their stored certificates, so one request may not reach `last`.
    while after.as_str() < last {
        let query = [("after", after.as_str()), ("limit", limit.as_str())];
        let Some(list_response) = task.none_if_denied(task.list("certs/revoked", &query).await)?
        else {
            return Ok(None);
        };
        let serials = list_response.keys();
        after = serials
            .get(BATCH_SIZE - 1)
            .map_or(last, String::as_str)
            .to_owned();
        revoked_serials.extend(serials);
    }
    Ok(Some(revoked_serials))
}

/// A table of certificates.
pub(super) fn render_table(task: &TaskRequest, entries: &[&CertificateInventoryEntry]) -> Html {
    let now = UnixMillis(task.user.api.now_ms());
    let rows = html! {
        @for entry in entries {
            tr {
                td.mono {
                    a href=(task.section_url("certificates", &entry.serial)) {
                        @if entry.common_name.is_empty() {
                            (entry.serial)
                        } @else {
                            (entry.common_name)
                        }
                    }
                }
                td.mono {
                    @for name in entry.dns_names.iter().take(MAX_SHOWN_NAMES) { div { (name) } }
                    @if entry.dns_names.len() > MAX_SHOWN_NAMES {
                        div.muted { "and " (entry.dns_names.len() - MAX_SHOWN_NAMES) " more" }
                    }
                }
                td.mono.muted title=(entry.serial) {
                    (entry.serial.get(..11).unwrap_or(&entry.serial)) "…"
                }
                td { (text::render_unix_ms(entry.not_after_ms)) }
                td { (x509::render_status(entry.not_after_ms, entry.is_revoked, now)) }
            }
        }
    };

    let headings = [
        "Common name",
        "DNS SANs",
        "Serial number",
        "Expires",
        "Status",
    ];
    listing::render_table("Certificates", &headings, &rows)
}
