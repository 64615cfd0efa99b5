//! KMIP's binary encoding, TTLV (tag, type, length, value), as one generic tree.
//!
//! Invariants
//! - Decoding allocates in proportion to its input, whatever lengths that declares.
//! - Byte strings and big integers can be keys. They are wiped when dropped, and never printed.

use std::fmt;

use zeroize::Zeroizing;

/// The bytes of an item before its value: tag, type and length.
pub const HEADER_LEN: usize = 8;
/// How deeply structures may be nested. The messages of KMIP 1.4 need 9 levels.
pub const MAX_DEPTH: usize = 32;

/// The three-byte number that says what an item means. [`crate::spec::tag`] names them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Tag(pub u32);

impl fmt::Debug for Tag {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:#08x}", self.0)
    }
}

/// The content of a byte string or a big integer.
#[derive(Clone, PartialEq, Eq)]
pub struct Bytes(pub Zeroizing<Vec<u8>>);

impl fmt::Debug for Bytes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "<{} bytes>", self.0.len())
    }
}

/// The type and value of an item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Other items, in order.
    Structure(Vec<Item>),
    /// A signed integer of 32 bits, or a bit mask.
    Integer(i32),
    /// A signed integer of 64 bits.
    LongInteger(i64),
    /// A big-endian integer in two's complement.
    BigInteger(Bytes),
    /// One of the values that the specification lists for the tag.
    Enumeration(u32),
    /// True or false.
    Boolean(bool),
    /// Text in UTF-8.
    Text(String),
    /// Any bytes.
    Bytes(Bytes),
    /// Seconds since the Unix epoch.
    DateTime(i64),
    /// A duration in seconds.
    Interval(u32),
}

/// A tag with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// What the item means.
    pub tag: Tag,
    /// Its type and value.
    pub value: Value,
}

/// Why bytes are not TTLV. It holds nothing from a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// An item ends after the structure or the message that contains it.
    #[error("an item is longer than what contains it")]
    Truncated,
    /// The outermost item ends before the input does.
    #[error("there are bytes after the end of the message")]
    TrailingBytes,
    /// The type is unknown, or the value does not have that type.
    #[error("the item with tag {0:?} has an unknown type, or a value that does not fit its type")]
    InvalidValue(Tag),
    /// The nesting exceeds [`MAX_DEPTH`].
    #[error("structures are nested more than {MAX_DEPTH} levels deep")]
    TooDeep,
}

/// Splits an item's header into its tag, its type and the length of its value.
#[must_use]
pub fn parse_header(header: [u8; HEADER_LEN]) -> (Tag, u8, usize) {
    let [high, middle, low, type_code, length @ ..] = header;
    let tag = Tag(u32::from_be_bytes([0, high, middle, low]));
    (tag, type_code, u32::from_be_bytes(length) as usize)
}

/// Decodes exactly one item.
pub fn decode(mut input: &[u8]) -> Result<Item, DecodeError> {
    let item = decode_next(&mut input, 1)?;
    if !input.is_empty() {
        return Err(DecodeError::TrailingBytes);
    }
    Ok(item)
}

fn decode_next(input: &mut &[u8], depth: usize) -> Result<Item, DecodeError> {
    let (header, rest) = input.split_first_chunk().ok_or(DecodeError::Truncated)?;
    let (tag, type_code, len) = parse_header(*header);
    let mut content = rest.get(..len).ok_or(DecodeError::Truncated)?;
    let after_padding = rest.get(len.next_multiple_of(8)..);
    *input = after_padding.ok_or(DecodeError::Truncated)?;

    if type_code != STRUCTURE {
        let value = decode_primitive(type_code, content).ok_or(DecodeError::InvalidValue(tag))?;
        return Ok(Item { tag, value });
    }
    if depth > MAX_DEPTH {
        return Err(DecodeError::TooDeep);
    }
    let mut children = Vec::new();
    while !content.is_empty() {
        children.push(decode_next(&mut content, depth + 1)?);
    }
    Ok(Item::structure(tag, children))
}

/// The type code of a structure.
pub const STRUCTURE: u8 = 1;

fn decode_primitive(type_code: u8, content: &[u8]) -> Option<Value> {
    Some(match type_code {
        2 => Value::Integer(i32::from_be_bytes(content.try_into().ok()?)),
        3 => Value::LongInteger(i64::from_be_bytes(content.try_into().ok()?)),
        4 => Value::BigInteger(Bytes(Zeroizing::new(content.to_vec()))),
        5 => Value::Enumeration(u32::from_be_bytes(content.try_into().ok()?)),
        6 => Value::Boolean(u64::from_be_bytes(content.try_into().ok()?) != 0),
        7 => Value::Text(str::from_utf8(content).ok()?.to_owned()),
        8 => Value::Bytes(Bytes(Zeroizing::new(content.to_vec()))),
        9 => Value::DateTime(i64::from_be_bytes(content.try_into().ok()?)),
        10 => Value::Interval(u32::from_be_bytes(content.try_into().ok()?)),
        _ => return None,
    })
}

