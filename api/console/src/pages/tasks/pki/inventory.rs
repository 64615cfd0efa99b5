//! The stored certificates of a mount, loaded in bounded batches and ordered by expiry.
//!
//! The API lists certificates by serial number only. Sorting and filtering therefore cover one batch, and pages say so if there are more.

use std::collections::BTreeSet;

use maud::{Markup, html};
use strongroom_kit::case::Case as _;

use super::x509;
use crate::{
    client::api::{at, text_at, texts},
    layout::{
        page::{self, Mood},
        text,
    },
    pages::tasks::{duration::DAY, listing, task::Task},
    request::outcome::Stop,
};

/// The listing that has the certificates' names and expiry.
pub(super) const LISTING: &str = "certs/detailed";
/// Certificates that one page examines.
const BATCH: usize = 5_000;
/// DNS names shown in a row.
const SHOWN_NAMES: usize = 3;

/// One stored certificate.
pub(super) struct Entry {
    serial: String,
    common_name: String,
    dns_names: Vec<String>,
    /// Milliseconds since the Unix epoch.
    pub(super) not_after: u64,
    pub(super) is_revoked: bool,
}

impl Entry {
    /// Whether it is valid at `now`, but not `days` later.
    pub(super) fn expires_within(&self, days: u64, now: u64) -> bool {
        let end = now.saturating_add(days.saturating_mul(DAY * 1_000));
        !self.is_revoked && (now..=end).contains(&self.not_after)
    }

    /// Whether a name or the serial number contains the lowercase text `wanted`.
    pub(super) fn matches(&self, wanted: &str) -> bool {
        let mut all = [&self.serial, &self.common_name]
            .into_iter()
            .chain(&self.dns_names);
        all.any(|text| text.loose_case().contains(wanted))
    }
}

/// One batch of certificates.
pub(super) struct Inventory {
    /// Unexpired certificates first, by expiry; then expired ones, the latest first.
    pub(super) entries: Vec<Entry>,
    /// The serial number after which the next batch begins, if there is one.
    pub(super) next: Option<String>,
    is_partial: bool,
    knows_revocations: bool,
}

impl Inventory {
    /// Loads the batch after the serial number `after`; `None` if the user cannot list certificates.
    pub(super) async fn load(task: &Task, after: &str) -> Result<Option<Self>, Stop> {
        let limit = (BATCH + 1).to_string();
        let query = [("after", after), ("limit", limit.as_str())];
        let Some(listed) = task.permitted(task.list(LISTING, &query).await)? else {
            return Ok(None);
        };
        let mut serials = listed.keys();
        let has_more = serials.len() > BATCH;
        serials.truncate(BATCH);
        let revoked = revoked(task, after, serials.last().map_or("", String::as_str)).await?;
        let entry = |serial: &String| {
            let info = listed.field("key_info").get(serial)?;
            let dns_names = texts(at(info, "dns_names"));
            Some(Entry {
                serial: serial.clone(),
                common_name: text_at(info, "common_name").to_owned(),
                dns_names: dns_names.into_iter().map(str::to_owned).collect(),
                not_after: text::millis(text_at(info, "not_after")).unwrap_or(u64::MAX),
                is_revoked: revoked.as_ref().is_some_and(|all| all.contains(serial)),
            })
        };
        let mut entries: Vec<_> = serials.iter().filter_map(entry).collect();
        let now = task.user.api.now_ms();
        entries.sort_by_key(|entry| (entry.not_after < now, entry.not_after.abs_diff(now)));
        Ok(Some(Self {
            entries,
            next: serials.pop().filter(|_| has_more),
            is_partial: has_more || !after.is_empty(),
            knows_revocations: revoked.is_some(),
        }))
    }

    /// Warnings about what this batch does not cover.
    pub(super) fn caveats(&self, task: &Task) -> Markup {
        html! {
            @if self.is_partial {
                (page::alert(Mood::Look, &html! {
                    "This mount stores more than " (text::number(BATCH as u64)) " certificates. This list covers one batch of them, by serial number."
                }))
            }
            @if !self.knows_revocations {
                (page::alert(Mood::Look, &html! {
                    "Revoked certificates are not marked: that needs the " code { "list" } " capability on " code { (task.path("certs/revoked")) } "."
                }))
            }
        }
    }
}

/// The revoked serial numbers after `after`, at least up to `last`; `None` if the user cannot list them.
async fn revoked(task: &Task, after: &str, last: &str) -> Result<Option<BTreeSet<String>>, Stop> {
    let limit = BATCH.to_string();
    let (mut all, mut after) = (BTreeSet::new(), after.to_owned());
    // Revocations can outlive their stored certificates, so one request may not reach `last`.
    while after.as_str() < last {
        let query = [("after", after.as_str()), ("limit", limit.as_str())];
        let Some(listed) = task.permitted(task.list("certs/revoked", &query).await)? else {
            return Ok(None);
        };
        let serials = listed.keys();
        after = serials
            .get(BATCH - 1)
            .map_or(last, String::as_str)
            .to_owned();
        all.extend(serials);
    }
    Ok(Some(all))
}

/// A table of certificates.
pub(super) fn table(task: &Task, entries: &[&Entry]) -> Markup {
    let now = task.user.api.now_ms();
    let rows = html! {
        @for entry in entries {
            tr {
                td.path { a href=(task.link("certificates", &entry.serial)) { @if entry.common_name.is_empty() { (entry.serial) } @else { (entry.common_name) } } }
                td.path {
                    @for name in entry.dns_names.iter().take(SHOWN_NAMES) { div { (name) } }
                    @if entry.dns_names.len() > SHOWN_NAMES { div.soft { "and " (entry.dns_names.len() - SHOWN_NAMES) " more" } }
                }
                td.path.soft title=(entry.serial) { (entry.serial.get(..11).unwrap_or(&entry.serial)) "…" }
                td { (text::moment(entry.not_after)) }
                td { (x509::status(entry.not_after, entry.is_revoked, now)) }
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
    listing::table("Certificates", &headings, &rows)
}
