//! The last CRLs that another server signed for an issuer that cannot sign one here.
//!
//! Invariant: they are deleted as soon as an issuer can sign a newer CRL, so that retiring it again
//! never publishes an older one, which lacks the revocations since.

use strongroom_kit::{Cx, Failure};

pub(crate) fn complete_path(crl_id: &str) -> String {
    format!("imported-crl/{crl_id}")
}

pub(crate) fn delta_path(crl_id: &str) -> String {
    format!("imported-delta-crl/{crl_id}")
}

pub(crate) async fn exists(cx: Cx<'_>, crl_id: &str) -> Result<bool, Failure> {
    let path = complete_path(crl_id);
    Ok(cx.store.read_untracked(&path, false).await?.is_some())
}

pub(crate) async fn delete(cx: Cx<'_>, crl_id: &str) -> Result<(), Failure> {
    for path in [complete_path(crl_id), delta_path(crl_id)] {
        // Only an import creates the entry, so a commit need not depend on it.
        if cx.store.read_untracked(&path, false).await?.is_some() {
            cx.store.write(path, None, false);
        }
    }
    Ok(())
}
