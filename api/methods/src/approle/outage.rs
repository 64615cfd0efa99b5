//! Extends imported secret IDs by the outage of the cut-over.

use strongroom_kit::{Cx, Failure, outage::CutOverOutage};

use super::{
    expiry::{EXPIRY_INDEX_FOLDER, cancel_removal, minute_folder, schedule_removal},
    secret_id::SecretIdRecord,
};

/// The number of index entries that one commit covers.
const BATCH_SIZE: usize = 100;
const MINUTE_MS: u64 = 60_000;

pub(super) async fn extend_secret_ids(cx: Cx<'_>, outage: CutOverOutage) -> Result<(), Failure> {
    if cx.store.list(EXPIRY_INDEX_FOLDER).await?.is_empty() {
        return Ok(());
    }
    for minute in outage.start_ms / MINUTE_MS..=outage.last_expiry_ms() / MINUTE_MS {
        let names = cx.store.list(&minute_folder(minute * MINUTE_MS)).await?;
        for names in names.chunks(BATCH_SIZE) {
            // The other entries stand for deleted roles and for accessor links.
            for name in names.iter().filter(|name| name.matches('.').count() == 1) {
                extend_secret_id(cx, &name.replace('.', "/"), outage).await?;
            }
            cx.store.commit_now().await?;
        }
    }
    Ok(())
}

async fn extend_secret_id(
    cx: Cx<'_>,
    storage_key: &str,
    outage: CutOverOutage,
) -> Result<(), Failure> {
    let Some(mut record) = cx.store.get::<SecretIdRecord>(storage_key).await? else {
        return Ok(());
    };
    // Only an imported secret ID has a link.
    let Some(link_key) = record.accessor_link_key(storage_key) else {
        return Ok(());
    };
    let Some(expires_ms) = outage.extend(record.updated_ms, record.expires_ms) else {
        return Ok(());
    };
    for key in [storage_key, link_key.as_str()] {
        cancel_removal(cx, key, record.expires_ms);
        schedule_removal(cx, key, expires_ms);
    }
    record.expires_ms = expires_ms;
    record.updated_ms = outage.change_time_ms(cx.request.now_ms);
    cx.store.put(storage_key, &record)
}
