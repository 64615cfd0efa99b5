//! An index of the items of a workspace, without its tests, and the resolution of paths to them.

use std::collections::BTreeMap;

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use syn::{
    Attribute, Expr, Fields, ImplItem, Item, UseTree,
    visit::{self, Visit},
};

use crate::{
    Sources,
    attributes::{is_punct, is_test_only, segments, tokens},
    scope,
};

/// A crate's name, then the names of modules.
pub(crate) type Module = Vec<String>;

/// Imports that are followed for one path: glob imports may form cycles.
const MAX_IMPORTS: usize = 8;

pub(crate) enum Body {
    Struct(Fields),
    Enum(Vec<syn::Variant>),
    Alias(syn::Type),
    /// Or a static.
    Const(Expr),
    Fn(syn::Signature, syn::Block),
}

/// A type, constant or function.
pub(crate) struct Definition {
    pub(crate) name: String,
    pub(crate) body: Body,
    pub(crate) attributes: Vec<Attribute>,
    pub(crate) place: Place,
    /// The type of the `impl` block that it is in.
    pub(crate) owner: Option<Vec<String>>,
    /// The trait of that block; empty if there is none.
    pub(crate) of_trait: String,
}

#[derive(Clone)]
pub(crate) struct Place {
    /// The last part of the crate's directory.
    directory: String,
    pub(crate) file: String,
    pub(crate) module: Module,
}

impl Place {
    fn owner(&self) -> &str {
        let listed = scope::OWNERS
            .iter()
            .find(|(path, _)| self.file.starts_with(path));
        listed.map_or(&self.directory, |(_, owner)| owner)
    }

    /// The name of the crate in the level files.
    pub(crate) fn member(&self) -> &str {
        self.owner().split('/').next().unwrap_or_default()
    }
}

impl Definition {
    /// Whether an entry of `list`, one of those in [`scope`], matches it.
    pub(crate) fn is_listed(&self, list: &[&str]) -> bool {
        list.iter().any(|entry| match entry.split_once(' ') {
            Some((member, name)) => member == self.place.member() && name == self.qualified_name(),
            None => self.place.file.starts_with(entry),
        })
    }

    /// Whether it is in `list`, or in a path that is excluded altogether.
    pub(crate) fn is_ignored(&self, list: &[&str]) -> bool {
        self.is_listed(scope::EXCLUDED) || self.is_listed(list)
    }

    /// `name`, or `Type::name`.
    pub(crate) fn qualified_name(&self) -> String {
        match self.owner.as_ref().and_then(|owner| owner.last()) {
            Some(owner) => format!("{owner}::{}", self.name),
            None => self.name.clone(),
        }
    }

    /// The crate, with the engine or auth method if the crate has several.
    pub(crate) fn component(&self) -> String {
        let owner = self.place.owner();
        match self.place.module.get(1) {
            Some(first) if scope::COLLECTIONS.contains(&owner) => format!("{owner}/{first}"),
            _ => owner.to_owned(),
        }
    }

    pub(crate) fn is_type(&self) -> bool {
        matches!(self.body, Body::Struct(_) | Body::Enum(_) | Body::Alias(_))
    }
}

/// The parsed sources of the product.
#[derive(Default)]
pub struct Workspace {
    pub(crate) definitions: Vec<Definition>,
    pub(crate) rocksdb_version: Option<String>,
    by_path: BTreeMap<Vec<String>, usize>,
    /// For each module, the names that it imports and their paths. The name of a glob import is `*`.
    imports: BTreeMap<Module, Vec<(String, Vec<String>)>>,
    /// Fields that a macro of this name appends to the struct that it is given.
    macro_fields: BTreeMap<String, syn::FieldsNamed>,
    /// Structs that are declared through a macro, and its name.
    macro_structs: Vec<(usize, String)>,
}

impl Workspace {
    /// Parses every module of every crate.
    ///
    /// # Errors
    /// A module is missing or does not parse, or a macro hides what may be a stored type.
    pub fn parse(sources: &Sources) -> Result<Self, String> {
        let mut workspace = Self {
            rocksdb_version: sources.locked_version("librocksdb-sys").map(str::to_owned),
            ..Self::default()
        };
        for member in sources.members() {
            if scope::NOT_PRODUCT.contains(&member.as_str()) {
                continue;
            }
            let name = sources.crate_name(&member);
            let name = name.ok_or_else(|| format!("{member}: the package has no name"))?;
            for root in ["lib.rs", "main.rs"] {
                let place = Place {
                    directory: member.rsplit('/').next().unwrap_or_default().to_owned(),
                    file: format!("{member}/src/{root}"),
                    module: vec![name.clone()],
                };
                if sources.0.contains_key(&place.file) {
                    workspace.add_file(sources, &place, &format!("{member}/src"))?;
                }
            }
        }
        for (at, name) in &workspace.macro_structs {
            let added = workspace.macro_fields.get(name);
            let added = added.ok_or_else(|| format!("cannot tell what `{name}!` declares"))?;
            let body = workspace.definitions.get_mut(*at).map(|one| &mut one.body);
            if let Some(Body::Struct(Fields::Named(fields))) = body {
                fields.named.extend(added.named.clone());
            }
        }
        Ok(workspace)
    }

