//! The OpenID Connect URLs, to which other sites send browsers with parameters.

use http::Uri;

/// Whether other sites send browsers here with parameters: identity providers back, and programs whose users are to log in.
pub(crate) fn accepts_cross_site_query(path: &str) -> bool {
    path.starts_with("/ui/vault/auth/") && path.ends_with("/oidc/callback")
        || is_authorize_url(path)
}

fn is_authorize_url(path: &str) -> bool {
    parse_authorize_url(path).is_some()
}

/// Namespace and name of the provider whose address for logging in this is.
pub(crate) fn parse_authorize_url(path: &str) -> Option<(&str, &str)> {
    let provider_path = path.strip_prefix("/ui/vault")?.strip_suffix("/authorize")?;
    let (namespace, name) = provider_path.split_once("/identity/oidc/provider/")?;
    (!name.contains('/')).then_some((namespace.trim_start_matches('/'), name))
}

/// Where somebody who has to log in first goes on afterwards.
pub(crate) fn return_url_after_login(uri: &Uri) -> String {
    match uri.query().filter(|_| is_authorize_url(uri.path())) {
        Some(query) => format!("{}?{query}", uri.path()),
        None => uri.path().to_owned(),
    }
}
