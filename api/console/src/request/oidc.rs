//! The OpenID Connect URLs, to which other sites send browsers with parameters.

use http::Uri;

/// Whether other sites send browsers here with parameters: identity providers back, and programs whose users are to log in.
pub(crate) fn comes_from_elsewhere(path: &str) -> bool {
    path.starts_with("/ui/vault/auth/") && path.ends_with("/oidc/callback") || is_ours(path)
}

fn is_ours(path: &str) -> bool {
    provider(path).is_some()
}

/// Namespace and name of the provider whose address for logging in this is.
pub(crate) fn provider(path: &str) -> Option<(&str, &str)> {
    let inside = path.strip_prefix("/ui/vault")?.strip_suffix("/authorize")?;
    let (namespace, name) = inside.split_once("/identity/oidc/provider/")?;
    (!name.contains('/')).then_some((namespace.trim_start_matches('/'), name))
}

/// Where somebody who has to log in first goes on afterwards.
pub(crate) fn afterwards(uri: &Uri) -> String {
    match uri.query().filter(|_| is_ours(uri.path())) {
        Some(query) => format!("{}?{query}", uri.path()),
        None => uri.path().to_owned(),
    }
}
