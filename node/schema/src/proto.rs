//! Extracts the `proto` sections: prost messages by tag, with their nested messages expanded.
//!
//! A *section* of the schema describes one format, as a map of *items*, such as fields, to their
//! descriptions.

use syn::Type;

use crate::{
    attributes::{AttributeOptions, derives, path_segments, source_text, type_arguments},
    json::contains_definition,
    schema::{SectionItems, StoredFormatSchema},
    workspace::{DefinitionBody, ItemDefinition, ParsedWorkspace},
};

pub(crate) fn extract(
    workspace: &ParsedWorkspace,
    schema: &mut StoredFormatSchema,
) -> Result<(), String> {
    let mut writer = ProtoSectionWriter {
        workspace,
        items: SectionItems::new(),
        in_progress: Vec::new(),
        nested: Vec::new(),
    };

    let mut messages = Vec::new();
    for definition in &workspace.definitions {
        let is_prost = |name| derives(&definition.attributes, name);
        if (is_prost("Message") || is_prost("Enumeration")) && !definition.is_ignored(&[]) {
            writer.add_definition(definition, "")?;
            let kind = if is_prost("Message") {
                "message"
            } else {
                "enumeration"
            };
            writer.items.insert("type".to_owned(), kind.to_owned());
            messages.push((definition, std::mem::take(&mut writer.items)));
        }
    }

    for (definition, items) in messages {
        let name = format!(
            "proto {} {}",
            definition.crate_and_engine(),
            definition.name
        );
        if contains_definition(&writer.nested, definition) {
            schema.nested.insert(name, items);
        } else {
            schema.add(&name, items);
        }
    }
    Ok(())
}

struct ProtoSectionWriter<'w> {
    workspace: &'w ParsedWorkspace,
    items: SectionItems,
    /// The messages that are being described, outermost first.
    in_progress: Vec<&'w ItemDefinition>,
    /// The messages that were described as part of another message.
    nested: Vec<&'w ItemDefinition>,
}

impl<'w> ProtoSectionWriter<'w> {
    /// Adds the fields of a message, the variants of a oneof or the values of an enumeration.
    fn add_definition(&mut self, definition: &'w ItemDefinition, path: &str) -> Result<(), String> {
        if contains_definition(&self.in_progress, definition) {
            return Ok(());
        }
        if !self.in_progress.is_empty() {
            self.nested.push(definition);
        }

        self.in_progress.push(definition);
        match &definition.body {
            DefinitionBody::Struct(fields) => {
                for field in fields {
                    let name = field.ident.as_ref().map(source_text).unwrap_or_default();
                    let options = AttributeOptions::parse(&field.attrs, "prost");
                    self.add_field(definition, &name, &field.ty, &options, path)?;
                }
            }
            DefinitionBody::Enum(variants) => {
                let mut first_tag = None;
                for variant in variants {
                    let name = variant.ident.to_string();
                    if let Some((_, number)) = &variant.discriminant {
                        let path = format!("{path}::{}", source_text(number));
                        self.items.insert(path, format!("value ({name})"));
                    }
                    let mut options = AttributeOptions::parse(&variant.attrs, "prost");
                    let tag = options.get("tag").unwrap_or_default().to_owned();
                    let group = format!("in oneof {}", first_tag.get_or_insert(tag));
                    options.0.push((group, String::new()));
                    for field in &variant.fields {
                        self.add_field(definition, &name, &field.ty, &options, path)?;
                    }
                }
            }
            DefinitionBody::Alias(ty) => self.add_nested_types(definition, ty, path)?,
            DefinitionBody::Const(_) | DefinitionBody::Fn(..) => {}
        }
        self.in_progress.pop();
        Ok(())
    }

    fn add_field(
        &mut self,
        owner: &'w ItemDefinition,
        name: &str,
        ty: &Type,
        options: &AttributeOptions,
        path: &str,
    ) -> Result<(), String> {
        if options.has("oneof") {
            return self.add_nested_types(owner, ty, path);
        }
        let tag = options.get("tag");
        let tag =
            tag.ok_or_else(|| format!("{}: `{name}` has no explicit tag", owner.location.file))?;
        let path = format!("{path}.{tag}");

        let mut words = Vec::new();
        for (option, value) in &options.0 {
            match option.as_str() {
                "tag" | "boxed" => {}
                "btree_map" | "hash_map" | "map" => words.push(format!("map<{value}>")),
                // The option's value only selects the Rust type, so it is left out.
                "bytes" => words.push(option.clone()),
                "enumeration" => {
                    let ty = syn::parse_str(value).map_err(|error| error.to_string())?;
                    self.add_nested_types(owner, &ty, &path)?;
                    words.push(option.clone());
                }
                _ => words.push(format!("{option} {value}").trim_end().to_owned()),
            }
        }

        self.add_nested_types(owner, ty, &path)?;
        // The name is included to detect two fields of the same type that exchange their tags.
        let description = format!("{} ({name})", words.join(", "));
        self.items.insert(path, description);
        Ok(())
    }

    fn add_nested_types(
        &mut self,
        owner: &'w ItemDefinition,
        ty: &Type,
        path: &str,
    ) -> Result<(), String> {
        let Type::Path(ty) = ty else {
            return Ok(());
        };
        let name = path_segments(&ty.path);
        if let Some(definition) = self.workspace.resolve(&owner.location.module, &name) {
            return self.add_definition(definition, path);
        }
        let mut arguments = type_arguments(&ty.path).into_iter();
        arguments.try_for_each(|argument| self.add_nested_types(owner, argument, path))
    }
}
