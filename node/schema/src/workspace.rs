//! Indexes the items of a workspace, except those of tests, and resolves paths to them.
//!
//! The *level files*, `level-N.txt`, declare the stored formats of each feature level, one
//! *section* for each. `Kept` is the former name of `StoredRecord`.

use std::collections::BTreeMap;

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use syn::{
    Attribute, Expr, Fields, ImplItem, Item, UseTree,
    visit::{self, Visit},
};

use crate::{
    WorkspaceSources,
    attributes::{flat_tokens, is_punct, is_test_only, path_segments},
    scope,
};

/// A crate's name, then the names of modules.
pub(crate) type ModulePath = Vec<String>;

/// The maximum number of imports that are followed for one path, because glob imports may form
/// cycles.
const MAX_IMPORT_DEPTH: usize = 8;

pub(crate) enum DefinitionBody {
    Struct(Fields),
    Enum(Vec<syn::Variant>),
    Alias(syn::Type),
    /// A constant or a static.
    Const(Expr),
    Fn(syn::Signature, syn::Block),
}

/// A type, constant or function.
pub(crate) struct ItemDefinition {
    pub(crate) name: String,
    pub(crate) body: DefinitionBody,
    pub(crate) attributes: Vec<Attribute>,
    pub(crate) location: DefinitionLocation,
    /// The path of the type whose `impl` block it is in.
    pub(crate) impl_type: Option<Vec<String>>,
    /// The trait that the `impl` block implements; empty if there is none.
    pub(crate) trait_name: String,
}

#[derive(Clone)]
pub(crate) struct DefinitionLocation {
    /// The last part of the crate's directory.
    crate_directory: String,
    pub(crate) file: String,
    pub(crate) module: ModulePath,
}

impl DefinitionLocation {
    /// The entry of [`scope::SECTION_OWNERS`] for the file, or else the last part of the crate's
    /// directory.
    fn section_owner(&self) -> &str {
        let listed = scope::SECTION_OWNERS
            .iter()
            .find(|(path, _)| self.file.starts_with(path));
        listed.map_or(&self.crate_directory, |(_, owner)| owner)
    }

    /// The name of the crate in the level files.
    pub(crate) fn listed_crate_name(&self) -> &str {
        self.section_owner().split('/').next().unwrap_or_default()
    }
}

impl ItemDefinition {
    /// Whether an entry of `list`, one of the lists in [`scope`], matches the item.
    pub(crate) fn is_listed(&self, list: &[&str]) -> bool {
        list.iter().any(|entry| match entry.split_once(' ') {
            Some((crate_name, name)) => {
                crate_name == self.location.listed_crate_name() && name == self.qualified_name()
            }
            None => self.location.file.starts_with(entry),
        })
    }

    /// Whether the item is in `list`, or in a path that is excluded altogether.
    pub(crate) fn is_ignored(&self, list: &[&str]) -> bool {
        self.is_listed(scope::EXCLUDED_PATHS) || self.is_listed(list)
    }

    /// `name`, or `Type::name`.
    pub(crate) fn qualified_name(&self) -> String {
        match self
            .impl_type
            .as_ref()
            .and_then(|impl_type| impl_type.last())
        {
            Some(impl_type) => format!("{impl_type}::{}", self.name),
            None => self.name.clone(),
        }
    }

    /// The crate's name in the level files, with the engine or auth method if the crate has
    /// several: `engines/transit`.
    pub(crate) fn crate_and_engine(&self) -> String {
        let owner = self.location.section_owner();
        match self.location.module.get(1) {
            Some(first) if scope::MULTI_ENGINE_CRATES.contains(&owner) => {
                format!("{owner}/{first}")
            }
            _ => owner.to_owned(),
        }
    }

    pub(crate) fn is_type(&self) -> bool {
        matches!(
            self.body,
            DefinitionBody::Struct(_) | DefinitionBody::Enum(_) | DefinitionBody::Alias(_)
        )
    }
}

/// The parsed sources of the product.
#[derive(Default)]
pub struct ParsedWorkspace {
    pub(crate) definitions: Vec<ItemDefinition>,
    pub(crate) rocksdb_version: Option<String>,
    /// Indexes into `definitions`, by full path.
    by_path: BTreeMap<Vec<String>, usize>,
    /// The imports of each module. Every module has an entry.
    imports: BTreeMap<ModulePath, Vec<Import>>,
    /// The fields that a macro appends to the struct that it is given, by the macro's name.
    macro_fields: BTreeMap<String, syn::FieldsNamed>,
    macro_structs: Vec<MacroStruct>,
}

/// One name that a `use` declaration imports.
struct Import {
    /// `*` for a glob import.
    name: String,
    path: Vec<String>,
}

/// A struct that is declared through a macro.
struct MacroStruct {
    /// The struct's index in `definitions`.
    index: usize,
    macro_name: String,
}

