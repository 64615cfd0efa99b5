//! Stale forms: which values the user has edited, and which of those someone else has changed since the form was loaded.
//!
//! A form carries a digest of each value that it was loaded with. The digests are encrypted, because a value may be a secret that the page
//! does not show. Callers pass canonical texts, which are equal if the values are; an empty text stands for no value.
//!
//! Invariants
//! - A form without a readable baseline, such as one of an earlier release, conflicts wherever it differs from what is stored.
//! - A confirmation covers the stored values that the conflict reported, and no later ones.
//! - The check and the write are two requests. Unless the endpoint has check-and-set, a write between them is not detected.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use maud::{Markup, html};
use zeroize::Zeroizing;

use super::{pairs::Pairs, user::User};
use crate::{
    client::session,
    layout::{page, text::has_password},
};

/// The hidden input with the digests of the loaded values.
const LOADED: &str = "baseline.loaded";
/// The checkbox with the digests of the newer values that the user agrees to replace.
const CONFIRMED: &str = "baseline.confirmed";
const PURPOSE: &[u8] = b"form baseline";

/// The message for a form whose object no longer exists.
pub(crate) const DELETED: &str = "This entry was deleted after the form was opened.";

/// The digests of values, by name.
struct Digests(BTreeMap<String, String>);

impl Digests {
    fn of(texts: impl IntoIterator<Item = (impl Into<String>, impl AsRef<str>)>) -> Self {
        let texts = texts.into_iter();
        let digests = texts.map(|(name, text)| (name.into(), fingerprint(text.as_ref())));
        Self(digests.collect())
    }

    fn matches(&self, name: &str, text: &str) -> bool {
        let known = self.0.get(name);
        known.map_or(text.is_empty(), |known| *known == fingerprint(text))
    }

    /// Empty if the node is sealed; such a form has no baseline.
    fn seal(&self, user: &User) -> String {
        let text = Zeroizing::new(serde_json::to_vec(&self.0).unwrap_or_default());
        let sealed =
            session::salt().and_then(|salt| session::seal(&*user.api, PURPOSE, &salt, text));
        sealed.unwrap_or_default()
    }

    fn open(user: &User, sealed: &str) -> Option<Self> {
        let (_, text) = session::open(&*user.api, PURPOSE, sealed)?;
        serde_json::from_slice(&text).ok().map(Self)
    }
}

/// Ignores the differences that passing through a browser causes.
fn fingerprint(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let text = text.replace('\0', "\u{fffd}");
    BASE64.encode(digest(&SHA256, text.as_bytes()))
}

/// The hidden input of a form that is loaded with these stored values.
pub(crate) fn record(
    user: &User,
    texts: impl IntoIterator<Item = (impl Into<String>, impl AsRef<str>)>,
) -> Markup {
    html! { input type="hidden" name=(LOADED) value=(Digests::of(texts).seal(user)); }
}

/// The hidden input of a submitted form that is shown again.
pub(crate) fn carry(form: &Pairs) -> Markup {
    html! { @if form.has(LOADED) { input type="hidden" name=(LOADED) value=(form.get(LOADED)); } }
}

/// A value that a form is about to write.
pub(crate) struct Edit {
    pub(crate) name: String,
    pub(crate) label: String,
    pub(crate) typed: String,
    /// What is stored now.
    pub(crate) current: String,
    /// Whether a conflict must leave `current` out of the page.
    pub(crate) is_secret: bool,
}

/// Why a form was not saved.
pub(crate) struct Refusal {
    pub(crate) why: String,
    /// Goes inside the form. After a conflict, it has the newer values and the checkbox that replaces them.
    pub(crate) details: Markup,
}

impl From<String> for Refusal {
    fn from(why: String) -> Self {
        let details = html! {};
        Self { why, details }
    }
}

/// What a submitted form was loaded with.
pub(crate) struct Baseline {
    loaded: Option<Digests>,
    confirmed: Option<Digests>,
}

impl Baseline {
    pub(crate) fn of(user: &User, form: &Pairs) -> Self {
        Self {
            loaded: Digests::open(user, form.get(LOADED)),
            confirmed: Digests::open(user, form.get(CONFIRMED)),
        }
    }

    /// For a form that carries the loaded texts themselves.
    pub(crate) fn loaded_with<'t>(self, texts: impl Iterator<Item = (&'t str, &'t str)>) -> Self {
        let loaded = Some(Digests::of(texts));
        Self { loaded, ..self }
    }

    fn was(&self, name: &str, text: &str) -> bool {
        let loaded = self.loaded.as_ref();
        loaded.is_some_and(|loaded| loaded.matches(name, text))
    }

    /// Whether the user has changed the value. Without a baseline, any difference from the stored value counts.
    pub(crate) fn is_edited(&self, edit: &Edit) -> bool {
        match self.loaded {
            Some(_) => !self.was(&edit.name, &edit.typed),
            None => edit.typed != edit.current,
        }
    }

    /// Fails if writing `edits` would replace a value that the user has neither loaded nor agreed to replace.
    pub(crate) fn check(&self, user: &User, edits: &[Edit]) -> Result<(), Refusal> {
        let is_newer =
            |edit: &&Edit| edit.typed != edit.current && !self.was(&edit.name, &edit.current);
        let newer: Vec<_> = edits.iter().filter(is_newer).collect();
        let is_confirmed = |edit: &&Edit| {
            let confirmed = self.confirmed.as_ref();
            confirmed.is_some_and(|confirmed| {
                confirmed.0.contains_key(&edit.name) && confirmed.matches(&edit.name, &edit.current)
            })
        };
        if newer.iter().all(is_confirmed) {
            return Ok(());
        }
        let cause = match self.loaded {
            Some(_) => "Someone else changed these values after the form was opened",
            None => "This form is out of date, so the console cannot tell who changed these values",
        };
        let labels: Vec<_> = newer.iter().map(|edit| edit.label.as_str()).collect();
        let why = format!(
            "{cause}: {}. Your input is kept below. Open the form again to start from the current values, or confirm that your input replaces them.",
            labels.join(", ")
        );
        let digests = Digests::of(newer.iter().map(|edit| (edit.name.as_str(), &edit.current)));
        let details = html! {
            div.field {
                dl.facts { @for edit in &newer {
                    dt { (edit.label) " (current)" }
                    dd {
                        @if edit.current.is_empty() { "Not set" }
                        @else if edit.is_secret { "Not shown" }
                        @else if has_password(&edit.current) { (page::masked(&edit.label, &edit.current)) }
                        @else { pre.path.lines { (edit.current) } }
                    }
                } }
                label.tick.after { input type="checkbox" name=(CONFIRMED) value=(digests.seal(user)); span { "Replace the current values with my input" } }
            }
        };
        Err(Refusal { why, details })
    }
}
