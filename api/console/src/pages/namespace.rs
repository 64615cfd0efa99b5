//! The page for selecting a namespace.

use axum::response::{IntoResponse as _, Redirect};
use http::{header, request::Parts};

use crate::{
    client::{
        api::ApiMethod,
        calls,
        session::{self, ConsoleSession},
        session_lifecycle::{self, ReadFreshness},
    },
    layout::text::with_query,
    request::{
        form::FormBody,
        namespace::{
            CHILD_NAMESPACES_PATH, NAMESPACE_COOKIE_SUFFIX, is_valid_path, namespace_error_page,
            namespaced_api, render_selector,
        },
        page_result::PageResult,
        params::QueryParams,
    },
};

/// Shows the form, with the child namespaces if the user is logged in.
pub(crate) async fn show_selector(QueryParams(query): QueryParams, parts: Parts) -> PageResult {
    let api = namespaced_api(&parts)?;
    let children = match ConsoleSession::from_headers(&*api, &parts.headers) {
        Some(session)
            if matches!(
                session_lifecycle::is_open(&*api, &session, ReadFreshness::Confirmed).await,
                Ok(true)
            ) =>
        {
            calls::send_without_body(
                &*api,
                Some(&session.token),
                ApiMethod::Get,
                CHILD_NAMESPACES_PATH,
            )
            .await
            .keys()
        }
        Some(_) | None => Vec::new(),
    };
    Ok(render_selector(&*api, api.namespace(), &children, query.get("to"), None).into_response())
}

/// Stores the selection in a cookie. Whether the namespace exists is checked only by the next page.
pub(crate) async fn select_namespace(parts: Parts, FormBody(params): FormBody) -> PageResult {
    let path = match params.get("namespace").trim().trim_matches('/') {
        "root" => "",
        path => path,
    };
    if !is_valid_path(path) {
        return Err(namespace_error_page(
            &*namespaced_api(&parts)?,
            "This is not a valid namespace path.",
        ));
    }
    let (name, secure_attribute) = session::cookie_name_and_secure_attribute(&parts.headers);
    let cookie = format!(
        "{name}{NAMESPACE_COOKIE_SUFFIX}={path}; Path=/; HttpOnly; SameSite=Lax{secure_attribute}"
    );
    let redirect_url = match params.get_non_empty("to") {
        Some(return_url) => with_query("/ui/login", &[("to", return_url)]),
        None => "/ui/".to_owned(),
    };
    Ok(([(header::SET_COOKIE, cookie)], Redirect::to(&redirect_url)).into_response())
}
