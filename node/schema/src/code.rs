//! The formats that no derive describes: `const` sections for constants, `words` for lists of names, `code` for hand-written encodings.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest as _, Sha256};
use syn::{
    Expr,
    visit::{self, Visit},
};

use crate::{
    attributes::{segments, text, tokens},
    schema::{Items, Schema},
    scope,
    workspace::{Body, Definition, Workspace},
};

/// Constants that are followed to find a value.
const MAX_ALIASES: usize = 8;

pub(crate) fn extract(workspace: &Workspace, schema: &mut Schema) {
    let types = workspace.definitions.iter().filter(|one| one.is_type());
    let types: BTreeSet<_> = types.map(|one| one.name.as_str()).collect();
    let mut words = BTreeMap::<&str, Items>::new();
    let mut rocksdb = Items::new();
    rocksdb.extend((workspace.rocksdb_version.clone()).map(|one| ("version".to_owned(), one)));
    for definition in &workspace.definitions {
        if definition.is_ignored(&[]) {
            continue;
        }
        let mut found = Found::default();
        match &definition.body {
            Body::Const(value) => found.visit_expr(value),
            Body::Fn(_, block) => found.visit_block(block),
            _ => continue,
        }
        let mut add_words = |list, new: &[String]| {
            let new = new.iter().map(|word| (word.clone(), String::new()));
            words.entry(list).or_default().extend(new);
        };
        if !found.mount_types.is_empty() {
            add_words(scope::MOUNT_TYPES, &found.mount_types);
        }
        for (list, sources) in scope::WORDS {
            if definition.is_listed(sources) {
                add_words(list, &found.words);
            }
        }
        rocksdb.append(&mut found.rocksdb_options);
        let module = definition.place.module.get(1..).and_then(<[_]>::last);
        let module = module.map_or("crate", String::as_str);
        let member = definition.place.member();
        let name = format!("{member} {module}::{}", definition.qualified_name());
        if let Some(value) = constant_value(workspace, definition)
            && is_format_constant(definition, &value)
        {
            let items = [("value".to_owned(), value)].into();
            schema.add(&format!("const {name}"), items);
        }
        if let Body::Fn(_, block) = &definition.body {
            let body = tokens(block);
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

/// The expression of a constant; if that only names another constant, the expression of that one.
pub(crate) fn constant_value(workspace: &Workspace, constant: &Definition) -> Option<String> {
    let mut constant = constant;
    for _ in 0..MAX_ALIASES {
        let Body::Const(value) = &constant.body else {
            return None;
        };
        let other = match value {
            Expr::Path(name) => workspace.resolve(&constant.place.module, &segments(&name.path)),
            _ => None,
        };
        match other {
            Some(other) => constant = other,
            None => return Some(text(value)),
        }
    }
    None
}

fn is_format_constant(constant: &Definition, value: &str) -> bool {
    let mut name = constant.name.split('_');
    let is_named_so = name.any(|part| scope::CONSTANT_NAMES.contains(&part));
    let mut prefixes = scope::CONSTANT_PREFIXES.iter();
    // One string, perhaps as the argument of a constructor.
    let string = match value.split('"').collect::<Vec<_>>()[..] {
        [_, string, "" | ")"] => string,
        _ => "",
    };
    let is_found = (is_named_so && !value.contains("env!"))
        || prefixes.any(|prefix| string.starts_with(prefix));
    (is_found || constant.is_listed(scope::CONSTANTS))
        && constant.of_trait.is_empty()
        && !constant.is_listed(scope::NOT_CONSTANTS)
}

fn is_encoding(function: &Definition, body: &[String]) -> bool {
    let is_conversion = |token: &String| scope::BYTE_CONVERSIONS.contains(&token.as_str());
    let is_found =
        scope::ENCODER_NAMES.contains(&function.name.as_str()) || body.iter().any(is_conversion);
    function.is_listed(scope::ENCODINGS) || (is_found && !function.is_listed(scope::NOT_ENCODINGS))
}

/// A hash of a function's body and of the constants that it uses. The names of modules and of the workspace's types are left out.
fn fingerprint(
    workspace: &Workspace,
    function: &Definition,
    body: &[String],
    types: &BTreeSet<&str>,
) -> String {
    let mut normalized = Vec::new();
    let (mut rest, mut path) = (body, Vec::new());
    while let Some((token, after)) = rest.split_first() {
        path.push(token.clone());
        if let [first, second, after @ ..] = after
            && (&**first, &**second) == (":", ":")
            && !token.starts_with(char::is_uppercase)
            && !token.ends_with(|last: char| last.is_ascii_digit())
        {
            rest = after;
            continue;
        }
        let named = workspace.resolve(&function.place.module, &path);
        normalized.push(
            match named.and_then(|named| constant_value(workspace, named)) {
                Some(value) => value,
                None if types.contains(token.as_str()) && named.is_some() => "Type".to_owned(),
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

/// What one function or constant contains.
#[derive(Default)]
struct Found {
    /// String literals that are one word, except in a match arm that only refuses them.
    words: Vec<String>,
    /// The names in `Endpoints::new("name", …)`.
    mount_types: Vec<String>,
    rocksdb_options: Items,
}

impl Visit<'_> for Found {
    fn visit_lit_str(&mut self, literal: &syn::LitStr) {
        let word = literal.value();
        let is_word = |letter: char| letter.is_ascii_alphanumeric() || "_-".contains(letter);
        if !word.is_empty() && word.chars().all(is_word) {
            self.words.push(word);
        }
    }

    fn visit_arm(&mut self, arm: &syn::Arm) {
        let body = tokens(&arm.body);
        let first = body
            .iter()
            .find(|token| *token != "(" && *token != "return");
        if first.is_none_or(|first| first != "Err") {
            visit::visit_arm(self, arm);
        }
    }

    fn visit_attribute(&mut self, _: &syn::Attribute) {}

    fn visit_expr_call(&mut self, call: &syn::ExprCall) {
        if text(&call.func).ends_with("Endpoints::new")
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
            let option = format!("{}({})", call.method, text(&call.args));
            self.rocksdb_options.insert(option, String::new());
        }
        visit::visit_expr_method_call(self, call);
    }
}
