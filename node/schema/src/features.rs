//! Extracts the variants of `enum Feature` and their levels.

use std::collections::BTreeMap;

use syn::visit::Visit;

use crate::{
    attributes::{flat_tokens, path_segments, source_text},
    code::constant_value,
    workspace::{DefinitionBody, ParsedWorkspace},
};

/// The level of each variant, from the arms of the `match` in `Feature::level`.
#[must_use]
pub fn feature_levels(workspace: &ParsedWorkspace) -> BTreeMap<String, u32> {
    #[derive(Default)]
    struct MatchArmCollector(Vec<syn::Arm>);

    impl Visit<'_> for MatchArmCollector {
        fn visit_arm(&mut self, arm: &syn::Arm) {
            self.0.push(arm.clone());
        }
    }

    let mut levels = BTreeMap::new();
    for function in &workspace.definitions {
        let DefinitionBody::Fn(_, block) = &function.body else {
            continue;
        };
        if function.qualified_name() != "Feature::level" {
            continue;
        }

        let mut arms = MatchArmCollector::default();
        arms.visit_block(block);
        for arm in arms.0 {
            let level = match &*arm.body {
                syn::Expr::Path(name) => workspace
                    .resolve(&function.location.module, &path_segments(&name.path))
                    .and_then(|constant| constant_value(workspace, constant)),
                other => Some(source_text(other)),
            };
            let Some(level) = level.and_then(|level| level.parse().ok()) else {
                continue;
            };
            for pattern in flat_tokens(&arm.pat).split(|token| token == "|") {
                levels.extend(pattern.last().map(|variant| (variant.clone(), level)));
            }
        }
    }
    levels
}
