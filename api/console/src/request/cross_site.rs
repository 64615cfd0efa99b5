//! Protection against cross-site requests: they may neither change nor reveal anything.
//!
//! Invariants
//! - A form is accepted only if the browser says that a console page sent it. The evidence is
//!   `Sec-Fetch-Site`, which pages cannot set, or, where that is not sent (plain HTTP, old
//!   browsers), an `Origin` that matches the request's host.
//! - A link on another site leads to a page, never to a secret value: its query parameters are
//!   dropped, except at the OpenID Connect URLs. This relies on `Sec-Fetch-Site`: a GET without
//!   that header is served as it is.
//! - No page can be framed, and none runs a script other than the console's.
//!
//! Source: W3C Fetch Metadata Request Headers; OWASP, Cross-Site Request Forgery Prevention.

use axum::{
    extract::Request,
    middleware::Next,
    response::{IntoResponse as _, Redirect, Response},
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};

use super::oidc::accepts_cross_site_query;
use crate::layout::page;

/// Allows only the console's own style sheet and script, no frames, and no forms to other sites.
/// Scripts can turn text into markup only through the Trusted Types policy `strongroom`.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; \
                                       connect-src 'self'; img-src 'self'; form-action 'self'; \
                                       frame-ancestors 'none'; base-uri 'none'; \
                                       require-trusted-types-for 'script'; trusted-types \
                                       strongroom";

/// Added to every response, unless the handler has set the header.
const SECURITY_HEADERS: [(HeaderName, &str); 7] = [
    (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    // Not `no-referrer`: browsers would then hide the origin of the console's own forms.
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

/// The middleware in front of every page.
pub(crate) async fn protect_from_cross_site_requests(request: Request, next: Next) -> Response {
    let mut response = match classify_request(request.method(), request.uri(), request.headers()) {
        CrossSiteDecision::Allow => next.run(request).await,
        CrossSiteDecision::RedirectWithoutQuery => {
            Redirect::to(request.uri().path()).into_response()
        }
        CrossSiteDecision::Reject => (
            StatusCode::FORBIDDEN,
            page::message_page(
                "Cross-site request rejected",
                "This request was not sent by this console. Another site may have tried to act on \
                 your behalf. Nothing was changed. Open the page directly and try again.",
            ),
        )
            .into_response(),
    };
    for (name, value) in SECURITY_HEADERS {
        let entry = response.headers_mut().entry(name);
        entry.or_insert(HeaderValue::from_static(value));
    }
    response
}

#[derive(Debug, PartialEq, Eq)]
enum CrossSiteDecision {
    Allow,
    /// A link from another site: load the page without its query parameters.
    RedirectWithoutQuery,
    Reject,
}

fn classify_request(method: &Method, uri: &Uri, headers: &HeaderMap) -> CrossSiteDecision {
    let header_value = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let fetch_site = header_value("sec-fetch-site");
    if method == Method::GET || method == Method::HEAD {
        let is_cross_site =
            fetch_site.is_some_and(|fetch_site| !matches!(fetch_site, "same-origin" | "none"));
        return match is_cross_site {
            false => CrossSiteDecision::Allow,
            // Another site may navigate here, but may not load the response as an image or from a
            // script.
            true if header_value("sec-fetch-mode") != Some("navigate") => CrossSiteDecision::Reject,
            true if uri.query().is_some() && !accepts_cross_site_query(uri.path()) => {
                CrossSiteDecision::RedirectWithoutQuery
            }
            true => CrossSiteDecision::Allow,
        };
    }

    let is_same_origin = match fetch_site {
        Some(fetch_site) => fetch_site == "same-origin",
        None => {
            let host = uri.authority().map(http::uri::Authority::as_str);
            let host = host.or_else(|| header_value("host"));
            let origin = header_value("origin").and_then(|origin| origin.split_once("://"));
            host.is_some() && origin.map(|(_, host)| host) == host
        }
    };
    if is_same_origin {
        CrossSiteDecision::Allow
    } else {
        CrossSiteDecision::Reject
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cross_site_requests_are_rejected_except_for_navigation() {
        use CrossSiteDecision::{Allow, RedirectWithoutQuery, Reject};
        for (method, uri, headers, want) in [
            (
                "POST",
                "/ui/login",
                &[("sec-fetch-site", "same-origin")][..],
                Allow,
            ),
            (
                "POST",
                "/ui/login",
                &[("sec-fetch-site", "same-site")],
                Reject,
            ),
            (
                "POST",
                "/ui/login",
                &[("sec-fetch-site", "cross-site")],
                Reject,
            ),
            ("POST", "/ui/login", &[("sec-fetch-site", "none")], Reject),
            ("POST", "/ui/login", &[], Reject),
            (
                "POST",
                "/ui/login",
                &[("host", "a:1"), ("origin", "http://a:1")],
                Allow,
            ),
            (
                "POST",
                "/ui/login",
                &[("host", "a:1"), ("origin", "http://a:2")],
                Reject,
            ),
            (
                "POST",
                "/ui/login",
                &[("host", "a"), ("origin", "null")],
                Reject,
            ),
            (
                "POST",
                "https://a/ui/login",
                &[("origin", "https://a")],
                Allow,
            ),
            (
                "POST",
                "https://a/ui/login",
                &[("origin", "https://b"), ("host", "b")],
                Reject,
            ),
            (
                "POST",
                "/ui/login",
                &[
                    ("host", "a"),
                    ("origin", "http://a"),
                    ("sec-fetch-site", "cross-site"),
                ],
                Reject,
            ),
            ("GET", "/ui/?a=b", &[], Allow),
            ("GET", "/ui/?a=b", &[("sec-fetch-site", "none")], Allow),
            (
                "GET",
                "/ui/?a=b",
                &[
                    ("sec-fetch-site", "cross-site"),
                    ("sec-fetch-mode", "navigate"),
                ],
                RedirectWithoutQuery,
            ),
            (
                "GET",
                "/ui/",
                &[
                    ("sec-fetch-site", "cross-site"),
                    ("sec-fetch-mode", "navigate"),
                ],
                Allow,
            ),
            (
                "GET",
                "/ui/vault/auth/oidc/oidc/callback?code=a&state=b",
                &[
                    ("sec-fetch-site", "cross-site"),
                    ("sec-fetch-mode", "navigate"),
                ],
                Allow,
            ),
            (
                "GET",
                "/ui/",
                &[
                    ("sec-fetch-site", "cross-site"),
                    ("sec-fetch-mode", "no-cors"),
                ],
                Reject,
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
                classify_request(&method, &uri, &headers),
                want,
                "{method} {uri} {headers:?}"
            );
        }
    }
}
