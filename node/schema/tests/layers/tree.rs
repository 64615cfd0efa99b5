//! The modules of a crate without its tests, and the paths that each names.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quote::ToTokens as _;
use syn::{Attribute, Item, UseTree, Visibility, visit::Visit};

/// The names of modules, from the crate's root.
pub(crate) type ModulePath = Vec<String>;

/// Re-exports that are followed for one path: glob imports may form cycles.
const MAX_REEXPORTS: usize = 8;

#[derive(Default)]
pub(crate) struct Module {
    /// The items that it defines.
    defined: BTreeSet<String>,
    /// Imported names and their paths. The name of a glob import is `*`.
    imports: Vec<(String, Vec<String>)>,
    /// The paths that its code and its private imports name. A re-export is not a use.
    pub(crate) used: Vec<Vec<String>>,
    /// The types for which it has an inherent `impl`.
    pub(crate) extended: Vec<Vec<String>>,
}

#[derive(Default)]
pub(crate) struct Tree(pub(crate) BTreeMap<ModulePath, Module>);

impl Tree {
    /// `root` is a crate's `lib.rs` or `main.rs`.
    pub(crate) fn read(root: &Path) -> Self {
        let mut tree = Self::default();
        tree.add(&[], items_of(root), root.parent().unwrap());
        tree
    }

    /// A crate whose modules are all inline.
    pub(crate) fn parse(source: &str) -> Self {
        let mut tree = Self::default();
        tree.add(&[], syn::parse_file(source).unwrap().items, Path::new(""));
        tree
    }

    fn add(&mut self, path: &[String], items: Vec<Item>, directory: &Path) {
        let mut module = Module::default();
        for item in items {
            if is_test_only(&item) {
                continue;
            }
            if let Item::Mod(child) = item {
                let name = child.ident.to_string();
                let directory = directory.join(&name);
                let items = match child.content {
                    Some((_, items)) => items,
                    None => items_of(&file_of(&directory)),
                };
                self.add(&[path, &[name]].concat(), items, &directory);
                continue;
            }
            module.visit_item(&item);
            if !matches!(item, Item::Use(_)) {
                module.defined.extend(name_of(&item));
                add_paths(item.to_token_stream(), &mut module.used);
            }
        }
        self.0.insert(path.to_vec(), module);
    }

    /// The module that defines the item which `path` names in `from`. `None` for a module, and for
    /// an item of another crate.
    pub(crate) fn owner(&self, from: &[String], path: &[String]) -> Option<ModulePath> {
        match self.resolve(from, path, MAX_REEXPORTS)? {
            Target::Item(module) => Some(module),
            Target::Module(module) if path.last().is_some_and(|last| last == "*") => Some(module),
            Target::Module(_) => None,
        }
    }

    fn resolve(&self, from: &[String], path: &[String], depth: usize) -> Option<Target> {
        let mut module = from.to_vec();
        for segment in path {
            match segment.as_str() {
                "crate" => module.clear(),
                "super" => drop(module.pop()),
                "self" | "*" => {}
                name => match self.look_up(&module, name, depth.checked_sub(1)?)? {
                    Target::Module(inner) => module = inner,
                    item @ Target::Item(_) => return Some(item),
                },
            }
        }
        Some(Target::Module(module))
    }

    fn look_up(&self, at: &[String], name: &str, depth: usize) -> Option<Target> {
        let child = [at, &[name.to_owned()]].concat();
        if self.0.contains_key(&child) {
            return Some(Target::Module(child));
        }
        let module = &self.0[at];
        if module.defined.contains(name) {
            return Some(Target::Item(at.to_vec()));
        }
        let imported = |wanted: &'_ str| {
            let found = module.imports.iter().filter(|(own, _)| own == wanted);
            found.map(|(_, path)| path).collect::<Vec<_>>()
        };
        if let Some(path) = imported(name).first() {
            return self.resolve(at, path, depth);
        }
        let globs = imported("*");
        globs.iter().find_map(|glob| {
            // Not through the module's own globs again: `use other_crate::*` would find itself.
            let is_local = |first: &String| {
                matches!(first.as_str(), "crate" | "self" | "super")
                    || self
                        .0
                        .contains_key(&[at, std::slice::from_ref(first)].concat())
            };
            glob.first().filter(|first| is_local(first))?;
            self.resolve(at, &[glob, &[name.to_owned()][..]].concat(), depth)
        })
    }
}

enum Target {
    Module(ModulePath),
    /// With the module that defines it.
    Item(ModulePath),
}

