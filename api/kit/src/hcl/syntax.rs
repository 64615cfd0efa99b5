//! The parser for HCL version 1 and its JSON form.
//!
//! In: a text and its dialect. Out: a tree with the position of every name and value, and numbers as they were written.
//!
//! Invariants
//! - Any text gives a tree or an error. Depth is bounded, and time grows with the length only.
//! - Values are wiped on drop, and an error about a configuration quotes none of its text: it may hold a PIN.

use zeroize::Zeroizing;

use super::literals;

const MAX_DEPTH: usize = 32;

/// What a text is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// ACL and password policies.
    Policy,
    /// Server configurations. They may also have line breaks in quoted strings and parentheses around values, as in HCL 2.
    /// Whatever begins with a digit is a number, which the setting then checks.
    Configuration,
}

/// A place in a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The first line is 1.
    pub line: u32,
    /// In characters; the first is 1.
    pub column: u32,
}

/// Why a text cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    /// Where.
    pub at: Position,
    /// What is wrong.
    pub what: String,
}

/// A parsed text.
pub struct Document {
    /// Its top level.
    pub entries: Vec<Entry>,
    /// It is one object in braces.
    pub is_json: bool,
    /// It has a heredoc, or a string or number that is not JSON's. Feature level 1 has none of them in policies.
    pub(super) has_hcl_literals: bool,
}

/// `name = value`, or a block. Labels nest: `path "a" {…}` is `path` with a block that holds `a`.
pub struct Entry {
    /// The name or label.
    pub name: String,
    /// Of the name.
    pub at: Position,
    /// It is written with `=` or `:`.
    pub is_attribute: bool,
    /// Its value. That of a block has the position of the name.
    pub node: Node,
}

/// A value and its position.
pub struct Node {
    /// Of its first character.
    pub at: Position,
    /// The value.
    pub value: Value,
}

/// What a name can stand for.
pub enum Value {
    /// `null`
    Null,
    /// `true` or `false`
    Bool(bool),
    /// As it was written.
    Number(Zeroizing<String>),
    /// A quoted string or a heredoc, decoded.
    Text(Zeroizing<String>),
    /// `[…]`
    List(Vec<Node>),
    /// `{…}`
    Block(Vec<Entry>),
}

/// A name, value, comment or punctuation mark, as it was written.
#[derive(Clone, Copy)]
pub struct Token<'t> {
    /// A slice of the text.
    pub text: &'t str,
    /// Line breaks between the previous token and this one.
    pub breaks_before: usize,
    /// It is the name of an entry.
    pub begins_entry: bool,
}

/// Parses `text`.
pub fn parse(text: &str, dialect: Dialect) -> Result<Document, SyntaxError> {
    Reader::new(text, dialect, None).document()
}

/// Everything but the white space of a valid `text`, for a formatter.
pub fn tokens(text: &str, dialect: Dialect) -> Result<Vec<Token<'_>>, SyntaxError> {
    let mut reader = Reader::new(text, dialect, Some(Vec::new()));
    reader.document()?;
    Ok(reader.tokens.unwrap_or_default())
}

struct Reader<'t> {
    rest: &'t str,
    at: Position,
    is_configuration: bool,
    has_hcl_literals: bool,
    /// `None`: they are not collected.
    tokens: Option<Vec<Token<'t>>>,
    /// Line breaks since the last token.
    breaks: usize,
}

impl<'t> Reader<'t> {
    fn new(text: &'t str, dialect: Dialect, tokens: Option<Vec<Token<'t>>>) -> Self {
        Self {
            rest: text,
            at: Position { line: 1, column: 1 },
            is_configuration: dialect == Dialect::Configuration,
            has_hcl_literals: false,
            tokens,
            breaks: 0,
        }
    }

    fn document(&mut self) -> Result<Document, SyntaxError> {
        self.skip()?;
        let is_json = self.rest.starts_with('{');
        let entries = if is_json {
            self.block(0)?
        } else {
            self.entries(0)?
        };
        self.skip()?;
        if !self.rest.is_empty() {
            return Err(self.unexpected());
        }
        Ok(Document {
            entries,
            is_json,
            has_hcl_literals: self.has_hcl_literals,
        })
    }

    fn error(&self, what: &str) -> SyntaxError {
        SyntaxError {
            at: self.at,
            what: what.to_owned(),
        }
    }

