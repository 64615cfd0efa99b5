//! A handler's return value, and how it becomes a response.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use super::{Failure, Lease, TokenSettings};

/// A JSON text; wiped on drop.
pub type Text = Zeroizing<Vec<u8>>;

/// What stands around `data`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Envelope {
    /// Vault's envelope.
    #[default]
    Usual,
    /// The same, with the fields of `data` beside it too, as old clients of `sys` expect.
    AlsoAtTop,
    /// Nothing: the object is the answer.
    None,
    /// Nothing, and `data` is no JSON: bytes of this content type, which go out as they are.
    Raw(&'static str),
}

/// An answer. Who gives it adds the rest of the envelope: the request's id, the token, the lease's id.
#[derive(Debug, Default)]
pub struct Answer {
    /// An object. Without it and `grant` the answer is a 204.
    pub data: Option<Text>,
    /// What stands around it.
    pub envelope: Envelope,
    /// HTTP status, if it is not the usual one: health says by it what a node is.
    pub status: Option<u16>,
    /// HTTP headers besides the usual ones, for protocols that want them. A name may come more than once.
    pub headers: Vec<(&'static str, String)>,
    /// A login that succeeded.
    pub grant: Option<Box<Grant>>,
    /// A token that was made, as its `auth` shows it: for who makes tokens, not for engines.
    pub auth: Option<Text>,
    /// What is given out is so for a time: see [`Answer::leased`].
    pub lease: Option<Box<Lease>>,
    /// Of that lease: for who makes leases, not for engines.
    pub lease_id: String,
    /// The same.
    pub renewable: bool,
    /// Seconds after which a reader should ask again, without a lease.
    pub lease_duration: u64,
    /// For people.
    pub warnings: Vec<String>,
    /// The request is refused, but what it has written stays: a failed login is counted. See [`Reply`] for `Result`.
    pub refusal: Option<Box<Failure>>,
}

impl Answer {
    /// The envelope around `data`.
    pub fn of(data: &impl Serialize) -> Result<Self, Failure> {
        Ok(Self {
            data: Some(text(data)?),
            ..Self::default()
        })
    }

    /// What it gives out is revoked when the lease ends.
    #[must_use]
    pub fn leased(mut self, lease: Lease) -> Self {
        self.lease = Some(Box::new(lease));
        self
    }

    /// With something for people to read.
    #[must_use]
    pub fn warn(mut self, warning: impl Into<String>) -> Self {
        self.warnings.push(warning.into());
        self
    }

    /// With the names of fields that were passed over. As in Vault an empty answer stays empty: programs look for its status.
    #[must_use]
    pub fn warn_of(mut self, unknown: &[String]) -> Self {
        let is_empty = self.data.is_none()
            && self.grant.is_none()
            && self.auth.is_none()
            && self.warnings.is_empty();
        if !unknown.is_empty() && !is_empty {
            let names = unknown.join(" ");
            self.warnings.push(format!(
                "Endpoint ignored these unrecognized parameters: [{names}]"
            ));
        }
        self
    }
}

/// `value` as JSON.
pub fn text(value: &impl Serialize) -> Result<Text, Failure> {
    written(|json| Ok(serde_json::to_writer(json, value)?))
}

/// The same text as [`text`] gives. For what a client sent, whose strings may be long: `serde_json` looks at them byte by byte, which takes
/// several times as long as encrypting them.
pub fn value_text(value: &Value) -> Result<Text, Failure> {
    written(|json| json.value(value))
}

/// As [`value_text`], of an object.
pub fn object_text(fields: &Map<String, Value>) -> Result<Text, Failure> {
    written(|json| json.object(fields))
}

fn written(write: impl FnOnce(&mut Growing) -> io::Result<()>) -> Result<Text, Failure> {
    let mut json = Growing(Zeroizing::new(Vec::with_capacity(Growing::SLACK)));
    write(&mut json)
        .map_err(|_| Failure::Internal("the response cannot be encoded as JSON".to_owned()))?;
    Ok(json.0)
}

/// A text that is being written. A `Vec` would leave a copy of it behind, unwiped, each time it grows.
struct Growing(Text);

impl Growing {
    /// Bytes of room behind a long string, for what closes it.
    const SLACK: usize = 512;
    /// Bytes that are copied at once. For more, glibc 2.36 uses `rep movsb`, which on AMD's Zen 3 takes seven times as long when the target
    /// lies a few bytes further into its page than the source: as a long string does behind `{"value":"`.
    const PIECE: usize = 2048;

