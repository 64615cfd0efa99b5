//! Builds the responses to read requests.

use serde::Serialize;
use serde_json::Value;
use strongroom_kit::{Failure, Response, fields::to_object};

/// A response with the fields of `settings`, plus those of the object `defaults` that it omits.
/// Newer fields are not stored while they have their default value, but clients expect them in
/// every response.
pub(crate) fn response_with_defaults(
    settings: &impl Serialize,
    defaults: Value,
) -> Result<Response, Failure> {
    let mut fields = to_object(&defaults)?;
    fields.extend(to_object(settings)?);
    Response::from_data(&fields)
}
