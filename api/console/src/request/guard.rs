//! Protection against cross-site requests: they may neither change nor reveal anything.
//!
//! Invariants
//! - A form counts only if the browser says that one of our own pages sent it: by `Sec-Fetch-Site`, which pages cannot set, or, where
//!   that is not sent (plain HTTP, old browsers), by an `Origin` that is where the request went.
//! - A link on another site leads to a page, never to a value: parameters that it brings along are dropped.
//! - No page can be put into another one, and none runs a script that is not ours.
//!
//! Source: W3C Fetch Metadata Request Headers; OWASP, Cross-Site Request Forgery Prevention.

use axum::{
    extract::Request,
    middleware::Next,
    response::{IntoResponse as _, Redirect, Response},
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};

use super::oidc::comes_from_elsewhere;
use crate::layout::page;

/// Only our own style sheet and script, no frames, no forms to elsewhere. No script can turn text into markup but where the script
/// says so by name.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; form-action 'self'; \
     frame-ancestors 'none'; base-uri 'none'; require-trusted-types-for 'script'; trusted-types strongroom";

/// Sent with every page, unless it says otherwise.
const HEADERS: [(HeaderName, &str); 7] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    // Not `no-referrer`: browsers would then hide where a form of ours comes from.
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        "same-origin",
    ),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    ),
];

/// Stands in front of every page.
pub(crate) async fn check(request: Request, next: Next) -> Response {
    let mut response = match verdict(request.method(), request.uri(), request.headers()) {
        Verdict::Fine => next.run(request).await,
        Verdict::WithoutParameters => Redirect::to(request.uri().path()).into_response(),
        Verdict::Refused => (
            StatusCode::FORBIDDEN,
            page::plain(
                "Cross-site request rejected",
                "This request was not sent by this console. Another site may have tried to act on your behalf. Nothing was changed. Open the page directly and try again.",
            ),
        )
            .into_response(),
    };
    for (name, value) in HEADERS {
        let entry = response.headers_mut().entry(name);
        entry.or_insert(HeaderValue::from_static(value));
    }
    response
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Fine,
    /// A link from elsewhere: the page, and nothing more.
    WithoutParameters,
    Refused,
}

fn verdict(method: &Method, uri: &Uri, headers: &HeaderMap) -> Verdict {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let site = text("sec-fetch-site");
    if method == Method::GET || method == Method::HEAD {
        let is_elsewhere = site.is_some_and(|site| !matches!(site, "same-origin" | "none"));
        return match is_elsewhere {
            false => Verdict::Fine,
            // A page may lead here. It may not have a look at what is here, as an image or by a script.
            true if text("sec-fetch-mode") != Some("navigate") => Verdict::Refused,
            true if uri.query().is_some() && !comes_from_elsewhere(uri.path()) => {
                Verdict::WithoutParameters
            }
            true => Verdict::Fine,
        };
    }
    let is_own = match site {
        Some(site) => site == "same-origin",
        None => {
            let host = uri.authority().map(http::uri::Authority::as_str);
            let host = host.or_else(|| text("host"));
            let origin = text("origin").and_then(|origin| origin.split_once("://"));
            host.is_some() && origin.map(|(_, host)| host) == host
        }
    };
    if is_own {
        Verdict::Fine
    } else {
        Verdict::Refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_sites_get_nothing_done() {
        use Verdict::{Fine, Refused, WithoutParameters};
        for (method, uri, headers, want) in [
            (
                "POST",
                "/ui/login",
                &[("sec-fetch-site", "same-origin")][..],
                Fine,
            ),
            (
                "POST",
                "/ui/login",
                &[("sec-fetch-site", "same-site")],
                Refused,
            ),
            (
                "POST",
                "/ui/login",
                &[("sec-fetch-site", "cross-site")],
                Refused,
            ),
            ("POST", "/ui/login", &[("sec-fetch-site", "none")], Refused),
            ("POST", "/ui/login", &[], Refused),
            (
                "POST",
                "/ui/login",
                &[("host", "a:1"), ("origin", "http://a:1")],
                Fine,
            ),
            (
                "POST",
                "/ui/login",
                &[("host", "a:1"), ("origin", "http://a:2")],
                Refused,
            ),
            (
                "POST",
                "/ui/login",
                &[("host", "a"), ("origin", "null")],
                Refused,
            ),
            (
                "POST",
                "https://a/ui/login",
                &[("origin", "https://a")],
                Fine,
            ),
            (
                "POST",
                "https://a/ui/login",
                &[("origin", "https://b"), ("host", "b")],
                Refused,
            ),
            (
                "POST",
                "/ui/login",
                &[
                    ("host", "a"),
                    ("origin", "http://a"),
                    ("sec-fetch-site", "cross-site"),
                ],
                Refused,
            ),
            ("GET", "/ui/?a=b", &[], Fine),
            ("GET", "/ui/?a=b", &[("sec-fetch-site", "none")], Fine),
            (
                "GET",
                "/ui/?a=b",
                &[
                    ("sec-fetch-site", "cross-site"),
                    ("sec-fetch-mode", "navigate"),
                ],
                WithoutParameters,
            ),
            (
                "GET",
                "/ui/",
                &[
                    ("sec-fetch-site", "cross-site"),
                    ("sec-fetch-mode", "navigate"),
                ],
                Fine,
            ),
            (
                "GET",
                "/ui/vault/auth/oidc/oidc/callback?code=a&state=b",
                &[
                    ("sec-fetch-site", "cross-site"),
                    ("sec-fetch-mode", "navigate"),
                ],
                Fine,
            ),
            (
                "GET",
                "/ui/",
                &[
                    ("sec-fetch-site", "cross-site"),
                    ("sec-fetch-mode", "no-cors"),
                ],
                Refused,
            ),
        ] {
            let pairs = headers.iter();
            let headers: HeaderMap = pairs
                .map(|(name, value)| {
                    (
                        HeaderName::from_static(name),
                        HeaderValue::from_static(value),
                    )
                })
                .collect();
            let method: Method = method.parse().unwrap();
            let uri: Uri = uri.parse().unwrap();
            assert_eq!(
                verdict(&method, &uri, &headers),
                want,
                "{method} {uri} {headers:?}"
            );
        }
    }
}
