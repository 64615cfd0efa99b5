//! Query strings and form bodies, parsed.

use axum::extract::FromRequestParts;
use http::{Uri, request::Parts};

/// The name-value pairs of a form or a query string. A name may occur more than once.
#[derive(Clone, Debug, Default)]
pub(crate) struct FormParams(pub(super) Vec<(String, String)>);

impl FormParams {
    /// Parses the query string of `uri`.
    pub(crate) fn from_query(uri: &Uri) -> Self {
        Self::parse(uri.query().unwrap_or_default().as_bytes())
    }

    pub(crate) fn from_pairs(pairs: &[(&str, &str)]) -> Self {
        let pairs = pairs.iter();
        let pairs = pairs.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Self(pairs.collect())
    }

    pub(crate) fn parse(text: &[u8]) -> Self {
        let pairs = form_urlencoded::parse(text);
        // Browsers send the line breaks of a text as CR LF, however they were typed.
        let normalize_line_breaks = |text: &str| text.replace("\r\n", "\n");
        Self(
            pairs
                .map(|(name, value)| (name.into_owned(), normalize_line_breaks(&value)))
                .collect(),
        )
    }

    /// The first value of this name; empty if there is none.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.get_all(name).next().unwrap_or_default()
    }

    /// The first value of this name, trimmed, unless that is empty.
    pub(crate) fn get_non_empty(&self, name: &str) -> Option<&str> {
        Some(self.get(name).trim()).filter(|value| !value.is_empty())
    }

    /// All values of this name, in order.
    pub(crate) fn get_all(&self, name: &str) -> impl Iterator<Item = &str> {
        let pairs = self.0.iter().filter(move |(key, _)| key == name);
        pairs.map(|(_, value)| value.as_str())
    }

    /// All names and values, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self.0.iter();
        pairs.map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Whether there is a value of this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(key, _)| key == name)
    }
}

/// Extracts the query parameters of a request.
pub(crate) struct QueryParams(pub(crate) FormParams);

impl<S: Sync> FromRequestParts<S> for QueryParams {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        Ok(Self(FormParams::from_query(&parts.uri)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_keep_their_order_and_line_breaks() {
        let pairs = FormParams::parse(b"name=a&value=x%0D%0Ay&name=b&value=&other=+");
        assert_eq!(pairs.get_all("name").collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(pairs.get_all("value").collect::<Vec<_>>(), ["x\ny", ""]);
        assert_eq!(
            (pairs.get("none"), pairs.get_non_empty("other")),
            ("", None)
        );
        assert!(pairs.has("other") && !pairs.has("none"));
    }
}
