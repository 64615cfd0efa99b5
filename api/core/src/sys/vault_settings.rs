//! Settings of Vault that version 0.1.0 accepts and drops, and that can be stored only from the
//! feature level of [`Feature::VaultSettings`] on.
//!
//! Until the upgrade to that level is finalized, a request with such a setting must still succeed.
//! None of these settings is a security restriction, so they are dropped with a warning.

use strongroom_kit::{Cx, Feature, Response};

/// Whether such settings can be stored.
pub(super) fn can_store_vault_settings<E>(cx: Cx<'_, E>) -> bool {
    cx.store.feature_level() >= Feature::VaultSettings.level()
}

/// Adds a warning for each of the `dropped` settings.
pub(super) fn warn_of_dropped(response: Response, dropped: &[&str]) -> Response {
    dropped.iter().fold(response, |response, name| {
        response.with_warning(format!(
            "{name} is ignored until the upgrade is finalized (operator upgrade finalize)"
        ))
    })
}
