//! The return types of page handlers.

use axum::response::{IntoResponse, Redirect, Response};
use http::StatusCode;

use crate::{
    client::api::MalformedResponse,
    layout::{page, text::with_query},
};

/// The result of a page handler.
pub(crate) type PageResult = Result<Response, EarlyResponse>;

/// A response that ends a handler early, in place of its page.
#[derive(Debug)]
pub(crate) enum EarlyResponse {
    /// Redirects to the login page, which then returns to this URL.
    RedirectToLogin(String),
    /// Another response, such as an error page.
    Page(Box<Response>),
}

impl EarlyResponse {
    /// Shows `response` instead.
    pub(crate) fn new(response: impl IntoResponse) -> Self {
        Self::Page(Box::new(response.into_response()))
    }
}

impl From<MalformedResponse> for EarlyResponse {
    fn from(_: MalformedResponse) -> Self {
        Self::new((StatusCode::BAD_GATEWAY, page::malformed_response_page()))
    }
}

impl IntoResponse for EarlyResponse {
    fn into_response(self) -> Response {
        match self {
            Self::RedirectToLogin(return_url) => {
                Redirect::to(&with_query("/ui/login", &[("to", &return_url)])).into_response()
            }
            Self::Page(response) => *response,
        }
    }
}
