//! PKI: setting up a CA, roles, issuing, and the certificates that were issued.

mod certificates;
mod inventory;
mod issue;
mod issuer_list;
mod issuers;
mod overview;
mod roles;
mod setup;
mod urls;
mod x509;

use super::{field::SelectOptions, task::TaskRequest};
use crate::request::page_result::PageResult;

/// The key types that a role can require.
const ROLE_KEY_TYPES: SelectOptions = &[
    ("ec:256", "ECDSA P-256"),
    ("ec:384", "ECDSA P-384"),
    ("ec:521", "ECDSA P-521"),
    ("rsa:2048", "RSA 2048"),
    ("rsa:3072", "RSA 3072"),
    ("rsa:4096", "RSA 4096"),
    ("ed25519:0", "Ed25519"),
    ("mldsa:44", "ML-DSA-44"),
    ("mldsa:65", "ML-DSA-65"),
    ("mldsa:87", "ML-DSA-87"),
    ("any:0", "Any"),
];
/// The key types that can be generated: all but "Any".
const KEY_TYPES: SelectOptions = ROLE_KEY_TYPES.split_at(ROLE_KEY_TYPES.len() - 1).0;

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match (
        task.section.as_str(),
        task.item_name.is_empty(),
        task.action(),
    ) {
        ("overview", true, "") => overview::show(task).await,
        ("certificates", true, "") => certificates::list(task).await,
        ("certificates", true, "issue") => issue::serve(task).await,
        ("certificates", false, "") => certificates::show(task).await,
        ("certificates", false, "revoke") => certificates::revoke(task).await,
        ("roles", ..) => roles::serve(task).await,
        ("issuers", true, "") => issuers::list(task).await,
        ("issuers", true, "root") => setup::generate_root(task).await,
        ("issuers", true, "intermediate") => setup::generate_intermediate(task).await,
        ("issuers", true, "sign") => setup::sign_intermediate(task).await,
        ("issuers", true, "set-signed") => setup::set_signed(task).await,
        ("issuers", true, "import") => setup::import_ca(task).await,
        ("issuers", false, "") => issuers::show(task).await,
        ("issuers", false, "default") => issuers::make_default(task).await,
        ("urls", true, "") => urls::serve(task).await,
        _ => Err(task.not_found()),
    }
}
