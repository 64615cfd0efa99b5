//! The parser for HCL version 1 and its JSON form.
//!
//! Input: a text and its dialect. Output: a tree with the position of every name and value. Numbers
//! keep their source form.
//!
//! Invariants
//! - Every input yields a tree or an error. Depth is bounded, and time depends only on the input's
//!   length.
//! - Values are wiped on drop. An error in a configuration quotes none of its text, which may hold
//!   a PIN.

use zeroize::Zeroizing;

use super::literals;
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::hcl_syntax::*;

const MAX_DEPTH: usize = 32;

/// The kind of document, which determines the accepted syntax.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HclDialect {
    /// ACL and password policies.
    Policy,
    /// Server configurations. They may also have line breaks in quoted strings and parentheses
    /// around values, as in HCL 2. Any token that begins with a digit is parsed as a number, and is
    /// validated only when its setting is read.
    Configuration,
}

/// A position in the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HclPosition {
    /// The first line is 1.
    pub line: u32,
    /// Counted in characters. The first column is 1.
    pub column: u32,
}

/// Why a text cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    /// The position of the error.
    pub at: HclPosition,
    /// The error message.
    pub what: String,
}

/// A parsed document.
pub struct HclDocument {
    /// The top-level entries.
    pub entries: Vec<HclEntry>,
    /// Whether the document is a single object in braces.
    pub is_json: bool,
    /// Whether the document has a heredoc, or a string or number that is not valid in JSON. Feature
    /// level 1 allows none of these in policies.
    pub(super) has_hcl_literals: bool,
}

/// `name = value`, or a block. Labels nest: `path "a" {…}` is `path` with a block that holds `a`.
pub struct HclEntry {
    /// The name or label.
    pub name: String,
    /// The position of the name.
    pub at: HclPosition,
    /// Whether the entry is written with `=` or `:`.
    pub is_attribute: bool,
    /// The value. A block has the position of its name.
    pub node: HclSyntaxNode,
}

/// A value and its position.
pub struct HclSyntaxNode {
    /// The position of the value's first character.
    pub at: HclPosition,
    /// The value.
    pub value: HclValue,
}

/// A value in the syntax tree.
pub enum HclValue {
    /// `null`
    Null,
    /// `true` or `false`
    Bool(bool),
    /// A number in its source form.
    Number(Zeroizing<String>),
    /// A quoted string or a heredoc, decoded.
    Text(Zeroizing<String>),
    /// `[…]`
    List(Vec<HclSyntaxNode>),
    /// `{…}`
    Block(Vec<HclEntry>),
}

/// A name, value, comment or punctuation mark in its source form.
#[derive(Clone, Copy)]
pub struct HclToken<'t> {
    /// The token's slice of the input.
    pub text: &'t str,
    /// Line breaks between the previous token and this one.
    pub breaks_before: usize,
    /// Whether the token is the name of an entry.
    pub begins_entry: bool,
}

/// Parses `text`.
pub fn parse(text: &str, dialect: HclDialect) -> Result<HclDocument, SyntaxError> {
    HclParser::new(text, dialect, None).parse_document()
}

/// Returns every token of a valid `text`, including comments, for a formatter.
pub fn tokens(text: &str, dialect: HclDialect) -> Result<Vec<HclToken<'_>>, SyntaxError> {
    let mut parser = HclParser::new(text, dialect, Some(Vec::new()));
    parser.parse_document()?;
    Ok(parser.tokens.unwrap_or_default())
}

struct HclParser<'t> {
    rest: &'t str,
    position: HclPosition,
    is_configuration: bool,
    has_hcl_literals: bool,
    /// `None` if tokens are not collected.
    tokens: Option<Vec<HclToken<'t>>>,
    /// Line breaks since the last token.
    line_breaks: usize,
}

impl<'t> HclParser<'t> {
    fn new(text: &'t str, dialect: HclDialect, tokens: Option<Vec<HclToken<'t>>>) -> Self {
        Self {
            rest: text,
            position: HclPosition { line: 1, column: 1 },
            is_configuration: dialect == HclDialect::Configuration,
            has_hcl_literals: false,
            tokens,
            line_breaks: 0,
        }
    }

    fn parse_document(&mut self) -> Result<HclDocument, SyntaxError> {
        self.skip_trivia()?;
        let is_json = self.rest.starts_with('{');
        let entries = if is_json {
            self.parse_block(0)?
        } else {
            self.parse_entries(0)?
        };
        self.skip_trivia()?;
        if !self.rest.is_empty() {
            return Err(self.unexpected_input_error());
        }
        Ok(HclDocument {
            entries,
            is_json,
            has_hcl_literals: self.has_hcl_literals,
        })
    }

