//! The OpenID Connect URLs, to which other sites send browsers with parameters.

use http::Uri;

/// Whether other sites may send browsers to `path` with parameters: identity providers to the
/// callback, and applications to the authorization endpoint.
pub(crate) fn accepts_cross_site_query(path: &str) -> bool {
    path.starts_with("/ui/vault/auth/") && path.ends_with("/oidc/callback")
        || is_authorize_url(path)
}

fn is_authorize_url(path: &str) -> bool {
    parse_authorize_url(path).is_some()
}

/// The namespace and provider name in the URL of an authorization endpoint.
pub(crate) fn parse_authorize_url(path: &str) -> Option<(&str, &str)> {
    let provider_path = path.strip_prefix("/ui/vault")?.strip_suffix("/authorize")?;
    let (namespace, name) = provider_path.split_once("/identity/oidc/provider/")?;
    (!name.contains('/')).then_some((namespace.trim_start_matches('/'), name))
}

/// The URL to return to after a login. Only an authorization request keeps its query.
pub(crate) fn return_url_after_login(uri: &Uri) -> String {
    match uri.query() {
        Some(query) if is_authorize_url(uri.path()) => format!("{}?{query}", uri.path()),
        Some(_) | None => uri.path().to_owned(),
    }
}
