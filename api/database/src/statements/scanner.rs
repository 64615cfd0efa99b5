//! Tracks whether a position in SQL text is inside quotes or a comment, by the lexical rules of
//! PostgreSQL or MySQL.

/// Whose rules for quotes, escapes and comments apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SqlDialect {
    /// A backslash escapes only in `E'…'`. Block comments nest, and `$tag$…$tag$` quotes text.
    Postgresql,
    /// A backslash escapes in every string. `#` starts a comment, and `--` does so only before
    /// white space.
    MySql,
}

/// The innermost construct around a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SqlContext {
    Code,
    /// A string or a quoted identifier.
    Quoted {
        quote: char,
        has_backslash_escapes: bool,
    },
    LineComment,
    BlockComment {
        depth: usize,
    },
}

/// Reads SQL text from the start, one token at a time. A token is a delimiter or a single
/// character.
pub(super) struct SqlScanner<'s> {
    text: &'s str,
    offset: usize,
    dialect: SqlDialect,
    context: SqlContext,
    /// Whether the last token was a backslash that escapes the next character.
    has_pending_escape: bool,
    /// Whether MySQL's `/*! … */` or MariaDB's `/*M! … */` is open. Depending on its version, the
    /// server executes the content or skips it, so it is scanned as code.
    is_in_executable_comment: bool,
    /// The open dollar quotes, outermost first. Their content is scanned as code, because it is
    /// usually the body of a `DO` block.
    dollar_tags: Vec<&'s str>,
}

impl<'s> SqlScanner<'s> {
    pub(super) fn new(text: &'s str, dialect: SqlDialect) -> Self {
        Self {
            text,
            offset: 0,
            dialect,
            context: SqlContext::Code,
            has_pending_escape: false,
            is_in_executable_comment: false,
            dollar_tags: Vec::new(),
        }
    }

    /// The number of bytes that have been read.
    pub(super) fn offset(&self) -> usize {
        self.offset
    }

