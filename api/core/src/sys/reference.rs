//! All endpoint tables together, for generated documentation and for tests that cover every
//! endpoint.

use strongroom_kit::{Endpoints, Row, equivalent::VaultEquivalents};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::reference::*;
use crate::state::catalog::catalog;
use crate::sys;

/// The endpoints below one path.
pub struct ApiSection {
    /// The mount path. For an engine or auth method that can be enabled at any path, it is the
    /// type, as in `kv-v2/` and `auth/approle/`.
    pub path: String,
    /// The type to enable it as. `None` if it always exists.
    pub kind: Option<&'static str>,
    /// A one-sentence description.
    pub about: &'static str,
    /// Its endpoints.
    pub rows: Vec<&'static Row>,
}

impl ApiSection {
    fn new<E: Sync + 'static>(
        path: String,
        kind: Option<&'static str>,
        table: &'static Endpoints<E>,
    ) -> Self {
        Self {
            path,
            kind,
            about: table.about,
            rows: table.rows().collect(),
        }
    }
}

/// Every section of the API.
#[must_use]
pub fn parts() -> Vec<ApiSection> {
    let mut parts = vec![
        ApiSection::new("sys/".to_owned(), None, &*sys::TABLE),
        ApiSection::new("auth/token/".to_owned(), None, &*sys::token::TABLE),
    ];
    for kind in catalog().auth_methods() {
        let table = catalog().auth_method(kind);
        parts
            .extend(table.map(|table| ApiSection::new(format!("auth/{kind}/"), Some(kind), table)));
    }
    let identity = catalog().engine("identity", None);
    parts.extend(identity.map(|table| ApiSection::new("identity/".to_owned(), None, table)));
    for (kind, table) in catalog().engines() {
        // `cubbyhole` always exists.
        let enabled = Some(kind).filter(|kind| *kind != "cubbyhole");
        parts.push(ApiSection::new(format!("{kind}/"), enabled, table));
    }
    parts
}

/// If Vault lacks the endpoint of this row of [`parts`], the Vault endpoints that the row declares
/// to have the same effect.
#[must_use]
pub fn equivalents(row: &Row) -> Option<&'static VaultEquivalents> {
    let methods = catalog().auth_methods().into_iter();
    let others = methods
        .filter_map(|kind| catalog().auth_method(kind))
        .chain(catalog().engine("identity", None))
        .chain(catalog().engines().into_iter().map(|(_, table)| table));
    sys::TABLE
        .equivalents()
        .chain(sys::token::TABLE.equivalents())
        .chain(others.flat_map(Endpoints::equivalents))
        .find_map(|(candidate, equivalents)| std::ptr::eq(candidate, row).then_some(equivalents))
}
