//! Replaces secrets in audit records by `hmac-sha256:` and their HMAC-SHA256 under the device's
//! salt, as Vault does.

use memchr::{memchr, memchr2};
use strongroom_kit::crypto::HmacSha256;

use super::buffer::AuditBuffer;

const HMAC_PREFIX: &str = "hmac-sha256:";

/// An HMAC keyed with a device's salt. Anyone who has the salt can brute-force the hash of a
/// guessable value.
#[derive(Clone)]
pub(super) struct AuditHasher(HmacSha256);

impl AuditHasher {
    pub(super) fn new(salt: &str) -> Self {
        Self(HmacSha256::new(salt.as_bytes()))
    }

    pub(super) fn hash(&self, secret: &[u8]) -> String {
        [HMAC_PREFIX, hex_as_str(&self.hex_hmac(secret))].concat()
    }

    /// Appends the hash as a JSON string.
    fn write_json_string(&self, secret: &[u8], out: &mut AuditBuffer) {
        out.push(b'"');
        out.extend_from_slice(HMAC_PREFIX.as_bytes());
        out.extend_from_slice(&self.hex_hmac(secret));
        out.push(b'"');
    }

    fn hex_hmac(&self, secret: &[u8]) -> HexDigest {
        to_hex(&self.0.sign(&[secret]))
    }
}

/// Selects the values that [`hash_json_values`] replaces.
#[derive(Clone, Copy, Default)]
pub(super) struct HashingRules<'a> {
    /// `None`: nothing is hashed.
    pub(super) hasher: Option<&'a AuditHasher>,
    /// Values whose nearest field name is one of these are not hashed.
    pub(super) non_hmac_keys: &'a [String],
    pub(super) numbers: NumberHashing,
    /// Whether the top-level `keys` and `key_info` are replaced by their lengths.
    pub(super) elide_lists: bool,
}

/// Whether numbers are hashed. A number is hashed as its digits.
#[derive(Clone, Copy, Default)]
pub(super) enum NumberHashing {
    #[default]
    Plain,
    /// Except below these top-level fields.
    Hashed { except: &'static [&'static str] },
}

/// Appends a JSON text to `out`, on one line, with hashes in place of its values. Field names,
/// booleans and `null` are unchanged. It neither recurses nor builds a tree, so deep nesting cannot
/// overflow the stack, and no copy of a value is left in freed memory.
///
/// Returns `None` if the text has something that is not a JSON token (the grammar is not checked),
/// or if `out` would exceed `max_len`. The caller must then discard what was appended.
pub(super) fn hash_json_values(
    json: &[u8],
    rules: HashingRules<'_>,
    out: &mut AuditBuffer,
    max_len: usize,
) -> Option<()> {
    // For each open object or array, whether its current value is written unhashed.
    let mut is_plaintext_stack = vec![false];
    let mut scratch = AuditBuffer::default();
    let mut hashes_numbers = matches!(rules.numbers, NumberHashing::Hashed { .. });
    let mut is_elided_field = false;
    let mut rest = json;

    while let Some(byte) = rest.first() {
        if out.len() > max_len {
            return None;
        }

        let (token, remainder) = rest.split_at_checked(token_length(rest)?)?;
        let is_plaintext = is_plaintext_stack.last() == Some(&true);
        let hasher = if is_plaintext { None } else { rules.hasher };
        match (byte, hasher) {
            // A field name, which decides how its value is written.
            (b'"', _) if remainder.trim_ascii_start().first() == Some(&b':') => {
                let name = unescape_string(token, &mut scratch)?;
                *is_plaintext_stack.last_mut()? =
                    rules.non_hmac_keys.iter().any(|key| key.as_bytes() == name);
                if is_plaintext_stack.len() == 2 {
                    is_elided_field = rules.elide_lists && matches!(name, b"keys" | b"key_info");
                    if let NumberHashing::Hashed { except } = rules.numbers {
                        hashes_numbers = except.iter().all(|field| field.as_bytes() != name);
                    }
                }
                out.extend_from_slice(token);
            }
            (b'"', Some(hasher)) => {
                hasher.write_json_string(unescape_string(token, &mut scratch)?, out)
            }
            (b'-' | b'0'..=b'9', Some(hasher)) if hashes_numbers => {
                hasher.write_json_string(token, out)
            }
            (b'{' | b'[', _) if is_elided_field => {
                let count;
                (count, rest) = count_items(rest)?;
                out.extend_from_slice(count.to_string().as_bytes());
                continue;
            }
            _ if byte.is_ascii_whitespace() => {}
            _ => {
                match byte {
                    b'{' => is_plaintext_stack.push(false),
                    b'[' => is_plaintext_stack.push(*is_plaintext_stack.last()?),
                    b'}' | b']' => drop(is_plaintext_stack.pop()?),
                    _ => {}
                }
                out.extend_from_slice(token);
            }
        }
        rest = remainder;
    }
    (out.len() <= max_len).then_some(())
}

