//! The `json` sections: serde types, with the types in them written out so that no Rust name is part of the format.

use std::ptr;

use syn::{Fields, Type, ext::IdentExt as _, visit::Visit};

use crate::{
    attributes::{Options, derives, segments, text, type_arguments},
    schema::{Items, Schema},
    scope,
    workspace::{Body, Definition, Workspace},
};

/// serde options whose effect the schema shows. `record::decode` cannot find unknown fields behind `flatten`, `untagged` or `tag`, and
/// would refuse what `skip_deserializing` writes.
const SUPPORTED: &[&str] = &[
    "alias",
    "default",
    "deny_unknown_fields",
    "deserialize_with",
    "expecting",
    "from",
    "into",
    "rename",
    "rename.deserialize",
    "rename.serialize",
    "rename_all",
    "serialize_with",
    "skip",
    "skip_serializing",
    "skip_serializing_if",
    "transparent",
    "try_from",
    "with",
];

pub(crate) fn extract(workspace: &Workspace, schema: &mut Schema) -> Result<(), String> {
    let mut writer = Writer {
        workspace,
        items: Items::new(),
        open: Vec::new(),
        nested: Vec::new(),
    };
    let mut kept = Vec::new();
    for folder in &workspace.definitions {
        let Some((record, mut items)) = kept_record(workspace, folder)? else {
            continue;
        };
        let path = items.get("folder").cloned().unwrap_or_default();
        items.append(&mut writer.section(record)?);
        schema.add(&format!("json {} {path}", folder.component()), items);
        kept.push(record);
    }
    let handler_data = handler_data(workspace);
    let mut others = Vec::new();
    for definition in &workspace.definitions {
        let is_record = contains(&handler_data, definition)
            || definition.is_listed(scope::JSON)
            || (derives(&definition.attributes, "Serialize")
                && derives(&definition.attributes, "Deserialize"));
        if is_record
            && definition.is_type()
            && !contains(&kept, definition)
            && !definition.is_ignored(scope::NOT_STORED)
        {
            others.push((definition, writer.section(definition)?));
        }
    }
    for (definition, items) in others {
        let name = format!("json {} {}", definition.component(), definition.name);
        if contains(&writer.nested, definition) {
            schema.nested.insert(name, items);
        } else {
            schema.add(&name, items);
        }
    }
    Ok(())
}

pub(crate) fn contains(definitions: &[&Definition], wanted: &Definition) -> bool {
    definitions.iter().any(|one| ptr::eq(*one, wanted))
}

/// If `folder` is the `FOLDER` of an `impl Kept` or `impl Storable`: the type, and where and how it is stored.
fn kept_record<'w>(
    workspace: &'w Workspace,
    folder: &Definition,
) -> Result<Option<(&'w Definition, Items)>, String> {
    let (Some(owner), "FOLDER", "Kept" | "Storable") =
        (&folder.owner, &*folder.name, &*folder.of_trait)
    else {
        return Ok(None);
    };
    let constant = |name: &str| {
        let found = workspace.definitions.iter().find(|one| {
            (&*one.name, &one.owner, &one.of_trait) == (name, &folder.owner, &folder.of_trait)
                && one.place.module == folder.place.module
        });
        found.and_then(|found| crate::code::constant_value(workspace, found))
    };
    let path = constant("FOLDER").unwrap_or_default();
    // `impl<T: Kept> Storable for T`
    if path.ends_with("::FOLDER") && folder.of_trait == "Storable" {
        return Ok(None);
    }
    let record = workspace.resolve(&folder.place.module, owner);
    let record = record.ok_or_else(|| format!("{}: cannot find {owner:?}", folder.place.file))?;
    let wrapped = constant("WRAPPED").unwrap_or_else(|| "false".to_owned());
    let items = [("folder".to_owned(), path), ("wrapped".to_owned(), wrapped)];
    Ok(Some((record, items.into())))
}

/// The types in which renewal and revocation handlers get what was stored with a token or a lease.
fn handler_data(workspace: &Workspace) -> Vec<&Definition> {
    #[derive(Default)]
    struct Handlers(Vec<Vec<String>>);

    impl Visit<'_> for Handlers {
        fn visit_expr_method_call(&mut self, call: &syn::ExprMethodCall) {
            if scope::HANDLERS.iter().any(|name| call.method == name)
                && let Some(syn::Expr::Path(handler)) = call.args.first()
            {
                self.0.push(segments(&handler.path));
            }
            syn::visit::visit_expr_method_call(self, call);
        }
    }

    let data = |caller: &Definition, path: &[String]| {
        let handler = workspace.resolve(&caller.place.module, path)?;
        let Body::Fn(signature, _) = &handler.body else {
            return None;
        };
        let syn::FnArg::Typed(argument) = signature.inputs.last()? else {
            return None;
        };
        let Type::Path(ty) = &*argument.ty else {
            return None;
        };
        workspace.resolve(&handler.place.module, &segments(&ty.path))
    };
    let mut all = Vec::new();
    for caller in &workspace.definitions {
        let mut handlers = Handlers::default();
        match &caller.body {
            Body::Fn(_, block) => handlers.visit_block(block),
            Body::Const(value) => handlers.visit_expr(value),
            _ => {}
        }
        all.extend(handlers.0.iter().filter_map(|path| data(caller, path)));
    }
    all
}

