//! Builds the parameters of calls, and checks names against AWS's rules.

use strongroom_kit::{Failure, fields::StringMap};

/// The limit for an IAM user and for a role's session.
pub(super) const MAX_NAME_BYTES: usize = 64;

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || "+=,.@_-".contains(character)
}

pub(super) fn sanitize_name(name: &str) -> String {
    name.replace(|character| !is_name_character(character), "_")
}

pub(super) fn check_name(subject: &str, name: &str, max_bytes: usize) -> Result<(), Failure> {
    if (2..=max_bytes).contains(&name.len()) && name.chars().all(is_name_character) {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "{subject} must have 2 to {max_bytes} letters, digits or characters of +=,.@_-"
    )))
}

#[derive(Default)]
pub(super) struct AwsCallParameters(Vec<(String, String)>);

impl AwsCallParameters {
    /// Adds a parameter, unless it is empty.
    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        if !value.is_empty() {
            self.0.push((name.to_owned(), value.to_owned()));
        }
        self
    }

    pub(super) fn with_tags(mut self, tags: Option<&StringMap>) -> Self {
        for (number, (key, value)) in (1_usize..).zip(tags.into_iter().flatten()) {
            self.0
                .push((format!("Tags.member.{number}.Key"), key.clone()));
            self.0
                .push((format!("Tags.member.{number}.Value"), value.clone()));
        }
        self
    }

    pub(super) fn with_policy_arns(mut self, arns: Vec<String>) -> Self {
        for (number, arn) in (1_usize..).zip(arns) {
            self.0
                .push((format!("PolicyArns.member.{number}.arn"), arn));
        }
        self
    }

    pub(super) fn pairs(&self) -> Vec<(&str, &str)> {
        self.0
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect()
    }
}
