//! The kinds of databases, by their plugin names.

/// A kind of database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DatabaseKind {
    Postgresql,
    MySql,
    /// MySQL with usernames of at most 16 characters.
    LegacyMySql,
    Redis,
}

impl DatabaseKind {
    /// Each kind by Vault's plugin names for it.
    pub(crate) const BY_PLUGIN_NAME: [(&'static str, Self); 7] = [
        ("mysql-aurora-database-plugin", Self::LegacyMySql),
        ("mysql-database-plugin", Self::MySql),
        ("mysql-legacy-database-plugin", Self::LegacyMySql),
        ("mysql-rds-database-plugin", Self::LegacyMySql),
        ("postgresql-database-plugin", Self::Postgresql),
        ("redis-database-plugin", Self::Redis),
        ("valkey-database-plugin", Self::Redis),
    ];

    pub(crate) fn from_plugin_name(name: &str) -> Option<Self> {
        let mut plugins = Self::BY_PLUGIN_NAME.iter();
        plugins
            .find(|(plugin_name, _)| *plugin_name == name)
            .map(|(_, kind)| *kind)
    }

    /// Whether a role may omit `creation_statements`.
    pub(crate) fn has_default_creation_statements(self) -> bool {
        self == Self::Redis
    }

    /// The template for a connection without `username_template`.
    pub(crate) fn default_username_template(self) -> &'static str {
        match self {
            Self::Postgresql => {
                r#"{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 8) (.RoleName | truncate 8) (random 20) (unix_time) | truncate 63 }}"#
            }
            Self::MySql => {
                r#"{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 10) (.RoleName | truncate 10) (random 20) (unix_time) | truncate 32 }}"#
            }
            Self::LegacyMySql => {
                r#"{{ printf "v-%s-%s" (.RoleName | truncate 4) (random 20) | truncate 16 }}"#
            }
            Self::Redis => {
                r#"{{ printf "v_%s_%s_%s_%s" (.DisplayName | truncate 64) (.RoleName | truncate 64) (random 20) (unix_time) | uppercase }}"#
            }
        }
    }
}
