//! Extracts the `json` sections: serde types, with their nested types expanded so that renaming a
//! Rust type does not change the schema.
//!
//! A *section* of the schema describes one format, as a map of *items*, such as fields, to their
//! descriptions.

use std::ptr;

use syn::{Fields, Type, ext::IdentExt as _, visit::Visit};

use crate::{
    attributes::{AttributeOptions, derives, path_segments, source_text, type_arguments},
    schema::{SectionItems, StoredFormatSchema},
    scope,
    workspace::{DefinitionBody, ItemDefinition, ParsedWorkspace},
};

/// serde options whose effect the schema shows. Others are rejected: the strict decoder of records
/// (`api/kit/src/record.rs`) cannot find unknown fields behind `flatten`, `untagged` or `tag`, and
/// would reject a field that is written but has `skip_deserializing`.
const SUPPORTED_SERDE_OPTIONS: &[&str] = &[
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

pub(crate) fn extract(
    workspace: &ParsedWorkspace,
    schema: &mut StoredFormatSchema,
) -> Result<(), String> {
    let mut writer = JsonSectionWriter {
        workspace,
        items: SectionItems::new(),
        in_progress: Vec::new(),
        nested: Vec::new(),
    };

    // First the types that declare a storage folder, then all other types that are stored or sent
    // between nodes.
    let mut stored_records = Vec::new();
    for candidate in &workspace.definitions {
        let Some((record, mut items)) = stored_record(workspace, candidate)? else {
            continue;
        };
        let path = items.get("folder").cloned().unwrap_or_default();
        items.append(&mut writer.build_section(record)?);
        schema.add(
            &format!("json {} {path}", candidate.crate_and_engine()),
            items,
        );
        stored_records.push(record);
    }

    let handler_data = handler_data_types(workspace);
    let mut other_types = Vec::new();
    for definition in &workspace.definitions {
        let is_extra = definition.is_listed(scope::EXTRA_JSON_TYPES);
        let is_record = contains_definition(&handler_data, definition)
            || (derives(&definition.attributes, "Serialize")
                && derives(&definition.attributes, "Deserialize"));
        if (is_extra || (is_record && !definition.is_ignored(scope::NOT_STORED)))
            && definition.is_type()
            && !contains_definition(&stored_records, definition)
        {
            other_types.push((definition, writer.build_section(definition)?));
        }
    }

    for (definition, items) in other_types {
        let name = format!("json {} {}", definition.crate_and_engine(), definition.name);
        if contains_definition(&writer.nested, definition) {
            schema.nested.insert(name, items);
        } else {
            schema.add(&name, items);
        }
    }
    Ok(())
}

/// Whether `definitions` contains `target` itself, compared by address.
pub(crate) fn contains_definition(
    definitions: &[&ItemDefinition],
    target: &ItemDefinition,
) -> bool {
    definitions
        .iter()
        .any(|candidate| ptr::eq(*candidate, target))
}

/// If `folder_constant` is the `FOLDER` of an `impl StoredRecord` (`Kept` in earlier releases) or
/// `impl Storable`, returns the type, and two items: `folder`, its storage folder, and `wrapped`,
/// whether it is seal-wrapped.
fn stored_record<'w>(
    workspace: &'w ParsedWorkspace,
    folder_constant: &ItemDefinition,
) -> Result<Option<(&'w ItemDefinition, SectionItems)>, String> {
    let (Some(owner), "FOLDER", "Kept" | "StoredRecord" | "Storable") = (
        &folder_constant.impl_type,
        &*folder_constant.name,
        &*folder_constant.trait_name,
    ) else {
        return Ok(None);
    };

    let constant = |name: &str| {
        let definition = workspace.definitions.iter().find(|candidate| {
            (
                &*candidate.name,
                &candidate.impl_type,
                &candidate.trait_name,
            ) == (
                name,
                &folder_constant.impl_type,
                &folder_constant.trait_name,
            ) && candidate.location.module == folder_constant.location.module
        });
        definition.and_then(|definition| crate::code::constant_value(workspace, definition))
    };

    let path = constant("FOLDER").unwrap_or_default();
    // Skip the blanket `impl<T: StoredRecord> Storable for T`.
    if path.ends_with("::FOLDER") && folder_constant.trait_name == "Storable" {
        return Ok(None);
    }

    let record = workspace.resolve(&folder_constant.location.module, owner);
    let record = record
        .ok_or_else(|| format!("{}: cannot find {owner:?}", folder_constant.location.file))?;
    let wrapped = constant("WRAPPED").unwrap_or_else(|| "false".to_owned());
    let items = [("folder".to_owned(), path), ("wrapped".to_owned(), wrapped)];
    Ok(Some((record, items.into())))
}