impl ParsedWorkspace {
    /// Parses every module of every crate.
    ///
    /// # Errors
    /// A module is missing or does not parse, or a macro hides what may be a stored type.
    pub fn parse(sources: &WorkspaceSources) -> Result<Self, String> {
        let mut workspace = Self {
            rocksdb_version: sources.locked_version("librocksdb-sys").map(str::to_owned),
            ..Self::default()
        };

        for member in sources.members() {
            if scope::NON_SERVER_MEMBERS.contains(&member.as_str()) {
                continue;
            }
            let name = sources.crate_name(&member);
            let name = name.ok_or_else(|| format!("{member}: the package has no name"))?;
            for root in ["lib.rs", "main.rs"] {
                let location = DefinitionLocation {
                    crate_directory: member.rsplit('/').next().unwrap_or_default().to_owned(),
                    file: format!("{member}/src/{root}"),
                    module: vec![name.clone()],
                };
                if sources.0.contains_key(&location.file) {
                    workspace.add_file(sources, &location, &format!("{member}/src"))?;
                }
            }
        }

        // Complete the structs that macros declare, now that all macro definitions are known.
        for MacroStruct { index, macro_name } in &workspace.macro_structs {
            let added = workspace.macro_fields.get(macro_name);
            let added =
                added.ok_or_else(|| format!("cannot tell what `{macro_name}!` declares"))?;
            let body = workspace
                .definitions
                .get_mut(*index)
                .map(|definition| &mut definition.body);
            if let Some(DefinitionBody::Struct(Fields::Named(fields))) = body {
                fields.named.extend(added.named.clone());
            }
        }
        Ok(workspace)
    }

    /// Parses the file of a module and adds its items. `directory` holds the files of the module's
    /// children.
    fn add_file(
        &mut self,
        sources: &WorkspaceSources,
        location: &DefinitionLocation,
        directory: &str,
    ) -> Result<(), String> {
        let text = sources.0.get(&location.file);
        let text = text.ok_or_else(|| format!("{}: no such file", location.file))?;
        let file = syn::parse_file(text).map_err(|error| format!("{}: {error}", location.file))?;
        self.add_items(sources, file.items, location, directory)
    }

    fn add_items(
        &mut self,
        sources: &WorkspaceSources,
        items: Vec<Item>,
        location: &DefinitionLocation,
        directory: &str,
    ) -> Result<(), String> {
        self.imports.entry(location.module.clone()).or_default();
        let first = self.definitions.len();
        for item in items {
            match item {
                Item::Mod(module) if !is_test_only(&module.attrs) => {
                    let directory = format!("{directory}/{}", module.ident);
                    let mut inner = location.clone();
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
                    let imports = self.imports.entry(location.module.clone()).or_default();
                    add_imports(&import.tree, Vec::new(), imports);
                }
                Item::Macro(call) if !is_test_only(&call.attrs) => {
                    self.add_macro(call, location)?
                }
                item => self.add_item(item, location),
            }
        }

        // An item that is declared inside a function counts as an item of its module. If the module
        // has one of the same name, paths resolve to that one.
        let mut local = LocalItemCollector::default();
        for definition in self.definitions.iter().skip(first) {
            if let DefinitionBody::Fn(_, block) = &definition.body
                && definition.location.module == location.module
            {
                local.visit_block(block);
            }
        }
        for item in local.0 {
            self.add_item(item, location);
        }
        Ok(())
    }

    fn add_item(&mut self, item: Item, location: &DefinitionLocation) {
        let (name, attributes, body) = match item {
            Item::Struct(node) => (node.ident, node.attrs, DefinitionBody::Struct(node.fields)),
            Item::Enum(node) => (
                node.ident,
                node.attrs,
                DefinitionBody::Enum(Vec::from_iter(node.variants)),
            ),
            Item::Type(node) => (node.ident, node.attrs, DefinitionBody::Alias(*node.ty)),
            Item::Const(node) => (node.ident, node.attrs, DefinitionBody::Const(*node.expr)),
            Item::Static(node) => (node.ident, node.attrs, DefinitionBody::Const(*node.expr)),
            Item::Fn(node) => (
                node.sig.ident.clone(),
                node.attrs,
                DefinitionBody::Fn(node.sig, *node.block),
            ),
            Item::Impl(block) if !is_test_only(&block.attrs) => {
                return self.add_impl(block, location);
            }
            _ => return,
        };

        if is_test_only(&attributes) {
            return;
        }
        let path = [&location.module[..], &[name.to_string()]].concat();
        self.by_path.entry(path).or_insert(self.definitions.len());
        self.definitions.push(ItemDefinition {
            name: name.to_string(),
            body,
            attributes,
            location: location.clone(),
            impl_type: None,
            trait_name: String::new(),
        });
    }

