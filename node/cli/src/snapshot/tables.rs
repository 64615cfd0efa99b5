//! The tables that `inspect` and `restore` share.

use serde_json::Value;

use crate::output::{display_value, render_columns};

pub(super) fn render_needed_keys(keys: &Value) -> String {
    let fields = [
        ("Needed Key", "label"),
        ("ID", "id"),
        ("HMAC Key", "hmac_label"),
        ("Seal", "seal"),
        ("Version", "version"),
        ("Values", "values"),
        ("Only By This Key", "exclusive_values"),
    ];
    render_object_table(keys, &fields)
}

/// Renders a table with a row for each object in `items`. `fields` holds the heading and field name
/// of each column.
pub(super) fn render_object_table(items: &Value, fields: &[(&str, &str)]) -> String {
    let line = |cell: &dyn Fn(&str, &str) -> String| {
        let cells = fields.iter().map(|(title, name)| cell(title, name));
        let mut cells: Vec<String> = cells.collect();
        cells
            .iter_mut()
            .take(1)
            .for_each(|first| first.insert(0, ' '));
        cells
    };
    let mut rows = vec![
        line(&|title, _| title.to_owned()),
        line(&|_, _| "----".to_owned()),
    ];
    for item in items.as_array().into_iter().flatten() {
        rows.push(line(&|_, name| {
            let value = item
                .get(name)
                .filter(|value| !value.is_null() && *value != "");
            value.map_or_else(|| "n/a".to_owned(), display_value)
        }));
    }
    render_columns(&rows)
}
