//! Environment variables, under our name first, then Vault's, then OpenBao's.

use std::sync::Arc;

/// Looks up one variable.
type VariableLookup = dyn Fn(&str) -> Option<String> + Send + Sync;

const PREFIXES: [&str; 3] = ["STRONGROOM", "VAULT", "BAO"];

/// The environment; a function, so that tests need not change the process's own.
#[derive(Clone)]
pub struct Environment(Arc<VariableLookup>);

impl Environment {
    /// The process's own. What is not Unicode counts as unset.
    pub fn from_process() -> Self {
        Self(Arc::new(|name| std::env::var(name).ok()))
    }

    /// No variables: for a server that those of the process are not about.
    pub fn empty() -> Self {
        Self(Arc::new(|_| None))
    }

    /// Fixed variables.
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

    /// A variable by its whole name; the empty one counts as unset.
    pub fn get(&self, name: &str) -> Option<String> {
        (self.0)(name).filter(|value| !value.is_empty())
    }

    /// `STRONGROOM_<suffix>`, `VAULT_<suffix>` or `BAO_<suffix>`, in this order, with the name it was found under.
    pub fn find_prefixed(&self, suffix: &str) -> Option<(String, String)> {
        PREFIXES.iter().find_map(|prefix| {
            let name = format!("{prefix}_{suffix}");
            self.get(&name).map(|value| (name, value))
        })
    }
}

/// A boolean as Go's `strconv.ParseBool` reads it; the empty text is false.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "" | "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}
