//! Moves the MFA secrets of merged entities.

use strongroom_kit::{Failure, Transaction};

use super::records::{MfaMethodRecord, MfaSecretRecord, MfaUsageRecord, secret_record_name};
use crate::records::Entity;

/// Moves the secrets of `sources` to the entity `target_id`, with their used codes and lockouts.
/// `force` replaces a secret that the target has. Returns a warning for each secret that was
/// discarded instead.
pub(crate) async fn merge_secrets(
    store: &Transaction<'_>,
    sources: &[Entity],
    target_id: &str,
    force: bool,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for method_id in store.names::<MfaMethodRecord>("").await? {
        let target = secret_record_name(&method_id, target_id);
        for entity in sources {
            let source = secret_record_name(&method_id, &entity.id);
            let Some(secret) = store.get::<MfaSecretRecord>(&source).await? else {
                continue;
            };

            if force || !store.contains::<MfaSecretRecord>(&target).await? {
                store.put(&target, &secret)?;
                store.put(
                    &target,
                    &store
                        .get::<MfaUsageRecord>(&source)
                        .await?
                        .unwrap_or_default(),
                )?;
            } else {
                warnings.push(format!(
                    "the secret of entity {} for MFA method {method_id} was discarded: the target \
                     entity has one, and force is not set",
                    entity.id
                ));
            }
            store.remove::<MfaSecretRecord>(&source);
            store.remove::<MfaUsageRecord>(&source);
        }
    }
    Ok(warnings)
}