/// Encodes an item.
#[must_use]
pub fn encode(item: &Item) -> Zeroizing<Vec<u8>> {
    // The exact capacity, so that growing leaves no copy of a key behind.
    let mut output = Zeroizing::new(Vec::with_capacity(item.encoded_len()));
    item.write_to(&mut output);
    output
}

macro_rules! accessors {
    ($($(#[$doc:meta])* $name:ident: $pattern:pat => $result:expr, $type:ty;)*) => {$(
        $(#[$doc])*
        #[must_use]
        pub fn $name(&self) -> Option<$type> {
            if let $pattern = self { Some($result) } else { None }
        }
    )*};
}

impl Value {
    accessors! {
        /// The items of a structure.
        as_structure: Self::Structure(items) => items, &[Item];
        /// The value of an integer.
        as_integer: Self::Integer(number) => *number, i32;
        /// The value of a long integer.
        as_long_integer: Self::LongInteger(number) => *number, i64;
        /// The value of an enumeration.
        as_enumeration: Self::Enumeration(number) => *number, u32;
        /// The value of a Boolean.
        as_boolean: Self::Boolean(flag) => *flag, bool;
        /// The value of a text string.
        as_text: Self::Text(text) => text, &str;
        /// The value of a byte string.
        as_bytes: Self::Bytes(bytes) => &bytes.0, &[u8];
        /// The value of a date and time.
        as_date_time: Self::DateTime(seconds) => *seconds, i64;
        /// The value of an interval.
        as_interval: Self::Interval(seconds) => *seconds, u32;
    }

    /// The items of a structure, or none for another type.
    #[must_use]
    pub fn children(&self) -> &[Item] {
        self.as_structure().unwrap_or_default()
    }

    /// The values of a structure's items with this tag.
    pub fn all(&self, tag: Tag) -> impl Iterator<Item = &Self> {
        let matching = self.children().iter().filter(move |item| item.tag == tag);
        matching.map(|item| &item.value)
    }

    /// The value of a structure's first item with this tag.
    #[must_use]
    pub fn get(&self, tag: Tag) -> Option<&Self> {
        self.all(tag).next()
    }

    /// The number that stands for the value's type in the encoding.
    #[must_use]
    pub const fn type_code(&self) -> u8 {
        match self {
            Self::Structure(_) => STRUCTURE,
            Self::Integer(_) => 2,
            Self::LongInteger(_) => 3,
            Self::BigInteger(_) => 4,
            Self::Enumeration(_) => 5,
            Self::Boolean(_) => 6,
            Self::Text(_) => 7,
            Self::Bytes(_) => 8,
            Self::DateTime(_) => 9,
            Self::Interval(_) => 10,
        }
    }

    /// The length of the encoded value, without padding.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Structure(items) => items.iter().map(Item::encoded_len).sum(),
            Self::Integer(_) | Self::Enumeration(_) | Self::Interval(_) => 4,
            Self::LongInteger(_) | Self::Boolean(_) | Self::DateTime(_) => 8,
            Self::Text(text) => text.len(),
            Self::Bytes(bytes) | Self::BigInteger(bytes) => bytes.0.len(),
        }
    }
}

impl Item {
    /// Creates an item of any type.
    #[must_use]
    pub const fn new(tag: Tag, value: Value) -> Self {
        Self { tag, value }
    }

    /// Creates a structure.
    #[must_use]
    pub fn structure(tag: Tag, items: impl IntoIterator<Item = Self>) -> Self {
        Self::new(tag, Value::Structure(items.into_iter().collect()))
    }

    /// Creates an integer.
    #[must_use]
    pub const fn integer(tag: Tag, number: i32) -> Self {
        Self::new(tag, Value::Integer(number))
    }

    /// Creates an enumeration.
    #[must_use]
    pub const fn enumeration(tag: Tag, number: u32) -> Self {
        Self::new(tag, Value::Enumeration(number))
    }

    /// Creates a text string.
    #[must_use]
    pub fn text(tag: Tag, text: &str) -> Self {
        Self::new(tag, Value::Text(text.to_owned()))
    }

    /// Creates a byte string.
    #[must_use]
    pub fn bytes(tag: Tag, bytes: &[u8]) -> Self {
        Self::new(tag, Value::Bytes(Bytes(Zeroizing::new(bytes.to_vec()))))
    }

