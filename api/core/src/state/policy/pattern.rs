//! Paths in policies: `secret/app`, `secret/*`, `secret/+/config`,
//! `secret/{{identity.entity.name}}/*`.

use std::cmp::Reverse;

use strongroom_kit::equivalent::UNNAMED;

use super::{
    PolicySubject,
    reach::{RulePath, TEMPLATE_VALUE},
};

/// A rule's path as it was written. Wildcards are identified before any `{{…}}` template is
/// expanded.
#[derive(Clone, Debug)]
pub(super) struct PathTemplate {
    pieces: Vec<PathTemplatePiece>,
    glob: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PathTemplatePiece {
    Text(String),
    /// `+`: anything but a slash.
    SegmentWildcard,
    /// The selector between `{{` and `}}`.
    Placeholder(String),
}

/// What follows a piece of literal text in a rule's path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FollowedBy {
    Placeholder,
    EndOfPath,
}

/// Why a templated rule does not apply to a token.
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
    /// Parses a rule's path. The error messages are Vault's.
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
            template.push_text(text, FollowedBy::Placeholder);
            template
                .pieces
                .push(PathTemplatePiece::Placeholder(selector.to_owned()));
            rest = remainder;
        }

        if rest.contains("}}") {
            return Err(UNBALANCED);
        }
        template.push_text(rest, FollowedBy::EndOfPath);
        Ok(template)
    }

    /// Adds text without placeholders. A `+` in it is a wildcard only if it is a whole segment.
    fn push_text(&mut self, text: &str, followed_by: FollowedBy) {
        let is_first = self.pieces.is_empty();
        let is_last = followed_by == FollowedBy::EndOfPath;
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

    /// A [glob](strongroom_kit::glob) that matches at least the paths that any expansion matches.
    pub(super) fn to_glob(&self) -> String {
        let pieces = self.pieces.iter().map(|piece| match piece {
            PathTemplatePiece::Text(text) => text.as_str(),
            PathTemplatePiece::SegmentWildcard | PathTemplatePiece::Placeholder(_) => "*",
        });
        pieces.chain(self.glob.then_some("*")).collect()
    }

    /// Expands the template for `subject`. A `*` or `+` in a value is a literal character.
    pub(super) fn expand(
        &self,
        subject: &PolicySubject,
        allow_slashes: bool,
    ) -> Result<AclPathPattern, RuleSkipReason> {
        self.expand_with(|selector| match subject.value(selector) {
            None => Err(RuleSkipReason::MissingValue(selector.to_owned())),
            Some(value) if value.contains('/') && !allow_slashes => {
                Err(RuleSkipReason::ContainsSlash(selector.to_owned()))
            }
            Some(value) => Ok(value),
        })
    }

    /// Expands the template for `subject` as Vault does: a value may be empty or contain slashes,
    /// but not `*` or `+`.
    pub(super) fn expand_as_vault(
        &self,
        subject: &PolicySubject,
    ) -> Result<AclPathPattern, RuleSkipReason> {
        self.expand_with(|selector| match subject.value_or_empty(selector) {
            None => Err(RuleSkipReason::MissingValue(selector.to_owned())),
            Some(value) if value.contains(['*', '+']) => {
                Err(RuleSkipReason::ContainsWildcard(selector.to_owned()))
            }
            Some(value) => Ok(value),
        })
    }

    /// Expands the template for no particular token.
    pub(super) fn expand_for_review(&self) -> Result<AclPathPattern, RuleSkipReason> {
        self.expand_with(|_| Ok(TEMPLATE_VALUE))
    }

    fn expand_with<'v>(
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

        // An empty value at the start leaves a leading slash, which is not significant.
        let starts_with_placeholder = matches!(
            self.pieces.as_slice(),
            [PathTemplatePiece::Text(text), PathTemplatePiece::Placeholder(_), ..]
                if text.is_empty()
        );
        if starts_with_placeholder
            && let Some(first) = parts.first_mut()
            && first.starts_with('/')
        {
            first.remove(0);
        }
        Ok(AclPathPattern::new(parts, self.glob))
    }
}

/// A rule's path with its templates expanded. Patterns sort by head, then by precedence, highest
/// first. The derived order depends on the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AclPathPattern {
    /// The text before the first `+` or `*`, which is all of an exact path.
    pub(super) head: String,
    /// Whether the pattern ends with `*`.
    glob: bool,
    segment_wildcards: usize,
    /// The length and the text of the pattern, without the trailing `*`.
    text: Reverse<(usize, String)>,
    /// The text between the head and the first wildcard. Empty unless the head ends at a `+` that
    /// is not a wildcard, as in `a/+b`, which Vault ranks as if it were one.
    literal_after_head: String,
    /// The text after each `+` wildcard, up to the next one.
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
        // If any segment starts with `+`, Vault ranks the rule by its first `+`, whether that is a
        // wildcard or not.
        let is_ranked_by_plus = parts.len() > 0 || text.contains("/+");
        let plus = if is_ranked_by_plus {
            head.find('+')
        } else {
            None
        };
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

    pub(super) fn as_rule_path(&self) -> RulePath<'_> {
        let Reverse((_, text)) = &self.text;
        RulePath {
            text,
            is_prefix: self.glob,
        }
    }

    pub(super) fn is_exact(&self) -> bool {
        self.is_all_head() && !self.glob
    }

    /// Whether the pattern is just a head followed by `*`.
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

    /// The path of the entry of `folder` that is named like the pattern's last segment, if the
    /// pattern matches it. `None` if that segment is empty or only `*`. A trailing `*` is replaced
    /// with [`UNNAMED`], a character that only a wildcard matches, so that a pattern with a longer
    /// name does not match the path.
    pub(super) fn matching_path_in(&self, folder: &str) -> Option<String> {
        let Reverse((_, text)) = &self.text;
        let name = text.rsplit('/').next().filter(|name| !name.is_empty())?;
        let mut path = format!("{folder}{name}");
        if self.glob {
            path.push(UNNAMED);
        }
        self.matches(&path).then_some(path)
    }

    /// Whether the pattern matches a path that consists of its head followed by `rest`.
    pub(super) fn matches_after_head(&self, rest: &str) -> bool {
        let rest = self.rest_after_tail(rest, |rest, literal| rest.strip_prefix(literal));
        rest.is_some_and(|rest| self.glob || rest.is_empty())
    }

    /// Whether the pattern matches `path`, using `strip` to remove a literal part of the pattern
    /// from the start of the remaining path.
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

    /// Whether the pattern can match a path in `folder`, which ends with a slash, or the folder
    /// without its slash.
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