    fn add_impl(&mut self, block: syn::ItemImpl, location: &DefinitionLocation) {
        let syn::Type::Path(impl_type) = &*block.self_ty else {
            return;
        };
        let trait_name = block
            .trait_
            .and_then(|(path, _)| path_segments(&path).pop());
        for item in block.items {
            let (name, attributes, body) = match item {
                ImplItem::Const(node) => (node.ident, node.attrs, DefinitionBody::Const(node.expr)),
                ImplItem::Fn(node) => (
                    node.sig.ident.clone(),
                    node.attrs,
                    DefinitionBody::Fn(node.sig, node.block),
                ),
                _ => continue,
            };
            if !is_test_only(&attributes) {
                self.definitions.push(ItemDefinition {
                    name: name.to_string(),
                    body,
                    attributes,
                    location: location.clone(),
                    impl_type: Some(path_segments(&impl_type.path)),
                    trait_name: trait_name.clone().unwrap_or_default(),
                });
            }
        }
    }

    fn add_macro(
        &mut self,
        call: syn::ItemMacro,
        location: &DefinitionLocation,
    ) -> Result<(), String> {
        let name = path_segments(&call.mac.path).pop().unwrap_or_default();
        if let Ok(item) = call.mac.parse_body::<syn::ItemStruct>() {
            self.macro_structs.push(MacroStruct {
                index: self.definitions.len(),
                macro_name: name,
            });
            self.add_item(Item::Struct(item), location);
            return Ok(());
        }

        let words = flat_tokens(&call.mac.tokens);
        let may_hide_stored_type = |word: &String| {
            ["Kept", "StoredRecord", "Storable", "Serialize", "prost"].contains(&&**word)
        };
        if words.iter().any(may_hide_stored_type) {
            let file = &location.file;
            return Err(format!("{file}: a macro hides what may be a stored type"));
        }

        let crate_name = location.module.first().map_or("", String::as_str);
        if let Some(defined) = call.ident
            && let Some(fields) = appended_fields(call.mac.tokens, crate_name)
        {
            self.macro_fields.insert(defined.to_string(), fields);
        }
        Ok(())
    }

    /// Returns the definition that `path` names in `module`, or `None` if it is outside the
    /// workspace.
    pub(crate) fn resolve(&self, module: &[String], path: &[String]) -> Option<&ItemDefinition> {
        let full = self.full_path(module, path, MAX_IMPORT_DEPTH)?;
        self.definitions.get(*self.by_path.get(&full)?)
    }

    fn full_path(&self, module: &[String], path: &[String], depth: usize) -> Option<Vec<String>> {
        let mut resolved = module.to_vec();
        for (position, name) in path.iter().enumerate() {
            match name.as_str() {
                "crate" => resolved.truncate(1),
                "super" => drop(resolved.pop()),
                "self" => {}
                _ if position == 0 && self.imports.contains_key(std::slice::from_ref(name)) => {
                    resolved = vec![name.clone()];
                }
                _ => resolved = self.resolve_member(&resolved, name, depth)?,
            }
        }
        Some(resolved)
    }

    /// Returns the full path of the item that `module` declares or imports under `name`.
    fn resolve_member(&self, module: &[String], name: &str, depth: usize) -> Option<Vec<String>> {
        let declared_path = [module, &[name.to_owned()]].concat();
        if self.by_path.contains_key(&declared_path) || self.imports.contains_key(&declared_path) {
            return Some(declared_path);
        }
        let imports = self.imports.get(module)?;
        let depth = depth.checked_sub(1)?;
        if let Some(import) = imports.iter().find(|import| import.name == name) {
            return self.full_path(module, &import.path, depth);
        }
        let mut globs = imports.iter().filter(|import| import.name == "*");
        globs.find_map(|glob| {
            self.resolve_member(&self.full_path(module, &glob.path, depth)?, name, depth)
        })
    }
}

fn add_imports(tree: &UseTree, mut path: Vec<String>, imports: &mut Vec<Import>) {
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
        UseTree::Glob(_) => {
            let name = "*".to_owned();
            return imports.push(Import { name, path });
        }
        UseTree::Name(name) => (&name.ident, None),
        UseTree::Rename(name) => (&name.ident, Some(name.rename.to_string())),
    };
    if ident != "self" {
        path.push(ident.to_string());
    }
    let name = rename.or_else(|| path.last().cloned());
    imports.push(Import {
        name: name.unwrap_or_default(),
        path,
    });
}

/// Finds `struct $name { $(…)* FIELDS }` among the tokens of a `macro_rules!`, and returns the
/// fields.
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
struct LocalItemCollector(Vec<Item>);

impl Visit<'_> for LocalItemCollector {
    fn visit_item(&mut self, item: &Item) {
        self.0.push(item.clone());
        visit::visit_item(self, item);
    }
}
