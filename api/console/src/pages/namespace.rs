//! Choosing a namespace.

use axum::response::{IntoResponse as _, Redirect};
use http::{header, request::Parts};

use crate::{
    client::{
        api::Method,
        ask, lifecycle,
        session::{self, Session},
    },
    layout::text::with_query,
    request::{
        form::Form,
        namespace::{BELOW, SUFFIX, api_of, closed, is_plain, shown},
        outcome::Outcome,
        pairs::Query,
    },
};

/// The page for choosing.
pub(crate) async fn form(Query(query): Query, parts: Parts) -> Outcome {
    let api = api_of(&parts)?;
    let below = match Session::of(&*api, &parts.headers) {
        Some(session) if matches!(lifecycle::is_open(&*api, &session, false).await, Ok(true)) => {
            ask::ask(&*api, Some(&session.token), Method::Get, BELOW)
                .await
                .keys()
        }
        Some(_) | None => Vec::new(),
    };
    Ok(shown(&*api, &below, query.get("to"), None).into_response())
}

/// Keeps the choice. Whether there is such a namespace, the next page finds out.
pub(crate) async fn choose(parts: Parts, Form(given): Form) -> Outcome {
    let path = match given.get("namespace").trim().trim_matches('/') {
        "root" => "",
        path => path,
    };
    if !is_plain(path) {
        return Err(closed(
            &*api_of(&parts)?,
            "This is not a valid namespace path.",
        ));
    }
    let (name, secure) = session::name(&parts.headers);
    let cookie = format!("{name}{SUFFIX}={path}; Path=/; HttpOnly; SameSite=Lax{secure}");
    let next = match given.given("to") {
        Some(to) => with_query("/ui/login", &[("to", to)]),
        None => "/ui/".to_owned(),
    };
    Ok(([(header::SET_COOKIE, cookie)], Redirect::to(&next)).into_response())
}
