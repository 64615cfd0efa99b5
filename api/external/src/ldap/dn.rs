//! Escapes and parses distinguished names in their string form (RFC 4514).

use strongroom_kit::case::Case as _;

/// A form in which DNs are equal if they differ only in case and in spaces around separators.
pub fn comparison_key(dn: &str) -> String {
    let parts: Vec<_> = dn.split([',', '=']).map(str::trim).collect();
    parts.join(",").case_insensitive_key()
}

/// Escapes `value` for use in a DN.
pub fn escape(value: &str) -> String {
    super::filter::escape(value, "\0 \"#+,;<=>\\")
}

/// The first `cn` in a DN, or `None` if it has none or is not a DN.
pub fn common_name(dn: &str) -> Option<String> {
    first_value(dn, |attribute_type| {
        attribute_type.eq_ignore_ascii_case(b"cn")
    })
}

/// The value of the first attribute in a DN whose type satisfies `matches_type`.
pub fn first_value(dn: &str, matches_type: fn(&[u8]) -> bool) -> Option<String> {
    let mut bytes = dn.bytes();
    loop {
        let attribute_type: Vec<u8> = bytes.by_ref().take_while(|byte| *byte != b'=').collect();
        let mut value = Vec::new();
        while let Some(byte) = bytes.next().filter(|byte| !b",+".contains(byte)) {
            if byte != b'\\' {
                value.push(byte);
                continue;
            }
            match bytes.next()? {
                high if high.is_ascii_hexdigit() => {
                    value.extend(hex::decode([high, bytes.next()?]).ok()?)
                }
                special => value.push(special),
            }
        }
        if value.is_empty() {
            return None;
        }
        if matches_type(attribute_type.trim_ascii()) {
            return String::from_utf8(value).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_name_is_unescaped_and_not_split_at_an_escaped_comma() {
        for (dn, name) in [
            ("CN=admins\\, former,OU=x", Some("admins, former")),
            ("ou=a\\,cn=admins, cn=b", Some("b")),
            ("cn=\\c3\\a9", Some("é")),
            ("admins", None),
            ("cn=a\\", None),
        ] {
            assert_eq!(common_name(dn).as_deref(), name, "{dn}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_escaped_name_parses_back_as_one_attribute_value(name in ".+") {
            assert_eq!(common_name(&format!("cn={},dc=x", escape(&name))), Some(name));
        }
    }
}
