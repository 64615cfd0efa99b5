//! Extracts the formats that no derive describes: `const` sections for constants, `words` for lists
//! of names, and `code` for hand-written encodings.
//!
//! A *section* of the schema describes one format, as a map of *items*, such as fields, to their
//! descriptions.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest as _, Sha256};
use syn::{
    Expr,
    visit::{self, Visit},
};

use crate::{
    attributes::{flat_tokens, path_segments, source_text},
    schema::{SectionItems, StoredFormatSchema},
    scope,
    workspace::{DefinitionBody, ItemDefinition, ParsedWorkspace},
};

/// The maximum number of constants that are followed to find a value.
const MAX_ALIAS_DEPTH: usize = 8;

pub(crate) fn extract(workspace: &ParsedWorkspace, schema: &mut StoredFormatSchema) {
    let types = workspace.definitions.iter().filter(|item| item.is_type());
    let types: BTreeSet<_> = types.map(|item| item.name.as_str()).collect();
    let mut words = BTreeMap::<&str, SectionItems>::new();
    let mut rocksdb = SectionItems::new();
    rocksdb.extend((workspace.rocksdb_version.clone()).map(|item| ("version".to_owned(), item)));

    for definition in &workspace.definitions {
        if definition.is_ignored(&[]) {
            continue;
        }
        let mut literals = LiteralCollector::default();
        match &definition.body {
            DefinitionBody::Const(value) => literals.visit_expr(value),
            DefinitionBody::Fn(_, block) => literals.visit_block(block),
            _ => continue,
        }

        let mut add_words = |list, new: &[String]| {
            let new = new.iter().map(|word| (word.clone(), String::new()));
            words.entry(list).or_default().extend(new);
        };
        if !literals.mount_types.is_empty() {
            add_words(scope::MOUNT_TYPES_LIST, &literals.mount_types);
        }
        for (list, sources) in scope::WORD_LISTS {
            if definition.is_listed(sources) {
                add_words(list, &literals.words);
            }
        }
        rocksdb.append(&mut literals.rocksdb_options);

        let module = definition.location.module.get(1..).and_then(<[_]>::last);
        let module = module.map_or("crate", String::as_str);
        let crate_name = definition.location.listed_crate_name();
        let name = format!("{crate_name} {module}::{}", definition.qualified_name());
        if let Some(value) = constant_value(workspace, definition)
            && is_format_constant(definition, &value)
        {
            let items = [("value".to_owned(), value)].into();
            schema.add(&format!("const {name}"), items);
        }
        if let DefinitionBody::Fn(_, block) = &definition.body {
            let body = flat_tokens(block);
            if is_encoding(definition, &body) {
                let items = [(
                    "body".to_owned(),
                    fingerprint(workspace, definition, &body, &types),
                )];
                schema.add(&format!("code {name}"), items.into());
            }
        }
    }

    for (list, items) in words {
        schema.add(&format!("words {list}"), items);
    }
    if !rocksdb.is_empty() {
        schema.add("code RocksDB", rocksdb);
    }
}

/// Returns the expression of a constant, following constants that only name another one.
pub(crate) fn constant_value(
    workspace: &ParsedWorkspace,
    constant: &ItemDefinition,
) -> Option<String> {
    let mut constant = constant;
    for _ in 0..MAX_ALIAS_DEPTH {
        let DefinitionBody::Const(value) = &constant.body else {
            return None;
        };
        let other = match value {
            Expr::Path(name) => {
                workspace.resolve(&constant.location.module, &path_segments(&name.path))
            }
            _ => None,
        };
        match other {
            Some(other) => constant = other,
            None => return Some(source_text(value)),
        }
    }
    None
}