impl Visit<'_> for Module {
    fn visit_item_impl(&mut self, item: &syn::ItemImpl) {
        if let (None, syn::Type::Path(name)) = (&item.trait_, &*item.self_ty) {
            let segments = name.path.segments.iter();
            self.extended
                .push(segments.map(|it| it.ident.to_string()).collect());
        }
        syn::visit::visit_item_impl(self, item);
    }

    fn visit_item_use(&mut self, import: &syn::ItemUse) {
        let first = self.imports.len();
        add_imports(&import.tree, Vec::new(), &mut self.imports);
        if matches!(import.vis, Visibility::Inherited) {
            let paths = self.imports[first..].iter().map(|(_, path)| path.clone());
            self.used.extend(paths);
        }
    }
}

fn file_of(directory: &Path) -> PathBuf {
    let flat = directory.with_extension("rs");
    if flat.exists() {
        flat
    } else {
        directory.join("mod.rs")
    }
}

fn items_of(file: &Path) -> Vec<Item> {
    let parsed = fs::read_to_string(file).map(|text| syn::parse_file(&text));
    match parsed {
        Ok(Ok(parsed)) => parsed.items,
        Ok(Err(error)) => panic!("{}: {error}", file.display()),
        Err(error) => panic!("{}: {error}", file.display()),
    }
}

/// Tests and fuzz targets may use everything.
fn is_test_only(item: &Item) -> bool {
    let attributes = |input: syn::parse::ParseStream<'_>| {
        let attributes = Attribute::parse_outer(input)?;
        input.parse::<TokenStream>().map(|_| attributes)
    };
    let attributes = syn::parse::Parser::parse2(attributes, item.to_token_stream()).unwrap();
    attributes.iter().any(|attribute| {
        let text = attribute
            .meta
            .to_token_stream()
            .to_string()
            .replace(' ', "");
        text == "cfg(test)" || text.starts_with("cfg(any(test,")
    })
}

/// The identifier after the first keyword that declares one, also inside a macro that wraps a
/// declaration.
fn name_of(item: &Item) -> Vec<String> {
    const DECLARING: [&str; 7] = ["const", "enum", "fn", "static", "struct", "trait", "type"];
    let (tokens, most) = if let Item::Macro(call) = item {
        (call.mac.tokens.clone(), usize::MAX)
    } else if matches!(item, Item::Impl(_)) {
        return Vec::new();
    } else {
        (item.to_token_stream(), 1)
    };
    let words: Vec<_> = tokens.into_iter().map(|it| it.to_string()).collect();
    let declared = words
        .windows(2)
        .filter(|pair| DECLARING.contains(&pair[0].as_str()) && pair[1] != "fn");
    declared.take(most).map(|pair| pair[1].clone()).collect()
}

fn add_imports(tree: &UseTree, mut path: Vec<String>, found: &mut Vec<(String, Vec<String>)>) {
    let (last, alias) = match tree {
        UseTree::Path(inner) => {
            path.push(inner.ident.to_string());
            return add_imports(&inner.tree, path, found);
        }
        UseTree::Group(group) => {
            for inner in &group.items {
                add_imports(inner, path.clone(), found);
            }
            return;
        }
        UseTree::Name(it) => (it.ident.to_string(), None),
        UseTree::Rename(it) => (it.ident.to_string(), Some(it.rename.to_string())),
        UseTree::Glob(_) => ("*".to_owned(), None),
    };
    if last != "self" {
        path.push(last);
    }
    let name = alias.or_else(|| path.last().cloned());
    found.push((name.unwrap_or_default(), path));
}

/// Every `a::b`, also in the arguments of macros.
fn add_paths(tokens: TokenStream, found: &mut Vec<Vec<String>>) {
    let mut path: Vec<String> = Vec::new();
    let mut colons = 0;
    let finish = |path: &mut Vec<String>, found: &mut Vec<Vec<String>>| {
        let path = std::mem::take(path);
        if path.len() > 1 {
            found.push(path);
        }
    };
    for token in tokens {
        match &token {
            TokenTree::Punct(punct) if punct.as_char() == ':' => {
                colons += 1;
                continue;
            }
            TokenTree::Ident(name) => {
                if colons != 2 {
                    finish(&mut path, found);
                }
                path.push(name.to_string());
            }
            TokenTree::Group(group) if group.delimiter() != Delimiter::None => {
                finish(&mut path, found);
                add_paths(group.stream(), found);
            }
            TokenTree::Group(_) | TokenTree::Punct(_) | TokenTree::Literal(_) => {
                finish(&mut path, found);
            }
        }
        colons = 0;
    }
    finish(&mut path, found);
}
