//! Search filters: from an operator's template to the text of RFC 4515, and from that to the bytes of RFC 4511, section 4.5.1.

use std::io;

use yasna::{DERWriter, Tag, construct_der};

const MAX_DEPTH: usize = 32;

/// A filter that can be sent.
pub(super) struct Filter {
    pub(super) encoded: Vec<u8>,
    /// The attributes that it compares for equality, and with what.
    pub(super) equalities: Vec<(String, String)>,
}

/// Puts values, escaped, where `template` says `{{.Name}}`; `None` if it says anything else in braces.
pub(super) fn fill(template: &str, values: &[(&str, &str)]) -> Option<String> {
    let mut parts = template.split("{{");
    let mut text = parts.next()?.to_owned();
    for part in parts {
        let (field, rest) = part.split_once("}}")?;
        let field = field.trim().strip_prefix('.')?;
        let (_, value) = values.iter().find(|(name, _)| *name == field)?;
        text.push_str(&escape(value, "\0()*\\=:<>~&|!"));
        text.push_str(rest);
    }
    Some(text)
}

/// The filter that `template` gives with these values.
pub(super) fn filled(template: &str, values: &[(&str, &str)]) -> io::Result<Filter> {
    let filter = fill(template, values).as_deref().and_then(parse);
    filter.ok_or_else(|| io::Error::other("userfilter or groupfilter is not a valid LDAP filter"))
}

/// With `\XX` for each of the `special` ASCII characters.
pub(super) fn escape(value: &str, special: &str) -> String {
    let one = |sign: char| {
        if special.contains(sign) {
            format!("\\{:02x}", u32::from(sign))
        } else {
            sign.to_string()
        }
    };
    value.chars().map(one).collect()
}

/// A name or an OID, perhaps with options.
pub(super) fn is_attribute(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-.;_".contains(&byte))
}

/// `None`: it is not exactly one filter.
pub(super) fn parse(text: &str) -> Option<Filter> {
    let mut parser = Parser {
        rest: text.trim(),
        equalities: Vec::new(),
    };
    let encoded = parser.filter(MAX_DEPTH)?;
    parser.rest.is_empty().then_some(Filter {
        encoded,
        equalities: parser.equalities,
    })
}

struct Parser<'a> {
    rest: &'a str,
    equalities: Vec<(String, String)>,
}

impl Parser<'_> {
    fn filter(&mut self, depth: usize) -> Option<Vec<u8>> {
        let inside = self.rest.strip_prefix('(')?;
        let tag = match inside.chars().next()? {
            '&' => 0,
            '|' => 1,
            '!' => 2,
            // Redundant parentheses, which Vault accepts.
            '(' => {
                self.rest = inside;
                let filter = self.filter(depth.checked_sub(1)?)?;
                self.rest = self.rest.strip_prefix(')')?.trim_start();
                return Some(filter);
            }
            _ => {
                let (item, rest) = inside.split_once(')')?;
                self.rest = rest.trim_start();
                return self.item(item);
            }
        };
        self.rest = inside.get(1..)?.trim_start();
        let mut parts = vec![self.filter(depth.checked_sub(1)?)?];
        while tag != 2 && self.rest.starts_with('(') {
            parts.push(self.filter(depth - 1)?);
        }
        self.rest = self.rest.strip_prefix(')')?.trim_start();
        Some(constructed(tag, &parts))
    }

    fn item(&mut self, item: &str) -> Option<Vec<u8>> {
        let (left, value) = item.split_once('=')?;
        if let Some(left) = left.strip_suffix(':') {
            return extensible(left, value);
        }
        let mut operators = [('>', 5), ('<', 6), ('~', 8)].into_iter();
        let other = operators.find_map(|(sign, tag)| Some((left.strip_suffix(sign)?, tag)));
        let (name, tag) = other.unwrap_or((left, 3));
        if !is_attribute(name) {
            return None;
        }
        let string = |bytes: &[u8]| construct_der(|out| out.write_bytes(bytes));
        if other.is_none() {
            if value == "*" {
                return Some(primitive(7, name.as_bytes()));
            }
            if value.contains('*') {
                return Some(constructed(
                    4,
                    &[string(name.as_bytes()), substrings(value)?],
                ));
            }
            let value = String::from_utf8_lossy(&unescape(value)?).into_owned();
            self.equalities.push((name.to_owned(), value));
        }
        Some(constructed(
            tag,
            &[string(name.as_bytes()), string(&unescape(value)?)],
        ))
    }
}

