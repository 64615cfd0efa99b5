//! The syntax of host names and URIs.

/// Whether `name` is a valid host name, optionally prefixed with `*.`. Underscores and a trailing
/// dot are accepted.
pub(crate) fn is_hostname(name: &str) -> bool {
    let name = name.strip_prefix("*.").unwrap_or(name);
    let name = name.strip_suffix('.').unwrap_or(name);
    name.len() <= 253 && name.split('.').all(is_label)
}

/// Whether `name` is valid as a DNS SAN: a host name whose first label may contain a wildcard.
pub(crate) fn is_dns_name(name: &str) -> bool {
    let parts = name.split_once('.');
    is_hostname(name)
        || parts.is_some_and(|(label, rest)| {
            is_wildcard_label(label) && !rest.contains('*') && is_hostname(rest)
        })
}

/// The host of a URI reference (RFC 3986), empty if it has none; `None`: the text is malformed.
pub(crate) fn uri_host(uri: &str) -> Option<&str> {
    let without_query = uri.split(['?', '#']).next()?;
    let is_escape = |rest: &str| {
        rest.get(..2)
            .is_some_and(|digits| hex::decode(digits).is_ok())
    };
    if uri.bytes().any(|byte| byte.is_ascii_control())
        || !without_query.split('%').skip(1).all(is_escape)
    {
        return None;
    }

    let rest = match without_query
        .split_once(':')
        .filter(|(scheme, _)| !scheme.contains('/'))
    {
        Some((scheme, rest)) => is_scheme(scheme).then_some(rest)?,
        None => without_query,
    };
    let Some(rest) = rest.strip_prefix("//") else {
        return Some("");
    };

    let address = rest.split('/').next()?.rsplit('@').next()?;
    let (host, port) = match address.strip_prefix('[') {
        Some(literal) => literal.split_once(']')?,
        None => address.split_at(address.rfind(':').unwrap_or(address.len())),
    };
    let is_port = port.is_empty()
        || port
            .strip_prefix(':')?
            .bytes()
            .all(|byte| byte.is_ascii_digit());
    (is_port && !host.contains([' ', '\\', '^', '`', '{', '|', '}'])).then_some(host)
}

/// Whether `text` is a valid URI scheme.
pub(crate) fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

/// Whether `label` is valid between the dots of a DNS name.
fn is_label(label: &str) -> bool {
    let is_word_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let first = label.bytes().next();
    let last = label.bytes().last();
    label.len() <= 63
        && first.is_some_and(is_word_byte)
        && last.is_some_and(is_word_byte)
        && label.bytes().all(|byte| is_word_byte(byte) || byte == b'-')
}

/// Whether `label` is `*`, or a valid label that contains one `*`.
pub(crate) fn is_wildcard_label(label: &str) -> bool {
    match label.split_once('*') {
        Some(("", "")) => true,
        // The label must be valid with a letter in place of the wildcard.
        Some((start, end)) => !end.contains('*') && is_label(&[start, "x", end].concat()),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_of_a_uri_is_found_and_a_malformed_uri_has_none() {
        for (uri, want) in [
            ("spiffe://a.test/b", Some("a.test")),
            ("https://u:p@a.test:443/%20?%", Some("a.test")),
            ("https://a.test#@b.test", Some("a.test")),
            ("http://[::1]:80", Some("::1")),
            ("urn:uuid:1", Some("")),
            ("a/b:c", Some("")),
            ("%%zz://[", None),
            ("http://[", None),
            ("http://a b/", None),
            ("http://a:b/", None),
            ("http://a/%z", None),
            ("://a", None),
        ] {
            assert_eq!(uri_host(uri), want, "{uri}");
        }
    }
}
