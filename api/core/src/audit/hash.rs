//! What a device writes instead of secrets: `hmac-sha256:` and the HMAC-SHA256 under the device's salt, as Vault does.

use memchr::{memchr, memchr2};
use strongroom_kit::crypto::HmacSha256;

use super::buffer::Buffer;

const PREFIX: &str = "hmac-sha256:";

/// Keyed with a device's salt. Who has the salt can find out by trial what a hash stands for, if it is easy to guess.
#[derive(Clone)]
pub(super) struct Hasher(HmacSha256);

impl Hasher {
    pub(super) fn new(salt: &str) -> Self {
        Self(HmacSha256::new(salt.as_bytes()))
    }

    pub(super) fn hash(&self, secret: &[u8]) -> String {
        [PREFIX, shown(&self.digits(secret))].concat()
    }

    /// Adds the hash as a JSON string.
    fn write(&self, secret: &[u8], out: &mut Buffer) {
        out.push(b'"');
        out.extend_from_slice(PREFIX.as_bytes());
        out.extend_from_slice(&self.digits(secret));
        out.push(b'"');
    }

    fn digits(&self, secret: &[u8]) -> Digits {
        digits(&self.0.sign(&[secret]))
    }
}

/// What [`rewrite`] replaces.
#[derive(Clone, Copy, Default)]
pub(super) struct Rules<'a> {
    /// `None`: nothing is hashed.
    pub(super) hasher: Option<&'a Hasher>,
    /// Values whose nearest field name is one of these are not hashed.
    pub(super) plain: &'a [String],
    pub(super) numbers: Numbers,
    /// Whether the top-level `keys` and `key_info` are replaced by their lengths.
    pub(super) elide_lists: bool,
}

/// Whether numbers are hashed. A number has the hash of its digits.
#[derive(Clone, Copy, Default)]
pub(super) enum Numbers {
    #[default]
    Plain,
    /// Except below these top-level fields.
    Hashed { except: &'static [&'static str] },
}

/// Adds a JSON text to `out`, on one line, with hashes in the place of its values. Field names, booleans and `null` stay. It neither recurses
/// nor builds a tree, so neither depth nor size matters, and no copy of a value is left behind.
///
/// `None`: it is not JSON, or `out` would become longer than `room`; what `out` holds is then useless.
pub(super) fn rewrite(json: &[u8], rules: Rules<'_>, out: &mut Buffer, room: usize) -> Option<()> {
    // For each open object or array whether its values stay.
    let mut stay = vec![false];
    let mut space = Buffer::default();
    let mut hashes_numbers = matches!(rules.numbers, Numbers::Hashed { .. });
    let mut elides = false;
    let mut rest = json;
    while let Some(byte) = rest.first() {
        if out.len() > room {
            return None;
        }
        let (token, behind) = rest.split_at_checked(token_length(rest)?)?;
        let hasher = rules.hasher.filter(|_| stay.last() != Some(&true));
        match (byte, hasher) {
            (b'"', _) if behind.trim_ascii_start().first() == Some(&b':') => {
                let name = unescaped(token, &mut space)?;
                *stay.last_mut()? = rules.plain.iter().any(|plain| plain.as_bytes() == name);
                if stay.len() == 2 {
                    elides = rules.elide_lists && matches!(name, b"keys" | b"key_info");
                    if let Numbers::Hashed { except } = rules.numbers {
                        hashes_numbers = except.iter().all(|field| field.as_bytes() != name);
                    }
                }
                out.extend_from_slice(token);
            }
            (b'"', Some(hasher)) => hasher.write(unescaped(token, &mut space)?, out),
            (b'-' | b'0'..=b'9', Some(hasher)) if hashes_numbers => hasher.write(token, out),
            (b'{' | b'[', _) if elides => {
                let count;
                (count, rest) = count_items(rest)?;
                out.extend_from_slice(count.to_string().as_bytes());
                continue;
            }
            _ if byte.is_ascii_whitespace() => {}
            _ => {
                match byte {
                    b'{' => stay.push(false),
                    b'[' => stay.push(*stay.last()?),
                    b'}' | b']' => drop(stay.pop()?),
                    _ => {}
                }
                out.extend_from_slice(token);
            }
        }
        rest = behind;
    }
    (out.len() <= room).then_some(())
}

