//! Parses the LDIF (RFC 2849) records that add, modify or delete an entry.
//!
//! Invariants: no value is read from a URL, and no error quotes the text, which has a password.

use strongroom_external::ldap::{LdapAttribute, LdapChange, ModifyOperation, filter::is_attribute};
use strongroom_kit::{Failure, ZeroizingVec, encoding};
use zeroize::Zeroizing;

/// The line that ends one modification.
const SEPARATOR: &str = "-";

#[derive(Debug, thiserror::Error)]
#[error("line {line} of the LDIF: {reason}")]
pub(super) struct LdifError {
    line: usize,
    reason: &'static str,
}

impl From<LdifError> for Failure {
    fn from(error: LdifError) -> Self {
        Self::BadRequest(error.to_string())
    }
}

/// An unfolded line, with its decoded value.
pub(super) struct LdifLine {
    number: usize,
    name: String,
    pub(super) value: ZeroizingVec,
}

impl LdifLine {
    fn parse(number: usize, text: &str) -> Result<Self, LdifError> {
        let error = |reason| LdifError {
            line: number,
            reason,
        };
        let (name, value) = match text.split_once(':') {
            Some((name, value)) if is_attribute(name) => (name, value),
            None if matches!(text.trim(), "" | SEPARATOR) => (text.trim(), ""),
            Some(_) | None => return Err(error("expected an attribute name and a colon")),
        };
        if value.starts_with('<') {
            return Err(error("values cannot be read from a URL"));
        }
        let value = match value.strip_prefix(':') {
            Some(encoded) => encoding::base64(encoded).map_err(|_| error("invalid base64"))?,
            None => value.trim_start_matches(' ').as_bytes().to_vec().into(),
        };
        Ok(Self {
            number,
            name: name.to_owned(),
            value,
        })
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name)
    }

    pub(super) fn error(&self, reason: &'static str) -> LdifError {
        LdifError {
            line: self.number,
            reason,
        }
    }

    pub(super) fn text(&self) -> Result<&str, LdifError> {
        str::from_utf8(&self.value).map_err(|_| self.error("the value is not UTF-8"))
    }
}

/// Joins folded lines and drops comments. A blank line has an empty name.
pub(super) fn parse_lines(text: &str) -> Result<Vec<LdifLine>, LdifError> {
    let mut unfolded: Vec<(usize, Zeroizing<String>)> = Vec::new();
    let lines = text.trim_start_matches('\u{feff}').lines();
    for (number, line) in (1..).zip(lines.flat_map(|line| line.split('\r'))) {
        match (line.strip_prefix(' '), unfolded.last_mut()) {
            (Some(rest), Some((_, previous)))
                if !rest.trim().is_empty() && !previous.trim().is_empty() =>
            {
                previous.push_str(rest)
            }
            _ => unfolded.push((number, line.to_owned().into())),
        }
    }
    unfolded.retain(|(_, line)| !line.starts_with('#'));
    unfolded
        .iter()
        .map(|(number, line)| LdifLine::parse(*number, line))
        .collect()
}

/// Returns the change of each record.
pub(super) fn parse_records(lines: &[LdifLine]) -> Result<Vec<LdapChange>, LdifError> {
    let mut changes = Vec::new();
    for record in lines.split(|line| line.name.is_empty()) {
        let record = match record {
            [version, rest @ ..] if version.has_name("version") => rest,
            whole => whole,
        };
        if let [first, body @ ..] = record {
            changes.push(parse_record(first, body)?);
        }
    }
    Ok(changes)
}

fn parse_record(first: &LdifLine, body: &[LdifLine]) -> Result<LdapChange, LdifError> {
    if !first.has_name("dn") || first.value.is_empty() {
        return Err(first.error("a record must begin with a dn"));
    }
    if let Some(line) = body.iter().find(|line| line.has_name("dn")) {
        return Err(line.error("records must be separated by a blank line"));
    }
    let dn = first.text()?.to_owned();
    let (change_type, body) = match body {
        [line, ..] if line.has_name("control") => {
            return Err(line.error("controls are not supported"));
        }
        [line, rest @ ..] if line.has_name("changetype") => (line.text()?.trim(), rest),
        attributes => ("add", attributes),
    };

    let is_empty = body.iter().all(|line| line.has_name(SEPARATOR));
    match change_type.to_ascii_lowercase().as_str() {
        "delete" if is_empty => Ok(LdapChange::Delete { dn }),
        "delete" => Err(first.error("a record that deletes an entry cannot have attributes")),
        "add" | "modify" if is_empty => Err(first.error("the record has no attributes")),
        "add" => Ok(LdapChange::Add {
            dn,
            attributes: group_attributes(body),
        }),
        "modify" => {
            let blocks = body.split(|line| line.has_name(SEPARATOR));
            let changes = blocks
                .filter_map(<[_]>::split_first)
                .map(|(header, values)| parse_modification(header, values))
                .collect::<Result<_, _>>()?;
            Ok(LdapChange::Modify { dn, changes })
        }
        _ => Err(first.error("the record's changetype must be add, modify or delete")),
    }
}

/// Collects the values of each attribute, which a request may name only once.
fn group_attributes(lines: &[LdifLine]) -> Vec<LdapAttribute> {
    let mut attributes: Vec<LdapAttribute> = Vec::new();
    for line in lines.iter().filter(|line| !line.has_name(SEPARATOR)) {
        match attributes
            .iter_mut()
            .find(|known| line.has_name(&known.name))
        {
            Some(known) => known.values.push(line.value.clone()),
            None => attributes.push(LdapAttribute {
                name: line.name.clone(),
                values: vec![line.value.clone()],
            }),
        }
    }
    attributes
}

fn parse_modification(
    header: &LdifLine,
    values: &[LdifLine],
) -> Result<(ModifyOperation, LdapAttribute), LdifError> {
    let operation = match header.name.to_ascii_lowercase().as_str() {
        "add" => ModifyOperation::Add,
        "delete" => ModifyOperation::Delete,
        "replace" => ModifyOperation::Replace,
        _ => return Err(header.error("expected add, delete or replace")),
    };
    let name = header.text()?.trim().to_owned();
    if !is_attribute(&name) {
        return Err(header.error("invalid attribute name"));
    }
    if let Some(line) = values.iter().find(|line| !line.has_name(&name)) {
        return Err(line.error("expected a value of the modified attribute, or \"-\""));
    }
    let values = values.iter().map(|line| line.value.clone()).collect();
    Ok((operation, LdapAttribute { name, values }))
}
