//! Moves the MFA secrets and login enforcements of merged entities.

use strongroom_kit::{Failure, Transaction};

use super::{
    enforcements::load_enforcements,
    records::{MfaMethodRecord, MfaSecretRecord, MfaUsageRecord, secret_record_name},
};
use crate::records::Entity;

/// Moves the secrets of `sources` to the entity `target_id`, with their used codes and lockouts.
/// Secrets for an ancestor namespace's methods are not moved. If the target already has a secret
/// for a method, `force` replaces it. Otherwise the source's is discarded, and a warning is
/// returned.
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

/// Makes the enforcements that name one of `sources` name `target_id` instead, because the logins
/// of the sources now resolve to the target. Returns a warning for each enforcement that did not
/// name the target before.
pub(crate) async fn merge_enforcements(
    store: &Transaction<'_>,
    sources: &[Entity],
    target_id: &str,
) -> Result<Vec<String>, Failure> {
    let is_source = |id: &String| sources.iter().any(|source| source.id == *id);
    let mut warnings = Vec::new();
    for (name, mut enforcement) in load_enforcements(store).await? {
        let entity_ids = &mut enforcement.identity_entity_ids;
        if !entity_ids.iter().any(is_source) {
            continue;
        }

        entity_ids.retain(|id| !is_source(id));
        if !entity_ids.iter().any(|id| id == target_id) {
            entity_ids.push(target_id.to_owned());
            warnings.push(format!(
                "the MFA login enforcement {name} named a merged entity, and now applies to every \
                 login of the target entity"
            ));
        }
        store.put(&name, &enforcement)?;
    }
    Ok(warnings)
}
