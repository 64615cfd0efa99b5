//! The groups of source versions that behave alike.

use crate::{SourceProduct, SourceSnapshot};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SourceDialect {
    /// Vault 2, which Strongroom follows.
    Vault2,
    /// Vault 1. OpenBao was forked from 1.14, so a release may behave like either of the others.
    Vault1,
    OpenBao,
}

impl SourceDialect {
    pub(super) fn of(source: &SourceSnapshot) -> Self {
        match source.product {
            SourceProduct::OpenBao => Self::OpenBao,
            SourceProduct::Vault if source.version.starts_with("2.") => Self::Vault2,
            SourceProduct::Vault => Self::Vault1,
        }
    }
}
