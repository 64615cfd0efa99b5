//! Periodically searches the HSMs for other keys with the label of a seal key.

use std::{sync::Arc, time::Duration};

use strongroom_seal::hsm::Hsm;

use crate::{handles::KeyStore, process::jittered};

/// The manual states this interval.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the warnings and the known tokens current. Never returns.
pub(crate) async fn run(hsm: Hsm, key_store: Arc<KeyStore>) {
    loop {
        let bundle = key_store.bundle.load_full();
        let parts: Vec<_> = bundle.config.parts().collect();
        for part in parts {
            hsm.find_duplicate_labels(&bundle.config, part).await;
        }
        tokio::time::sleep(jittered(SEARCH_INTERVAL)).await;
    }
}
