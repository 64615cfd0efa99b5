//! Decides which tokens are imported, given their ancestors. It takes linear time, and does not
//! recurse.
//!
//! A token's `links` are its identifiers, among them its own ID and its parent's.

use std::collections::HashMap;

use strongroom_api::import::MAX_TOKEN_ANCESTORS;

use super::{SourceToken, entry::SourceTokenValidity};

/// Whether a token is imported.
#[derive(Clone, Copy)]
pub(super) enum TokenImportStatus<'t> {
    Imported {
        ancestor_count: usize,
    },
    /// The token or an ancestor is [`SourceTokenValidity::Invalid`], or its ancestors form a cycle.
    Invalid,
    /// The token is valid in the source, but cannot be imported.
    Skipped {
        reason: &'t str,
        /// Its nearest ancestor that is imported.
        imported_ancestor: Option<usize>,
    },
}

/// The parent relation of all tokens. A token is identified by its index in `tokens`.
pub(super) struct SourceTokenTree<'t> {
    pub(super) tokens: &'t [SourceToken<'t>],
    by_id: HashMap<&'t str, usize>,
    nodes: Vec<SourceTokenTreeNode<'t>>,
}

struct SourceTokenTreeNode<'t> {
    parent: Option<usize>,
    /// `None` until the token is visited.
    status: Option<TokenImportStatus<'t>>,
    has_children: bool,
}

impl<'t> SourceTokenTree<'t> {
    pub(super) fn new(tokens: &'t [SourceToken<'t>]) -> Self {
        let ids = tokens.iter().map(|token| token.links.id.reveal());
        let by_id: HashMap<&str, usize> = ids.zip(0..).collect();
        let nodes = tokens.iter().map(|token| SourceTokenTreeNode {
            parent: by_id.get(token.links.parent.reveal()).copied(),
            status: None,
            has_children: false,
        });
        let nodes = nodes.collect();
        let mut tree = Self {
            tokens,
            by_id,
            nodes,
        };
        for index in 0..tokens.len() {
            tree.resolve_status(index);
        }
        tree
    }

    /// Determines the status of a token and of its unvisited ancestors.
    fn resolve_status(&mut self, start: usize) {
        let mut chain = Vec::new();
        let mut next = Some(start);
        while let Some(index) = next
            && let Some(node) = self.nodes.get_mut(index)
            && node.status.is_none()
        {
            // A provisional status: it ends the walk at a cycle of parents, whose tokens stay
            // invalid.
            node.status = Some(TokenImportStatus::Invalid);
            chain.push(index);
            next = node.parent;
        }

        // Walk back down, so that each parent's status is known before its child's.
        let mut parent = next;
        for index in chain.into_iter().rev() {
            let status = self.status_given_parent(index, parent);
            if let Some(node) = self.nodes.get_mut(index) {
                node.status = Some(status);
            }
            if let Some(node) = parent.and_then(|parent| self.nodes.get_mut(parent)) {
                node.has_children |= matches!(status, TokenImportStatus::Imported { .. });
            }
            parent = Some(index);
        }
    }

    fn status_given_parent(&self, index: usize, parent: Option<usize>) -> TokenImportStatus<'t> {
        let tokens = self.tokens;
        let unsupported_reason = match tokens.get(index).map(|token| &token.validity) {
            Some(SourceTokenValidity::Valid(())) => None,
            Some(SourceTokenValidity::Unsupported(reason)) => Some(reason.as_str()),
            Some(SourceTokenValidity::Invalid) | None => return TokenImportStatus::Invalid,
        };

        let ancestor_count = match parent.map(|parent| self.status(parent)) {
            None => 0,
            Some(TokenImportStatus::Imported { ancestor_count }) => ancestor_count + 1,
            Some(TokenImportStatus::Invalid) => return TokenImportStatus::Invalid,
            Some(TokenImportStatus::Skipped {
                imported_ancestor, ..
            }) => {
                let reason = unsupported_reason.unwrap_or("its parent is not imported");
                return TokenImportStatus::Skipped {
                    reason,
                    imported_ancestor,
                };
            }
        };

        let skip_reason = match unsupported_reason {
            None if ancestor_count > MAX_TOKEN_ANCESTORS => Some("it has too many ancestors"),
            reason => reason,
        };
        match skip_reason {
            Some(reason) => TokenImportStatus::Skipped {
                reason,
                imported_ancestor: parent,
            },
            None => TokenImportStatus::Imported { ancestor_count },
        }
    }

    pub(super) fn find(&self, id: &str) -> Option<usize> {
        self.by_id.get(id).copied()
    }

    pub(super) fn status(&self, index: usize) -> TokenImportStatus<'t> {
        let status = self.nodes.get(index).and_then(|node| node.status);
        status.unwrap_or(TokenImportStatus::Invalid)
    }

    pub(super) fn parent(&self, index: usize) -> Option<&'t SourceToken<'t>> {
        self.tokens.get(self.nodes.get(index)?.parent?)
    }

    /// Whether any child of the token is imported.
    pub(super) fn has_children(&self, index: usize) -> bool {
        self.nodes.get(index).is_some_and(|node| node.has_children)
    }
}
