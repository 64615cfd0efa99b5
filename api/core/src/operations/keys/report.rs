//! `sys/sealwrap/report`: the seal report, which shows a compliance assessor the encryption layers
//! and keys that protect the stored values.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Data, Endpoint, Failure, read, time};
use strongroom_responses::seal_report::SealReportPage;

use crate::{
    operations::keys::seal_report::{self, SealKeyFacts, SealReportBudget, SealReportPosition},
    state::rewrap,
    sys::{Sys, SysContext},
};

const MAX_VALUES: usize = 100_000;
/// The maximum time that one request spends counting values.
const MAX_COUNT_DURATION: Duration = Duration::from_secs(2);
/// The maximum time that the last page waits for the other nodes and for the HSMs.
const MAX_EVIDENCE_DURATION: Duration = Duration::from_secs(8);

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Read;
    vec![
        read("sealwrap/report", read_seal_report, "Reports the layer, mechanism and key that protect the cluster's keys and each mount's values").sudo()
            .vault_equivalents("seal", &[(Read, "sealwrap/rewrap"), (Read, "mounts"), (Read, "auth")]),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct SealReportRequest {
    /// The `next_cursor` of the previous page. Omit it for the first page.
    #[serde(default)]
    cursor: String,
    /// The maximum number of stored values that one request examines, from 1 to 100,000. A request
    /// also stops after two seconds.
    #[serde(default)]
    #[schemars(extend("default" = 100_000))]
    limit: Option<usize>,
    /// Whether to decrypt every value through all its layers, with every seal that has wrapped it.
    /// Must be the same for all pages.
    #[serde(default)]
    verify: bool,
}

async fn read_seal_report(
    cx: SysContext<'_>,
    params: SealReportRequest,
) -> Result<Data<SealReportPage>, Failure> {
    let max_values = params.limit.unwrap_or(MAX_VALUES);
    if !(1..=MAX_VALUES).contains(&max_values) {
        return Err(Failure::bad_request("limit must be from 1 to 100000"));
    }

    let sys = cx.engine;
    let storage = sys.core()?.storage();
    // Wait for a read index even if the client accepts stale reads.
    storage.linearize(sys.deadline).await?;
    let start_position = match params.cursor.as_str() {
        "" => SealReportPosition::start(params.verify),
        cursor => SealReportPosition::from_cursor(storage, cursor)?,
    };
    if start_position.verifies() != params.verify {
        return Err(Failure::bad_request(
            "verify must be the same for all pages of a report",
        ));
    }

    let table = sys.mounts().await?;
    let now = Instant::now();
    let remaining = sys.deadline.saturating_duration_since(now);
    let count_deadline = now + MAX_COUNT_DURATION.min(remaining / 4);
    let parse_header = |stored: &[u8]| sys.node.key_management().value_header(stored);
    let counting = seal_report::count_page(
        storage,
        &table,
        &parse_header,
        start_position,
        SealReportBudget {
            remaining_values: max_values,
            deadline: count_deadline,
        },
    );
    let mut counted = counting.await?;

    // Only the last page queries the nodes and their HSMs. What they do not report in time is
    // unknown, instead of failing the request.
    let key_management = sys.node.key_management();
    let (mut evidence, mut rewrapped, mut attributes_until) = (None, None, None);
    let mut notes = Vec::new();
    if counted.is_last() {
        if params.verify {
            counted.add_verified_core_keys(key_management.verify_core_keys().await?);
        }
        let deadline = Instant::now() + MAX_EVIDENCE_DURATION.min(remaining / 4);
        (evidence, notes) = key_management.seal_evidence_with_notes(deadline).await?;
        attributes_until = evidence.is_none().then_some(deadline);
        // A damaged record of the rewrap must not prevent the report that would show it.
        rewrapped = rewrap::value_counts(storage).await.ok();
    }
    let facts = SealKeyFacts {
        inventory: key_management.seal_inventory(attributes_until).await?,
        evidence,
        rewrapped,
    };

    let mut page = seal_report::build_page(storage, &table, counted, facts);
    page.notes.extend(notes);
    page.version = Some(env!("CARGO_PKG_VERSION").to_owned());
    page.time = time::checked_rfc3339(cx.request.now_ms);
    page.complete = params.cursor.is_empty() && page.next_cursor.is_none();
    Ok(Data(page))
}