    /// `directory` holds the files of the module's children.
    fn add_file(
        &mut self,
        sources: &Sources,
        place: &Place,
        directory: &str,
    ) -> Result<(), String> {
        let text = sources.0.get(&place.file);
        let text = text.ok_or_else(|| format!("{}: no such file", place.file))?;
        let file = syn::parse_file(text).map_err(|error| format!("{}: {error}", place.file))?;
        self.add_items(sources, file.items, place, directory)
    }

    fn add_items(
        &mut self,
        sources: &Sources,
        items: Vec<Item>,
        place: &Place,
        directory: &str,
    ) -> Result<(), String> {
        self.imports.entry(place.module.clone()).or_default();
        let first = self.definitions.len();
        for item in items {
            match item {
                Item::Mod(module) if !is_test_only(&module.attrs) => {
                    let directory = format!("{directory}/{}", module.ident);
                    let mut inner = place.clone();
                    inner.module.push(module.ident.to_string());
                    if let Some((_, items)) = module.content {
                        self.add_items(sources, items, &inner, &directory)?;
                        continue;
                    }
                    inner.file = format!("{directory}.rs");
                    if !sources.0.contains_key(&inner.file) {
                        inner.file = format!("{directory}/mod.rs");
                    }
                    self.add_file(sources, &inner, &directory)?;
                }
                Item::Use(import) if !is_test_only(&import.attrs) => {
                    let imports = self.imports.entry(place.module.clone()).or_default();
                    add_imports(&import.tree, Vec::new(), imports);
                }
                Item::Macro(call) if !is_test_only(&call.attrs) => self.add_macro(call, place)?,
                item => self.add_item(item, place),
            }
        }
        // What is declared inside a function counts as an item of its module, unless that has one of the same name.
        let mut local = LocalItems::default();
        for definition in self.definitions.iter().skip(first) {
            if let Body::Fn(_, block) = &definition.body
                && definition.place.module == place.module
            {
                local.visit_block(block);
            }
        }
        for item in local.0 {
            self.add_item(item, place);
        }
        Ok(())
    }

    fn add_item(&mut self, item: Item, place: &Place) {
        let (name, attributes, body) = match item {
            Item::Struct(it) => (it.ident, it.attrs, Body::Struct(it.fields)),
            Item::Enum(it) => (it.ident, it.attrs, Body::Enum(Vec::from_iter(it.variants))),
            Item::Type(it) => (it.ident, it.attrs, Body::Alias(*it.ty)),
            Item::Const(it) => (it.ident, it.attrs, Body::Const(*it.expr)),
            Item::Static(it) => (it.ident, it.attrs, Body::Const(*it.expr)),
            Item::Fn(it) => (it.sig.ident.clone(), it.attrs, Body::Fn(it.sig, *it.block)),
            Item::Impl(block) if !is_test_only(&block.attrs) => return self.add_impl(block, place),
            _ => return,
        };
        if is_test_only(&attributes) {
            return;
        }
        let path = [&place.module[..], &[name.to_string()]].concat();
        self.by_path.entry(path).or_insert(self.definitions.len());
        self.definitions.push(Definition {
            name: name.to_string(),
            body,
            attributes,
            place: place.clone(),
            owner: None,
            of_trait: String::new(),
        });
    }

    fn add_impl(&mut self, block: syn::ItemImpl, place: &Place) {
        let syn::Type::Path(owner) = &*block.self_ty else {
            return;
        };
        let of_trait = block.trait_.and_then(|(_, path, _)| segments(&path).pop());
        for item in block.items {
            let (name, attributes, body) = match item {
                ImplItem::Const(it) => (it.ident, it.attrs, Body::Const(it.expr)),
                ImplItem::Fn(it) => (it.sig.ident.clone(), it.attrs, Body::Fn(it.sig, it.block)),
                _ => continue,
            };
            if !is_test_only(&attributes) {
                self.definitions.push(Definition {
                    name: name.to_string(),
                    body,
                    attributes,
                    place: place.clone(),
                    owner: Some(segments(&owner.path)),
                    of_trait: of_trait.clone().unwrap_or_default(),
                });
            }
        }
    }