    fn error(&self, message: &str) -> SyntaxError {
        SyntaxError {
            at: self.position,
            what: message.to_owned(),
        }
    }

    fn unexpected_input_error(&self) -> SyntaxError {
        match self.peek() {
            Some(_) if self.is_configuration => self.error("unexpected character"),
            Some(character) => self.error(&format!("unexpected {character:?}")),
            None => self.error("unexpected end"),
        }
    }

    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    /// Returns the longest prefix of the remaining input whose characters all match `predicate`.
    fn peek_while(&self, predicate: impl Fn(char) -> bool) -> &'t str {
        let mut parts = self.rest.split(|character| !predicate(character));
        parts.next().unwrap_or_default()
    }

    fn advance(&mut self, len: usize) -> &'t str {
        let (taken, rest) = self.rest.split_at_checked(len).unwrap_or((self.rest, ""));
        self.rest = rest;
        for character in taken.chars() {
            if character == '\n' {
                self.position.line = self.position.line.saturating_add(1);
                self.position.column = 1;
            } else {
                self.position.column = self.position.column.saturating_add(1);
            }
        }
        taken
    }

    fn take_token(&mut self, len: usize) -> &'t str {
        let text = self.advance(len);
        if let Some(tokens) = &mut self.tokens {
            tokens.push(HclToken {
                text,
                breaks_before: std::mem::take(&mut self.line_breaks),
                begins_entry: false,
            });
        }
        text
    }

    /// Skips white space and comments.
    fn skip_trivia(&mut self) -> Result<(), SyntaxError> {
        loop {
            let space = self.advance(self.peek_while(char::is_whitespace).len());
            self.line_breaks += space.matches('\n').count();
            if self.rest.starts_with('#') || self.rest.starts_with("//") {
                self.take_token(self.peek_while(|character| character != '\n').len());
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                let end = comment.find("*/");
                let end = end.ok_or_else(|| self.error("comment not terminated"))?;
                self.take_token(end + 4);
            } else {
                return Ok(());
            }
        }
    }

    /// Parses entries up to the end of the block or of the input.
    fn parse_entries(&mut self, depth: usize) -> Result<Vec<HclEntry>, SyntaxError> {
        let mut entries = Vec::new();
        loop {
            self.skip_trivia()?;
            match self.peek() {
                None | Some('}') => return Ok(entries),
                Some(',') => {
                    self.take_token(1);
                }
                Some(_) => entries.push(self.parse_entry(depth)?),
            }
        }
    }

    fn parse_entry(&mut self, depth: usize) -> Result<HclEntry, SyntaxError> {
        let position = self.position;
        let name = self.parse_name()?;
        if let Some(token) = self.tokens.as_mut().and_then(|tokens| tokens.last_mut()) {
            token.begins_entry = true;
        }

        let mut labels = Vec::new();
        let mut entries = loop {
            self.skip_trivia()?;
            match self.peek() {
                Some('=' | ':') if labels.is_empty() => {
                    self.take_token(1);
                    self.skip_trivia()?;
                    return Ok(HclEntry {
                        name,
                        at: position,
                        is_attribute: true,
                        node: self.parse_node(depth)?,
                    });
                }
                Some('{') => break self.parse_block(depth + labels.len())?,
                Some(first) if self.begins_label(first) && labels.len() < MAX_DEPTH => {
                    labels.push((self.position, self.parse_name()?));
                }
                Some(_) | None if self.is_configuration => {
                    let message = "expected `{` or `=` after this name".to_owned();
                    return Err(SyntaxError {
                        at: position,
                        what: message,
                    });
                }
                Some(_) | None => {
                    return Err(self.error(&format!("expected `{{` or `=` after {name:?}")));
                }
            }
        };

        // Nest the block inside its labels, innermost first.
        let block = |name, position, entries| HclEntry {
            name,
            at: position,
            is_attribute: false,
            node: HclSyntaxNode {
                at: position,
                value: HclValue::Block(entries),
            },
        };
        for (position, label) in labels.into_iter().rev() {
            entries = vec![block(label, position, entries)];
        }
        Ok(block(name, position, entries))
    }

    fn begins_label(&self, first: char) -> bool {
        matches!(first, '"' | 'a'..='z' | 'A'..='Z' | '_')
            || (self.is_configuration && first.is_alphabetic())
    }

    fn parse_name(&mut self) -> Result<String, SyntaxError> {
        if self.rest.starts_with('"') {
            return Ok(std::mem::take(&mut *self.parse_quoted()?));
        }
        match self.peek_while(|character| character.is_alphanumeric() || "_-.".contains(character))
        {
            "" => Err(self.unexpected_input_error()),
            name => Ok(self.take_token(name.len()).to_owned()),
        }
    }

    fn parse_node(&mut self, depth: usize) -> Result<HclSyntaxNode, SyntaxError> {
        let position = self.position;
        let value = match self.peek() {
            Some('{') => HclValue::Block(self.parse_block(depth)?),
            Some('[') => HclValue::List(self.parse_list(depth)?),
            Some('(') if self.is_configuration => return self.parse_parenthesized(depth),
            Some('"') => HclValue::Text(self.parse_quoted()?),
            Some('<') => HclValue::Text(self.parse_heredoc()?),
            Some('0'..='9' | '-') => HclValue::Number(self.parse_number()?),
            Some(_) | None => self.parse_keyword()?,
        };
        Ok(HclSyntaxNode {
            at: position,
            value,
        })
    }

    fn parse_keyword(&mut self) -> Result<HclValue, SyntaxError> {
        let word = self.peek_while(char::is_alphanumeric);
        let value = match word {
            "true" => HclValue::Bool(true),
            "false" => HclValue::Bool(false),
            "null" => HclValue::Null,
            "" => return Err(self.unexpected_input_error()),
            _ => return Err(self.error("a string must be in quotes")),
        };
        self.take_token(word.len());
        Ok(value)
    }

    fn parse_number(&mut self) -> Result<Zeroizing<String>, SyntaxError> {
        let mut sign = "";
        // In HCL 2, `-` is an operator, so white space or a comment may separate it from the
        // digits.
        if self.is_configuration && self.rest.starts_with('-') {
            sign = self.take_token(1);
            self.skip_trivia()?;
        }
        let number = self
            .peek_while(|character| character.is_ascii_alphanumeric() || "+-.".contains(character));
        if self.is_configuration {
            if !number.starts_with(|first: char| first.is_ascii_digit()) {
                return Err(self.error("a number is malformed"));
            }
        } else if literals::json_number(number).is_none() {
            literals::parse_hex_or_octal(number)
                .ok_or_else(|| self.error("a number is malformed"))?;
            self.has_hcl_literals = true;
        }
        Ok(Zeroizing::new(
            [sign, self.take_token(number.len())].concat(),
        ))
    }

    /// Parses a value in parentheses. The input must be at `(`.
    fn parse_parenthesized(&mut self, depth: usize) -> Result<HclSyntaxNode, SyntaxError> {
        if depth >= MAX_DEPTH {
            return Err(self.error("parentheses are nested too deeply"));
        }
        self.take_token(1);
        self.skip_trivia()?;
        let node = self.parse_node(depth + 1)?;
        self.skip_trivia()?;
        if !self.rest.starts_with(')') {
            return Err(self.error("expected `)`"));
        }
        self.take_token(1);
        Ok(node)
    }

    /// Parses a block. The input must be at `{`.
    fn parse_block(&mut self, depth: usize) -> Result<Vec<HclEntry>, SyntaxError> {
        if depth >= MAX_DEPTH {
            return Err(self.error("blocks are nested too deeply"));
        }
        let position = self.position;
        self.take_token(1);
        let entries = self.parse_entries(depth + 1)?;
        if self.rest.is_empty() {
            let message = "no closing `}` for the block".to_owned();
            return Err(SyntaxError {
                at: position,
                what: message,
            });
        }
        self.take_token(1);
        Ok(entries)
    }

    /// Parses a list. The input must be at `[`.
    fn parse_list(&mut self, depth: usize) -> Result<Vec<HclSyntaxNode>, SyntaxError> {
        if depth >= MAX_DEPTH {
            return Err(self.error("lists are nested too deeply"));
        }
        self.take_token(1);
        let mut nodes = Vec::new();
        loop {
            self.skip_trivia()?;
            if self.rest.starts_with(']') {
                self.take_token(1);
                return Ok(nodes);
            }
            nodes.push(self.parse_node(depth + 1)?);
            self.skip_trivia()?;
            if self.rest.starts_with(',') {
                self.take_token(1);
            } else if !self.rest.starts_with(']') {
                return Err(self.error("expected `,` or `]` in a list"));
            }
        }
    }

    /// Parses a quoted string. The input must be at `"`.
    fn parse_quoted(&mut self) -> Result<Zeroizing<String>, SyntaxError> {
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
        let literals::Unescaped { text, is_json } =
            decoded.ok_or_else(|| self.error("a string has an invalid escape sequence"))?;
        self.has_hcl_literals |= !is_json;
        self.take_token(end + 1);
        Ok(text)
    }

    /// Parses a heredoc. The input must be at `<`.
    fn parse_heredoc(&mut self) -> Result<Zeroizing<String>, SyntaxError> {
        let (text, len) =
            literals::parse_heredoc(self.rest).map_err(|message| self.error(message))?;
        self.has_hcl_literals = true;
        self.take_token(len);
        Ok(text)
    }
}
