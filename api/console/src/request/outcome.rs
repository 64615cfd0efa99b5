//! How a page's handler returns.

use axum::response::{IntoResponse, Redirect, Response};

use crate::layout::text::with_query;

/// What a page ends with.
pub(crate) type PageResult = Result<Response, EarlyResponse>;

/// Why a request does not end as its page had in mind.
#[derive(Debug)]
pub(crate) enum EarlyResponse {
    /// Log in first, then come back to this address.
    RedirectToLogin(String),
    /// Something else is shown.
    Page(Box<Response>),
}

impl EarlyResponse {
    /// Shows `response` instead.
    pub(crate) fn new(response: impl IntoResponse) -> Self {
        Self::Page(Box::new(response.into_response()))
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