/// Length of the token that `json` begins with; `None` if JSON has no such token.
#[inline]
fn token_length(json: &[u8]) -> Option<usize> {
    let is_numeric = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
    match json {
        [b'"', ..] => string_token_length(json),
        [
            b'{' | b'}' | b'[' | b']' | b':' | b',' | b' ' | b'\t' | b'\r' | b'\n',
            ..,
        ] => Some(1),
        [b'-' | b'0'..=b'9', ..] => Some(json.iter().take_while(is_numeric).count()),
        _ => ["true", "false", "null"]
            .into_iter()
            .find(|word| json.starts_with(word.as_bytes()))
            .map(str::len),
    }
}

/// The number of items in the array or object that `json` begins with, and what follows it.
fn count_items(json: &[u8]) -> Option<(usize, &[u8])> {
    let mut rest = json.get(1..)?.trim_ascii_start();
    let mut count = usize::from(!matches!(rest.first()?, b'}' | b']'));
    let mut depth = 1_usize;
    while depth > 0 {
        match rest.first()? {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            b',' if depth == 1 => count += 1,
            _ => {}
        }
        rest = rest.get(token_length(rest)?..)?;
    }
    Some((count, rest))
}

/// A SHA-256 hash in hex.
pub(super) type HexDigest = [u8; 64];

/// Uses no lookup table, so that the loop is vectorized. Speed matters: every audit line has at
/// least two hashes.
pub(super) fn to_hex(hash: &[u8; 32]) -> HexDigest {
    let digit = |nibble: u8| nibble + if nibble < 10 { b'0' } else { b'a' - 10 };
    let mut digits = [0; 64];
    for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(hash) {
        *pair = [digit(byte >> 4), digit(byte & 15)];
    }
    digits
}

pub(super) fn hex_as_str(digits: &HexDigest) -> &str {
    std::str::from_utf8(digits).unwrap_or_default()
}

/// Length of the string that `text` begins with, with its quotes.
fn string_token_length(text: &[u8]) -> Option<usize> {
    let mut offset = 1;
    loop {
        offset += memchr2(b'"', b'\\', text.get(offset..)?)?;
        if text.get(offset) == Some(&b'"') {
            return Some(offset + 1);
        }
        offset += 2;
    }
}

/// Decodes a quoted JSON string, into `scratch` if it has escapes. `serde_json` would leave the
/// value in a buffer that is never wiped.
fn unescape_string<'t>(text: &'t [u8], scratch: &'t mut AuditBuffer) -> Option<&'t [u8]> {
    let mut rest = text.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    if memchr(b'\\', rest).is_none() {
        return Some(rest);
    }
    scratch.truncate(0);
    scratch.reserve(rest.len());
    while let Some(offset) = memchr(b'\\', rest) {
        let (plain, escape) = rest.split_at_checked(offset)?;
        scratch.extend_from_slice(plain);
        let (character, length) = decode_escape(escape)?;
        scratch.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        rest = escape.get(length..)?;
    }
    scratch.extend_from_slice(rest);
    Some(scratch)
}