    fn unexpected(&self) -> SyntaxError {
        match self.next() {
            Some(_) if self.is_configuration => self.error("unexpected character"),
            Some(character) => self.error(&format!("unexpected {character:?}")),
            None => self.error("unexpected end"),
        }
    }

    fn next(&self) -> Option<char> {
        self.rest.chars().next()
    }

    /// The longest prefix whose characters are all `wanted`.
    fn prefix(&self, wanted: impl Fn(char) -> bool) -> &'t str {
        let mut parts = self.rest.split(|character| !wanted(character));
        parts.next().unwrap_or_default()
    }

    fn advance(&mut self, len: usize) -> &'t str {
        let (taken, rest) = self.rest.split_at_checked(len).unwrap_or((self.rest, ""));
        self.rest = rest;
        for character in taken.chars() {
            if character == '\n' {
                self.at.line = self.at.line.saturating_add(1);
                self.at.column = 1;
            } else {
                self.at.column = self.at.column.saturating_add(1);
            }
        }
        taken
    }

    fn token(&mut self, len: usize) -> &'t str {
        let text = self.advance(len);
        if let Some(tokens) = &mut self.tokens {
            tokens.push(Token {
                text,
                breaks_before: std::mem::take(&mut self.breaks),
                begins_entry: false,
            });
        }
        text
    }

    /// White space and comments.
    fn skip(&mut self) -> Result<(), SyntaxError> {
        loop {
            let space = self.advance(self.prefix(char::is_whitespace).len());
            self.breaks += space.matches('\n').count();
            if self.rest.starts_with('#') || self.rest.starts_with("//") {
                self.token(self.prefix(|character| character != '\n').len());
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                let end = comment.find("*/");
                let end = end.ok_or_else(|| self.error("comment not terminated"))?;
                self.token(end + 4);
            } else {
                return Ok(());
            }
        }
    }

    /// Up to the end of the block or of the text.
    fn entries(&mut self, depth: usize) -> Result<Vec<Entry>, SyntaxError> {
        let mut entries = Vec::new();
        loop {
            self.skip()?;
            match self.next() {
                None | Some('}') => return Ok(entries),
                Some(',') => {
                    self.token(1);
                }
                Some(_) => entries.push(self.entry(depth)?),
            }
        }
    }

    fn entry(&mut self, depth: usize) -> Result<Entry, SyntaxError> {
        let (at, name) = (self.at, self.name()?);
        if let Some(token) = self.tokens.as_mut().and_then(|tokens| tokens.last_mut()) {
            token.begins_entry = true;
        }
        let mut labels = Vec::new();
        let mut entries = loop {
            self.skip()?;
            match self.next() {
                Some('=' | ':') if labels.is_empty() => {
                    self.token(1);
                    self.skip()?;
                    return Ok(Entry {
                        name,
                        at,
                        is_attribute: true,
                        node: self.node(depth)?,
                    });
                }
                Some('{') => break self.block(depth + labels.len())?,
                Some(first) if self.begins_label(first) && labels.len() < MAX_DEPTH => {
                    labels.push((self.at, self.name()?));
                }
                Some(_) | None if self.is_configuration => {
                    let what = "expected `{` or `=` after this name".to_owned();
                    return Err(SyntaxError { at, what });
                }
                Some(_) | None => {
                    return Err(self.error(&format!("expected `{{` or `=` after {name:?}")));
                }
            }
        };
        let block = |name, at, entries| Entry {
            name,
            at,
            is_attribute: false,
            node: Node {
                at,
                value: Value::Block(entries),
            },
        };
        for (at, label) in labels.into_iter().rev() {
            entries = vec![block(label, at, entries)];
        }
        Ok(block(name, at, entries))
    }

    fn begins_label(&self, first: char) -> bool {
        matches!(first, '"' | 'a'..='z' | 'A'..='Z' | '_')
            || (self.is_configuration && first.is_alphabetic())
    }

    fn name(&mut self) -> Result<String, SyntaxError> {
        if self.rest.starts_with('"') {
            return Ok(std::mem::take(&mut *self.quoted()?));
        }
        match self.prefix(|character| character.is_alphanumeric() || "_-.".contains(character)) {
            "" => Err(self.unexpected()),
            name => Ok(self.token(name.len()).to_owned()),
        }
    }

    fn node(&mut self, depth: usize) -> Result<Node, SyntaxError> {
        let at = self.at;
        let value = match self.next() {
            Some('{') => Value::Block(self.block(depth)?),
            Some('[') => Value::List(self.list(depth)?),
            Some('(') if self.is_configuration => return self.parenthesized(depth),
            Some('"') => Value::Text(self.quoted()?),
            Some('<') => Value::Text(self.heredoc()?),
            Some('0'..='9' | '-') => Value::Number(self.number()?),
            Some(_) | None => self.keyword()?,
        };
        Ok(Node { at, value })
    }

    fn keyword(&mut self) -> Result<Value, SyntaxError> {
        let word = self.prefix(char::is_alphanumeric);
        let value = match word {
            "true" => Value::Bool(true),
            "false" => Value::Bool(false),
            "null" => Value::Null,
            "" => return Err(self.unexpected()),
            _ => return Err(self.error("a string must be in quotes")),
        };
        self.token(word.len());
        Ok(value)
    }

    fn number(&mut self) -> Result<Zeroizing<String>, SyntaxError> {
        let mut sign = "";
        // HCL 2 has an operator where HCL 1 has a sign.
        if self.is_configuration && self.rest.starts_with('-') {
            sign = self.token(1);
            self.skip()?;
        }
        let number =
            self.prefix(|character| character.is_ascii_alphanumeric() || "+-.".contains(character));
        if self.is_configuration {
            if !number.starts_with(|first: char| first.is_ascii_digit()) {
                return Err(self.error("a number is malformed"));
            }
        } else if literals::json_number(number).is_none() {
            literals::integer(number).ok_or_else(|| self.error("a number is malformed"))?;
            self.has_hcl_literals = true;
        }
        Ok(Zeroizing::new([sign, self.token(number.len())].concat()))
    }

    /// At `(`.
    fn parenthesized(&mut self, depth: usize) -> Result<Node, SyntaxError> {
        if depth >= MAX_DEPTH {
            return Err(self.error("parentheses are nested too deeply"));
        }
        self.token(1);
        self.skip()?;
        let node = self.node(depth + 1)?;
        self.skip()?;
        if !self.rest.starts_with(')') {
            return Err(self.error("expected `)`"));
        }
        self.token(1);
        Ok(node)
    }

    /// At `{`.
    fn block(&mut self, depth: usize) -> Result<Vec<Entry>, SyntaxError> {
        if depth >= MAX_DEPTH {
            return Err(self.error("blocks are nested too deeply"));
        }
        let at = self.at;
        self.token(1);
        let entries = self.entries(depth + 1)?;
        if self.rest.is_empty() {
            let what = "no closing `}` for the block".to_owned();
            return Err(SyntaxError { at, what });
        }
        self.token(1);
        Ok(entries)
    }

    /// At `[`.
    fn list(&mut self, depth: usize) -> Result<Vec<Node>, SyntaxError> {
        if depth >= MAX_DEPTH {
            return Err(self.error("lists are nested too deeply"));
        }
        self.token(1);
        let mut nodes = Vec::new();
        loop {
            self.skip()?;
            if self.rest.starts_with(']') {
                self.token(1);
                return Ok(nodes);
            }
            nodes.push(self.node(depth + 1)?);
            self.skip()?;
            if self.rest.starts_with(',') {
                self.token(1);
            } else if !self.rest.starts_with(']') {
                return Err(self.error("expected `,` or `]` in a list"));
            }
        }
    }

    /// At `"`.
    fn quoted(&mut self) -> Result<Zeroizing<String>, SyntaxError> {
        let mut is_escaped = false;
        let end = self.rest.char_indices().skip(1).find(|(_, character)| {
            let ends = *character == '"' || (*character == '\n' && !self.is_configuration);
            let is_end = ends && !is_escaped;
            is_escaped = !is_escaped && *character == '\\';
            is_end
        });
        let Some((end, '"')) = end else {
            return Err(self.error("literal not terminated"));
        };
        let decoded = literals::unescape(self.rest.get(1..end).unwrap_or_default());
        let (text, is_json) =
            decoded.ok_or_else(|| self.error("a string has an invalid escape sequence"))?;
        self.has_hcl_literals |= !is_json;
        self.token(end + 1);
        Ok(text)
    }

    /// At `<`.
    fn heredoc(&mut self) -> Result<Zeroizing<String>, SyntaxError> {
        let (text, len) = literals::heredoc(self.rest).map_err(|what| self.error(what))?;
        self.has_hcl_literals = true;
        self.token(len);
        Ok(text)
    }
}
