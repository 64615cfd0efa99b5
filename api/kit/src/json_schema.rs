//! The JSON Schema of a request or response type.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings};
use serde_json::Value;

/// Generates the schema of `T` with all subschemas inlined, because type names are not unique: two
/// engines may each have a `Config`.
pub(crate) fn json_schema_for<T: JsonSchema>() -> Value {
    root_schema(T::json_schema, T::schema_name)
}

/// Equivalent to `SchemaGenerator::into_root_schema_for`, which would be compiled once per type.
#[inline(never)]
fn root_schema(
    generate: fn(&mut SchemaGenerator) -> Schema,
    name: fn() -> Cow<'static, str>,
) -> Value {
    let mut generator = generator();
    let mut schema = generate(&mut generator);
    let root = schema.ensure_object();
    root.entry("title").or_insert_with(|| name().into());
    if let Some(dialect) = &generator.settings().meta_schema {
        root.insert("$schema".to_owned(), dialect.as_ref().into());
    }
    // Only recursive types have definitions.
    let definitions = generator.take_definitions(false);
    if !definitions.is_empty() {
        root.insert("$defs".to_owned(), definitions.into());
    }
    schema.to_value()
}

fn generator() -> SchemaGenerator {
    SchemaSettings::draft2020_12()
        .with(|settings| settings.inline_subschemas = true)
        .into_generator()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LoginGrant, Seconds};

    #[test]
    fn a_schema_is_the_root_schema_of_schemars() {
        fn check<T: JsonSchema>() {
            let want = generator().into_root_schema_for::<T>().to_value();
            assert_eq!(json_schema_for::<T>(), want);
        }
        check::<()>();
        check::<Value>();
        check::<Seconds>();
        check::<LoginGrant>();
        check::<Option<Vec<LoginGrant>>>();
    }
}
