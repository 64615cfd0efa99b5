//! Parses password policies and generates passwords from them. A policy sets the length, the
//! character sets, and a minimum count for each set.
//!
//! ```text
//! length = 20
//! rule "charset" {
//!   charset = "abcdefghijklmnopqrstuvwxyz"
//!   min-chars = 1
//! }
//! ```
//!
//! Every password that a policy allows is equally likely: candidates are drawn from the union of
//! the character sets until one meets the rules.

use serde_json::Value;
use zeroize::Zeroizing;

use super::{
    Failure, Secret,
    cpu_pool::run_on_cpu_pool,
    hcl::{self, HclError, HclItem},
    random::RandomError,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::password::*;

/// Vault's default password policy.
pub const DEFAULT_POLICY: &str = r#"
length = 20
rule "charset" { charset = "abcdefghijklmnopqrstuvwxyz" min-chars = 1 }
rule "charset" { charset = "ABCDEFGHIJKLMNOPQRSTUVWXYZ" min-chars = 1 }
rule "charset" { charset = "0123456789" min-chars = 1 }
rule "charset" { charset = "-" min-chars = 1 }
"#;
/// The password lengths that Vault allows.
const ALLOWED_LENGTHS: std::ops::RangeInclusive<usize> = 4..=100;
/// Far more than a list of all typeable characters needs.
const MAX_POLICY_BYTES: usize = 64 * 1024;
/// A policy is accepted only if it yields a password within this many attempts. Even a policy that
/// barely passes then almost never exhausts [`MAX_ATTEMPTS`], the limit in later use.
const MAX_VALIDATION_ATTEMPTS: u32 = 5_000;
const MAX_ATTEMPTS: u32 = 100_000;
/// Up to this many attempts are cheaper on the request's thread than in the CPU pool.
const MAX_INLINE_ATTEMPTS: u32 = 50;

struct PasswordGenerator {
    length: usize,
    /// The union of the rules' characters, sorted and without duplicates.
    charset: Vec<char>,
    /// The rules whose `min_chars` is above 0.
    rules: Vec<CharsetRule>,
}

/// Requires at least `min_chars` characters from `charset`.
struct CharsetRule {
    /// Sorted and without duplicates.
    charset: Vec<char>,
    min_chars: usize,
}

/// Validates `policy`, and checks that it can generate a password.
pub fn check(policy: &str) -> Result<(), Failure> {
    let generator = parse(policy)?;
    if !ALLOWED_LENGTHS.contains(&generator.length) {
        return Err(Failure::bad_request_multierror(
            "passwords must be between 4 and 100 characters",
        ));
    }
    generator.generate(MAX_VALIDATION_ATTEMPTS).map(|_| ())
}

/// Generates a password that satisfies `policy`.
pub fn generate(policy: &str) -> Result<Secret, Failure> {
    parse(policy)?.generate(MAX_ATTEMPTS)
}

/// Like [`generate`], for request handlers. If the first few attempts fail, generation continues in
/// the CPU pool.
pub async fn generate_on_cpu_pool(policy: &str) -> Result<Secret, Failure> {
    let generator = parse(policy)?;
    if let Ok(password) = generator.generate(MAX_INLINE_ATTEMPTS) {
        return Ok(password);
    }
    run_on_cpu_pool(move || generator.generate(MAX_ATTEMPTS)).await?
}

fn invalid(reason: impl std::fmt::Display) -> Failure {
    Failure::bad_request_multierror(&format!("invalid password policy: {reason}"))
}

fn parse(policy: &str) -> Result<PasswordGenerator, Failure> {
    if policy.len() > MAX_POLICY_BYTES {
        return Err(invalid("it is too long"));
    }

    let generator = parse_hcl(policy).map_err(invalid)?;
    if generator.length == 0 {
        return Err(invalid("length must be > 0"));
    }
    if generator.charset.is_empty() {
        return Err(invalid("no charset specified"));
    }
    if generator
        .charset
        .iter()
        .any(|character| character.is_control())
    {
        return Err(invalid("non-printable character in charset"));
    }

    let min_chars = generator
        .rules
        .iter()
        .fold(0_usize, |sum, rule| sum.saturating_add(rule.min_chars));
    if min_chars > generator.length {
        return Err(invalid(format!(
            "the rules need {min_chars} characters, but the length is {}",
            generator.length
        )));
    }
    Ok(generator)
}

fn parse_hcl(policy: &str) -> Result<PasswordGenerator, HclError> {
    let items = hcl::parse(policy)?;
    let mut length = 0;
    for item in &items {
        match item.name.as_str() {
            "length" => length = parse_number(item)?,
            "rule" => {}
            _ => return Err(unknown_key_error(item)),
        }
    }

    let mut rules = Vec::new();
    for (kind, settings) in hcl::labelled_blocks(&items, "rule")? {
        if kind.name != "charset" {
            return Err(kind.error(format!("unrecognized rule type {:?}", kind.name)));
        }
        let mut characters = Vec::new();
        let mut min_chars = 0;
        for setting in settings {
            match (setting.name.as_str(), setting.node.to_json()) {
                ("charset", Value::String(text)) => characters = text.chars().collect(),
                ("charset", _) => return Err(setting.error("charset must be a string")),
                ("min-chars", _) => min_chars = parse_number(setting)?,
                _ => return Err(unknown_key_error(setting)),
            }
        }
        rules.push(CharsetRule {
            charset: sorted_unique(characters),
            min_chars,
        });
    }

    let all_characters = rules.iter().flat_map(|rule| &rule.charset).copied();
    let charset = sorted_unique(all_characters.collect());
    rules.retain(|rule| rule.min_chars > 0);
    Ok(PasswordGenerator {
        length,
        charset,
        rules,
    })
}

fn unknown_key_error(item: &HclItem) -> HclError {
    item.error(format!("invalid key {:?}", item.name))
}

fn parse_number(item: &HclItem) -> Result<usize, HclError> {
    let number = item.node.to_json().as_u64();
    let number = number.and_then(|number| usize::try_from(number).ok());
    number.ok_or_else(|| item.error(format!("{} must be a whole number", item.name)))
}

fn sorted_unique(mut characters: Vec<char>) -> Vec<char> {
    characters.sort_unstable();
    characters.dedup();
    characters
}

impl PasswordGenerator {
    fn generate(&self, max_attempts: u32) -> Result<Secret, Failure> {
        for _ in 0..max_attempts {
            let password = random_string(&self.charset, self.length)?;
            let is_satisfied = |rule: &CharsetRule| {
                let matching = password
                    .chars()
                    .filter(|character| rule.charset.binary_search(character).is_ok());
                matching.count() >= rule.min_chars
            };
            if self.rules.iter().all(is_satisfied) {
                return Ok(password.into());
            }
        }
        Err(invalid(
            "random passwords almost never satisfy the rules; lower min-chars or increase length",
        ))
    }
}

/// Generates a string of `length` characters, each drawn uniformly from `characters`.
fn random_string(characters: &[char], length: usize) -> Result<Zeroizing<String>, RandomError> {
    let count = u32::try_from(characters.len()).unwrap_or(u32::MAX).max(1);
    // Numbers from the last multiple of `count` upwards are rejected, because they would cause
    // modulo bias.
    let unbiased_limit = u32::MAX - u32::MAX % count;
    let mut text = Zeroizing::new(String::with_capacity(length * 4));
    let mut random = Zeroizing::new([0_u8; 256]);
    let mut remaining = length;
    while remaining > 0 {
        crate::random::fill(&mut *random)?;
        let (numbers, _) = random.as_chunks::<4>();
        for number in numbers.iter().map(|bytes| u32::from_ne_bytes(*bytes)) {
            if number < unbiased_limit
                && remaining > 0
                && let Some(character) = characters.get((number % count) as usize)
            {
                text.push(*character);
                remaining -= 1;
            }
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn generated_passwords_satisfy_the_policy() {
        for (policy, length, rules) in [
            (
                r#"length = 20 rule "charset" { charset = "abcde" }"#,
                20,
                vec![("abcde", 20)],
            ),
            (
                "length = 12\nrule \"charset\" {\n charset = \"abc\"\n min-chars = 3\n}\nrule \"charset\" {\n charset = \"0123456789ä\"\n min-chars = 4\n}",
                12,
                vec![("abc", 3), ("0123456789ä", 4), ("abc0123456789ä", 12)],
            ),
            (
                r#"{"length": 100, "rule": [{"charset": {"charset": "a", "min-chars": 1}}]}"#,
                100,
                vec![("a", 100)],
            ),
        ] {
            check(policy).unwrap();
            for _ in 0..50 {
                let password = generate(policy).unwrap();
                assert_eq!(password.reveal().chars().count(), length);
                for (characters, min_chars) in &rules {
                    let count = password
                        .reveal()
                        .chars()
                        .filter(|character| characters.contains(*character))
                        .count();
                    assert!(count >= *min_chars, "{policy}");
                }
            }
        }
    }

    #[test]
    fn errors_state_the_reason() {
        let rule = r#"rule "charset" { charset = "abcde" }"#;
        let invalid = |reason: &str| format!("invalid password policy: {reason}");
        for (policy, want) in [
            ("length = 20".to_owned(), invalid("no charset specified")),
            (rule.to_owned(), invalid("length must be > 0")),
            (format!("length = 3 {rule}"), "passwords must be between 4 and 100 characters".to_owned()),
            (format!("length = 101 {rule}"), "passwords must be between 4 and 100 characters".to_owned()),
            (format!("length = -1 {rule}"), invalid("length must be a whole number on line 1")),
            (format!("length = 20\nother = 1 {rule}"), invalid("invalid key \"other\" on line 2")),
            (r#"length = 20 rule "other" {}"#.to_owned(), invalid("unrecognized rule type \"other\" on line 1")),
            (r#"length = 20 rule "charset" { charset = "ab" min_chars = 1 }"#.to_owned(), invalid("invalid key \"min_chars\" on line 1")),
            (r#"length = 20 rule "charset" { charset = "a\tb" }"#.to_owned(), invalid("non-printable character in charset")),
            (
                r#"length = 20 rule "charset" { charset = "ab" min-chars = 15 } rule "charset" { charset = "cd" min-chars = 15 }"#.to_owned(),
                invalid("the rules need 30 characters, but the length is 20"),
            ),
            (
                r#"length = 100 rule "charset" { charset = "ab" min-chars = 50 } rule "charset" { charset = "cdefghijklmnopq" min-chars = 50 }"#.to_owned(),
                invalid("random passwords almost never satisfy the rules; lower min-chars or increase length"),
            ),
        ] {
            assert_eq!(check(&policy), Err(Failure::bad_request_multierror(&want)), "{policy}");
        }
    }

    /// Each of three characters is expected 10,000 times; 10 % is 12 standard deviations.
    #[test]
    fn no_character_is_likelier_than_another() {
        let mut counts = BTreeMap::<char, u32>::new();
        for _ in 0..300 {
            let password =
                generate(r#"length = 100 rule "charset" { charset = "aaabc" }"#).unwrap();
            for character in password.reveal().chars() {
                *counts.entry(character).or_default() += 1;
            }
        }
        assert!(
            counts.len() == 3 && counts.values().all(|count| (9_000..11_000).contains(count)),
            "{counts:?}"
        );
    }
}