/// Returns the types in which renewal and revocation handlers receive the data that was stored with
/// a token or a lease.
fn handler_data_types(workspace: &ParsedWorkspace) -> Vec<&ItemDefinition> {
    #[derive(Default)]
    struct HandlerPathCollector(Vec<Vec<String>>);

    impl Visit<'_> for HandlerPathCollector {
        fn visit_expr_method_call(&mut self, call: &syn::ExprMethodCall) {
            if scope::HANDLER_REGISTRATION_METHODS
                .iter()
                .any(|name| call.method == name)
                && let Some(syn::Expr::Path(handler)) = call.args.first()
            {
                self.0.push(path_segments(&handler.path));
            }
            syn::visit::visit_expr_method_call(self, call);
        }
    }

    let data_type = |caller: &ItemDefinition, path: &[String]| {
        let handler = workspace.resolve(&caller.location.module, path)?;
        let DefinitionBody::Fn(signature, _) = &handler.body else {
            return None;
        };
        let syn::FnArg::Typed(argument) = signature.inputs.last()? else {
            return None;
        };
        let Type::Path(ty) = &*argument.ty else {
            return None;
        };
        workspace.resolve(&handler.location.module, &path_segments(&ty.path))
    };

    let mut types = Vec::new();
    for caller in &workspace.definitions {
        let mut handlers = HandlerPathCollector::default();
        match &caller.body {
            DefinitionBody::Fn(_, block) => handlers.visit_block(block),
            DefinitionBody::Const(value) => handlers.visit_expr(value),
            _ => {}
        }
        types.extend(handlers.0.iter().filter_map(|path| data_type(caller, path)));
    }
    types
}

/// Describes types. Each `describe_*` method returns a description, and adds the type's fields and
/// variants to `items` below `path`.
struct JsonSectionWriter<'w> {
    workspace: &'w ParsedWorkspace,
    items: SectionItems,
    /// The types that are being described, outermost first.
    in_progress: Vec<&'w ItemDefinition>,
    /// The types that were described as part of another type.
    nested: Vec<&'w ItemDefinition>,
}

impl<'w> JsonSectionWriter<'w> {
    fn build_section(&mut self, record: &'w ItemDefinition) -> Result<SectionItems, String> {
        let description = self.describe_definition(record, "")?;
        self.items.insert("type".to_owned(), description);
        Ok(std::mem::take(&mut self.items))
    }

