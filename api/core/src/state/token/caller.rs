//! The holder of a valid token.

use std::sync::Arc;

use strongroom_kit::{Capabilities, Operation};

use super::{CachedToken, TokenEntry, salted_id};
use crate::{
    ports::Barrier,
    state::{effective_policies::EffectivePolicies, namespaces::Namespace},
};

/// A caller that has presented a valid token.
#[derive(Clone)]
pub(crate) struct AuthenticatedCaller {
    pub(crate) cached_token: CachedToken,
    pub(crate) effective_policies: Arc<EffectivePolicies>,
}

impl AuthenticatedCaller {
    /// The holder of a DR operation token, which has no stored entry. No policy restricts it; only
    /// the limits on what a DR secondary serves do (`dispatch/secondary.rs`).
    pub(crate) fn dr_operator(
        barrier: &dyn Barrier,
        operation_token: &str,
        accessor: String,
    ) -> Self {
        let entry = TokenEntry {
            accessor,
            display_name: "dr-operation-token".to_owned(),
            ..TokenEntry::default()
        };
        Self {
            cached_token: CachedToken {
                id: salted_id(barrier, operation_token).into(),
                stored_key: None,
                mod_index: 0,
                keys_in_use: barrier.keys_in_use(),
                entry: Arc::new(entry),
                is_large: false,
                effective_policies: Arc::default(),
            },
            effective_policies: EffectivePolicies::root(),
        }
    }

    /// Whether the token has `capabilities` on a local path of `namespace`, as evaluated for
    /// `operation`.
    pub(crate) fn has_capabilities(
        &self,
        namespace: &Namespace,
        local_path: &str,
        operation: Operation,
        capabilities: Capabilities,
    ) -> bool {
        let full_path = namespace.full_path(local_path);
        let path = self.effective_policies.request_path(namespace, &full_path);
        path.is_some_and(|path| {
            self.effective_policies
                .acl
                .capabilities_for(&path, operation)
                .contains(capabilities)
        })
    }

    /// The policy version that the caller's authorization depends on, besides the token's own
    /// entry. `None` if it depends on none.
    pub(crate) fn policy_version(&self) -> Option<u64> {
        Some(self.effective_policies.policy_version).filter(|version| *version != 0)
    }
}
