//! Paths in policies: `secret/app`, `secret/*`, `secret/+/config`, `secret/{{identity.entity.name}}/*`.

use std::cmp::Reverse;

use strongroom_kit::equivalent::UNNAMED;

use super::PolicySubject;

/// A path as it was written. What acts as a wildcard is settled before anything is put in for `{{…}}`.
#[derive(Debug)]
pub(super) struct PathTemplate {
    pieces: Vec<PathTemplatePiece>,
    glob: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum PathTemplatePiece {
    Text(String),
    /// `+`: anything but a slash.
    SegmentWildcard,
    /// What stands between `{{` and `}}`.
    Placeholder(String),
}

/// Why a rule does not count for somebody.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RuleSkipReason {
    #[error("{{{{{0}}}}} has no value for this token")]
    MissingValue(String),
    #[error("the value of {{{{{0}}}}} contains a slash, which this policy does not allow")]
    ContainsSlash(String),
    #[error("the value of {{{{{0}}}}} contains `*` or `+`, so the rule grants nothing")]
    ContainsWildcard(String),
}

impl PathTemplate {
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
        let mut template = Self {
            pieces: Vec::new(),
            glob,
        };
        let mut rest = path;
        while let Some((text, remainder)) = rest.split_once("{{") {
            let (selector, remainder) = remainder.split_once("}}").ok_or(UNBALANCED)?;
            if text.contains("}}") || selector.contains("{{") {
                return Err(UNBALANCED);
            }
            let selector = selector.trim();
            if selector.starts_with("time.") {
                return Err("time templates are not supported in paths");
            }
            template.push_text(text, false);
            template
                .pieces
                .push(PathTemplatePiece::Placeholder(selector.to_owned()));
            rest = remainder;
        }
        if rest.contains("}}") {
            return Err(UNBALANCED);
        }
        template.push_text(rest, true);
        Ok(template)
    }

    /// Text up to a value, or up to the end.
    fn push_text(&mut self, text: &str, is_last: bool) {
        let is_first = self.pieces.is_empty();
        let last = text.matches('/').count();
        let mut literal = String::new();
        for (index, segment) in text.split('/').enumerate() {
            if index > 0 {
                literal.push('/');
            }
            let is_whole_segment = (index > 0 || is_first) && (index < last || is_last);
            if segment == "+" && is_whole_segment {
                self.pieces
                    .push(PathTemplatePiece::Text(std::mem::take(&mut literal)));
                self.pieces.push(PathTemplatePiece::SegmentWildcard);
            } else {
                literal.push_str(segment);
            }
        }
        self.pieces.push(PathTemplatePiece::Text(literal));
    }

    pub(super) fn is_templated(&self) -> bool {
        self.pieces
            .iter()
            .any(|piece| matches!(piece, PathTemplatePiece::Placeholder(_)))
    }

    /// The path for `subject`. A `*` or `+` in a value is that character.
    pub(super) fn fill(
        &self,
        subject: &PolicySubject,
        allow_slashes: bool,
    ) -> Result<AclPathPattern, RuleSkipReason> {
        self.fill_with(|selector| match subject.value(selector) {
            None => Err(RuleSkipReason::MissingValue(selector.to_owned())),
            Some(value) if value.contains('/') && !allow_slashes => {
                Err(RuleSkipReason::ContainsSlash(selector.to_owned()))
            }
            Some(value) => Ok(value),
        })
    }

    /// The path that Vault uses for `subject`: a value may be empty or hold slashes, but no `*` or `+`.
    pub(super) fn fill_as_vault(
        &self,
        subject: &PolicySubject,
    ) -> Result<AclPathPattern, RuleSkipReason> {
        self.fill_with(|selector| match subject.value_or_empty(selector) {
            None => Err(RuleSkipReason::MissingValue(selector.to_owned())),
            Some(value) if value.contains(['*', '+']) => {
                Err(RuleSkipReason::ContainsWildcard(selector.to_owned()))
            }
            Some(value) => Ok(value),
        })
    }

    fn fill_with<'v>(
        &self,
        resolve: impl Fn(&str) -> Result<&'v str, RuleSkipReason>,
    ) -> Result<AclPathPattern, RuleSkipReason> {
        let mut parts = Vec::new();
        let mut part = String::new();
        for piece in &self.pieces {
            match piece {
                PathTemplatePiece::Text(text) => part.push_str(text),
                PathTemplatePiece::SegmentWildcard => parts.push(std::mem::take(&mut part)),
                PathTemplatePiece::Placeholder(selector) => part.push_str(resolve(selector)?),
            }
        }
        parts.push(part);
        // An empty value at the start leaves a leading slash, which means nothing.
        if let Some(first) = parts.first_mut()
            && matches!(self.pieces.as_slice(), [PathTemplatePiece::Text(text), PathTemplatePiece::Placeholder(_), ..] if text.is_empty())
            && first.starts_with('/')
        {
            first.remove(0);
        }
        Ok(AclPathPattern::new(parts, self.glob))
    }
}