    fn describe_definition(
        &mut self,
        definition: &'w ItemDefinition,
        path: &str,
    ) -> Result<String, String> {
        if definition.is_listed(scope::OPEN_TYPES) {
            return Ok(definition.name.clone());
        }
        if contains_definition(&self.in_progress, definition) {
            return Ok("recursive".to_owned());
        }
        if !self.in_progress.is_empty() {
            self.nested.push(definition);
        }
        self.in_progress.push(definition);

        let options = serde_options(definition, &definition.attributes)?;
        let mut description = match &definition.body {
            DefinitionBody::Struct(fields) => {
                self.describe_fields(definition, fields, &options, path)?
            }
            DefinitionBody::Enum(variants) => {
                self.describe_variants(definition, variants, &options, path)?
            }
            DefinitionBody::Alias(ty) => self.describe_type(definition, ty, path)?,
            DefinitionBody::Const(_) | DefinitionBody::Fn(..) => definition.name.clone(),
        };

        for (option, role) in [("from", "read"), ("try_from", "read"), ("into", "written")] {
            if let Some(other) = options.get(option) {
                let other = syn::parse_str(other).map_err(|error| error.to_string())?;
                let other = self.describe_type(definition, &other, &format!("{path}<{role}>"))?;
                description += &format!(" {role} as {other}");
            }
        }
        self.in_progress.pop();
        Ok(description)
    }

    fn describe_variants(
        &mut self,
        owner: &'w ItemDefinition,
        variants: &[syn::Variant],
        container: &AttributeOptions,
        path: &str,
    ) -> Result<String, String> {
        for variant in variants {
            let options = serde_options(owner, &variant.attrs)?;
            if options.has("skip") {
                continue;
            }
            let (name, aliases) = serialized_names(owner, &variant.ident, &options, container)?;
            let path = format!("{path}::{name}");
            let content = self.describe_fields(owner, &variant.fields, &options, &path)?;
            self.items.insert(path, content + &aliases);
        }
        Ok("enum".to_owned())
    }

    fn describe_fields(
        &mut self,
        owner: &'w ItemDefinition,
        fields: &Fields,
        container: &AttributeOptions,
        path: &str,
    ) -> Result<String, String> {
        let mut unnamed = Vec::new();
        for (position, field) in fields.iter().enumerate() {
            let options = serde_options(owner, &field.attrs)?;
            if options.has("skip") {
                continue;
            }
            // The field of a transparent struct is written without its name.
            let ident = if container.has("transparent") {
                None
            } else {
                field.ident.as_ref()
            };
            let Some(ident) = ident else {
                let path = match fields.len() {
                    1 => path.to_owned(),
                    _ => format!("{path}<{position}>"),
                };
                unnamed.push(
                    self.describe_type(owner, &field.ty, &path)? + &describe_conversions(&options),
                );
                continue;
            };

            let (name, aliases) = serialized_names(owner, ident, &options, container)?;
            let path = format!("{path}.{name}");
            let mut description = self.describe_type(owner, &field.ty, &path)?;
            let is_option =
                description.starts_with("option<") && describe_conversions(&options).is_empty();
            if is_option || options.has("default") || container.has("default") {
                description += ", default";
            }
            if options.has("skip_serializing") || !derives(&owner.attributes, "Serialize") {
                description += ", read-only";
            } else if options.has("skip_serializing_if") {
                description += ", omitted";
            }
            let description = description + &aliases + &describe_conversions(&options);
            self.items.insert(path, description);
        }

        Ok(match (fields, unnamed.len()) {
            (Fields::Unit, _) => "unit".to_owned(),
            (Fields::Named(_), 0) => "struct".to_owned(),
            (_, 1) => unnamed.concat(),
            _ => format!("tuple<{}>", unnamed.join("; ")),
        })
    }

