//! Endpoints that Vault lacks: a rule that covers one only by a wildcard grants no more than the policies grant on Vault's equivalents.

use strongroom_kit::{
    Fields, Operation, Rights,
    equivalent::{Added, Equivalent, UNNAMED},
};

use super::{
    Acl, Explanation, RequestPath,
    acl::{can, names},
    index::{Grant, Index},
};

/// A request's parameters and wrapping TTL.
type Parameters<'a> = (&'a Fields, Option<u64>);

/// An equivalent operation that the policies do not allow.
struct Unmet {
    operation: Operation,
    path: String,
    needs_sudo: bool,
}

impl Acl {
    /// Whether a request to an added endpoint passes the rules for Vault's equivalents, or is exempt from them.
    pub(crate) fn allows_equivalents(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
        added: &Added,
        parameters: Parameters<'_>,
    ) -> bool {
        self.unmet(path, operation, added, Some(parameters))
            .is_none()
    }

    /// As [`Acl::capabilities`], without those that an equivalent withholds. `added` looks up the endpoint for an operation on `path`.
    pub(crate) fn effective_capabilities(
        &self,
        path: &RequestPath<'_>,
        added: impl Fn(Operation) -> Option<Added>,
    ) -> Vec<&'static str> {
        if self.is_root() {
            return self.capabilities(path);
        }
        let rights = self.rights(path, Operation::List);
        names(self.without_withheld(rights, path, added))
    }

    /// As [`Acl::explain`], with the rules for an equivalent if those deny the operation.
    pub(crate) fn explain_effective(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
        added: impl Fn(Operation) -> Option<Added>,
    ) -> Explanation {
        let mut explanation = self.explain(path, operation);
        if self.is_root() {
            return explanation;
        }
        let rights = self.rights(path, operation);
        explanation.capabilities = names(self.without_withheld(rights, path, &added));
        let unmet = added(operation)
            .filter(|_| explanation.allowed)
            .and_then(|added| self.unmet(path, operation, &added, None));
        if let Some(unmet) = unmet {
            explanation.allowed = false;
            explanation.reason = format!(
                "only a wildcard matches this endpoint, which Vault lacks, so it also requires {} on {}",
                names(needed(unmet.operation, unmet.needs_sudo)).join(" and "),
                unmet.path.replace(UNNAMED, "*"),
            );
            let equivalent = self.explain(path.sibling(&unmet.path), unmet.operation);
            explanation.decided_by = equivalent.decided_by;
            explanation.passed_over = equivalent.passed_over;
        }
        explanation
    }

    fn without_withheld(
        &self,
        mut rights: Rights,
        path: &RequestPath<'_>,
        added: impl Fn(Operation) -> Option<Added>,
    ) -> Rights {
        for operation in Operation::ALL {
            let is_unmet = |added: Added| self.unmet(path, operation, &added, None).is_some();
            if can(rights, operation) && added(operation).is_some_and(is_unmet) {
                rights.0 &= !Rights::for_operation(operation).0;
                if operation == Operation::Write {
                    rights.0 &= !Rights::CREATE.0;
                }
            }
        }
        rights
    }

    /// Without `parameters`, constraints are not checked.
    fn unmet(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
        added: &Added,
        parameters: Option<Parameters<'_>>,
    ) -> Option<Unmet> {
        let mount = path.text().strip_suffix(added.path.as_str());
        let mount = mount.unwrap_or_default();
        let unnamed = format!("{mount}{}", added.unnamed_path);
        let is_named_in = |index: &Index| {
            let by_wildcard: Vec<&Grant> = index.matching(&unnamed, operation).collect();
            index.matching(path.text(), operation).any(|grant| {
                can(grant.rights, operation)
                    && by_wildcard.iter().all(|it| it.pattern != grant.pattern)
            })
        };
        if self.is_root() || self.indexes().all(is_named_in) {
            return None;
        }
        added.equivalents.iter().find_map(|equivalent| {
            let text = format!("{mount}{}", equivalent.path);
            let paths = if equivalent.for_each_entry {
                self.distinct_entries(&text)
            } else {
                vec![text]
            };
            let is_unmet = |text: &String| !self.meets(&path.sibling(text), equivalent, parameters);
            Some(Unmet {
                path: paths.into_iter().find(is_unmet)?,
                operation: equivalent.operation,
                needs_sudo: equivalent.needs_sudo,
            })
        })
    }

    fn meets(
        &self,
        path: &RequestPath<'_>,
        equivalent: &Equivalent,
        parameters: Option<Parameters<'_>>,
    ) -> bool {
        let operation = equivalent.operation;
        let rights = match parameters {
            Some((fields, wrap_ttl)) => {
                let fields = equivalent.fields.as_ref().unwrap_or(fields);
                self.allows(path, operation, fields, wrap_ttl)
            }
            None => Some(self.rights(path, operation)),
        };
        rights.is_some_and(|rights| rights.has(needed(operation, equivalent.needs_sudo)))
    }

    /// Paths in `folder` that stand for all of its entries: one that no rule singles out, and one for each rule that matches some.
    fn distinct_entries(&self, folder: &str) -> Vec<String> {
        let grants = self.indexes().flat_map(Index::grants);
        let singled_out = grants.filter_map(|grant| grant.pattern.entry_in(folder));
        std::iter::once(format!("{folder}{UNNAMED}"))
            .chain(singled_out)
            .collect()
    }
}

fn needed(operation: Operation, needs_sudo: bool) -> Rights {
    let rights = Rights::for_operation(operation);
    if needs_sudo {
        rights.and(Rights::SUDO)
    } else {
        rights
    }
}