/// Length of the token that `json` begins with; `None` if JSON has no such token.
#[inline]
fn token_length(json: &[u8]) -> Option<usize> {
    let is_numeric = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
    match json {
        [b'"', ..] => length(json),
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
pub(super) type Digits = [u8; 64];

/// Without a table, so that many bytes are done at once: every line has two hashes or more.
pub(super) fn digits(hash: &[u8; 32]) -> Digits {
    let digit = |half: u8| half + if half < 10 { b'0' } else { b'a' - 10 };
    let mut digits = [0; 64];
    for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(hash) {
        *pair = [digit(byte >> 4), digit(byte & 15)];
    }
    digits
}

pub(super) fn shown(digits: &Digits) -> &str {
    std::str::from_utf8(digits).unwrap_or_default()
}

/// Length of the string that `text` begins with, with its quotes.
fn length(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        at += memchr2(b'"', b'\\', text.get(at..)?)?;
        if text.get(at) == Some(&b'"') {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// The value of a JSON string (with its quotes); in `space`, if it has escapes. `serde_json` would leave it in a buffer that nobody wipes.
fn unescaped<'t>(text: &'t [u8], space: &'t mut Buffer) -> Option<&'t [u8]> {
    let mut rest = text.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    if memchr(b'\\', rest).is_none() {
        return Some(rest);
    }
    space.truncate(0);
    space.reserve(rest.len());
    while let Some(at) = memchr(b'\\', rest) {
        let (plain, escape) = rest.split_at_checked(at)?;
        space.extend_from_slice(plain);
        let (character, length) = escaped(escape)?;
        space.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        rest = escape.get(length..)?;
    }
    space.extend_from_slice(rest);
    Some(space)
}

/// The character that the escape at the start of `text` stands for, and the escape's length. Source: RFC 8259, section 7.
fn escaped(text: &[u8]) -> Option<(char, usize)> {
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

    /// The slow, obvious way.
    fn hashed(hasher: &Hasher, value: &Value, plain: &[String], stays: bool) -> Value {
        match value {
            Value::Number(number) if !stays => hasher.hash(number.as_str().as_bytes()).into(),
            Value::String(text) if !stays => Value::String(hasher.hash(text.as_bytes())),
            Value::Array(items) => items
                .iter()
                .map(|item| hashed(hasher, item, plain, stays))
                .collect(),
            Value::Object(fields) => {
                let fields = fields.iter().map(|(name, value)| {
                    (
                        name.clone(),
                        hashed(hasher, value, plain, plain.contains(name)),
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
            let hasher = Hasher::new("salt");
            let plain = ["a".to_owned(), "\"".to_owned()];
            let json = if pretty { serde_json::to_vec_pretty(&value) } else { serde_json::to_vec(&value) };
            for (used, want) in [(None, value.clone()), (Some(&hasher), hashed(&hasher, &value, &plain, false))] {
                let mut out = Buffer::default();
                let numbers = Numbers::Hashed { except: &[] };
                let rules = Rules { hasher: used, plain: &plain, numbers, elide_lists: false };
                rewrite(json.as_ref().unwrap(), rules, &mut out, usize::MAX).unwrap();
                prop_assert!(!out.contains(&b'\n'));
                prop_assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), want);
            }
        }

        #[test]
        fn bytes_that_are_no_json_do_no_harm(bytes in prop::collection::vec(prop::sample::select(b"\"\\{}[]:,a\xff".as_slice()), 0..20)) {
            let rules = Rules { hasher: Some(&Hasher::new("salt")), ..Rules::default() };
            let _ = rewrite(&bytes, rules, &mut Buffer::default(), usize::MAX);
        }

        #[test]
        fn escapes_mean_what_they_do_to_serde_json(inside in r#"(a|é|\\[\\"/bfnrtx]|\\u(00e9|0000|D83D|de00|20)){0,6}"#) {
            let text = format!("\"{inside}\"");
            let want = serde_json::from_str::<String>(&text).ok();
            let mut space = Buffer::default();
            prop_assert_eq!(unescaped(text.as_bytes(), &mut space), want.as_ref().map(String::as_bytes));
        }

        #[test]
        fn only_top_level_lists_are_elided(keys in value(), other in value()) {
            let mut data = json!({ "keys": keys, "other": { "keys": other } });
            let rules = Rules { elide_lists: true, ..Rules::default() };
            let mut out = Buffer::default();
            rewrite(&serde_json::to_vec_pretty(&data).unwrap(), rules, &mut out, usize::MAX).unwrap();
            if let Some(length) = keys.as_array().map(Vec::len).or(keys.as_object().map(Map::len)) {
                data["keys"] = length.into();
            }
            prop_assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), data);
        }
    }

    #[test]
    fn hashes_are_vaults() {
        // RFC 4231, test case 2.
        let want = "hmac-sha256:5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(
            Hasher::new("Jefe").hash(b"what do ya want for nothing?"),
            want
        );
    }

    #[test]
    fn no_more_is_written_than_there_is_room_for() {
        let json = json!({ "keys": vec!["a"; 1000] }).to_string();
        let mut out = Buffer::default();
        let rules = Rules {
            hasher: Some(&Hasher::new("salt")),
            ..Rules::default()
        };
        let done = rewrite(json.as_bytes(), rules, &mut out, 1000);
        assert!(done.is_none() && out.len() < 1100, "{}", out.len());
    }
}
