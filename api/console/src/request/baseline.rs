//! Stale forms: which values the user has edited, and which of those someone else has changed since
//! the form was loaded.
//!
//! A form's *baseline* is a digest of each value that it was loaded with. The digests are
//! encrypted, because a value may be a secret that the page does not show. Task pages carry the
//! loaded values themselves instead, except for secret fields.
//!
//! Callers pass *canonical texts*, which are equal if the values are; an empty text stands for no
//! value.
//!
//! Invariants
//! - A form without a readable baseline, such as one of an earlier release, conflicts wherever it
//!   differs from what is stored.
//! - When the user agrees to overwrite after a conflict, that covers only the stored values that
//!   the conflict reported, and no later ones.
//! - The check and the write are two requests. Unless the endpoint has check-and-set, a write
//!   between them is not detected.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use maud::{Html, html};
use zeroize::Zeroizing;

use super::{params::FormParams, user::ConsoleUser};
use crate::{
    client::session,
    layout::{page, text::has_password_parameter},
};

/// The hidden input with the digests of the loaded values.
const LOADED_DIGESTS_INPUT: &str = "baseline.loaded";
/// The checkbox with the digests of the newer values that the user agrees to replace.
const CONFIRMED_DIGESTS_INPUT: &str = "baseline.confirmed";
const BASELINE_AAD: &[u8] = b"form baseline";

/// The message for a form whose object no longer exists.
pub(crate) const DELETED_MESSAGE: &str = "This entry was deleted after the form was opened.";

/// The digests of values, by name.
struct FieldDigests(BTreeMap<String, String>);

impl FieldDigests {
    fn from_texts(texts: impl IntoIterator<Item = (impl Into<String>, impl AsRef<str>)>) -> Self {
        let texts = texts.into_iter();
        let digests = texts.map(|(name, text)| (name.into(), normalized_digest(text.as_ref())));
        Self(digests.collect())
    }

    fn matches(&self, name: &str, text: &str) -> bool {
        let expected_digest = self.0.get(name);
        expected_digest.map_or(text.is_empty(), |expected_digest| {
            *expected_digest == normalized_digest(text)
        })
    }

    /// Empty if the node is sealed; such a form has no baseline.
    fn encrypt(&self, user: &ConsoleUser) -> String {
        let plaintext = Zeroizing::new(serde_json::to_vec(&self.0).unwrap_or_default());
        let ciphertext = session::generate_salt()
            .and_then(|salt| session::encrypt_value(&*user.api, BASELINE_AAD, &salt, plaintext));
        ciphertext.unwrap_or_default()
    }

    fn decrypt(user: &ConsoleUser, ciphertext: &str) -> Option<Self> {
        let (_, plaintext) = session::decrypt_value(&*user.api, BASELINE_AAD, ciphertext)?;
        serde_json::from_slice(&plaintext).ok().map(Self)
    }
}

/// The SHA-256 digest of `text`, with line breaks and NUL normalized as a browser does.
fn normalized_digest(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let text = text.replace('\0', "\u{fffd}");
    BASE64.encode(digest(&SHA256, text.as_bytes()))
}

/// The hidden input of a form that is loaded with these stored values.
pub(crate) fn render_hidden_input(
    user: &ConsoleUser,
    texts: impl IntoIterator<Item = (impl Into<String>, impl AsRef<str>)>,
) -> Html {
    html! {
        input type="hidden" name=(LOADED_DIGESTS_INPUT)
            value=(FieldDigests::from_texts(texts).encrypt(user));
    }
}

/// The hidden input of a submitted form that is shown again.
pub(crate) fn render_resubmitted_input(form: &FormParams) -> Html {
    html! {
        @if form.has(LOADED_DIGESTS_INPUT) {
            input type="hidden" name=(LOADED_DIGESTS_INPUT) value=(form.get(LOADED_DIGESTS_INPUT));
        }
    }
}

/// A value that a form is about to write. `submitted` and `current` are canonical texts.
pub(crate) struct FieldEdit {
    pub(crate) name: String,
    pub(crate) label: String,
    pub(crate) submitted: String,
    /// The value that is stored now.
    pub(crate) current: String,
    /// Whether a conflict must leave `current` out of the page.
    pub(crate) is_secret: bool,
}

