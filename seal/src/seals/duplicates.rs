//! Warns of other keys with the label of a seal key. The node is not affected by them, but an
//! operator who backs up or destroys a key by its label is.

use super::handle::Hsm;
use crate::{
    config::{SealConfig, SealKey},
    error::HsmError,
    sync::lock,
};

impl Hsm {
    /// Searches this node's HSM for other keys with the labels of `part`, a key of `config`.
    /// Returns the warnings, which name the cluster's key by its ID, and logs those that are new.
    /// If the search fails, the previous result stands.
    pub async fn find_duplicate_labels(&self, config: &SealConfig, part: &SealKey) -> Vec<String> {
        if part.is_software_key() || !self.has_part(part) {
            return Vec::new();
        }
        let outcome = self.search_labels(config, part).await;

        let seal = part.seal_name();
        let mut known = lock(&self.0.duplicate_labels);
        let known = known.entry(part.fingerprint.clone()).or_default();
        match outcome {
            Ok(warnings) => {
                for warning in warnings.iter().filter(|&new| !known.contains(new)) {
                    tracing::warn!("{warning}");
                }
                *known = warnings;
            }
            Err(error) if error.is_key_absent() => known.clear(),
            Err(error) => tracing::debug!(seal, %error, "the search for duplicate labels failed"),
        }
        known.clone()
    }

    /// Returns the last results of [`Hsm::find_duplicate_labels`] for the keys of `config` that
    /// this node has. Never calls the HSM.
    #[must_use]
    pub fn duplicate_label_warnings(&self, config: &SealConfig) -> Vec<String> {
        let known = |part: &SealKey| {
            let known = lock(&self.0.duplicate_labels);
            known.get(&part.fingerprint).cloned()
        };
        let parts = config.parts().filter(|part| self.has_part(part));
        parts.filter_map(known).flatten().collect()
    }

    async fn search_labels(
        &self,
        config: &SealConfig,
        part: &SealKey,
    ) -> Result<Vec<String>, HsmError> {
        let backend = self.backend_for(part)?;
        let seal_keys = config.filter_parts(|other| backend.owns(other));
        let module = backend.module_for(part)?;
        let warnings = module.duplicate_labels(seal_keys, part.version).await?;
        let with_seal = |warning: String| format!("seal `{}`: {warning}", backend.name);
        Ok(warnings.into_iter().map(with_seal).collect())
    }
}
