//! Responses of reads.

use serde::Serialize;
use serde_json::Value;
use strongroom_kit::{Answer, Failure, fields::json};

/// `settings`, and those fields of the object `defaults` that it omits. Newer fields are not stored while they have their default
/// value, but clients expect them in every response.
pub(crate) fn with_defaults(settings: &impl Serialize, defaults: Value) -> Result<Answer, Failure> {
    let mut fields = json(&defaults)?;
    fields.extend(json(settings)?);
    Answer::of(&fields)
}