/// Describes types. A description is returned, and the fields and variants in it are added to `items` below `path`.
struct Writer<'w> {
    workspace: &'w Workspace,
    items: Items,
    /// The types that are being described, outermost first.
    open: Vec<&'w Definition>,
    nested: Vec<&'w Definition>,
}

impl<'w> Writer<'w> {
    fn section(&mut self, record: &'w Definition) -> Result<Items, String> {
        let description = self.definition(record, "")?;
        self.items.insert("type".to_owned(), description);
        Ok(std::mem::take(&mut self.items))
    }

    fn definition(&mut self, definition: &'w Definition, path: &str) -> Result<String, String> {
        if contains(&self.open, definition) {
            return Ok("recursive".to_owned());
        }
        if !self.open.is_empty() {
            self.nested.push(definition);
        }
        self.open.push(definition);
        let options = options(definition, &definition.attributes)?;
        let mut description = match &definition.body {
            Body::Struct(fields) => self.fields(definition, fields, &options, path)?,
            Body::Enum(variants) => self.variants(definition, variants, &options, path)?,
            Body::Alias(ty) => self.ty(definition, ty, path)?,
            Body::Const(_) | Body::Fn(..) => definition.name.clone(),
        };
        for (option, role) in [("from", "read"), ("try_from", "read"), ("into", "written")] {
            if let Some(other) = options.get(option) {
                let other = syn::parse_str(other).map_err(|error| error.to_string())?;
                let other = self.ty(definition, &other, &format!("{path}<{role}>"))?;
                description += &format!(" {role} as {other}");
            }
        }
        self.open.pop();
        Ok(description)
    }

    fn variants(
        &mut self,
        owner: &'w Definition,
        variants: &[syn::Variant],
        container: &Options,
        path: &str,
    ) -> Result<String, String> {
        for variant in variants {
            let options = options(owner, &variant.attrs)?;
            if options.has("skip") {
                continue;
            }
            let (name, aliases) = names(owner, &variant.ident, &options, container)?;
            let path = format!("{path}::{name}");
            let content = self.fields(owner, &variant.fields, &options, &path)?;
            self.items.insert(path, content + &aliases);
        }
        Ok("enum".to_owned())
    }

    fn fields(
        &mut self,
        owner: &'w Definition,
        fields: &Fields,
        container: &Options,
        path: &str,
    ) -> Result<String, String> {
        let mut unnamed = Vec::new();
        for (position, field) in fields.iter().enumerate() {
            let options = options(owner, &field.attrs)?;
            if options.has("skip") {
                continue;
            }
            let Some(ident) = field
                .ident
                .as_ref()
                .filter(|_| !container.has("transparent"))
            else {
                let path = match fields.len() {
                    1 => path.to_owned(),
                    _ => format!("{path}<{position}>"),
                };
                unnamed.push(self.ty(owner, &field.ty, &path)? + &conversions(&options));
                continue;
            };
            let (name, aliases) = names(owner, ident, &options, container)?;
            let path = format!("{path}.{name}");
            let mut description = self.ty(owner, &field.ty, &path)?;
            let is_option = description.starts_with("option<") && conversions(&options).is_empty();
            if is_option || options.has("default") || container.has("default") {
                description += ", default";
            }
            if options.has("skip_serializing") || !derives(&owner.attributes, "Serialize") {
                description += ", read-only";
            } else if options.has("skip_serializing_if") {
                description += ", omitted";
            }
            let description = description + &aliases + &conversions(&options);
            self.items.insert(path, description);
        }
        Ok(match (fields, unnamed.len()) {
            (Fields::Unit, _) => "unit".to_owned(),
            (Fields::Named(_), 0) => "struct".to_owned(),
            (_, 1) => unnamed.concat(),
            _ => format!("tuple<{}>", unnamed.join("; ")),
        })
    }

