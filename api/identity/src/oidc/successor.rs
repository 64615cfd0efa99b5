//! Lets concurrent requests that rotate the same named key share one newly generated signing key,
//! the *successor*, instead of each generating its own. Only one of them commits the rotation.

use std::{sync::Arc, time::Duration};

use strongroom_kit::{Failure, weak_map::WeakMap};
use tokio::{runtime::Handle, sync::OnceCell};

use super::signing::{OidcPrivateKey, OidcPublicKey, OidcSigningAlgorithm, generate_key_pair};

type SuccessorKeyCell = OnceCell<(OidcPrivateKey, OidcPublicKey)>;

/// How long a new key is kept for requests that arrive before the rotation is committed.
const RETENTION: Duration = Duration::from_secs(2);

/// Keyed by the ID of the preceding key, which is a random UUID.
static SUCCESSOR_KEYS: WeakMap<String, SuccessorKeyCell> = WeakMap::empty();

/// Returns the key that follows the key `predecessor_id`. Only the first of concurrent callers
/// generates it.
pub(super) async fn get_or_generate(
    predecessor_id: &str,
    algorithm: OidcSigningAlgorithm,
) -> Result<(OidcPrivateKey, OidcPublicKey), Failure> {
    let cell = SUCCESSOR_KEYS.get_or_default(predecessor_id.to_owned());
    let generate = || async {
        let pair = generate_key_pair(algorithm).await?;
        if let Ok(runtime) = Handle::try_current() {
            let retained = Arc::clone(&cell);
            runtime.spawn(async move {
                tokio::time::sleep(RETENTION).await;
                drop(retained);
            });
        }
        Ok::<_, Failure>(pair)
    };
    let pair = Box::pin(cell.get_or_try_init(generate)).await?;
    Ok(pair.clone())
}
