//! Reads environment variables, trying Strongroom's prefix first, then Vault's, then OpenBao's.

use std::sync::Arc;

pub use strongroom_kit::fields::parse_bool;

/// Looks up one variable.
type VariableLookup = dyn Fn(&str) -> Option<String> + Send + Sync;

const PREFIXES: [&str; 3] = ["STRONGROOM", "VAULT", "BAO"];

/// A source of environment variables. It wraps a lookup function, so that tests need not modify the
/// process environment.
#[derive(Clone)]
pub struct Environment(Arc<VariableLookup>);

impl Environment {
    /// The process environment. A value that is not valid Unicode counts as unset.
    pub fn from_process() -> Self {
        Self(Arc::new(|name| std::env::var(name).ok()))
    }

    /// An environment without variables, for a server that must ignore the process environment.
    pub fn empty() -> Self {
        Self(Arc::new(|_| None))
    }

    /// An environment with exactly these names and values.
    pub fn from_pairs(variables: &[(&str, &str)]) -> Self {
        let variables: std::collections::HashMap<String, String> = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        Self(Arc::new(move |name| variables.get(name).cloned()))
    }

    /// This environment without the variables that [`Self::find_prefixed`] finds for `suffixes`.
    pub fn without(&self, suffixes: &'static [&'static str]) -> Self {
        let unfiltered = self.clone();
        Self(Arc::new(move |name: &str| match name.split_once('_') {
            Some((prefix, suffix)) if PREFIXES.contains(&prefix) && suffixes.contains(&suffix) => {
                None
            }
            Some(_) | None => unfiltered.get(name),
        }))
    }

    /// This environment, and those of `defaults` that it does not have.
    pub fn with_defaults(&self, defaults: Vec<(String, String)>) -> Self {
        let preferred = self.clone();
        let defaults: std::collections::HashMap<String, String> = defaults.into_iter().collect();
        Self(Arc::new(move |name: &str| {
            preferred.get(name).or_else(|| defaults.get(name).cloned())
        }))
    }

    /// Looks up a variable by its full name. An empty value counts as unset.
    pub fn get(&self, name: &str) -> Option<String> {
        (self.0)(name).filter(|value| !value.is_empty())
    }

    /// Returns the name and value of the first that is set of `STRONGROOM_<suffix>`,
    /// `VAULT_<suffix>` and `BAO_<suffix>`.
    pub fn find_prefixed(&self, suffix: &str) -> Option<(String, String)> {
        PREFIXES.iter().find_map(|prefix| {
            let name = format!("{prefix}_{suffix}");
            self.get(&name).map(|value| (name, value))
        })
    }
}
