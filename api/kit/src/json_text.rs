//! Writes JSON into a buffer that leaves no unwiped copy behind.

use std::io::{self, Write as _};

use serde::Serialize;
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use super::Failure;

/// A byte buffer, usually of JSON text, that is wiped on drop.
pub type ZeroizingVec = Zeroizing<Vec<u8>>;

/// Serializes `value` as JSON.
pub fn to_json_bytes(value: &impl Serialize) -> Result<ZeroizingVec, Failure> {
    encode_with(&|writer| serde_json::to_writer(writer, value).is_ok())
}

/// Produces the same output as [`to_json_bytes`], but is faster for client data, whose strings may
/// be long. `serde_json` scans strings byte by byte, which takes several times as long as
/// encrypting them.
pub fn value_to_json_bytes(value: &Value) -> Result<ZeroizingVec, Failure> {
    encode_with(&|writer| writer.write_value(value).is_ok())
}

/// Like [`value_to_json_bytes`], for an object.
pub fn object_to_json_bytes(fields: &Map<String, Value>) -> Result<ZeroizingVec, Failure> {
    encode_with(&|writer| writer.write_object(fields).is_ok())
}

/// Runs `write` on a new buffer. `write` returns whether it succeeded.
fn encode_with(write: &dyn Fn(&mut ZeroizingJsonWriter) -> bool) -> Result<ZeroizingVec, Failure> {
    let mut writer = ZeroizingJsonWriter(Zeroizing::new(Vec::with_capacity(
        ZeroizingJsonWriter::SPARE_BYTES,
    )));
    if !write(&mut writer) {
        return Err(Failure::Internal(
            "the response cannot be encoded as JSON".to_owned(),
        ));
    }
    Ok(writer.0)
}

/// An output buffer that wipes its old allocation when it grows. A plain `Vec` would leave an
/// unwiped copy behind.
struct ZeroizingJsonWriter(ZeroizingVec);

impl ZeroizingJsonWriter {
    /// Spare capacity after a long string, for the closing quotes and brackets.
    const SPARE_BYTES: usize = 512;
    /// Maximum size of one copy. For larger copies, glibc 2.36 uses `rep movsb`, which on AMD Zen 3
    /// is seven times slower when the destination's page offset is a few bytes greater than the
    /// source's. That is the case for a long string after `{"value":"`.
    const COPY_CHUNK_BYTES: usize = 2048;

    #[cold]
    fn grow(&mut self, additional: usize) {
        let capacity = (2 * self.0.capacity()).max(self.0.len() + additional + Self::SPARE_BYTES);
        let mut larger = Zeroizing::new(Vec::with_capacity(capacity));
        larger.extend_from_slice(&self.0);
        // Clear first: `zeroize` wipes the contents byte by byte, but spare capacity as one block,
        // which is faster.
        self.0.clear();
        self.0 = larger;
    }

    /// The JSON parser has bounded the recursion depth.
    fn write_value(&mut self, value: &Value) -> io::Result<()> {
        match value {
            Value::String(text) => self.write_string(text),
            Value::Object(fields) => self.write_object(fields),
            Value::Array(items) => {
                self.write_all(b"[")?;
                for (index, item) in items.iter().enumerate() {
                    self.write_all(if index == 0 { b"" } else { b"," })?;
                    self.write_value(item)?;
                }
                self.write_all(b"]")
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {
                Ok(serde_json::to_writer(self, value)?)
            }
        }
    }

    fn write_object(&mut self, fields: &Map<String, Value>) -> io::Result<()> {
        self.write_all(b"{")?;
        for (index, (name, value)) in fields.iter().enumerate() {
            self.write_all(if index == 0 { b"" } else { b"," })?;
            self.write_string(name)?;
            self.write_all(b":")?;
            self.write_value(value)?;
        }
        self.write_all(b"}")
    }

    fn write_string(&mut self, text: &str) -> io::Result<()> {
        self.write_all(b"\"")?;
        let mut rest = text.as_bytes();
        while let Some((plain, [byte, tail @ ..])) =
            rest.split_at_checked(unescaped_prefix_len(rest))
        {
            self.write_all(plain)?;
            match byte {
                b'"' | b'\\' => self.write_all(&[b'\\', *byte]),
                b'\n' => self.write_all(br"\n"),
                b'\r' => self.write_all(br"\r"),
                b'\t' => self.write_all(br"\t"),
                0x08 => self.write_all(br"\b"),
                0x0c => self.write_all(br"\f"),
                _ => write!(self, r"\u{byte:04x}"),
            }?;
            rest = tail;
        }
        self.write_all(rest)?;
        self.write_all(b"\"")
    }
}

/// How many bytes at the beginning of `text` need no escape in JSON.
fn unescaped_prefix_len(text: &[u8]) -> usize {
    let is_plain = |byte: &u8| (*byte >= b' ') & (*byte != b'"') & (*byte != b'\\');
    let (blocks, _) = text.as_chunks::<32>();
    // No early exit inside a block, so that the compiler can check all of its bytes at once.
    let all_plain = |block: &&[u8; 32]| block.iter().fold(true, |all, byte| all & is_plain(byte));
    let plain_block_bytes = 32 * blocks.iter().take_while(all_plain).count();
    let rest = text.get(plain_block_bytes..).unwrap_or_default();
    plain_block_bytes + rest.iter().take_while(|byte| is_plain(byte)).count()
}

impl io::Write for ZeroizingJsonWriter {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > self.0.capacity() - self.0.len() {
            self.grow(bytes.len());
        }
        let (chunks, rest) = bytes.as_chunks::<{ Self::COPY_CHUNK_BYTES }>();
        for chunk in chunks {
            self.0.extend_from_slice(chunk);
        }
        self.0.extend_from_slice(rest);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use serde_json::{Map, Value};

    fn string() -> impl Strategy<Value = String> {
        r#"([a-z/é]{0,70}[\x00-\x20"\\\x7f]{0,2}){0,4}"#
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            string().prop_map(Value::from),
        ];
        leaf.prop_recursive(3, 20, 4, |inner| {
            prop_oneof![
                vec(inner.clone(), 0..4).prop_map(Value::from),
                vec((string(), inner), 0..4).prop_map(|fields| Map::from_iter(fields).into()),
            ]
        })
    }

    proptest! {
        #[test]
        fn any_value_is_encoded_as_by_serde_json(value in value()) {
            let text = String::from_utf8(super::value_to_json_bytes(&value).unwrap().to_vec());
            prop_assert_eq!(text.unwrap(), value.to_string());
        }

        #[test]
        fn growing_the_buffer_does_not_change_the_output(lengths in vec(0..3000_usize, 0..8)) {
            let strings: Vec<_> = lengths.iter().map(|len| "\"é".repeat(len % 7) + &"x".repeat(*len)).collect();
            prop_assert_eq!(super::to_json_bytes(&strings).unwrap().to_vec(), serde_json::to_vec(&strings).unwrap());
        }
    }
}
