//! The server from which a mount was imported. Where that server issues less than Strongroom, the
//! mount keeps its rules, unless it has the option `source_rules=false`.
//!
//! The origin belongs to the mount, because some endpoints use no role, and because writing a role
//! again resets the fields that the source lacks. It is a separate storage entry, which version
//! 0.2.0 would ignore, so an import below feature level 3 leaves it out.

use strongroom_kit::{Cx, Failure};

/// Whose rules a mount issues certificates by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PkiMountOrigin {
    /// The mount was not imported.
    Strongroom,
    /// The mount was imported from Vault.
    Vault,
    /// The mount was imported from OpenBao.
    OpenBao,
}

fn marker_path() -> String {
    "imported-from".to_owned()
}

impl PkiMountOrigin {
    /// Records the origin of the request's mount.
    pub fn save(self, cx: Cx<'_>) {
        let name = match self {
            Self::Strongroom => None,
            Self::Vault => Some(b"vault".to_vec()),
            Self::OpenBao => Some(b"openbao".to_vec()),
        };
        cx.store.write(marker_path(), name.map(Into::into), false);
    }

    pub(crate) async fn load(cx: Cx<'_>) -> Result<Self, Failure> {
        let options = cx.request.mount.options;
        let option = options.and_then(|options| options.get("source_rules"));
        if option.is_some_and(|value| value == "false") {
            return Ok(Self::Strongroom);
        }
        // The entry never changes, so a commit need not depend on it.
        let name = cx.store.read_untracked(&marker_path(), false).await?;
        match name.as_ref().map(|name| name.as_slice()) {
            None => Ok(Self::Strongroom),
            Some(b"vault") => Ok(Self::Vault),
            Some(b"openbao") => Ok(Self::OpenBao),
            Some(_) => Err(Failure::Internal(
                "the mount was imported from an unknown product".to_owned(),
            )),
        }
    }

    pub(crate) fn is_imported(self) -> bool {
        self != Self::Strongroom
    }

    /// Whether the endpoint at `path` ignores a request's `not_before`.
    pub(crate) fn ignores_not_before(self, path: &str) -> bool {
        match self {
            Self::Strongroom => false,
            Self::Vault => true,
            Self::OpenBao => !matches!(
                path.split('/').collect::<Vec<_>>().as_slice(),
                ["issue", ..] | ["issuer", _, "issue", ..]
            ),
        }
    }
}