    fn ty(&mut self, owner: &'w Definition, ty: &Type, path: &str) -> Result<String, String> {
        let name = match ty {
            Type::Path(name) => &name.path,
            Type::Reference(inner) => return self.ty(owner, &inner.elem, path),
            Type::Slice(list) => return Ok(format!("list<{}>", self.ty(owner, &list.elem, path)?)),
            Type::Array(list) => {
                let element = self.ty(owner, &list.elem, path)?;
                return Ok(format!("array<{element}; {}>", text(&list.len)));
            }
            Type::Tuple(tuple) => {
                return self.generic(owner, "tuple", &Vec::from_iter(&tuple.elems), path);
            }
            other => return Ok(text(other)),
        };
        let (segments, arguments) = (segments(name), type_arguments(name));
        if let Some(definition) = self.workspace.resolve(&owner.place.module, &segments) {
            if !arguments.is_empty() {
                return Err(refusal(owner, "a generic type of the workspace"));
            }
            return self.definition(definition, path);
        }
        let name = match (segments.last().map_or("", String::as_str), &arguments[..]) {
            ("Arc" | "Box" | "Cow" | "Zeroizing", [inner]) => return self.ty(owner, inner, path),
            ("String" | "str", _) => "string",
            ("Option", _) => "option",
            ("Vec" | "VecDeque", _) => "list",
            ("BTreeSet" | "HashSet", _) => "set",
            ("BTreeMap" | "HashMap" | "Map", _) => "map",
            (other, _) => other,
        };
        self.generic(owner, name, &arguments, path)
    }

    fn generic(
        &mut self,
        owner: &'w Definition,
        name: &str,
        arguments: &[&Type],
        path: &str,
    ) -> Result<String, String> {
        let mut described = Vec::new();
        for (position, argument) in arguments.iter().enumerate() {
            let path = match arguments.len() - position {
                1 => path.to_owned(),
                _ => format!("{path}<{position}>"),
            };
            described.push(self.ty(owner, argument, &path)?);
        }
        if described.is_empty() {
            return Ok(name.to_owned());
        }
        Ok(format!("{name}<{}>", described.join("; ")))
    }
}

fn refusal(owner: &Definition, what: &str) -> String {
    format!(
        "{}: the stored type `{}` uses {what}, which the schema or the strict decoder of records does not support. \
         If the type is neither stored nor sent between nodes, add it to NOT_STORED in node/schema/src/scope.rs.",
        owner.place.file, owner.name
    )
}

fn options(owner: &Definition, attributes: &[syn::Attribute]) -> Result<Options, String> {
    let options = Options::of(attributes, "serde");
    let mut names = options.0.iter().map(|(name, _)| name.as_str());
    match names.find(|name| !SUPPORTED.contains(name)) {
        Some(name) => Err(refusal(owner, &format!("`serde({name})`"))),
        None => Ok(options),
    }
}

fn conversions(options: &Options) -> String {
    let all = ["with", "serialize_with", "deserialize_with"].into_iter();
    let used = all.filter(|name| options.has(name));
    used.map(|name| format!(", {name}")).collect()
}

/// The name under which a field or variant is written, and a description of the other names under which it is read.
fn names(
    owner: &Definition,
    ident: &syn::Ident,
    options: &Options,
    container: &Options,
) -> Result<(String, String), String> {
    let own = ident.unraw().to_string();
    let own = match container.get("rename_all") {
        Some(rule) => renamed(&own, rule).ok_or_else(|| refusal(owner, rule))?,
        None => own,
    };
    let name = |option| options.get(option).or(options.get("rename"));
    let written = name("rename.serialize").unwrap_or(&own);
    let aliases = options.0.iter().filter(|(option, _)| option == "alias");
    let mut read: Vec<_> = aliases.map(|(_, alias)| alias.as_str()).collect();
    read.push(name("rename.deserialize").unwrap_or(&own));
    if !read.contains(&written) {
        return Err(refusal(owner, "a name that it writes and does not read"));
    }
    read.retain(|name| *name != written);
    read.sort_unstable();
    let aliases = read.iter().map(|name| format!(", alias {name}"));
    Ok((written.to_owned(), aliases.collect()))
}

/// What `serde(rename_all)` makes of a name.
fn renamed(name: &str, rule: &str) -> Option<String> {
    let mut snake = String::new();
    for (position, letter) in name.char_indices() {
        if position > 0 && letter.is_uppercase() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    let pascal = || {
        let words = snake.split('_').filter_map(|word| word.split_at_checked(1));
        let words = words.map(|(first, rest)| first.to_uppercase() + rest);
        words.collect::<String>()
    };
    Some(match rule {
        "lowercase" => name.to_ascii_lowercase(),
        "UPPERCASE" => name.to_uppercase(),
        "PascalCase" => pascal(),
        "camelCase" => format!("{}{}", snake.get(..1)?, pascal().get(1..)?),
        "snake_case" => snake,
        "SCREAMING_SNAKE_CASE" => snake.to_uppercase(),
        "kebab-case" => snake.replace('_', "-"),
        "SCREAMING-KEBAB-CASE" => snake.to_uppercase().replace('_', "-"),
        _ => return None,
    })
}
