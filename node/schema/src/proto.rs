//! The `proto` sections: prost messages by tag, with the messages in them written out.

use syn::Type;

use crate::{
    attributes::{Options, derives, segments, text, type_arguments},
    json::contains,
    schema::{Items, Schema},
    workspace::{Body, Definition, Workspace},
};

pub(crate) fn extract(workspace: &Workspace, schema: &mut Schema) -> Result<(), String> {
    let mut writer = Writer {
        workspace,
        items: Items::new(),
        open: Vec::new(),
        nested: Vec::new(),
    };
    let mut messages = Vec::new();
    for definition in &workspace.definitions {
        let is_prost = |name| derives(&definition.attributes, name);
        if (is_prost("Message") || is_prost("Enumeration")) && !definition.is_ignored(&[]) {
            writer.definition(definition, "")?;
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
        let name = format!("proto {} {}", definition.component(), definition.name);
        if contains(&writer.nested, definition) {
            schema.nested.insert(name, items);
        } else {
            schema.add(&name, items);
        }
    }
    Ok(())
}

struct Writer<'w> {
    workspace: &'w Workspace,
    items: Items,
    /// The messages that are being described, outermost first.
    open: Vec<&'w Definition>,
    nested: Vec<&'w Definition>,
}

impl<'w> Writer<'w> {
    /// Adds the fields of a message, the variants of a oneof or the values of an enumeration.
    fn definition(&mut self, definition: &'w Definition, path: &str) -> Result<(), String> {
        if contains(&self.open, definition) {
            return Ok(());
        }
        if !self.open.is_empty() {
            self.nested.push(definition);
        }
        self.open.push(definition);
        match &definition.body {
            Body::Struct(fields) => {
                for field in fields {
                    let name = field.ident.as_ref().map(text).unwrap_or_default();
                    let options = Options::of(&field.attrs, "prost");
                    self.field(definition, (&name, &field.ty), &options, path)?;
                }
            }
            Body::Enum(variants) => {
                let mut first_tag = None;
                for variant in variants {
                    let name = variant.ident.to_string();
                    if let Some((_, number)) = &variant.discriminant {
                        let path = format!("{path}::{}", text(number));
                        self.items.insert(path, format!("value ({name})"));
                    }
                    let mut options = Options::of(&variant.attrs, "prost");
                    let tag = options.get("tag").unwrap_or_default().to_owned();
                    let group = format!("in oneof {}", first_tag.get_or_insert(tag));
                    options.0.push((group, String::new()));
                    for field in &variant.fields {
                        self.field(definition, (&name, &field.ty), &options, path)?;
                    }
                }
            }
            Body::Alias(ty) => self.types_in(definition, ty, path)?,
            Body::Const(_) | Body::Fn(..) => {}
        }
        self.open.pop();
        Ok(())
    }

    fn field(
        &mut self,
        owner: &'w Definition,
        (name, ty): (&str, &Type),
        options: &Options,
        path: &str,
    ) -> Result<(), String> {
        if options.has("oneof") {
            return self.types_in(owner, ty, path);
        }
        let tag = options.get("tag");
        let tag =
            tag.ok_or_else(|| format!("{}: `{name}` has no explicit tag", owner.place.file))?;
        let path = format!("{path}.{tag}");
        let mut words = Vec::new();
        for (option, value) in &options.0 {
            match option.as_str() {
                "tag" | "boxed" => {}
                "btree_map" | "hash_map" | "map" => words.push(format!("map<{value}>")),
                // The value is only the Rust type.
                "bytes" => words.push(option.clone()),
                "enumeration" => {
                    let ty = syn::parse_str(value).map_err(|error| error.to_string())?;
                    self.types_in(owner, &ty, &path)?;
                    words.push(option.clone());
                }
                _ => words.push(format!("{option} {value}").trim_end().to_owned()),
            }
        }
        self.types_in(owner, ty, &path)?;
        // The name shows when two fields of one type exchange their tags.
        let description = format!("{} ({name})", words.join(", "));
        self.items.insert(path, description);
        Ok(())
    }

    fn types_in(&mut self, owner: &'w Definition, ty: &Type, path: &str) -> Result<(), String> {
        let Type::Path(ty) = ty else {
            return Ok(());
        };
        let name = segments(&ty.path);
        if let Some(definition) = self.workspace.resolve(&owner.place.module, &name) {
            return self.definition(definition, path);
        }
        let mut arguments = type_arguments(&ty.path).into_iter();
        arguments.try_for_each(|argument| self.types_in(owner, argument, path))
    }
}