    fn add_macro(&mut self, call: syn::ItemMacro, place: &Place) -> Result<(), String> {
        let name = segments(&call.mac.path).pop().unwrap_or_default();
        if let Ok(item) = call.mac.parse_body::<syn::ItemStruct>() {
            self.macro_structs.push((self.definitions.len(), name));
            self.add_item(Item::Struct(item), place);
            return Ok(());
        }
        let words = tokens(&call.mac.tokens);
        let hides = |word: &String| ["Kept", "Storable", "Serialize", "prost"].contains(&&**word);
        if words.iter().any(hides) {
            let file = &place.file;
            return Err(format!("{file}: a macro hides what may be a stored type"));
        }
        let crate_name = place.module.first().map_or("", String::as_str);
        if let Some(defined) = call.ident
            && let Some(fields) = appended_fields(call.mac.tokens, crate_name)
        {
            self.macro_fields.insert(defined.to_string(), fields);
        }
        Ok(())
    }

    /// The definition that `path` names in `module`; `None` if it is not one of the workspace.
    pub(crate) fn resolve(&self, module: &[String], path: &[String]) -> Option<&Definition> {
        let full = self.full_path(module, path, MAX_IMPORTS)?;
        self.definitions.get(*self.by_path.get(&full)?)
    }

    fn full_path(&self, module: &[String], path: &[String], depth: usize) -> Option<Vec<String>> {
        let mut at = module.to_vec();
        for (position, name) in path.iter().enumerate() {
            match name.as_str() {
                "crate" => at.truncate(1),
                "super" => drop(at.pop()),
                "self" => {}
                _ if position == 0 && self.imports.contains_key(std::slice::from_ref(name)) => {
                    at = vec![name.clone()];
                }
                _ => at = self.member(&at, name, depth)?,
            }
        }
        Some(at)
    }

    /// The full path of what `module` declares or imports under `name`.
    fn member(&self, module: &[String], name: &str, depth: usize) -> Option<Vec<String>> {
        let own = [module, &[name.to_owned()]].concat();
        if self.by_path.contains_key(&own) || self.imports.contains_key(&own) {
            return Some(own);
        }
        let (imports, depth) = (self.imports.get(module)?, depth.checked_sub(1)?);
        if let Some((_, path)) = imports.iter().find(|(imported, _)| imported == name) {
            return self.full_path(module, path, depth);
        }
        let mut globs = imports.iter().filter(|(imported, _)| imported == "*");
        globs.find_map(|(_, path)| self.member(&self.full_path(module, path, depth)?, name, depth))
    }
}

fn add_imports(tree: &UseTree, mut path: Vec<String>, imports: &mut Vec<(String, Vec<String>)>) {
    let (ident, rename) = match tree {
        UseTree::Path(inner) => {
            path.push(inner.ident.to_string());
            return add_imports(&inner.tree, path, imports);
        }
        UseTree::Group(group) => {
            for tree in &group.items {
                add_imports(tree, path.clone(), imports);
            }
            return;
        }
        UseTree::Glob(_) => return imports.push(("*".to_owned(), path)),
        UseTree::Name(name) => (&name.ident, None),
        UseTree::Rename(name) => (&name.ident, Some(name.rename.to_string())),
    };
    if ident != "self" {
        path.push(ident.to_string());
    }
    let name = rename.or_else(|| path.last().cloned());
    imports.push((name.unwrap_or_default(), path));
}

/// The fields in `struct $name { $(…)* FIELDS }` among the tokens of a `macro_rules!`.
fn appended_fields(rules: TokenStream, crate_name: &str) -> Option<syn::FieldsNamed> {
    let mut follows_struct = false;
    for token in rules {
        match token {
            TokenTree::Ident(word) if word == "struct" => follows_struct = true,
            TokenTree::Group(group) if follows_struct && group.delimiter() == Delimiter::Brace => {
                follows_struct = false;
                let rest = group.stream().into_iter();
                let rest = rest.skip_while(|token| !is_punct(token, '*')).skip(1);
                let fields = Group::new(Delimiter::Brace, rest.collect()).to_string();
                let fields = fields.replace("$ crate", crate_name);
                let fields =
                    syn::parse_str::<syn::FieldsNamed>(&fields.replace("$crate", crate_name));
                if let Some(fields) = fields.ok().filter(|fields| !fields.named.is_empty()) {
                    return Some(fields);
                }
            }
            TokenTree::Group(group) => {
                if let Some(fields) = appended_fields(group.stream(), crate_name) {
                    return Some(fields);
                }
            }
            _ => {}
        }
    }
    None
}

#[derive(Default)]
struct LocalItems(Vec<Item>);

impl Visit<'_> for LocalItems {
    fn visit_item(&mut self, item: &Item) {
        self.0.push(item.clone());
        visit::visit_item(self, item);
    }
}
