//! Paths in policies: `secret/app`, `secret/*`, `secret/+/config`, `secret/{{identity.entity.name}}/*`.

use std::cmp::Reverse;

use super::Subject;

/// A path as it was written. What acts as a wildcard is settled before anything is put in for `{{…}}`.
#[derive(Debug)]
pub(super) struct Target {
    pieces: Vec<Piece>,
    glob: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    /// `+`: anything but a slash.
    Segment,
    /// What stands between `{{` and `}}`.
    Value(String),
}

/// Why a rule does not count for somebody.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LeftOut {
    #[error("nothing is known for {{{{{0}}}}}")]
    Unknown(String),
    #[error("what {{{{{0}}}}} stands for holds a slash, which this policy does not allow")]
    Slash(String),
}

impl Target {
    /// The error is Vault's.
    pub(super) fn parse(path: &str) -> Result<Self, &'static str> {
        const UNBALANCED: &str =
            "failed to validate policy templating: unbalanced templating characters";
        let path = path.strip_prefix('/').unwrap_or(path);
        if path.contains("+*") {
            return Err("invalid use of wildcards ('+*' is forbidden)");
        }
        let (path, glob) = match path.strip_suffix('*') {
            Some(path) => (path, true),
            None => (path, false),
        };
        let mut target = Self {
            pieces: Vec::new(),
            glob,
        };
        let mut rest = path;
        while let Some((text, more)) = rest.split_once("{{") {
            let (selector, more) = more.split_once("}}").ok_or(UNBALANCED)?;
            if text.contains("}}") || selector.contains("{{") {
                return Err(UNBALANCED);
            }
            let selector = selector.trim();
            if selector.starts_with("time.") {
                return Err("paths that depend on the time are not supported");
            }
            target.text(text, false);
            target.pieces.push(Piece::Value(selector.to_owned()));
            rest = more;
        }
        if rest.contains("}}") {
            return Err(UNBALANCED);
        }
        target.text(rest, true);
        Ok(target)
    }

    /// Text up to a value, or up to the end.
    fn text(&mut self, text: &str, is_last: bool) {
        let is_first = self.pieces.is_empty();
        let last = text.matches('/').count();
        let mut literal = String::new();
        for (at, segment) in text.split('/').enumerate() {
            if at > 0 {
                literal.push('/');
            }
            let is_whole = (at > 0 || is_first) && (at < last || is_last);
            if segment == "+" && is_whole {
                self.pieces.push(Piece::Text(std::mem::take(&mut literal)));
                self.pieces.push(Piece::Segment);
            } else {
                literal.push_str(segment);
            }
        }
        self.pieces.push(Piece::Text(literal));
    }

    pub(super) fn is_templated(&self) -> bool {
        self.pieces
            .iter()
            .any(|piece| matches!(piece, Piece::Value(_)))
    }

    /// The path for `subject`.
    pub(super) fn fill(&self, subject: &Subject, slashes: bool) -> Result<Pattern, LeftOut> {
        let mut parts = Vec::new();
        let mut part = String::new();
        for piece in &self.pieces {
            match piece {
                Piece::Text(text) => part.push_str(text),
                Piece::Segment => parts.push(std::mem::take(&mut part)),
                Piece::Value(selector) => {
                    let value = subject.value(selector);
                    let value = value.ok_or_else(|| LeftOut::Unknown(selector.clone()))?;
                    if value.contains('/') && !slashes {
                        return Err(LeftOut::Slash(selector.clone()));
                    }
                    part.push_str(value);
                }
            }
        }
        parts.push(part);
        let length = parts.iter().map(|part| part.len() + 1).sum();
        let mut parts = parts.into_iter();
        let head = parts.next().unwrap_or_default();
        Ok(Pattern {
            head,
            glob: self.glob,
            segments: parts.len(),
            length: Reverse(length),
            tail: Reverse(parts.collect()),
        })
    }
}

/// A path that can be compared with others. Their order is by head, and then, as the fields stand, by precedence: who comes first wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    /// What comes before the first `+` or `*`: all of an exact path.
    pub(super) head: String,
    /// Whether anything may follow.
    glob: bool,
    segments: usize,
    length: Reverse<usize>,
    /// What follows each `+`, up to the next.
    tail: Reverse<Vec<String>>,
}

impl Pattern {
    pub(super) fn is_exact(&self) -> bool {
        self.segments == 0 && !self.glob
    }

    /// Whether it is nothing but a head with a `*`.
    pub(super) fn is_prefix(&self) -> bool {
        self.segments == 0 && self.glob
    }

    /// Whether it matches a path that begins with its head: `rest` is what follows that.
    pub(super) fn matches(&self, mut rest: &str) -> bool {
        for part in &self.tail.0 {
            let segment = rest.find('/').unwrap_or(rest.len());
            let after = rest
                .get(segment..)
                .and_then(|rest| rest.strip_prefix(part.as_str()));
            let Some(after) = after else {
                return false;
            };
            rest = after;
        }
        self.glob || rest.is_empty()
    }

    /// Whether something in `folder` (which ends with a slash) can match, or the folder without its slash.
    pub(super) fn reaches(&self, folder: &str) -> bool {
        let mut rest = folder;
        for (at, part) in std::iter::once(&self.head).chain(&self.tail.0).enumerate() {
            if at > 0 {
                let segment = rest.find('/').unwrap_or(rest.len());
                rest = rest.get(segment..).unwrap_or_default();
            }
            if part.starts_with(rest) {
                return true;
            }
            let Some(after) = rest.strip_prefix(part.as_str()) else {
                return false;
            };
            rest = after;
        }
        self.glob || rest == "/"
    }
}
