//! What a device writes instead of secrets: `hmac-sha256:` and the HMAC-SHA256 under the device's salt, as Vault does.

use hmac::{Hmac, KeyInit, Mac};
use memchr::memchr2;
use sha2::Sha256;
use zeroize::Zeroizing;

const PREFIX: &str = "hmac-sha256:";

/// Keyed with a device's salt. Who has the salt can find out by trial what a hash stands for, if it is easy to guess.
#[derive(Clone)]
pub(super) struct Hasher(Hmac<Sha256>);

impl Hasher {
    #[expect(clippy::expect_used, reason = "HMAC takes a key of any length")]
    pub(super) fn new(salt: &str) -> Self {
        Self(<Hmac<Sha256> as KeyInit>::new_from_slice(salt.as_bytes()).expect("any length"))
    }

    pub(super) fn hash(&self, secret: &[u8]) -> String {
        [PREFIX, shown(&self.digits(secret))].concat()
    }

    fn digits(&self, secret: &[u8]) -> Digits {
        let mut mac = self.0.clone();
        mac.update(secret);
        digits(&mac.finalize().into_bytes().into())
    }
}

/// Adds a JSON text to `out`, on one line, and if there is a `hasher` with hashes in the place of its strings. Names of fields stay, and so do
/// strings whose nearest name is one of `plain`. It neither recurses nor builds a tree, so that neither depth nor size of an answer matters.
///
/// `None`: it is no JSON, or `out` would become longer than `room`; what `out` holds is then useless.
pub(super) fn rewrite(
    json: &[u8],
    hasher: Option<&Hasher>,
    plain: &[String],
    out: &mut Vec<u8>,
    room: usize,
) -> Option<()> {
    // For each open object or array whether its strings stay.
    let mut stay = vec![false];
    let mut space = Zeroizing::default();
    let mut rest = json;
    while let Some((byte, behind)) = rest.split_first() {
        if out.len() > room {
            return None;
        }
        if *byte != b'"' {
            match byte {
                b'{' => stay.push(false),
                b'[' => stay.push(*stay.last()?),
                b'}' | b']' => drop(stay.pop()?),
                _ => {}
            }
            if !byte.is_ascii_whitespace() {
                out.push(*byte);
            }
            rest = behind;
            continue;
        }
        let (text, behind) = rest.split_at_checked(length(rest)?)?;
        let is_name = behind.trim_ascii_start().first() == Some(&b':');
        if is_name {
            let name = unescaped(text, &mut space)?;
            *stay.last_mut()? = plain.iter().any(|plain| plain.as_bytes() == name);
        }
        let stays = is_name || *stay.last()?;
        if let Some(hasher) = hasher.filter(|_| !stays) {
            out.push(b'"');
            out.extend_from_slice(PREFIX.as_bytes());
            out.extend_from_slice(&hasher.digits(unescaped(text, &mut space)?));
            out.push(b'"');
        } else {
            out.extend_from_slice(text);
        }
        rest = behind;
    }
    (out.len() <= room).then_some(())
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

/// What a JSON string (with its quotes) says; in `space`, if it is not there as it is.
fn unescaped<'t>(text: &'t [u8], space: &'t mut Zeroizing<String>) -> Option<&'t [u8]> {
    if memchr::memchr(b'\\', text).is_some() {
        *space = Zeroizing::new(serde_json::from_slice(text).ok()?);
        return Some(space.as_bytes());
    }
    text.strip_prefix(b"\"")?.strip_suffix(b"\"")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Map, Value, json};

    use super::*;

    /// The slow, obvious way.
    fn hashed(hasher: &Hasher, value: &Value, plain: &[String], stays: bool) -> Value {
        match value {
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
        fn strings_are_hashed_and_nothing_else(value in value(), pretty: bool) {
            let hasher = Hasher::new("salt");
            let plain = ["a".to_owned(), "\"".to_owned()];
            let json = if pretty { serde_json::to_vec_pretty(&value) } else { serde_json::to_vec(&value) };
            for (used, want) in [(None, value.clone()), (Some(&hasher), hashed(&hasher, &value, &plain, false))] {
                let mut out = Vec::new();
                rewrite(json.as_ref().unwrap(), used, &plain, &mut out, usize::MAX).unwrap();
                prop_assert!(!out.contains(&b'\n'));
                prop_assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), want);
            }
        }

        #[test]
        fn bytes_that_are_no_json_do_no_harm(bytes in prop::collection::vec(prop::sample::select(b"\"\\{}[]:,a\xff".as_slice()), 0..20)) {
            let _ = rewrite(&bytes, Some(&Hasher::new("salt")), &[], &mut Vec::new(), usize::MAX);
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
        let mut out = Vec::new();
        let hasher = Hasher::new("salt");
        let done = rewrite(json.as_bytes(), Some(&hasher), &[], &mut out, 1000);
        assert!(done.is_none() && out.len() < 1100, "{}", out.len());
    }
}
