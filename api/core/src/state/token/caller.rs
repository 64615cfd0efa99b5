//! The holder of a valid token.

use std::sync::Arc;

use strongroom_kit::{Operation, Rights};

use super::{Remembered, TokenEntry, id};
use crate::{
    ports::Barrier,
    state::{namespaces::Namespace, rights::Standing},
};

/// Who has shown a valid token.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) known: Remembered,
    pub(crate) standing: Arc<Standing>,
}

impl Caller {
    /// The holder of a DR operation token, which has no stored entry. No policy limits it: only the gate of the secondary does.
    pub(crate) fn dr_operator(barrier: &dyn Barrier, operation_token: &str) -> Self {
        let entry = TokenEntry {
            display_name: "dr-operation-token".to_owned(),
            ..TokenEntry::default()
        };
        Self {
            known: Remembered {
                id: id(barrier, operation_token).into(),
                stored_key: None,
                mod_index: 0,
                entry: Arc::new(entry),
                is_large: false,
                standing: Arc::default(),
            },
            standing: Standing::unlimited(),
        }
    }

    /// Whether the token may do `operation` at a local path of `namespace`, and has `rights` there.
    pub(crate) fn has(
        &self,
        namespace: &Namespace,
        local: &str,
        operation: Operation,
        rights: Rights,
    ) -> bool {
        let full = namespace.full(local);
        let path = self.standing.path(namespace, &full);
        path.is_some_and(|path| self.standing.acl.rights(&path, operation).has(rights))
    }

    /// What the decision to let it in rests on besides the token's own entry: the log index of the last change of rights.
    pub(crate) fn version(&self) -> Option<u64> {
        Some(self.standing.version).filter(|version| *version != 0)
    }
}
