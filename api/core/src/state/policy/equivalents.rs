//! Authorizes *added endpoints*, those that Vault lacks. Each declares its *equivalents*: the
//! operations of Vault that have the same effect. A rule that covers an added endpoint only by a
//! wildcard grants no more than the policies grant on these equivalents, and needs the approvals
//! that they need.
//!
//! A *grant* is the merged rules for one path pattern, and an `AclIndex` a searchable set of
//! grants.

use strongroom_kit::{
    Capabilities, Operation, RequestFields,
    equivalent::{AddedEndpointRequest, EquivalentRequest, UNNAMED},
};

use super::{
    Acl, ControlFactor, Explanation, RequestPath,
    acl::{capability_names, permits},
    index::{AclGrant, AclIndex},
};

/// A request's parameters and wrapping TTL.
type AclRequestParameters<'a> = (&'a RequestFields, Option<u64>);

/// An equivalent operation that the policies do not allow.
struct UnmetEquivalent {
    operation: Operation,
    path: String,
    needs_sudo: bool,
}

impl Acl {
    /// Whether a request to an added endpoint passes the rules for Vault's equivalents, or need
    /// not, because a rule names the endpoint explicitly or the token is a root token.
    pub(crate) fn allows_equivalents(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
        added_endpoint: &AddedEndpointRequest,
        parameters: AclRequestParameters<'_>,
    ) -> bool {
        self.allows_equivalents_if_approved(path, operation, added_endpoint, parameters)
            && self
                .equivalent_factors(path, operation, added_endpoint)
                .is_empty()
    }

    /// The distinct control group factors that the request's equivalents would have to meet.
    pub(crate) fn equivalent_factors(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
        added_endpoint: &AddedEndpointRequest,
    ) -> Vec<&ControlFactor> {
        let mut factors = Vec::new();
        for (text, equivalent) in self.required_equivalents(path, operation, added_endpoint) {
            let needed = Capabilities::for_operation(equivalent.operation);
            for factor in self.control_factors(&path.sibling(&text), equivalent.operation) {
                if factor.capabilities.contains(needed) && !factors.contains(&factor) {
                    factors.push(factor);
                }
            }
        }
        factors
    }

    /// Like [`Acl::allows_equivalents`], for a caller that enforces [`Acl::equivalent_factors`].
    pub(crate) fn allows_equivalents_if_approved(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
        added_endpoint: &AddedEndpointRequest,
        parameters: AclRequestParameters<'_>,
    ) -> bool {
        self.find_unmet_equivalent(path, operation, added_endpoint, Some(parameters))
            .is_none()
    }

    /// Like [`Acl::allows_equivalents_if_approved`], before parameter constraints are checked.
    pub(super) fn has_equivalents(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
        added_endpoint: &AddedEndpointRequest,
    ) -> bool {
        self.find_unmet_equivalent(path, operation, added_endpoint, None)
            .is_none()
    }

