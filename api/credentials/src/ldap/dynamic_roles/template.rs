//! Renders LDIF templates so that names stay text.
//!
//! A name must be escaped in a DN, but not in an attribute such as `cn`, and a template can pass it
//! through `printf`, `truncate` or `base64`. So the template is rendered a second time, with each
//! special character of the names *masked* as a private-use character. That shows which commas are
//! the template's own.

use strongroom_external::ldap::{LdapChange, filter::is_attribute};
use strongroom_kit::{Failure, fields::StringMap, template::UsernameTemplate};
use zeroize::Zeroizing;

use super::ldif::{self, LdifError, LdifLine};

/// The characters with a meaning in a DN (RFC 4514) or a filter (RFC 4515).
const SPECIAL_CHARACTERS: &str = "\"#()*+,;<=>\\";
const FIRST_MASK: u32 = 0xF_0000;
const AMBIGUOUS_NAME: &str = "a name has special characters that cannot be escaped here";

/// Renders and parses `template`. It can refer to `.Password` only if there is a `password`.
pub(super) fn render_changes(
    template: &str,
    fields: &StringMap,
    password: Option<&str>,
    now_ms: u64,
) -> Result<Vec<LdapChange>, Failure> {
    if let Some((name, _)) = fields.iter().find(|(_, value)| !is_safe_value(value)) {
        return Err(Failure::BadRequest(format!(
            "{name} cannot be used in LDIF: it has a control character, a space at either end, or \
             a leading ':' or '<'"
        )));
    }
    let mut lines = render_lines(template, fields, password, now_ms)?;

    let masked_fields: StringMap = fields
        .iter()
        .map(|(name, value)| (name.clone(), value.chars().map(mask).collect()))
        .collect();
    if masked_fields != *fields {
        let masked_lines = render_lines(template, &masked_fields, password, now_ms)?;
        if masked_lines.len() != lines.len() {
            return Err(Failure::bad_request(AMBIGUOUS_NAME));
        }
        for (line, masked) in lines.iter_mut().zip(&masked_lines) {
            if line.has_name("dn") || masked.text().is_ok_and(is_dn_or_filter) {
                escape_names(line, masked.text()?)?;
            }
        }
    }
    Ok(ldif::parse_records(&lines)?)
}

/// Whether `value` is read back unchanged when it follows an attribute name and a colon.
pub(super) fn is_safe_value(value: &str) -> bool {
    !value.contains(char::is_control)
        && !value.starts_with([' ', ':', '<'])
        && !value.ends_with(' ')
}

fn render_lines(
    template: &str,
    fields: &StringMap,
    password: Option<&str>,
    now_ms: u64,
) -> Result<Vec<LdifLine>, Failure> {
    let mut fields: Vec<_> = fields
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();
    fields.extend(password.map(|password| ("Password", password)));
    let names: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
    let template = UsernameTemplate::parse_ldif(template, &names)?;
    let text = Zeroizing::new(template.render(&fields, now_ms)?);
    Ok(ldif::parse_lines(&text)?)
}

/// Decides by the form of a value, because the directory's schema is not known.
fn is_dn_or_filter(value: &str) -> bool {
    value.split_once('=').is_some_and(|(before, after)| {
        let is_dn = is_attribute(before.trim()) && after.contains(',') && after.contains('=');
        is_dn || before.starts_with('(') || before.starts_with("ldap:")
    })
}

fn escape_names(line: &mut LdifLine, masked: &str) -> Result<(), LdifError> {
    let plain = line.text()?;
    // The value has no special character of a name, perhaps because the template replaces them.
    if plain.matches(is_special).eq(masked.matches(is_special)) {
        return Ok(());
    }
    let unmasked = masked
        .chars()
        .map(|character| unmask(character).unwrap_or(character));
    if !unmasked.eq(plain.chars()) {
        return Err(line.error(AMBIGUOUS_NAME));
    }

    let mut escaped = String::new();
    for character in masked.chars() {
        match unmask(character) {
            Some(special) => escaped.push_str(&format!("\\{:02x}", u32::from(special))),
            None => escaped.push(character),
        }
    }
    line.value = escaped.into_bytes().into();
    Ok(())
}

fn is_special(character: char) -> bool {
    SPECIAL_CHARACTERS.contains(character)
}

fn mask(character: char) -> char {
    if !is_special(character) {
        return character;
    }
    char::from_u32(FIRST_MASK + u32::from(character)).unwrap_or(char::REPLACEMENT_CHARACTER)
}

fn unmask(character: char) -> Option<char> {
    SPECIAL_CHARACTERS
        .chars()
        .find(|special| mask(*special) == character)
}
