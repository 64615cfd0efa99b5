//! The `template` source. The kit's templates have only flat fields, so each chain such as
//! `.responses.a.b.data.id` is looked up first, and replaced by a field of its own.

use strongroom_base::clock;
use strongroom_kit::template::UsernameTemplate;

use super::{
    error::PlanProblem,
    value_type::{PlanFields, select, to_text},
};

pub(super) fn render(template: &str, context: &PlanFields) -> Result<String, PlanProblem> {
    let (text, chains) = extract_chains(template);
    let mut values = Vec::new();
    for (index, chain) in chains.iter().enumerate() {
        let path: Vec<_> = chain.split('.').map(str::to_owned).collect();
        let value = select(context, &path)?;
        // As text, `false` would be true in a condition.
        let text = if value.is_boolean() {
            None
        } else {
            to_text(value)
        };
        let text = text.ok_or(PlanProblem::Expected(
            "a template's field",
            "a string or a number",
        ))?;
        values.push((format!("field{index}"), text));
    }
    let fields: Vec<_> = values
        .iter()
        .map(|(name, text)| (name.as_str(), text.as_str()))
        .collect();
    let names: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
    UsernameTemplate::parse_ldif(&text, &names)
        .and_then(|template| template.render(&fields, clock::now_ms()))
        .map_err(PlanProblem::Template)
}

/// Returns the template with `.field0`, `.field1` and so on, and the chains that they replace.
fn extract_chains(template: &str) -> (String, Vec<String>) {
    let mut text = String::new();
    let mut chains = Vec::new();
    let mut is_in_action = false;
    let mut quote = None;
    let mut chars = template.chars().peekable();
    while let Some(current) = chars.next() {
        text.push(current);
        match (quote, current) {
            _ if !is_in_action => is_in_action = text.ends_with("{{"),
            (Some('"'), '\\') => text.extend(chars.next()),
            (Some(open), _) if open == current => quote = None,
            (None, '"' | '`') => quote = Some(current),
            (None, '}') => is_in_action = !text.ends_with("}}"),
            (None, '.')
                if chars
                    .peek()
                    .is_some_and(|next| next.is_alphabetic() || *next == '_') =>
            {
                text.push_str(&format!("field{}", chains.len()));
                let next = || chars.next_if(|next| next.is_alphanumeric() || "._-".contains(*next));
                chains.push(std::iter::from_fn(next).collect());
            }
            _ => {}
        }
    }
    (text, chains)
}