    fn describe_type(
        &mut self,
        owner: &'w ItemDefinition,
        ty: &Type,
        path: &str,
    ) -> Result<String, String> {
        let name = match ty {
            Type::Path(name) => &name.path,
            Type::Reference(inner) => return self.describe_type(owner, &inner.elem, path),
            Type::Slice(list) => {
                return Ok(format!(
                    "list<{}>",
                    self.describe_type(owner, &list.elem, path)?
                ));
            }
            Type::Array(list) => {
                let element = self.describe_type(owner, &list.elem, path)?;
                return Ok(format!("array<{element}; {}>", source_text(&list.len)));
            }
            Type::Tuple(tuple) => {
                return self.describe_generic(owner, "tuple", &Vec::from_iter(&tuple.elems), path);
            }
            other => return Ok(source_text(other)),
        };

        let segments = path_segments(name);
        let arguments = type_arguments(name);
        if let Some(definition) = self.workspace.resolve(&owner.location.module, &segments) {
            if !arguments.is_empty() {
                return Err(unsupported_error(owner, "a generic type of the workspace"));
            }
            return self.describe_definition(definition, path);
        }
        let name = match (segments.last().map_or("", String::as_str), &arguments[..]) {
            ("Arc" | "Box" | "Cow" | "Zeroizing", [inner]) => {
                return self.describe_type(owner, inner, path);
            }
            ("String" | "str", _) => "string",
            ("Option", _) => "option",
            ("Vec" | "VecDeque", _) => "list",
            ("BTreeSet" | "HashSet", _) => "set",
            ("BTreeMap" | "HashMap" | "Map", _) => "map",
            (other, _) => other,
        };
        self.describe_generic(owner, name, &arguments, path)
    }

    fn describe_generic(
        &mut self,
        owner: &'w ItemDefinition,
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
            described.push(self.describe_type(owner, argument, &path)?);
        }
        if described.is_empty() {
            return Ok(name.to_owned());
        }
        Ok(format!("{name}<{}>", described.join("; ")))
    }
}

fn unsupported_error(owner: &ItemDefinition, feature: &str) -> String {
    format!(
        "{}: the stored type `{}` uses {feature}, which the schema or the strict decoder of \
         records does not support. If the type is neither stored nor sent between nodes, add it \
         to NOT_STORED in node/schema/src/scope.rs.",
        owner.location.file, owner.name
    )
}

fn serde_options(
    owner: &ItemDefinition,
    attributes: &[syn::Attribute],
) -> Result<AttributeOptions, String> {
    let options = AttributeOptions::parse(attributes, "serde");
    let mut names = options.0.iter().map(|(name, _)| name.as_str());
    match names.find(|name| !SUPPORTED_SERDE_OPTIONS.contains(name)) {
        Some(name) => Err(unsupported_error(owner, &format!("`serde({name})`"))),
        None => Ok(options),
    }
}

fn describe_conversions(options: &AttributeOptions) -> String {
    let option_names = ["with", "serialize_with", "deserialize_with"].into_iter();
    let used = option_names.filter(|name| options.has(name));
    used.map(|name| format!(", {name}")).collect()
}

/// The name under which a field or variant is written, and a description of the other names under
/// which it is read.
fn serialized_names(
    owner: &ItemDefinition,
    ident: &syn::Ident,
    options: &AttributeOptions,
    container: &AttributeOptions,
) -> Result<(String, String), String> {
    let default_name = ident.unraw().to_string();
    let default_name = match container.get("rename_all") {
        Some(rule) => {
            apply_rename_rule(&default_name, rule).ok_or_else(|| unsupported_error(owner, rule))?
        }
        None => default_name,
    };

    let name = |option| options.get(option).or(options.get("rename"));
    let written = name("rename.serialize").unwrap_or(&default_name);
    let aliases = options.0.iter().filter(|(option, _)| option == "alias");
    let mut read: Vec<_> = aliases
        // The lines of a level file are trimmed.
        .map(|(_, alias)| if alias.is_empty() { "\"\"" } else { alias })
        .collect();
    read.push(name("rename.deserialize").unwrap_or(&default_name));
    if !read.contains(&written) {
        return Err(unsupported_error(
            owner,
            "a name that it writes and does not read",
        ));
    }
    read.retain(|name| *name != written);
    read.sort_unstable();
    let aliases = read.iter().map(|name| format!(", alias {name}"));
    Ok((written.to_owned(), aliases.collect()))
}

/// Applies a rule of `serde(rename_all)` to a name. Returns `None` for an unknown rule.
fn apply_rename_rule(name: &str, rule: &str) -> Option<String> {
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