/// The character that the escape at the start of `text` stands for, and the escape's length.
/// Source: RFC 8259, section 7.
fn decode_escape(text: &[u8]) -> Option<(char, usize)> {
    let character = match text.get(1)? {
        byte @ (b'"' | b'\\' | b'/') => char::from(*byte),
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
                let digits = str::from_utf8(escape.strip_prefix(b"\\u")?).ok()?;
                u16::from_str_radix(digits, 16).ok()
            });
            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
    };
    Some((character, 2))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Map, Value, json};

    use super::*;

    /// The reference implementation: recursive, on a parsed tree.
    fn hashed(
        hasher: &AuditHasher,
        value: &Value,
        exempt_keys: &[String],
        is_exempt: bool,
    ) -> Value {
        match value {
            Value::Number(number) if !is_exempt => hasher.hash(number.as_str().as_bytes()).into(),
            Value::String(text) if !is_exempt => Value::String(hasher.hash(text.as_bytes())),
            Value::Array(items) => items
                .iter()
                .map(|item| hashed(hasher, item, exempt_keys, is_exempt))
                .collect(),
            Value::Object(fields) => {
                let fields = fields.iter().map(|(name, value)| {
                    (
                        name.clone(),
                        hashed(hasher, value, exempt_keys, exempt_keys.contains(name)),
                    )
                });
                Value::Object(fields.collect())
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
        }
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<i64>().prop_map(Value::from),
            r#"[a-c"\\\{\[:,é\n ]{0,4}"#.prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 30, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::vec((r#"[ab"\\:]{0,2}"#, inner), 0..4)
                    .prop_map(|fields| Value::Object(Map::from_iter(fields))),
            ]
        })
    }

    proptest! {
        #[test]
        fn strings_and_numbers_are_hashed_and_nothing_else(value in value(), pretty: bool) {
            let hasher = AuditHasher::new("salt");
            let exempt_keys = ["a".to_owned(), "\"".to_owned()];
            let json = if pretty { serde_json::to_vec_pretty(&value) } else { serde_json::to_vec(&value) };
            for (used, want) in [(None, value.clone()), (Some(&hasher), hashed(&hasher, &value, &exempt_keys, false))] {
                let mut out = AuditBuffer::default();
                let numbers = NumberHashing::Hashed { except: &[] };
                let rules = HashingRules { hasher: used, non_hmac_keys: &exempt_keys, numbers, elide_lists: false };
                hash_json_values(json.as_ref().unwrap(), rules, &mut out, usize::MAX).unwrap();
                prop_assert!(!out.contains(&b'\n'));
                prop_assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), want);
            }
        }

        #[test]
        fn invalid_json_does_not_panic(bytes in prop::collection::vec(prop::sample::select(b"\"\\{}[]:,a\xff".as_slice()), 0..20)) {
            let rules = HashingRules { hasher: Some(&AuditHasher::new("salt")), ..HashingRules::default() };
            let _ = hash_json_values(&bytes, rules, &mut AuditBuffer::default(), usize::MAX);
        }

        #[test]
        fn escapes_are_decoded_as_by_serde_json(inside in r#"(a|é|\\[\\"/bfnrtx]|\\u(00e9|0000|D83D|de00|20)){0,6}"#) {
            let text = format!("\"{inside}\"");
            let want = serde_json::from_str::<String>(&text).ok();
            let mut scratch = AuditBuffer::default();
            prop_assert_eq!(unescape_string(text.as_bytes(), &mut scratch), want.as_ref().map(String::as_bytes));
        }

        #[test]
        fn only_top_level_lists_are_elided(keys in value(), other in value()) {
            let mut data = json!({ "keys": keys, "other": { "keys": other } });
            let rules = HashingRules { elide_lists: true, ..HashingRules::default() };
            let mut out = AuditBuffer::default();
            hash_json_values(&serde_json::to_vec_pretty(&data).unwrap(), rules, &mut out, usize::MAX).unwrap();
            if let Some(length) = keys.as_array().map(Vec::len).or(keys.as_object().map(Map::len)) {
                data["keys"] = length.into();
            }
            prop_assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), data);
        }
    }

    #[test]
    fn a_hash_is_hmac_sha256_in_vaults_format() {
        // RFC 4231, test case 2.
        let want = "hmac-sha256:5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(
            AuditHasher::new("Jefe").hash(b"what do ya want for nothing?"),
            want
        );
    }

    #[test]
    fn hashing_stops_when_the_output_exceeds_max_len() {
        let json = json!({ "keys": vec!["a"; 1000] }).to_string();
        let mut out = AuditBuffer::default();
        let rules = HashingRules {
            hasher: Some(&AuditHasher::new("salt")),
            ..HashingRules::default()
        };
        let done = hash_json_values(json.as_bytes(), rules, &mut out, 1000);
        assert!(done.is_none() && out.len() < 1100, "{}", out.len());
    }
}
