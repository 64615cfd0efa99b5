//! The declaration of a setting: key, default, environment variable and help text.
//!
//! The parser reads a setting through its declaration, and `reference.rs` generates the tables of
//! `docs/reference/configuration.md` from it.

/// One setting whose default is a `T`.
#[derive(Clone, Copy)]
pub(super) struct Setting<T = DefaultDescription> {
    pub(super) key: &'static str,
    pub(super) default: T,
    /// The environment variable, without its prefix: `STRONGROOM_`, `VAULT_` or `BAO_`.
    pub(super) variable: Option<&'static str>,
    /// Variables without a prefix, such as a cloud provider's own. They take precedence over
    /// `variable`.
    pub(super) unprefixed_variables: &'static [&'static str],
    /// Whether the file takes precedence over the environment.
    file_takes_precedence: bool,
    /// Whether an unquoted number keeps its digits exactly as written.
    pub(super) is_verbatim: bool,
}

/// Describes a default that is not a fixed value, such as "required" or "none".
#[derive(Clone, Copy, Debug)]
pub(super) struct DefaultDescription(
    #[cfg_attr(not(test), expect(dead_code, reason = "for the documentation"))]
    pub(super)  &'static str,
);

impl Setting {
    /// A setting without a fixed default. `default` documents what applies when it is unset.
    pub(super) const fn with_default_text(key: &'static str, default: &'static str) -> Self {
        Self::new(key, DefaultDescription(default))
    }
}

impl<T: Copy> Setting<T> {
    pub(super) const fn new(key: &'static str, default: T) -> Self {
        Self {
            key,
            default,
            variable: None,
            unprefixed_variables: &[],
            file_takes_precedence: false,
            is_verbatim: false,
        }
    }

    /// Keeps a number as written, including its leading zeros.
    pub(super) const fn keep_leading_zeros(mut self) -> Self {
        self.is_verbatim = true;
        self
    }

    /// Adds a prefixed variable, which takes precedence over the file.
    pub(super) const fn env(mut self, variable: &'static str) -> Self {
        self.variable = Some(variable);
        self
    }

    /// Adds variables by their full names. They take precedence over the file.
    pub(super) const fn unprefixed_env(mut self, variables: &'static [&'static str]) -> Self {
        self.unprefixed_variables = variables;
        self
    }

    /// Adds a variable that clients also read. The file takes precedence, because the variable may
    /// be meant for a user's CLI on this host.
    pub(super) const fn env_if_not_in_file(mut self, variable: &'static str) -> Self {
        self.file_takes_precedence = true;
        self.env(variable)
    }

    /// Returns the value that takes precedence.
    pub(super) fn apply_precedence<V>(
        self,
        in_file: Option<V>,
        in_environment: Option<V>,
    ) -> Option<V> {
        if self.file_takes_precedence {
            in_file.or(in_environment)
        } else {
            in_environment.or(in_file)
        }
    }
}

/// Declares a constant for each setting, and for tests a function `$table` that lists them. A
/// setting's doc comment is its description in the reference page.
macro_rules! settings {
    ($table:ident: $($(#[doc = $help:literal])+ $name:ident $(: $type:ty)? = $setting:expr;)+) => {
        $($(#[doc = $help])+ pub(super) const $name: Setting$(<$type>)? = $setting;)+

        #[cfg(test)]
        pub(super) fn $table() -> Vec<super::reference::SettingDocRow> {
            vec![$(super::reference::SettingDocRow::new($name, concat!($($help),+))),+]
        }
    };
}
pub(super) use settings;