    /// The text that has not been read yet.
    pub(super) fn rest(&self) -> &'s str {
        self.text.get(self.offset..).unwrap_or_default()
    }

    pub(super) fn context(&self) -> SqlContext {
        self.context
    }

    /// Whether the position is outside all quotes and comments.
    pub(super) fn is_at_top_level(&self) -> bool {
        self.context == SqlContext::Code
            && !self.is_in_executable_comment
            && self.dollar_tags.is_empty()
    }

    /// Whether the position is in a block comment, which may be an executable one.
    pub(super) fn is_in_block_comment(&self) -> bool {
        self.is_in_executable_comment || matches!(self.context, SqlContext::BlockComment { .. })
    }

    /// Whether the position is in a string in which a backslash escapes the next character.
    pub(super) fn has_backslash_escapes(&self) -> bool {
        matches!(
            self.context,
            SqlContext::Quoted {
                has_backslash_escapes: true,
                ..
            }
        )
    }

    /// Returns whether the next character is escaped, and consumes the escape.
    pub(super) fn take_pending_escape(&mut self) -> bool {
        std::mem::take(&mut self.has_pending_escape)
    }

    /// Moves past `len` bytes without scanning them.
    pub(super) fn skip(&mut self, len: usize) {
        self.offset += len;
    }

    /// Reads the next token, and updates the context. Returns `None` at the end of the text.
    pub(super) fn next_token(&mut self) -> Option<&'s str> {
        let rest = self.rest();
        let character = rest.chars().next()?;
        let is_escaped = self.take_pending_escape();

        // `None` for an ordinary character. The methods that are called here return the same.
        let delimiter_len = if let Some(len) = self.close_dollar_quote() {
            Some(len)
        } else if rest.starts_with("{{") {
            // One token, so that the second brace cannot start a placeholder.
            Some(2)
        } else {
            match self.context {
                SqlContext::Code => self.scan_code(character),
                SqlContext::Quoted { .. } if is_escaped => None,
                SqlContext::Quoted { quote, .. } => self.scan_quoted(character, quote),
                SqlContext::LineComment => self.scan_line_comment(character),
                SqlContext::BlockComment { depth } => self.scan_block_comment(depth),
            }
        };

        let len = delimiter_len.unwrap_or(character.len_utf8());
        self.skip(len);
        rest.get(..len)
    }

    /// Changes the context at a delimiter of `len` bytes, and returns `len`.
    fn enter_context(&mut self, context: SqlContext, len: usize) -> usize {
        self.context = context;
        len
    }

    /// A dollar quote ends at its tag, even if its content has left a quote or comment open.
    fn close_dollar_quote(&mut self) -> Option<usize> {
        let rest = self.rest();
        let mut tags = self.dollar_tags.iter().copied().enumerate();
        let (index, tag) = tags.find(|(_, tag)| rest.starts_with(tag))?;
        self.dollar_tags.truncate(index);
        Some(self.enter_context(SqlContext::Code, tag.len()))
    }

    fn scan_code(&mut self, character: char) -> Option<usize> {
        let rest = self.rest();
        let is_mysql = self.dialect == SqlDialect::MySql;
        match character {
            '\'' | '"' | '`' => {
                let has_backslash_escapes = match self.dialect {
                    SqlDialect::Postgresql => character == '\'' && self.follows_escape_prefix(),
                    SqlDialect::MySql => character != '`',
                };
                Some(self.enter_context(
                    SqlContext::Quoted {
                        quote: character,
                        has_backslash_escapes,
                    },
                    1,
                ))
            }
            '#' if is_mysql => Some(self.enter_context(SqlContext::LineComment, 1)),
            '-' => {
                let after = rest.strip_prefix("--")?;
                if is_mysql
                    && !after.starts_with(|next: char| next == ' ' || next.is_ascii_control())
                {
                    return None;
                }
                Some(self.enter_context(SqlContext::LineComment, 2))
            }
            '/' if is_mysql && (rest.starts_with("/*!") || rest.starts_with("/*M!")) => {
                self.is_in_executable_comment = true;
                Some(2)
            }
            '/' if rest.starts_with("/*") => {
                Some(self.enter_context(SqlContext::BlockComment { depth: 1 }, 2))
            }
            '*' if self.is_in_executable_comment && rest.starts_with("*/") => {
                self.is_in_executable_comment = false;
                Some(2)
            }
            '$' if !is_mysql => self.open_dollar_quote(),
            _ => None,
        }
    }

    fn open_dollar_quote(&mut self) -> Option<usize> {
        let rest = self.rest();
        let (name, _) = rest.strip_prefix('$')?.split_once('$')?;
        // `a$b$` is an identifier, and `$1` is a parameter.
        if self.scanned().ends_with(is_identifier_part)
            || name.starts_with(|first: char| first.is_ascii_digit())
            || !name.chars().all(is_identifier_part)
        {
            return None;
        }
        let tag = rest.get(..name.len() + 2)?;
        self.dollar_tags.push(tag);
        Some(tag.len())
    }

    fn scan_quoted(&mut self, character: char, quote: char) -> Option<usize> {
        if character == '\\' && self.has_backslash_escapes() {
            self.has_pending_escape = true;
            return Some(1);
        }
        if self.rest().strip_prefix(quote)?.starts_with(quote) {
            // A doubled quote stands for itself.
            return Some(2);
        }
        Some(self.enter_context(SqlContext::Code, 1))
    }

    fn scan_line_comment(&mut self, character: char) -> Option<usize> {
        if character == '\n' || (character == '\r' && self.dialect == SqlDialect::Postgresql) {
            return Some(self.enter_context(SqlContext::Code, 1));
        }
        None
    }

    fn scan_block_comment(&mut self, depth: usize) -> Option<usize> {
        let context = match self.rest().get(..2)? {
            "*/" if depth == 1 => SqlContext::Code,
            "*/" => SqlContext::BlockComment { depth: depth - 1 },
            "/*" if self.dialect == SqlDialect::Postgresql => {
                SqlContext::BlockComment { depth: depth + 1 }
            }
            _ => return None,
        };
        Some(self.enter_context(context, 2))
    }

    fn scanned(&self) -> &'s str {
        self.text.get(..self.offset).unwrap_or_default()
    }

    /// Whether the last word is the `E` of PostgreSQL's `E'…'`.
    fn follows_escape_prefix(&self) -> bool {
        self.scanned()
            .strip_suffix(['E', 'e'])
            .is_some_and(|before| !before.ends_with(is_identifier_part))
    }
}

/// Whether `character` can continue an unquoted identifier in PostgreSQL.
fn is_identifier_part(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '$') || !character.is_ascii()
}
