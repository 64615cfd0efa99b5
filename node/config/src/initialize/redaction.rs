//! Keeps the results of `eval_source` out of messages.
//!
//! An endpoint may quote a value in part, escaped, or in another case, so searching for the whole
//! value is not enough. Each word of a message is hidden if it resembles any part of any result.

use std::collections::HashSet;

use serde_json::Value;
use zeroize::Zeroizing;

use super::value_type::to_text;

const PLACEHOLDER: &str = "[redacted]";
/// This many letters or digits in common are not taken for a coincidence.
const OVERLAP_LEN: usize = 4;
const QUOTES: [char; 3] = ['"', '\'', '`'];

#[derive(Default)]
pub(super) struct SourceRedactor {
    /// In lower case.
    results: Vec<Zeroizing<String>>,
    /// The names and paths that stand in the configuration itself.
    public_names: HashSet<String>,
}

impl SourceRedactor {
    pub(super) fn add_result(&mut self, value: &Value) {
        if let Some(text) = to_text(value) {
            self.add_text(&Zeroizing::new(text));
        }
        for item in value.as_array().into_iter().flatten() {
            self.add_result(item);
        }
        for (key, item) in value.as_object().into_iter().flatten() {
            self.add_text(key);
            self.add_result(item);
        }
    }

    fn add_text(&mut self, text: &str) {
        self.results.push(text.to_ascii_lowercase().into());
    }

    pub(super) fn add_public_name(&mut self, name: &str) {
        self.public_names.insert(unquoted(name).to_owned());
    }

    pub(super) fn has_results(&self) -> bool {
        !self.results.is_empty()
    }

    pub(super) fn redact(&self, message: &str) -> String {
        if !self.has_results() {
            return message.to_owned();
        }
        let mut words = Vec::new();
        let mut is_in_quotes = false;
        for word in message.split_whitespace() {
            // Quoted text may have been decoded from a result, as a policy is from base64.
            let is_quoted = is_in_quotes || word.contains('"') || word.starts_with(QUOTES);
            is_in_quotes ^= word.replace("\\\"", "").matches('"').count() % 2 == 1;
            if self.is_public(word) || !(is_quoted || self.resembles_result(word)) {
                words.push(word);
            } else if words.last() != Some(&PLACEHOLDER) {
                words.push(PLACEHOLDER);
            }
        }
        words.join(" ")
    }

    fn is_public(&self, word: &str) -> bool {
        let is_name = |name: &str| !name.is_empty() && self.public_names.contains(name);
        is_name(unquoted(word)) || unquoted(word).split('.').all(is_name)
    }

    fn resembles_result(&self, word: &str) -> bool {
        let word = word.to_ascii_lowercase();
        // Escapes and other alphabets have too many spellings to compare.
        if !word.is_ascii() || word.contains(['\\', '%']) || runs(&word).next().is_none() {
            return true;
        }
        self.results.iter().any(|result| {
            runs(&word).any(|run| {
                let mut parts = (0..run.len()).filter_map(|at| run.get(at..at + OVERLAP_LEN));
                runs(result).any(|other| other == run) || parts.any(|part| result.contains(part))
            })
        })
    }
}

/// The runs of letters and digits.
fn runs(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| !character.is_ascii_alphanumeric())
        .filter(|run| !run.is_empty())
}

fn unquoted(word: &str) -> &str {
    word.trim_end_matches(['.', ',', ':', ';'])
        .trim_matches(QUOTES)
}
