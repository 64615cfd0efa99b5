//! Warns of policy rules that match nothing, or that a change of a mount has left behind. A warning
//! never fails its request.

use std::cmp::Reverse;

use strongroom_kit::{Capabilities, Failure, Operation, Response};
use tokio::task::coop::consume_budget;

use super::{
    Sys,
    policy_routes::{PolicyRoutes, kv_v2_path},
};
use crate::state::{
    mounts::Mount,
    namespaces::Namespace,
    policy::{ReviewedPolicy, ReviewedRule, RulePath, RuleRestriction},
};

/// More warnings could exceed the size of the headers that a proxy accepts.
const MAX_WARNINGS: usize = 3;

/// The warnings about the strongest restrictions, and the number of all others.
#[derive(Default)]
pub(super) struct RuleWarnings {
    shown: Vec<(RuleRestriction, String)>,
    omitted: usize,
}

impl RuleWarnings {
    /// Warns of the rules that match no request.
    pub(super) async fn unmatched(routes: PolicyRoutes<'_>, policies: &[ReviewedPolicy]) -> Self {
        let mut warnings = Self::default();
        for policy in policies {
            for rule in &policy.rules {
                consume_budget().await;
                if let Err(cause) = routes.check_rule(policy, rule) {
                    warnings.add(rule, format!("the {} {cause}", policy.describe(rule)));
                }
            }
        }
        warnings
    }

    fn add(&mut self, rule: &ReviewedRule, warning: String) {
        self.shown.push((rule.restriction, warning));
        self.shown
            .sort_by_key(|(restriction, _)| Reverse(*restriction));
        if self.shown.len() > MAX_WARNINGS {
            self.shown.pop();
            self.omitted += 1;
        }
    }

    pub(super) fn into_messages(self) -> Vec<String> {
        let mut messages: Vec<_> = self.shown.into_iter().map(|(_, text)| text).collect();
        if self.omitted > 0 {
            messages.push(format!(
                "further policy rules that are affected: {}",
                self.omitted
            ));
        }
        messages
    }

    pub(super) fn add_to_headers(self, mut response: Response) -> Response {
        for message in self.into_messages() {
            response = response.with_header_warning(&message);
        }
        response
    }
}

/// A change of the paths at which a mount is served.
#[derive(Clone, Copy)]
pub(crate) enum MountPathChange<'p> {
    /// The mount has moved from this full path.
    MovedFrom(&'p str),
    UpgradedToKvVersion2,
}

impl MountPathChange<'_> {
    /// The new path of something that `rule` has matched so far, in the mount that is now at the
    /// full path `mount_path`.
    fn new_example(
        self,
        routes: PolicyRoutes<'_>,
        mount_path: &str,
        rule: &ReviewedRule,
    ) -> Option<String> {
        let mount_path = routes.namespace.try_local_path(mount_path)?;
        let is_served = |path: &str| routes.check_path(RulePath::exact(path)).is_ok();
        match self {
            Self::MovedFrom(source) => {
                let rest = rule
                    .path()
                    .inside(routes.namespace.try_local_path(source)?)?;
                let still_applies = rule.path().inside(mount_path) == Some(rest);
                (!still_applies).then(|| format!("{mount_path}{}", rest.example()))
            }
            Self::UpgradedToKvVersion2 => {
                let name = rule.path().inside(mount_path)?.example();
                let is_for_version_2 =
                    name.contains('/') && is_served(&format!("{mount_path}{name}"));
                (!is_for_version_2).then(|| kv_v2_path(rule, mount_path, &name))
            }
        }
    }

    /// Adds warnings about the rules that no longer apply to the mount at the full path `mount_path`.
    pub(super) async fn warn(self, sys: &Sys, mount_path: &str, response: Response) -> Response {
        match self
            .rules_left_behind(sys, &sys.namespace, mount_path)
            .await
        {
            Ok(warnings) => warnings.add_to_headers(response),
            Err(error) => response.with_header_warning(&format!(
                "the mount's paths have changed, and the policies could not be checked: {error}"
            )),
        }
    }

    /// Like [`MountPathChange::warn`], for a mount in the request's namespace or below it.
    pub(crate) async fn warnings(self, sys: &Sys, mount: &Mount) -> Vec<String> {
        let warnings = self.rules_left_behind(sys, &mount.namespace, &mount.path);
        match warnings.await {
            Ok(warnings) => warnings.into_messages(),
            Err(error) => vec![format!("the policies could not be checked: {error}")],
        }
    }

    async fn rules_left_behind(
        self,
        sys: &Sys,
        mount_namespace: &Namespace,
        mount_path: &str,
    ) -> Result<RuleWarnings, Failure> {
        let table = sys.mounts().await?;
        let caller = sys.caller()?;
        let mut namespaces = vec![mount_namespace];
        for ancestor in table.identity_stores_above(mount_namespace) {
            // A tenant learns nothing about the policies above its own namespace.
            if caller
                .cached_token
                .entry
                .namespace
                .contains(&ancestor.namespace)
            {
                namespaces.push(&ancestor.namespace);
            }
        }

        let mut warnings = RuleWarnings::default();
        for namespace in namespaces {
            let routes = PolicyRoutes {
                table: &table,
                namespace,
            };
            let storage = sys.core()?.storage();
            for name in routes.policy_names(storage).await? {
                let Some((policy, _)) = routes.load_policy(storage, &name).await? else {
                    continue;
                };
                let policy_path = format!("sys/policies/acl/{}", policy.name);
                let may_read = caller.has_capabilities(
                    namespace,
                    &policy_path,
                    Operation::Read,
                    Capabilities::READ,
                );
                for rule in &policy.rules {
                    consume_budget().await;
                    let Some(path) = self.new_example(routes, mount_path, rule) else {
                        continue;
                    };
                    if rule.matches(&path) || policy.has_same_effect(rule, &path) {
                        continue;
                    }
                    let warning = if may_read {
                        let rule = policy.describe(rule);
                        format!(
                            "the {rule} no longer applies: requests now use paths such as {path:?}"
                        )
                    } else {
                        "a rule of a policy that this token may not read no longer applies to the mount"
                            .to_owned()
                    };
                    warnings.add(rule, warning);
                }
            }
        }
        Ok(warnings)
    }
}