fn is_format_constant(constant: &ItemDefinition, value: &str) -> bool {
    let mut name = constant.name.split('_');
    let has_format_name = name.any(|part| scope::CONSTANT_NAME_WORDS.contains(&part));
    let mut prefixes = scope::CONSTANT_VALUE_PREFIXES.iter();
    // The value must be a single string literal, possibly as the argument of a constructor.
    let string = match value.split('"').collect::<Vec<_>>()[..] {
        [_, string, "" | ")"] => string,
        _ => "",
    };
    let matches_rule = (has_format_name && !value.contains("env!"))
        || prefixes.any(|prefix| string.starts_with(prefix));
    (matches_rule || constant.is_listed(scope::EXTRA_CONSTANTS))
        && constant.trait_name.is_empty()
        && !constant.is_listed(scope::EXCLUDED_CONSTANTS)
}

fn is_encoding(function: &ItemDefinition, body: &[String]) -> bool {
    let is_conversion = |token: &String| scope::BYTE_CONVERSIONS.contains(&token.as_str());
    let matches_rule =
        scope::ENCODER_NAMES.contains(&function.name.as_str()) || body.iter().any(is_conversion);
    function.is_listed(scope::EXTRA_ENCODINGS)
        || (matches_rule && !function.is_listed(scope::EXCLUDED_ENCODINGS))
}

/// Hashes a function's body and the values of the constants that it uses. The names of modules and
/// of the workspace's types are left out, so that renaming them changes nothing.
fn fingerprint(
    workspace: &ParsedWorkspace,
    function: &ItemDefinition,
    body: &[String],
    types: &BTreeSet<&str>,
) -> String {
    let mut normalized = Vec::new();
    let mut rest = body;
    let mut path = Vec::new();
    while let Some((token, after)) = rest.split_first() {
        // Collect the module segments of a path. Only its last segment is hashed.
        path.push(token.clone());
        if let [first, second, after @ ..] = after
            && (&**first, &**second) == (":", ":")
            && !token.starts_with(char::is_uppercase)
            && !token.ends_with(|last: char| last.is_ascii_digit())
        {
            rest = after;
            continue;
        }

        let resolved = workspace.resolve(&function.location.module, &path);
        normalized.push(
            match resolved.and_then(|resolved| constant_value(workspace, resolved)) {
                Some(value) => value,
                None if types.contains(token.as_str()) && resolved.is_some() => "Type".to_owned(),
                None => token.clone(),
            },
        );
        path.clear();
        rest = after;
    }

    let mut hash = hex::encode(Sha256::digest(normalized.join(" ")));
    hash.truncate(16);
    hash
}

/// Collects the literals of one function or constant.
#[derive(Default)]
struct LiteralCollector {
    /// String literals that are one word, except those in a match arm that only returns an error.
    words: Vec<String>,
    /// The names in `Endpoints::new("name", …)`.
    mount_types: Vec<String>,
    rocksdb_options: SectionItems,
}

impl Visit<'_> for LiteralCollector {
    fn visit_lit_str(&mut self, literal: &syn::LitStr) {
        let word = literal.value();
        let is_word = |letter: char| letter.is_ascii_alphanumeric() || "_-".contains(letter);
        if !word.is_empty() && word.chars().all(is_word) {
            self.words.push(word);
        }
    }

    fn visit_arm(&mut self, arm: &syn::Arm) {
        let body = flat_tokens(&arm.body);
        let first = body
            .iter()
            .find(|token| *token != "(" && *token != "return");
        if first.is_none_or(|first| first != "Err") {
            visit::visit_arm(self, arm);
        }
    }

    fn visit_attribute(&mut self, _: &syn::Attribute) {}

    fn visit_expr_call(&mut self, call: &syn::ExprCall) {
        if source_text(&call.func).ends_with("Endpoints::new")
            && let Some(Expr::Lit(name)) = call.args.first()
            && let syn::Lit::Str(name) = &name.lit
        {
            self.mount_types.push(name.value());
        }
        visit::visit_expr_call(self, call);
    }

    fn visit_expr_method_call(&mut self, call: &syn::ExprMethodCall) {
        if scope::ROCKSDB_OPTIONS
            .iter()
            .any(|name| call.method == name)
        {
            let option = format!("{}({})", call.method, source_text(&call.args));
            self.rocksdb_options.insert(option, String::new());
        }
        visit::visit_expr_method_call(self, call);
    }
}
