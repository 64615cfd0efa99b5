//! Warns of other keys with the label of a seal key. The node is not affected by them, but an
//! operator who backs up or destroys a key by its label is. The search also shows which token holds the
//! key.

use super::handle::Hsm;
use crate::{
    capabilities::{LabelSearch, TokenIdentity},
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
            Ok(search) => {
                for warning in search
                    .warnings
                    .iter()
                    .filter(|&new| !known.warnings.contains(new))
                {
                    tracing::warn!("{warning}");
                }
                *known = search;
            }
            Err(error) if error.is_key_absent() => known.warnings.clear(),
            Err(error) => tracing::debug!(seal, %error, "the search for duplicate labels failed"),
        }
        known.warnings.clone()
    }

    /// Returns the last results of [`Hsm::find_duplicate_labels`] for the keys of `config` that
    /// this node has. Never calls the HSM.
    #[must_use]
    pub fn duplicate_label_warnings(&self, config: &SealConfig) -> Vec<String> {
        let searches = config.parts().filter_map(|part| self.last_search(part));
        searches.flat_map(|search| search.warnings).collect()
    }

    /// Returns the tokens in which [`Hsm::find_duplicate_labels`] last searched for the active key
    /// of `config`. Never calls the HSM.
    #[must_use]
    pub fn active_tokens(&self, config: &SealConfig) -> Vec<TokenIdentity> {
        let searches = config
            .active_parts()
            .filter_map(|part| self.last_search(part));
        searches.map(|search| search.token).collect()
    }

    fn last_search(&self, part: &SealKey) -> Option<LabelSearch> {
        let search = lock(&self.0.duplicate_labels)
            .get(&part.fingerprint)
            .cloned();
        search.filter(|_| self.has_part(part))
    }

    async fn search_labels(
        &self,
        config: &SealConfig,
        part: &SealKey,
    ) -> Result<LabelSearch, HsmError> {
        let backend = self.backend_for(part)?;
        let seal_keys = config.filter_parts(|other| backend.owns(other));
        let module = backend.module_for(part)?;
        let mut search = module.duplicate_labels(seal_keys, part.version).await?;
        for warning in &mut search.warnings {
            *warning = format!("seal `{}`: {warning}", backend.name);
        }
        Ok(search)
    }
}
