//! `If-Modified-Since` (RFC 9110 §13.1.3), for responses to which an engine adds `Last-Modified`.
//!
//! As in Vault, the mount must list the header in `passthrough_request_headers`: it is opt-in
//! because a client whose clock is ahead would miss changes.

use http::HeaderMap;
use jiff::fmt::rfc2822::DateTimeParser;
use strongroom_kit::Response;

use crate::message::fields::first_header;

const IF_MODIFIED_SINCE: &str = "if-modified-since";

/// Turns `response` into a 304 if the client's copy is current.
pub(super) fn apply_if_modified_since(
    response: &mut Response,
    headers: &HeaderMap,
    passthrough: &[String],
) {
    let Some((_, modified)) = response
        .headers
        .iter()
        .find(|(name, _)| *name == "last-modified")
    else {
        return;
    };

    let is_enabled = passthrough
        .iter()
        .any(|name| name.eq_ignore_ascii_case(IF_MODIFIED_SINCE));
    let parse = |date: &[u8]| DateTimeParser::new().parse_timestamp(date).ok();
    let since = first_header(headers, IF_MODIFIED_SINCE).and_then(|date| parse(date.as_bytes()));
    let times = parse(modified.as_bytes()).zip(since);
    if is_enabled && times.is_some_and(|(modified, since)| modified <= since) {
        *response = Response {
            status: Some(304),
            headers: std::mem::take(&mut response.headers),
            ..Response::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unmodified_response_of_a_mount_that_opted_in_is_a_304() {
        let modified = "Tue, 14 Nov 2023 22:13:21 GMT";
        for (passthrough, since, status) in [
            ("If-Modified-Since", modified, Some(304)),
            ("If-Modified-Since", "Tue, 14 Nov 2023 22:13:20 GMT", None),
            ("If-Modified-Since", "yesterday", None),
            ("Accept", modified, None),
        ] {
            let mut response = Response::from_data(&"crl").unwrap();
            response
                .headers
                .push(("last-modified", modified.to_owned()));
            let mut headers = HeaderMap::new();
            headers.insert(IF_MODIFIED_SINCE, since.parse().unwrap());
            apply_if_modified_since(&mut response, &headers, &[passthrough.to_owned()]);
            assert_eq!(
                (response.status, response.data.is_some()),
                (status, status.is_none())
            );
        }
    }
}
