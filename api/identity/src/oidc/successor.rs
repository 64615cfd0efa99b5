//! Generates one new signing key for all requests that rotate a named key at the same time. Only one of them commits the rotation.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use strongroom_kit::Failure;
use tokio::{runtime::Handle, sync::OnceCell};

use super::signing::{Algorithm, PrivateKey, PublicKey, make};

type Slot = OnceCell<(PrivateKey, PublicKey)>;

/// How long a new key is kept for requests that arrive before the rotation is committed.
const KEPT: Duration = Duration::from_secs(2);

/// By the ID of the preceding key, which is a random UUID.
static SLOTS: Mutex<BTreeMap<String, Weak<Slot>>> = Mutex::new(BTreeMap::new());

fn slot_of(id: &str) -> Arc<Slot> {
    let mut slots = SLOTS.lock().unwrap_or_else(PoisonError::into_inner);
    slots.retain(|_, slot| slot.strong_count() > 0);
    let entry = slots.entry(id.to_owned()).or_default();
    let slot = entry.upgrade().unwrap_or_default();
    *entry = Arc::downgrade(&slot);
    slot
}

/// The key that follows the one with this `id`.
pub(super) async fn of(id: &str, algorithm: Algorithm) -> Result<(PrivateKey, PublicKey), Failure> {
    let slot = slot_of(id);
    let generate = || async {
        let pair = make(algorithm).await?;
        if let Ok(runtime) = Handle::try_current() {
            let kept = Arc::clone(&slot);
            runtime.spawn(async move {
                tokio::time::sleep(KEPT).await;
                drop(kept);
            });
        }
        Ok::<_, Failure>(pair)
    };
    let pair = Box::pin(slot.get_or_try_init(generate)).await?;
    Ok(pair.clone())
}
