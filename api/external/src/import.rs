//! Decodes the settings that `strongroom operator import` stores without calling their endpoint.

use strongroom_kit::{Failure, Params, RequestFields, fields::RawField};

/// Parses `fields` into a handler's parameters. An unknown field is an error.
pub fn parse_fields<A: Params>(fields: &RequestFields) -> Result<A, Failure> {
    let raw_fields = fields
        .iter()
        .map(|(name, value)| RawField::from_json(name, value));
    let raw_fields: Vec<_> = raw_fields.collect();
    let mut unknown = Vec::new();
    let parsed = A::take(&raw_fields, &mut unknown)?;
    if !unknown.is_empty() {
        return Err(Failure::BadRequest(format!(
            "unsupported settings: {}",
            unknown.join(", ")
        )));
    }
    Ok(parsed)
}