    /// The length of the item's encoding, with its header and padding.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        HEADER_LEN + self.value.len().next_multiple_of(8)
    }

    fn write_to(&self, output: &mut Vec<u8>) {
        let tag_and_type = self.tag.0 << 8 | u32::from(self.value.type_code());
        // Messages are limited to far less.
        let len = u32::try_from(self.value.len()).unwrap_or(u32::MAX);
        output.extend(tag_and_type.to_be_bytes());
        output.extend(len.to_be_bytes());
        match &self.value {
            Value::Structure(items) => items.iter().for_each(|item| item.write_to(output)),
            Value::Integer(number) => output.extend(number.to_be_bytes()),
            Value::Enumeration(number) | Value::Interval(number) => {
                output.extend(number.to_be_bytes());
            }
            Value::LongInteger(number) | Value::DateTime(number) => {
                output.extend(number.to_be_bytes());
            }
            Value::Boolean(flag) => output.extend(u64::from(*flag).to_be_bytes()),
            Value::Text(text) => output.extend_from_slice(text.as_bytes()),
            Value::Bytes(bytes) | Value::BigInteger(bytes) => output.extend_from_slice(&bytes.0),
        }
        output.resize(output.len().next_multiple_of(8), 0);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn any_item() -> impl Strategy<Value = Item> {
        let bytes = || vec(any::<u8>(), 0..20).prop_map(|bytes| Bytes(Zeroizing::new(bytes)));
        let tagged = |value: BoxedStrategy<Value>| {
            (0..1_u32 << 24, value).prop_map(|(tag, value)| Item::new(Tag(tag), value))
        };
        let primitive = prop_oneof![
            any::<i32>().prop_map(Value::Integer),
            any::<i64>().prop_map(Value::LongInteger),
            bytes().prop_map(Value::BigInteger),
            any::<u32>().prop_map(Value::Enumeration),
            any::<bool>().prop_map(Value::Boolean),
            ".{0,9}".prop_map(Value::Text),
            bytes().prop_map(Value::Bytes),
            any::<i64>().prop_map(Value::DateTime),
            any::<u32>().prop_map(Value::Interval),
        ];
        tagged(primitive.boxed()).prop_recursive(4, 32, 5, move |item| {
            tagged(vec(item, 0..5).prop_map(Value::Structure).boxed())
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn every_tree_decodes_to_itself_and_no_prefix_decodes(item in any_item(), cut: usize) {
            let encoded = encode(&item);
            prop_assert_eq!(encoded.len(), item.encoded_len());
            prop_assert_eq!(decode(&encoded), Ok(item));
            prop_assert_eq!(decode(&encoded[..cut % encoded.len()]), Err(DecodeError::Truncated));
        }

        #[test]
        fn a_damaged_encoding_is_refused_or_keeps_its_length(item in any_item(), at: usize, byte: u8) {
            let mut encoded = encode(&item);
            let at = at % encoded.len();
            encoded[at] = byte;
            if let Ok(decoded) = decode(&encoded) {
                prop_assert_eq!(decoded.encoded_len(), encoded.len());
            }
        }
    }

    #[test]
    fn values_are_big_endian_and_padded_to_eight_bytes() {
        let children = [
            Item::integer(Tag(0x42_0005), -2),
            Item::text(Tag(0x54_0001), "abc"),
        ];
        let expected = "4200200100000020 4200050200000004fffffffe00000000 \
                        54000107000000036162630000000000";
        let encoded = encode(&Item::structure(Tag(0x42_0020), children));
        assert_eq!(hex::encode(&*encoded), expected.replace(' ', ""));
    }

    #[test]
    fn malformed_items_are_refused() {
        let invalid = DecodeError::InvalidValue(Tag(0x42_0001));
        for (input, error) in [
            ("42000108ffffffff", DecodeError::Truncated),
            ("420001010000000442000101 00000000", DecodeError::Truncated),
            ("4200010100000000 00", DecodeError::TrailingBytes),
            ("4200010b00000000", invalid),
            ("4200010200000008 0000000000000000", invalid),
            ("4200010700000001 ff00000000000000", invalid),
        ] {
            let input = hex::decode(input.replace(' ', "")).unwrap();
            assert_eq!(decode(&input), Err(error));
        }
    }

    #[test]
    fn nesting_is_limited() {
        let nest = |item, _| Item::structure(Tag(1), [item]);
        let deepest = (0..MAX_DEPTH).fold(Item::integer(Tag(1), 0), nest);
        assert!(decode(&encode(&deepest)).is_ok());
        assert_eq!(
            decode(&encode(&nest(deepest, 0))),
            Err(DecodeError::TooDeep)
        );
    }

    #[test]
    fn bytes_are_not_printed() {
        let printed = format!("{:?}", Item::bytes(Tag(1), &[171; 3]));
        assert!(printed.contains("<3 bytes>") && !printed.contains("171"));
    }
}
