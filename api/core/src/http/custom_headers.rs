//! The headers that a listener sets on its responses: `custom_response_headers`.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue, Response, header::STRICT_TRANSPORT_SECURITY};

/// Headers that describe the body or the connection. A fixed value would corrupt responses.
const FRAMING_HEADERS: [&str; 9] = [
    "connection",
    "content-encoding",
    "content-length",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
const MAX_HEADERS_PER_STATUS: usize = 100;
const RESERVED_PREFIXES: [&str; 2] = ["x-vault-", "x-strongroom-"];

/// Response headers by status code.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CustomResponseHeaders(BTreeMap<StatusPattern, HeaderMap>);

/// Why a custom response header cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CustomHeaderError {
    /// The key selects no status.
    #[error("{0:?} is not \"default\", a status code, or a class such as \"4xx\"")]
    Status(String),
    /// The name is not valid in HTTP.
    #[error("{0:?} is not a valid header name")]
    Name(String),
    /// The value of this header is not valid in HTTP.
    #[error("the value of {0:?} contains a control character")]
    Value(String),
    /// The header belongs to the API or to HTTP's framing.
    #[error("only the server can set the header {0:?}")]
    Reserved(String),
    /// The status has too many headers.
    #[error("a status can have at most {MAX_HEADERS_PER_STATUS} headers")]
    TooMany,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StatusPattern {
    Any,
    /// The first digit.
    Class(u16),
    Exact(u16),
}

impl StatusPattern {
    fn parse(text: &str) -> Option<Self> {
        match text.as_bytes() {
            b"default" => Some(Self::Any),
            [digit @ b'1'..=b'5', b'x', b'x'] => Some(Self::Class(u16::from(digit - b'0'))),
            [b'1'..=b'5', _, _] => text.parse().ok().map(Self::Exact),
            _ => None,
        }
    }
}

impl CustomResponseHeaders {
    /// Sets the header `name` for `status`, which is `default`, a class such as `4xx`, or a code.
    /// As in Vault, `values` are joined with semicolons, and a header without any is omitted.
    ///
    /// # Errors
    /// If an argument is malformed, or the header is reserved. The other headers remain usable.
    pub fn insert(
        &mut self,
        status: &str,
        name: &str,
        values: &[String],
    ) -> Result<(), CustomHeaderError> {
        let pattern = StatusPattern::parse(status)
            .ok_or_else(|| CustomHeaderError::Status(status.to_owned()))?;
        let header =
            HeaderName::try_from(name).map_err(|_| CustomHeaderError::Name(name.to_owned()))?;
        let has_prefix = |prefix| header.as_str().starts_with(prefix);
        if FRAMING_HEADERS.contains(&header.as_str())
            || RESERVED_PREFIXES.into_iter().any(has_prefix)
        {
            return Err(CustomHeaderError::Reserved(name.to_owned()));
        }

        let trimmed = values.iter().map(|value| value.trim());
        let values: Vec<_> = trimmed.filter(|value| !value.is_empty()).collect();
        if values.is_empty() {
            return Ok(());
        }
        let value = HeaderValue::try_from(values.join("; "))
            .map_err(|_| CustomHeaderError::Value(name.to_owned()))?;
        let headers = self.0.entry(pattern).or_default();
        if headers.len() >= MAX_HEADERS_PER_STATUS {
            return Err(CustomHeaderError::TooMany);
        }
        headers.insert(header, value);
        Ok(())
    }

    /// Sets the headers for the response's status; the most specific pattern wins. A console page
    /// keeps its own headers, because a content security policy that was written for Vault's UI
    /// would weaken or break it.
    pub(super) fn apply<B>(&self, response: &mut Response<B>, is_console: bool) {
        if self.0.is_empty() {
            return;
        }
        let code = response.status().as_u16();
        let patterns = [
            StatusPattern::Any,
            StatusPattern::Class(code / 100),
            StatusPattern::Exact(code),
        ];
        let headers = response.headers_mut();
        let may_set = |name: &HeaderName| {
            !is_console || name == STRICT_TRANSPORT_SECURITY || !headers.contains_key(name)
        };
        let matching = patterns.iter().filter_map(|pattern| self.0.get(pattern));
        let selected: Vec<_> = matching
            .flatten()
            .filter(|(name, _)| may_set(name))
            .collect();
        for (name, value) in selected {
            headers.insert(name, value.clone());
        }
    }
}