    #[cold]
    fn grow(&mut self, more: usize) {
        let room = (2 * self.0.capacity()).max(self.0.len() + more + Self::SLACK);
        let mut larger = Zeroizing::new(Vec::with_capacity(room));
        larger.extend_from_slice(&self.0);
        // `zeroize` wipes what a vector holds byte by byte, and its spare capacity as a block.
        self.0.clear();
        self.0 = larger;
    }

    /// How deep it is was bounded when it was parsed.
    fn value(&mut self, value: &Value) -> io::Result<()> {
        match value {
            Value::String(text) => self.string(text),
            Value::Object(fields) => self.object(fields),
            Value::Array(items) => {
                self.write_all(b"[")?;
                for (at, item) in items.iter().enumerate() {
                    self.write_all(if at == 0 { b"" } else { b"," })?;
                    self.value(item)?;
                }
                self.write_all(b"]")
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {
                Ok(serde_json::to_writer(self, value)?)
            }
        }
    }

    fn object(&mut self, fields: &Map<String, Value>) -> io::Result<()> {
        self.write_all(b"{")?;
        for (at, (name, value)) in fields.iter().enumerate() {
            self.write_all(if at == 0 { b"" } else { b"," })?;
            self.string(name)?;
            self.write_all(b":")?;
            self.value(value)?;
        }
        self.write_all(b"}")
    }

    fn string(&mut self, text: &str) -> io::Result<()> {
        self.write_all(b"\"")?;
        let mut rest = text.as_bytes();
        while let Some((plain, [byte, behind @ ..])) = rest.split_at_checked(plain_len(rest)) {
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
            rest = behind;
        }
        self.write_all(rest)?;
        self.write_all(b"\"")
    }
}

/// How many bytes at the beginning of `text` need no escape in JSON.
fn plain_len(text: &[u8]) -> usize {
    let is_plain = |byte: &u8| (*byte >= b' ') & (*byte != b'"') & (*byte != b'\\');
    let (blocks, _) = text.as_chunks::<32>();
    // Without an early end inside a block, so that its bytes are looked at at once.
    let all_plain = |block: &&[u8; 32]| block.iter().fold(true, |all, byte| all & is_plain(byte));
    let whole = 32 * blocks.iter().take_while(all_plain).count();
    let rest = text.get(whole..).unwrap_or_default();
    whole + rest.iter().take_while(|byte| is_plain(byte)).count()
}

impl io::Write for Growing {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > self.0.capacity() - self.0.len() {
            self.grow(bytes.len());
        }
        let (pieces, rest) = bytes.as_chunks::<{ Self::PIECE }>();
        for piece in pieces {
            self.0.extend_from_slice(piece);
        }
        self.0.extend_from_slice(rest);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What can stand in a handler's `Ok`.
pub trait Reply: Send + Sized + 'static {
    /// What its `data` looks like.
    type Body: JsonSchema;

    /// The answer.
    fn answer(self) -> Result<Answer, Failure>;
}

/// 204.
impl Reply for () {
    type Body = ();

    fn answer(self) -> Result<Answer, Failure> {
        Ok(Answer::default())
    }
}

/// 204 for `None`.
impl<R: Reply> Reply for Option<R> {
    type Body = R::Body;

    fn answer(self) -> Result<Answer, Failure> {
        self.map_or_else(|| Ok(Answer::default()), Reply::answer)
    }
}

/// `Ok(Err(failure))` refuses the request and keeps what it has written. `Err(failure)` writes nothing.
impl<R: Reply> Reply for Result<R, Failure> {
    type Body = R::Body;

    fn answer(self) -> Result<Answer, Failure> {
        let refused = |failure| Answer {
            refusal: Some(Box::new(failure)),
            ..Answer::default()
        };
        self.map_or_else(|failure| Ok(refused(failure)), Reply::answer)
    }
}

/// For what the others cannot say.
impl Reply for Answer {
    type Body = Map<String, Value>;

