//! Finds the hosts for which a role's creation statements create a user: a MySQL account is
//! `'user'@'host'`.

use std::collections::BTreeSet;

use crate::statements::{SqlDialect, decode_statements, fill_placeholders};

/// Stands for the username while statements are searched.
const USERNAME_MARKER: &str = "\0";
const QUOTES: [char; 3] = ['\'', '"', '`'];

pub(super) fn account_hosts(creation_statements: &[String]) -> BTreeSet<String> {
    let mut hosts = BTreeSet::new();
    for text in decode_statements(creation_statements, SqlDialect::MySql) {
        let text = fill_placeholders(
            &text,
            &[("name", USERNAME_MARKER), ("username", USERNAME_MARKER)],
            SqlDialect::MySql,
        );
        let parts = || text.split(USERNAME_MARKER);
        hosts.extend(
            parts()
                .zip(parts().skip(1))
                .filter_map(|(before, after)| parse_host(before, after)),
        );
    }
    hosts
}

/// The host of the account, if the username between the SQL texts `before` and `after` names an
/// account and not, for example, a database.
fn parse_host(before: &str, after: &str) -> Option<String> {
    // Inside a string, as for `PREPARE`, a quote is doubled or follows a backslash.
    let is_quote = |character: char| character == '\\' || QUOTES.contains(&character);
    let rest = after.trim_start_matches(is_quote);
    let quote = after.strip_suffix(rest)?;
    let Some(host) = rest.trim_start().strip_prefix('@').map(str::trim_start) else {
        let keyword = before
            .trim_end_matches(is_quote)
            .split_whitespace()
            .next_back()?;
        let mut keywords = ["USER", "EXISTS", "TO"].into_iter();
        let is_account = keywords.any(|candidate| candidate.eq_ignore_ascii_case(keyword));
        return is_account.then(|| "%".to_owned());
    };

    if quote.len() > 1 {
        return Some(host.strip_prefix(quote)?.split_once(quote)?.0.to_owned());
    }
    let host = match host.strip_prefix(QUOTES) {
        Some(quoted) => quoted.split(QUOTES).next(),
        None => host
            .split(|character: char| character.is_whitespace() || ";,".contains(character))
            .next(),
    };
    host.map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn hosts_are_found_in_every_syntax_of_an_account_name() {
        for (statements, want) in [
            ("CREATE USER '{{name}}'@'10.%' IDENTIFIED BY '{{password}}'; GRANT ALL ON `{{name}}`.* TO '{{name}}'@'10.%'", &["10.%"][..]),
            ("create user {{ username }}@localhost, `{{name}}` @ \"::1\"", &["::1", "localhost"]),
            ("create user if not exists '{{name}}' identified by 'x'", &["%"]),
            ("PREPARE s FROM 'CREATE USER ''{{name}}''@''10.%'''", &["10.%"]),
            (r"EXECUTE IMMEDIATE 'CREATE USER \'{{name}}\'@\'10.%\''", &["10.%"]),
            ("CALL add_user('{{name}}')", &[]),
        ] {
            assert_eq!(Vec::from_iter(account_hosts(&[statements.to_owned()])), want, "{statements}");
        }
    }
}