/// Why a form was not saved.
pub(crate) struct FormSaveError {
    pub(crate) reason: String,
    /// Goes inside the form. After a conflict, it has the newer values and the checkbox that
    /// replaces them.
    pub(crate) details: Html,
}

impl From<String> for FormSaveError {
    fn from(reason: String) -> Self {
        let details = html! {};
        Self { reason, details }
    }
}

/// What a submitted form was loaded with.
pub(crate) struct FormBaseline {
    loaded: Option<FieldDigests>,
    /// The newer values that the user has agreed to replace.
    confirmed: Option<FieldDigests>,
}

impl FormBaseline {
    pub(crate) fn from_form(user: &ConsoleUser, form: &FormParams) -> Self {
        Self {
            loaded: FieldDigests::decrypt(user, form.get(LOADED_DIGESTS_INPUT)),
            confirmed: FieldDigests::decrypt(user, form.get(CONFIRMED_DIGESTS_INPUT)),
        }
    }

    /// Replaces the loaded digests, for a form that carries the loaded texts themselves.
    pub(crate) fn with_loaded_texts<'t>(
        self,
        texts: impl Iterator<Item = (&'t str, &'t str)>,
    ) -> Self {
        let loaded = Some(FieldDigests::from_texts(texts));
        Self { loaded, ..self }
    }

    fn was_loaded_with(&self, name: &str, text: &str) -> bool {
        let loaded = self.loaded.as_ref();
        loaded.is_some_and(|loaded| loaded.matches(name, text))
    }

    /// Whether the user has changed the value. Without a baseline, any difference from the stored
    /// value counts.
    pub(crate) fn is_edited(&self, edit: &FieldEdit) -> bool {
        match self.loaded {
            Some(_) => !self.was_loaded_with(&edit.name, &edit.submitted),
            None => edit.submitted != edit.current,
        }
    }

    /// Fails if writing `edits` would replace a value that the user has neither loaded nor agreed
    /// to replace.
    pub(crate) fn check_conflicts(
        &self,
        user: &ConsoleUser,
        edits: &[FieldEdit],
    ) -> Result<(), FormSaveError> {
        let is_conflict = |edit: &&FieldEdit| {
            edit.submitted != edit.current && !self.was_loaded_with(&edit.name, &edit.current)
        };
        let conflicts: Vec<_> = edits.iter().filter(is_conflict).collect();
        let is_confirmed = |edit: &&FieldEdit| {
            let confirmed = self.confirmed.as_ref();
            confirmed.is_some_and(|confirmed| {
                confirmed.0.contains_key(&edit.name) && confirmed.matches(&edit.name, &edit.current)
            })
        };
        if conflicts.iter().all(is_confirmed) {
            return Ok(());
        }

        let cause = match self.loaded {
            Some(_) => "Someone else changed these values after the form was opened",
            None => "This form is out of date, so the console cannot tell who changed these values",
        };
        let labels: Vec<_> = conflicts.iter().map(|edit| edit.label.as_str()).collect();
        let reason = format!(
            "{cause}: {}. Your input is kept below. Open the form again to start from the current \
             values, or confirm that your input replaces them.",
            labels.join(", ")
        );

        let digests = FieldDigests::from_texts(
            conflicts
                .iter()
                .map(|edit| (edit.name.as_str(), &edit.current)),
        );
        let details = html! {
            div.field {
                dl.properties {
                    @for edit in &conflicts {
                        dt { (edit.label) " (current)" }
                        dd {
                            @if edit.current.is_empty() {
                                "Not set"
                            } @else if edit.is_secret {
                                "Not shown"
                            } @else if has_password_parameter(&edit.current) {
                                (page::masked_value(&edit.label, &edit.current))
                            } @else {
                                pre.mono.multiline { (edit.current) }
                            }
                        }
                    }
                }
                label.checkbox.gap-above {
                    input type="checkbox" name=(CONFIRMED_DIGESTS_INPUT)
                        value=(digests.encrypt(user));
                    span { "Replace the current values with my input" }
                }
            }
        };
        Err(FormSaveError { reason, details })
    }
}
