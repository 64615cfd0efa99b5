//! The lease data of a checked-out service account.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Identifies one check-out, so that its lease cannot affect a later borrower of the account.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct LdapCheckOutLease {
    pub(super) set_name: String,
    pub(super) service_account_name: String,
    pub(super) id: String,
}
