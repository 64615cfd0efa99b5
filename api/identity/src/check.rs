//! Validates entities and groups. Error texts are Vault's, without echoing the input.

use strongroom_kit::{Failure, case::Case as _, fields::Texts};

const MOST_PAIRS: usize = 64;
const LONGEST_KEY: usize = 128;
const LONGEST_VALUE: usize = 512;

/// As they are compared and shown: in small letters, sorted, each once.
pub(crate) fn policies(names: Vec<String>, level: u32) -> Result<Vec<String>, Failure> {
    let names = names.iter().map(|name| name.trim().fold_at(level));
    let mut names: Vec<_> = names.filter(|name| !name.is_empty()).collect();
    names.sort();
    names.dedup();
    if names.iter().any(|name| name == "root") {
        return Err(Failure::bad("policies cannot contain root"));
    }
    Ok(names)
}

/// Metadata of an entity or a group (`of`).
pub(crate) fn metadata(of: &str, metadata: &Texts) -> Result<(), Failure> {
    let wrong = |why: String| Failure::listed(&format!("invalid {of} metadata: {why}"));
    if metadata.len() > MOST_PAIRS {
        return Err(wrong(format!(
            "metadata cannot contain more than {MOST_PAIRS} key/value pairs"
        )));
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"=/+_-".contains(&byte);
    for (key, value) in metadata {
        let why = if key.is_empty() {
            "key cannot be blank".to_owned()
        } else if !key.bytes().all(is_allowed) {
            "key contains invalid characters".to_owned()
        } else if key.len() > LONGEST_KEY {
            format!("key is too long (limit: {LONGEST_KEY} characters)")
        } else if key.starts_with("vault-") {
            "key prefix \"vault-\" is reserved for internal use".to_owned()
        } else if value.len() > LONGEST_VALUE {
            format!("value is too long (limit: {LONGEST_VALUE} characters)")
        } else {
            continue;
        };
        return Err(wrong(why));
    }
    Ok(())
}

/// The operator's metadata of an alias.
pub(crate) fn custom_metadata(metadata: &Texts) -> Result<(), Failure> {
    let wrong = |why: String| Failure::listed(&format!("custom_metadata validation failed: {why}"));
    if metadata.len() > MOST_PAIRS {
        return Err(wrong(format!(
            "payload must contain at most {MOST_PAIRS} keys, provided {}",
            metadata.len()
        )));
    }
    for (key, value) in metadata {
        for (what, text, longest) in [("key", key, LONGEST_KEY), ("value", value, LONGEST_VALUE)] {
            if text.is_empty() || text.len() > longest {
                return Err(wrong(format!(
                    "a {what} has {} bytes; 1 to {longest} are allowed",
                    text.len()
                )));
            }
            if text.chars().any(char::is_control) {
                return Err(wrong(format!("a {what} contains unprintable characters")));
            }
        }
    }
    Ok(())
}