/// A path that can be compared with others. Their order is by head, and then, as the fields stand, by precedence: who comes first wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AclPathPattern {
    /// What comes before the first `+` or `*`: all of an exact path.
    pub(super) head: String,
    /// Whether anything may follow.
    glob: bool,
    segment_wildcards: usize,
    /// Without the `*`: its length, and the text itself.
    text: Reverse<(usize, String)>,
    /// What follows the head up to the first wildcard. Empty unless the head ends at a `+` that is no wildcard.
    literal_after_head: String,
    /// What follows each `+` wildcard, up to the next.
    tail: Vec<String>,
}

/// How specific a pattern is; the greater one decides. All exact paths are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AclPrecedence {
    Wildcard {
        head_len: usize,
        has_no_glob: bool,
        segment_wildcards: Reverse<usize>,
        len: usize,
    },
    Exact,
}

impl AclPathPattern {
    /// `parts` are the texts around the `+` wildcards.
    fn new(parts: Vec<String>, glob: bool) -> Self {
        let text = parts.join("+");
        let mut parts = parts.into_iter();
        let mut head = parts.next().unwrap_or_default();
        // If any segment starts with `+`, Vault ranks the rule by its first `+`, whether that is a wildcard or not.
        let is_ranked_by_plus = parts.len() > 0 || text.contains("/+");
        let plus = head.find('+').filter(|_| is_ranked_by_plus);
        let literal_after_head = plus.map(|index| head.split_off(index)).unwrap_or_default();
        Self {
            head,
            glob,
            segment_wildcards: parts.len(),
            text: Reverse((text.len(), text)),
            literal_after_head,
            tail: parts.collect(),
        }
    }

    pub(super) fn is_exact(&self) -> bool {
        self.is_all_head() && !self.glob
    }

    /// Whether it is nothing but a head with a `*`.
    pub(super) fn is_prefix(&self) -> bool {
        self.is_all_head() && self.glob
    }

    fn is_all_head(&self) -> bool {
        self.segment_wildcards == 0 && self.literal_after_head.is_empty()
    }

    pub(super) fn precedence(&self) -> AclPrecedence {
        if self.is_exact() {
            return AclPrecedence::Exact;
        }
        let Reverse((len, _)) = self.text;
        AclPrecedence::Wildcard {
            head_len: self.head.len(),
            has_no_glob: !self.glob,
            segment_wildcards: Reverse(self.segment_wildcards),
            len,
        }
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        self.matches_by(path, |rest, literal| rest.strip_prefix(literal))
    }

    /// The path of an entry of `folder` that it matches, if there is one. Where it has a `*`, no longer pattern matches that entry.
    pub(super) fn entry_in(&self, folder: &str) -> Option<String> {
        let Reverse((_, text)) = &self.text;
        let name = text.rsplit('/').next().filter(|name| !name.is_empty())?;
        let mut path = format!("{folder}{name}");
        path.extend(self.glob.then_some(UNNAMED));
        self.matches(&path).then_some(path)
    }

    /// Whether it matches a path that begins with its head: `rest` is what follows that.
    pub(super) fn matches_after_head(&self, rest: &str) -> bool {
        let rest = self.rest_after_tail(rest, |rest, literal| rest.strip_prefix(literal));
        rest.is_some_and(|rest| self.glob || rest.is_empty())
    }

    /// Whether it matches `path`, if `strip` removes a literal part of the pattern from the start of the path's rest.
    pub(super) fn matches_by<'p>(
        &self,
        path: &'p str,
        strip: impl Fn(&'p str, &str) -> Option<&'p str>,
    ) -> bool {
        let rest = strip(path, &self.head).and_then(|rest| self.rest_after_tail(rest, &strip));
        rest.is_some_and(|rest| self.glob || rest.is_empty())
    }

    fn rest_after_tail<'p>(
        &self,
        rest: &'p str,
        strip: impl Fn(&'p str, &str) -> Option<&'p str>,
    ) -> Option<&'p str> {
        let rest = if self.literal_after_head.is_empty() {
            rest
        } else {
            strip(rest, &self.literal_after_head)?
        };
        self.tail.iter().try_fold(rest, |rest, part| {
            let segment_len = rest.find('/').unwrap_or(rest.len());
            strip(rest.get(segment_len..)?, part)
        })
    }

    /// Whether something in `folder` (which ends with a slash) can match, or the folder without its slash.
    pub(super) fn can_match_under(&self, folder: &str) -> bool {
        let mut rest = folder;
        let first = [self.head.as_str(), &self.literal_after_head].concat();
        for (index, part) in std::iter::once(&first).chain(&self.tail).enumerate() {
            if index > 0 {
                let segment_len = rest.find('/').unwrap_or(rest.len());
                rest = rest.get(segment_len..).unwrap_or_default();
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
