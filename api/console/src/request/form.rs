//! The body of a form, checked against the chosen namespace.

use axum::{
    body::Bytes,
    extract::{FromRequest, Request},
    response::IntoResponse,
};

use super::{namespace, outcome::Stop, pairs::Pairs};
use crate::layout::page;

/// What a form sends.
pub(crate) struct Form(pub(crate) Pairs);

impl<S: Send + Sync> FromRequest<S> for Form {
    type Rejection = Stop;

    async fn from_request(request: Request, state: &S) -> Result<Self, Stop> {
        let chosen = namespace::chosen(request.headers()).to_owned();
        let is_users = !matches!(
            request.uri().path(),
            "/ui/namespace" | "/ui/once" | "/ui/replication" | "/ui/setup" | "/ui/unseal"
        );
        let body = Bytes::from_request(request, state).await;
        let body = body.map_err(|refused| {
            let text = page::plain(
                "Invalid request",
                "The form is too large or could not be read.",
            );
            Stop::with((refused.into_response().status(), text))
        })?;
        let mut pairs = Pairs::parse(&body);
        if is_users && pairs.get(namespace::FIELD) != chosen {
            return Err(namespace::changed());
        }
        pairs.0.retain(|(name, _)| name != namespace::FIELD);
        Ok(Self(pairs))
    }
}
