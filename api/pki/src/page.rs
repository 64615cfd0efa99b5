//! Pagination of listings, as in OpenBao.

use schemars::JsonSchema;
use serde::Deserialize;

/// Pagination of a list.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Page {
    /// Lists only the keys that sort after this one, which need not exist.
    pub(crate) after: String,
    /// Maximum number of keys to list. 0 or less lists all.
    limit: i64,
}

impl Page {
    /// Selects it from sorted `keys`.
    pub(crate) fn of(&self, keys: impl IntoIterator<Item = String>) -> Vec<String> {
        let limit = usize::try_from(self.limit).ok().filter(|limit| *limit > 0);
        let keys = keys.into_iter().filter(|key| *key > self.after);
        keys.take(limit.unwrap_or(usize::MAX)).collect()
    }
}
