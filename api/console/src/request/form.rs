//! The body of a form, checked against the selected namespace.

use axum::{
    body::Bytes,
    extract::{FromRequest, Request},
    response::IntoResponse,
};

use super::{namespace, page_result::EarlyResponse, params::FormParams};
use crate::layout::page;

/// The fields of a submitted form.
pub(crate) struct FormBody(pub(crate) FormParams);

impl<S: Send + Sync> FromRequest<S> for FormBody {
    type Rejection = EarlyResponse;

    async fn from_request(request: Request, state: &S) -> Result<Self, EarlyResponse> {
        let selected_namespace = namespace::selected_namespace(request.headers()).to_owned();
        // These forms work the same in every namespace.
        let depends_on_namespace = !matches!(
            request.uri().path(),
            "/ui/namespace" | "/ui/once" | "/ui/replication" | "/ui/setup" | "/ui/unseal"
        );
        let body = Bytes::from_request(request, state).await;
        let body = body.map_err(|rejection| {
            let error_page = page::message_page(
                "Invalid request",
                "The form is too large or could not be read.",
            );
            EarlyResponse::new((rejection.into_response().status(), error_page))
        })?;

        let mut params = FormParams::parse(&body);
        if depends_on_namespace && params.get(namespace::NAMESPACE_INPUT) != selected_namespace {
            return Err(namespace::namespace_changed_page());
        }
        params
            .0
            .retain(|(name, _)| name != namespace::NAMESPACE_INPUT);
        Ok(Self(params))
    }
}
