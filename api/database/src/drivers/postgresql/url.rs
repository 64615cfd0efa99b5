//! Parses a PostgreSQL connection string, a URL or `keyword=value` pairs, into its parameters.
//!
//! Invariants
//! - This is the only parser of the string, so validation and the connection cannot disagree about
//!   its parameters.
//! - The username is inserted after parsing, so it cannot add a parameter. `{{password}}` is left
//!   as it is.
//! - No error quotes any part of the string.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use strongroom_kit::Failure;
use zeroize::Zeroizing;

/// The values of `sslmode`, from the weakest to the strictest.
const SSL_MODES: [&str; 6] = [
    "disable",
    "allow",
    "prefer",
    "require",
    "verify-ca",
    "verify-full",
];
/// Parameters in which a `+` of the query is not a space.
#[rustfmt::skip]
const LITERAL_PLUS_PARAMETERS: [&str; 7] = [
    "user", "password", "dbname", "host", "sslrootcert", "sslcert", "sslkey",
];

/// The parameters by name. `host`, `hostaddr` and `port` are comma-separated lists.
#[derive(Default)]
pub(super) struct ConnectionStringParameters {
    values: BTreeMap<String, Zeroizing<String>>,
    pub(super) is_url: bool,
}

pub(super) fn invalid_url(reason: &str) -> Failure {
    Failure::BadRequest(format!("connection_url: {reason}"))
}

impl ConnectionStringParameters {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let text = text.trim_start();
        let mut schemes = ["postgres://", "postgresql://"].into_iter();
        match schemes.find_map(|scheme| text.strip_prefix(scheme)) {
            Some(rest) => Self::from_url(rest.trim_end()),
            None => Self::from_keywords(text),
        }
    }

    pub(super) fn insert_username(&mut self, username: &str) {
        for value in self.values.values_mut() {
            *value = value.replace("{{username}}", username).into();
        }
    }

    /// Removes a parameter. An empty one counts as absent.
    pub(super) fn take(&mut self, name: &str) -> Option<Zeroizing<String>> {
        self.values.remove(name).filter(|value| !value.is_empty())
    }

    /// The parameters that [`Self::take`] has not removed.
    pub(super) fn into_remaining(self) -> impl Iterator<Item = (String, String)> {
        let values = self.values.into_iter();
        values.map(|(name, value)| (name, value.to_string()))
    }

    /// A repeated `host`, `hostaddr` or `port` is appended to its list. Any other repeated
    /// parameter replaces the earlier value, except a weaker `sslmode` in a URL.
    fn add(&mut self, name: &str, value: Zeroizing<String>) {
        let strictness = |mode: &str| SSL_MODES.iter().position(|candidate| *candidate == mode);
        match (name, self.values.get_mut(name)) {
            ("host" | "hostaddr" | "port", Some(list)) => {
                list.push(',');
                list.push_str(&value);
            }
            // For a URL, Vault uses the first `sslmode` and libpq the last. Keep the stricter one.
            ("sslmode", Some(mode)) if self.is_url && strictness(mode) > strictness(&value) => {}
            _ => {
                self.values.insert(name.to_owned(), value);
            }
        }
    }

    fn from_keywords(text: &str) -> Result<Self, Failure> {
        let mut parameters = Self::default();
        let mut rest = text;
        while !rest.is_empty() {
            let pair = rest
                .split_once('=')
                .map(|(name, after)| (name.trim_end(), after));
            let pair = pair.filter(|(name, _)| is_parameter_name(name));
            let (name, after) = pair.ok_or_else(|| {
                invalid_url("expected a postgresql:// URL, or keyword=value pairs")
            })?;
            let value = split_keyword_value(after.trim_start());
            let (value, after) =
                value.ok_or_else(|| invalid_url("a quoted value is unterminated"))?;
            parameters.add(name, value);
            rest = after.trim_start();
        }
        Ok(parameters)
    }

    fn from_url(text: &str) -> Result<Self, Failure> {
        let new = || Self {
            is_url: true,
            ..Self::default()
        };
        let mut parameters = new();
        let mut overrides = new();

        let (user_info, rest) = split_user_info(text);
        let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, dbname) = rest.split_once('/').unwrap_or((rest, ""));
        for (name, value) in [("user", user), ("password", password), ("dbname", dbname)] {
            parameters.add(name, unescape(value)?);
        }
        for address in hosts.split(',') {
            let (host, port) = match address.rsplit_once(':') {
                Some((host, port)) if !port.contains(']') => (host, port),
                _ => (address, ""),
            };
            parameters.add("host", unescape(host.trim_matches(['[', ']']))?);
            parameters.add("port", unescape(port)?);
        }

        // A parameter in the query replaces the same one in the rest of the URL.
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or_default();
            let name = unescape(name)?;
            if !is_parameter_name(&name) {
                return Err(invalid_url("the query must consist of name=value pairs"));
            }
            let value = if name.starts_with("ssl") {
                value.trim_matches('\'')
            } else {
                value
            };
            let value = match LITERAL_PLUS_PARAMETERS.contains(&name.as_str()) {
                true => unescape(value)?,
                false => unescape(&value.replace('+', " "))?,
            };
            overrides.add(&name, value);
        }
        parameters.values.extend(overrides.values);
        Ok(parameters)
    }
}

