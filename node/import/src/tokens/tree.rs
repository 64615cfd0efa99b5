//! Which tokens are imported, given their ancestors. Linear in their number, and without recursion.

use std::collections::HashMap;

use strongroom_api::import::MAX_TOKEN_ANCESTORS;

use super::{Token, entry::Verdict};

/// What becomes of a token.
#[derive(Clone, Copy)]
pub(super) enum Status<'t> {
    Imported {
        ancestors: usize,
    },
    /// It or an ancestor has expired or is being revoked.
    Invalid,
    /// It is valid at the source.
    LeftOut {
        reason: &'t str,
        /// Its nearest ancestor that is imported.
        ancestor: Option<usize>,
    },
}

/// Tokens are named by their position.
pub(super) struct Tree<'t> {
    pub(super) tokens: &'t [Token<'t>],
    by_id: HashMap<&'t str, usize>,
    nodes: Vec<Node<'t>>,
}

struct Node<'t> {
    parent: Option<usize>,
    /// `None`: not visited yet.
    status: Option<Status<'t>>,
    has_children: bool,
}

impl<'t> Tree<'t> {
    pub(super) fn new(tokens: &'t [Token<'t>]) -> Self {
        let ids = tokens.iter().map(|token| token.header.id.reveal());
        let by_id: HashMap<&str, usize> = ids.zip(0..).collect();
        let nodes = tokens.iter().map(|token| Node {
            parent: by_id.get(token.header.parent.reveal()).copied(),
            status: None,
            has_children: false,
        });
        let nodes = nodes.collect();
        let mut tree = Self {
            tokens,
            by_id,
            nodes,
        };
        for at in 0..tokens.len() {
            tree.decide(at);
        }
        tree
    }

    /// Decides on a token and on its undecided ancestors.
    fn decide(&mut self, start: usize) {
        let (mut chain, mut next) = (Vec::new(), Some(start));
        while let Some(at) = next
            && let Some(node) = self.nodes.get_mut(at)
            && node.status.is_none()
        {
            // Provisional: a cycle of parents ends here, and stays invalid.
            node.status = Some(Status::Invalid);
            chain.push(at);
            next = node.parent;
        }
        let mut parent = next;
        for at in chain.into_iter().rev() {
            let status = self.status_below(at, parent);
            if let Some(node) = self.nodes.get_mut(at) {
                node.status = Some(status);
            }
            if let Some(node) = parent.and_then(|parent| self.nodes.get_mut(parent)) {
                node.has_children |= matches!(status, Status::Imported { .. });
            }
            parent = Some(at);
        }
    }

    fn status_below(&self, at: usize, parent: Option<usize>) -> Status<'t> {
        let tokens = self.tokens;
        let unsupported = match tokens.get(at).map(|token| &token.verdict) {
            Some(Verdict::Valid(())) => None,
            Some(Verdict::Unsupported(reason)) => Some(reason.as_str()),
            Some(Verdict::Invalid) | None => return Status::Invalid,
        };
        let ancestors = match parent.map(|parent| self.status(parent)) {
            None => 0,
            Some(Status::Imported { ancestors }) => ancestors + 1,
            Some(Status::Invalid) => return Status::Invalid,
            Some(Status::LeftOut { ancestor, .. }) => {
                let reason = unsupported.unwrap_or("its parent is not imported");
                return Status::LeftOut { reason, ancestor };
            }
        };
        let too_deep = (ancestors > MAX_TOKEN_ANCESTORS).then_some("it has too many ancestors");
        match unsupported.or(too_deep) {
            Some(reason) => Status::LeftOut {
                reason,
                ancestor: parent,
            },
            None => Status::Imported { ancestors },
        }
    }

    pub(super) fn find(&self, id: &str) -> Option<usize> {
        self.by_id.get(id).copied()
    }

    pub(super) fn status(&self, at: usize) -> Status<'t> {
        let status = self.nodes.get(at).and_then(|node| node.status);
        status.unwrap_or(Status::Invalid)
    }

    pub(super) fn parent(&self, at: usize) -> Option<&'t Token<'t>> {
        self.tokens.get(self.nodes.get(at)?.parent?)
    }

    /// Whether a child of it is imported.
    pub(super) fn has_children(&self, at: usize) -> bool {
        self.nodes.get(at).is_some_and(|node| node.has_children)
    }
}
