//! The variants of `enum Feature` and their levels.

use std::collections::BTreeMap;

use syn::visit::Visit;

use crate::{
    attributes::{segments, text, tokens},
    code::constant_value,
    workspace::{Body, Workspace},
};

/// The level of each variant, from the arms of the `match` in `Feature::level`.
#[must_use]
pub fn feature_levels(workspace: &Workspace) -> BTreeMap<String, u32> {
    #[derive(Default)]
    struct Arms(Vec<syn::Arm>);

    impl Visit<'_> for Arms {
        fn visit_arm(&mut self, arm: &syn::Arm) {
            self.0.push(arm.clone());
        }
    }

    let mut levels = BTreeMap::new();
    for function in &workspace.definitions {
        let (Body::Fn(_, block), "Feature::level") = (&function.body, &*function.qualified_name())
        else {
            continue;
        };
        let mut arms = Arms::default();
        arms.visit_block(block);
        for arm in arms.0 {
            let level = match &*arm.body {
                syn::Expr::Path(name) => workspace
                    .resolve(&function.place.module, &segments(&name.path))
                    .and_then(|constant| constant_value(workspace, constant)),
                other => Some(text(other)),
            };
            let Some(level) = level.and_then(|level| level.parse().ok()) else {
                continue;
            };
            for pattern in tokens(&arm.pat).split(|token| token == "|") {
                levels.extend(pattern.last().map(|variant| (variant.clone(), level)));
            }
        }
    }
    levels
}