fn is_parameter_name(text: &str) -> bool {
    let is_part = |character: char| character.is_ascii_alphanumeric() || "_.".contains(character);
    !text.is_empty() && text.chars().all(is_part)
}

/// Splits a URL without its scheme into `user:password` and the rest, at the `@` between them. A
/// password may have an unescaped `/` or `@`, and so may a value in the query.
fn split_user_info(text: &str) -> (&str, &str) {
    let is_in_query = |before: &str| {
        before
            .split_once('?')
            .is_some_and(|(_, query)| query.contains('='))
    };
    let Some((before, after)) = text
        .split_once('@')
        .filter(|(before, _)| !is_in_query(before))
    else {
        return ("", text);
    };
    let end = before.len() + 1 + after.find(['/', '?']).unwrap_or(after.len());
    let separator = text.get(..end).and_then(|authority| authority.rfind('@'));
    let parts =
        separator.and_then(|separator| text.get(..separator).zip(text.get(separator + 1..)));
    parts.unwrap_or((before, after))
}

/// Percent-decodes `text`, which must result in UTF-8.
pub(super) fn unescape(text: &str) -> Result<Zeroizing<String>, Failure> {
    let text = percent_decode_str(text).decode_utf8();
    let text = text.map_err(|_| invalid_url("a percent-encoded value is not UTF-8"))?;
    Ok(text.into_owned().into())
}

/// The value at the start of `text`, without its quotes and backslashes, and what follows it.
pub(super) fn split_keyword_value(text: &str) -> Option<(Zeroizing<String>, &str)> {
    let quoted = text.strip_prefix('\'');
    let mut characters = quoted.unwrap_or(text).chars();
    let mut value = Zeroizing::new(String::with_capacity(text.len()));
    loop {
        match (characters.next(), quoted.is_some()) {
            (None, true) => return None,
            (None, false) | (Some('\''), true) => break,
            (Some(character), false) if character.is_whitespace() => break,
            (Some('\\'), _) => value.extend(characters.next()),
            (Some(character), _) => value.push(character),
        }
    }
    Some((value, characters.as_str()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    #[rustfmt::skip]
    fn urls_and_keyword_value_pairs_are_parsed() {
        for (text, want) in [
            ("host=h\nsslmode=require", "host=h;sslmode=require"),
            ("\thost = h\tsslmode\n=\n'require'\n", "host=h;sslmode=require"),
            (r"password='a sslmode=disable \' ://' user=a\ b", "password=a sslmode=disable ' ://;user=a b"),
            ("user={{username}} host=a host=b", "host=a,b;user=u sslmode=disable"),
            ("postgres://a%40:p/w@x@h:1,[::1]/d%20b\n", "dbname=d b;host=h,::1;password=p/w@x;port=1,;user=a@"),
            ("postgres://h/d?user=a@b&password=c+d&options=-c+a%3Db", "dbname=d;host=h;options=-c a=b;password=c+d;user=a@b"),
            ("postgresql://u@:5/?host=/run&ssl%6dode=require", "host=/run;port=5;sslmode=require;user=u"),
            ("postgresql://?sslmode=require&sslmode=disable", "sslmode=require"),
            ("postgresql://?sslmode=disable&sslmode=require", "sslmode=require"),
        ] {
            let mut parameters = ConnectionStringParameters::parse(text).unwrap();
            parameters.insert_username("u sslmode=disable");
            let set = parameters.into_remaining().filter(|(_, value)| !value.is_empty());
            let set: Vec<_> = set.map(|(name, value)| format!("{name}={value}")).collect();
            assert_eq!(set.join(";"), want, "{text}");
        }
        for text in ["h", "host=h x", "host=h =x sslmode=require", "password='a", "mysql://h?a=b", "postgres://h?sslmode"] {
            assert!(ConnectionStringParameters::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_input_panics(text in "(postgres://)?[a-cä@:/?=&%,'\\\\ \\[\\]]{0,20}") {
            let _ = ConnectionStringParameters::parse(&text);
        }
    }
}
