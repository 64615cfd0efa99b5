//! Moves the MFA secrets of merged entities.

use strongroom_kit::{Failure, Transaction};

use super::records::{AppKey, Method, Uses, place};
use crate::records::Entity;

/// Moves the secrets of `from` to the entity `to`, with their used codes and lockouts. `force` replaces a secret that `to` has. Returns a
/// warning for each secret that was discarded instead.
pub(crate) async fn merge_secrets(
    store: &Transaction<'_>,
    from: &[Entity],
    to: &str,
    force: bool,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for method in store.names::<Method>("").await? {
        let target = place(&method, to);
        for entity in from {
            let source = place(&method, &entity.id);
            let Some(key) = store.get::<AppKey>(&source).await? else {
                continue;
            };
            if force || !store.contains::<AppKey>(&target).await? {
                store.put(&target, &key)?;
                store.put(
                    &target,
                    &store.get::<Uses>(&source).await?.unwrap_or_default(),
                )?;
            } else {
                warnings.push(format!(
                    "the secret of entity {} for MFA method {method} was discarded: the target entity has one, and force is not set",
                    entity.id
                ));
            }
            store.remove::<AppKey>(&source);
            store.remove::<Uses>(&source);
        }
    }
    Ok(warnings)
}
