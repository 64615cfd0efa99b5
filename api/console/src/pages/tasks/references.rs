//! Turns what the user picked or typed in a reference field into IDs.
//!
//! An edit of a list applies the user's additions and removals to what is stored now. It therefore
//! undoes no concurrent change, and the form need not contain all members.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    field::{ADD_PREFIX, FieldError, InputKind, REMOVE_PREFIX, TaskField},
    names::{self, MAX_OPTIONS, ReferenceKind},
};
use crate::{
    client::api::{json_field, json_strings},
    request::{params::FormParams, user::ConsoleUser},
};

/// The value to send; `None` if it is unchanged, or `field` is no reference. `stored` is the data of
/// the edited item, and null for a new one.
pub(super) async fn submitted_value(
    user: &ConsoleUser,
    field: &TaskField,
    form: &FormParams,
    stored: &Value,
) -> Result<Option<Value>, FieldError> {
    let (InputKind::Reference(kind) | InputKind::References(kind)) = field.kind else {
        return Ok(None);
    };
    let added = find_ids(user, field, kind, field.typed_names(ADD_PREFIX, form)).await?;
    if matches!(field.kind, InputKind::Reference(_)) {
        let id = added.first().map_or(form.get(field.name), String::as_str);
        field.check_required(id.is_empty())?;
        return Ok((id != field.original_text(form)).then(|| json!(id)));
    }

    let removed = find_ids(user, field, kind, field.typed_names(REMOVE_PREFIX, form)).await?;
    let shown: BTreeSet<&str> = field.original_text(form).lines().collect();
    let checked: BTreeSet<&str> = form.get_all(field.name).collect();
    let current = BTreeSet::from_iter(json_strings(json_field(stored, field.name)));
    let mut ids = &(&current - &(&shown - &checked)) | &(&checked - &shown);
    ids.extend(added.iter().map(String::as_str));
    for id in &removed {
        ids.remove(id.as_str());
    }
    field.check_required(ids.is_empty())?;
    Ok((ids != current).then(|| json!(ids)))
}

async fn find_ids(
    user: &ConsoleUser,
    field: &TaskField,
    kind: ReferenceKind,
    text: &str,
) -> Result<Vec<String>, FieldError> {
    let typed: Vec<_> = text
        .lines()
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .collect();
    if typed.len() > MAX_OPTIONS {
        return Err(field.error(&format!("enter at most {MAX_OPTIONS} names at a time")));
    }
    let mut ids = Vec::new();
    for name in typed {
        let id = names::find_id(user, kind, name).await;
        ids.push(id.map_err(|error| field.error(&error.to_string()))?);
    }
    Ok(ids)
}