    /// Like [`Acl::capability_names`], without the capabilities for operations whose equivalents
    /// are not allowed. `added_endpoint` looks up the endpoint for an operation on `path`.
    pub(crate) fn effective_capabilities(
        &self,
        path: &RequestPath<'_>,
        added_endpoint: impl Fn(Operation) -> Option<AddedEndpointRequest>,
    ) -> Vec<&'static str> {
        if self.is_root() {
            return self.capability_names(path);
        }
        // With `List`, a path with a trailing slash is matched as it would be in a list request.
        let capabilities = self.capabilities_if_approved(path, Operation::List);
        capability_names(self.without_unmet_equivalents(capabilities, path, added_endpoint))
    }

    /// Like [`Acl::explain`], but reports the rules for an equivalent if those deny the operation.
    pub(crate) fn explain_effective(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
        added_endpoint: impl Fn(Operation) -> Option<AddedEndpointRequest>,
    ) -> Explanation {
        let mut explanation = self.explain(path, operation);
        if self.is_root() {
            return explanation;
        }

        let capabilities = self.capabilities_if_approved(path, operation);
        explanation.capabilities =
            capability_names(self.without_unmet_equivalents(capabilities, path, &added_endpoint));

        if explanation.allowed
            && let Some(endpoint) = added_endpoint(operation)
            && let Some(unmet) = self.find_unmet_equivalent(path, operation, &endpoint, None)
        {
            explanation.allowed = false;
            explanation.reason = format!(
                "only a wildcard matches this endpoint, which Vault lacks, \
                 so it also requires {} on {}",
                capability_names(required_capabilities(unmet.operation, unmet.needs_sudo))
                    .join(" and "),
                unmet.path.replace(UNNAMED, "*"),
            );
            let equivalent = self.explain(path.sibling(&unmet.path), unmet.operation);
            explanation.decided_by = equivalent.decided_by;
            explanation.passed_over = equivalent.passed_over;
        } else if explanation.allowed
            && let Some(endpoint) = added_endpoint(operation)
            && !self
                .equivalent_factors(path, operation, &endpoint)
                .is_empty()
        {
            "allowed with the approval of a control group".clone_into(&mut explanation.reason);
        }
        explanation
    }

    fn without_unmet_equivalents(
        &self,
        mut capabilities: Capabilities,
        path: &RequestPath<'_>,
        added_endpoint: impl Fn(Operation) -> Option<AddedEndpointRequest>,
    ) -> Capabilities {
        for operation in Operation::ALL {
            let is_unmet = |added_endpoint: AddedEndpointRequest| {
                self.find_unmet_equivalent(path, operation, &added_endpoint, None)
                    .is_some()
            };
            if permits(capabilities, operation) && added_endpoint(operation).is_some_and(is_unmet) {
                capabilities.0 &= !Capabilities::for_operation(operation).0;
                if operation == Operation::Write {
                    capabilities.0 &= !Capabilities::CREATE.0;
                }
            }
        }
        capabilities
    }

    /// The first equivalent that the policies do not allow, unless a rule names the endpoint
    /// explicitly. Without `parameters`, constraints are not checked.
    fn find_unmet_equivalent(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
        added_endpoint: &AddedEndpointRequest,
        parameters: Option<AclRequestParameters<'_>>,
    ) -> Option<UnmetEquivalent> {
        let mut required = self
            .required_equivalents(path, operation, added_endpoint)
            .into_iter();
        let (text, equivalent) = required.find(|(text, equivalent)| {
            !self.allows_equivalent(&path.sibling(text), equivalent, parameters)
        })?;
        Some(UnmetEquivalent {
            path: text,
            operation: equivalent.operation,
            needs_sudo: equivalent.needs_sudo,
        })
    }

    /// The equivalents, each with a path to check. Empty if a rule names the endpoint explicitly.
    fn required_equivalents<'e>(
        &self,
        path: &RequestPath<'_>,
        operation: Operation,
        added_endpoint: &'e AddedEndpointRequest,
    ) -> Vec<(String, &'e EquivalentRequest)> {
        let mount_path = path.text().strip_suffix(added_endpoint.path.as_str());
        let mount_path = mount_path.unwrap_or_default();
        // The path with `UNNAMED`, a character that only a wildcard matches, inserted where it
        // starts to differ from Vault's paths. A rule that matches this path too covers the
        // endpoint only by a wildcard.
        let wildcard_probe_path = format!("{mount_path}{}", added_endpoint.wildcard_probe_path);

        let is_named_in = |index: &AclIndex| {
            let by_wildcard: Vec<&AclGrant> = index
                .matching_grants(&wildcard_probe_path, operation)
                .collect();
            index.matching_grants(path.text(), operation).any(|grant| {
                permits(grant.capabilities, operation)
                    && by_wildcard
                        .iter()
                        .all(|wildcard_grant| wildcard_grant.pattern != grant.pattern)
            })
        };
        if self.is_root() || self.indexes().all(is_named_in) {
            return Vec::new();
        }

        let required = added_endpoint.equivalents.iter().flat_map(|equivalent| {
            let text = format!("{mount_path}{}", equivalent.path);
            let paths = if equivalent.for_each_entry {
                self.representative_paths(&text)
            } else {
                vec![text]
            };
            paths.into_iter().map(move |text| (text, equivalent))
        });
        required.collect()
    }

    fn allows_equivalent(
        &self,
        path: &RequestPath<'_>,
        equivalent: &EquivalentRequest,
        parameters: Option<AclRequestParameters<'_>>,
    ) -> bool {
        let operation = equivalent.operation;
        let capabilities = match parameters {
            Some((fields, wrap_ttl)) => {
                let fields = equivalent.fields.as_ref().unwrap_or(fields);
                self.allows_if_approved(path, operation, fields, wrap_ttl)
            }
            None => Some(self.capabilities_if_approved(path, operation)),
        };
        capabilities.is_some_and(|capabilities| {
            capabilities.contains(required_capabilities(operation, equivalent.needs_sudo))
        })
    }

    /// Representative paths for all entries of `folder`: one that only a wildcard matches, and one
    /// for each rule that matches entries by their name or a prefix of it.
    fn representative_paths(&self, folder: &str) -> Vec<String> {
        let grants = self.indexes().flat_map(AclIndex::grants);
        let singled_out = grants.filter_map(|grant| grant.pattern.matching_path_in(folder));
        std::iter::once(format!("{folder}{UNNAMED}"))
            .chain(singled_out)
            .collect()
    }
}

fn required_capabilities(operation: Operation, needs_sudo: bool) -> Capabilities {
    let capabilities = Capabilities::for_operation(operation);
    if needs_sudo {
        capabilities.union(Capabilities::SUDO)
    } else {
        capabilities
    }
}