fn substrings(value: &str) -> Option<Vec<u8>> {
    let last = value.matches('*').count();
    let mut parts = Vec::new();
    for (at, part) in value
        .split('*')
        .enumerate()
        .filter(|(_, part)| !part.is_empty())
    {
        let tag = match at {
            0 => 0,
            _ if at < last => 1,
            _ => 2,
        };
        parts.push(primitive(tag, &unescape(part)?));
    }
    Some(construct_der(|out| sequence(out, &parts)))
}

/// `left` is `attribute[:dn][:rule]`.
fn extensible(left: &str, value: &str) -> Option<Vec<u8>> {
    let (name, in_dn, rule) = match *left.split(':').collect::<Vec<_>>() {
        [name] => (name, false, ""),
        [name, "dn"] => (name, true, ""),
        [name, rule] => (name, false, rule),
        [name, "dn", rule] => (name, true, rule),
        _ => return None,
    };
    let named = [(1, rule), (2, name)]
        .into_iter()
        .filter(|(_, text)| !text.is_empty());
    let mut parts: Vec<_> = named
        .map(|(tag, text)| primitive(tag, text.as_bytes()))
        .collect();
    parts.push(primitive(3, &unescape(value)?));
    parts.extend(in_dn.then(|| primitive(4, &[0xff])));
    is_attribute(&[name, rule].concat()).then(|| constructed(9, &parts))
}

fn unescape(value: &str) -> Option<Vec<u8>> {
    let mut parts = value.split('\\');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.extend(hex::decode(digits).ok()?);
        bytes.extend(rest.bytes());
    }
    Some(bytes)
}

fn primitive(tag: u64, bytes: &[u8]) -> Vec<u8> {
    construct_der(|out| out.write_tagged_implicit(Tag::context(tag), |out| out.write_bytes(bytes)))
}

fn constructed(tag: u64, parts: &[Vec<u8>]) -> Vec<u8> {
    construct_der(|out| out.write_tagged_implicit(Tag::context(tag), |out| sequence(out, parts)))
}

fn sequence(out: DERWriter<'_>, parts: &[Vec<u8>]) {
    out.write_sequence(|out| parts.iter().for_each(|part| out.next().write_der(part)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_one_filter_is_refused() {
        let deep = format!("{}(a=b){}", "(!".repeat(99), ")".repeat(99));
        for text in [
            "",
            "a=b",
            "(a=b",
            "(a=b)(c=d)",
            "((a=b)(c=d))",
            "((a=b)",
            "(&)",
            "(!(a=b)(c=d))",
            "(a=\\4)",
            "(:=b)",
            &deep,
        ] {
            assert!(parse(text).is_none(), "{text}");
        }
    }

    #[test]
    fn redundant_parentheses_change_nothing() {
        let encoded = |text| parse(text).unwrap().encoded;
        assert_eq!(encoded("((&((a=b))(c=d)))"), encoded("(&(a=b)(c=d))"));
    }

    proptest::proptest! {
        #[test]
        fn any_name_stays_one_value(name in r"([()*\\=|]|\{\{\.N\}\}|.)+") {
            let filter = parse(&fill("(uid={{ .N }})", &[("N", &name)]).unwrap()).unwrap();
            assert_eq!(filter.equalities, [("uid".to_owned(), name)]);
        }
    }
}