    fn answer(self) -> Result<Answer, Failure> {
        Ok(self)
    }
}

/// A struct under `data`.
#[derive(Debug)]
pub struct Data<T>(pub T);

impl<T: Serialize + JsonSchema + Send + 'static> Reply for Data<T> {
    type Body = T;

    fn answer(self) -> Result<Answer, Failure> {
        Answer::of(&self.0)
    }
}

/// A struct under `data`, whose fields stand beside it too.
#[derive(Debug)]
pub struct AtTop<T>(pub T);

impl<T: Serialize + JsonSchema + Send + 'static> Reply for AtTop<T> {
    type Body = T;

    fn answer(self) -> Result<Answer, Failure> {
        Ok(Answer {
            envelope: Envelope::AlsoAtTop,
            ..Answer::of(&self.0)?
        })
    }
}

/// A struct that is the whole answer.
#[derive(Debug)]
pub struct Plain<T>(pub T);

impl<T: Serialize + JsonSchema + Send + 'static> Reply for Plain<T> {
    type Body = T;

    fn answer(self) -> Result<Answer, Failure> {
        Ok(Answer {
            envelope: Envelope::None,
            ..Answer::of(&self.0)?
        })
    }
}

/// Bytes that are the whole answer: a certificate in DER, a text.
#[derive(Debug)]
pub struct Raw(pub &'static str, pub Vec<u8>);

impl Reply for Raw {
    type Body = ();

    /// Without bytes it is a 204, which has a content type all the same.
    fn answer(self) -> Result<Answer, Failure> {
        let Self(kind, bytes) = self;
        Ok(Answer {
            status: bytes.is_empty().then_some(204),
            envelope: Envelope::Raw(kind),
            data: Some(Zeroizing::new(bytes)),
            ..Answer::default()
        })
    }
}

/// A non-empty list of names.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Keys {
    /// The names. A name that ends with a slash is a folder.
    pub keys: Vec<String>,
}

impl Keys {
    /// As data; 404 if there are none.
    pub fn of(keys: Vec<String>) -> Result<Data<Self>, Failure> {
        if keys.is_empty() {
            return Err(Failure::NotFound);
        }
        Ok(Data(Self { keys }))
    }
}

/// The identity of a client within one auth method, which is the same at every login.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alias {
    /// The alias name, unique within the mount.
    pub name: String,
    /// Alias metadata, which templated policies can use.
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
}

/// A successful login, from which the server creates a token. The auth method never sees that token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Grant {
    /// The token's display name, which is appended to the mount's name.
    pub display_name: String,
    /// The entity alias of the client.
    pub alias: Option<Alias>,
    /// The client's groups in the external system.
    pub group_aliases: Vec<String>,
    /// The token's metadata.
    pub metadata: BTreeMap<String, String>,
    /// Settings of the token.
    pub token: TokenSettings,
    /// Non-secret data that the auth method receives when the token is renewed.
    pub internal: BTreeMap<String, String>,
}

/// What an auth method says when one of its tokens is renewed.
#[derive(Debug)]
pub struct Renewed {
    /// The token's settings from now on, or why it is not renewed.
    pub settings: Result<TokenSettings, Failure>,
    /// The user's current groups, if the method can look them up. They take effect also if the renewal is refused.
    pub group_aliases: Option<Vec<String>>,
}

impl Reply for Grant {
    type Body = Self;

    fn answer(self) -> Result<Answer, Failure> {
        Ok(Answer {
            grant: Some(Box::new(self)),
            ..Answer::default()
        })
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
        fn what_was_sent_is_written_as_serde_json_does_it(value in value()) {
            let text = String::from_utf8(super::value_text(&value).unwrap().to_vec());
            prop_assert_eq!(text.unwrap(), value.to_string());
        }

        #[test]
        fn a_text_is_the_same_however_often_it_has_grown(lengths in vec(0..3000_usize, 0..8)) {
            let strings: Vec<_> = lengths.iter().map(|len| "\"é".repeat(len % 7) + &"x".repeat(*len)).collect();
            prop_assert_eq!(super::text(&strings).unwrap().to_vec(), serde_json::to_vec(&strings).unwrap());
        }
    }
}
