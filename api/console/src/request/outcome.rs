//! How a page's handler returns.

use axum::response::{IntoResponse, Redirect, Response};

use crate::layout::text::with_query;

/// What a page ends with.
pub(crate) type Outcome = Result<Response, Stop>;

/// Why a request does not end as its page had in mind.
#[derive(Debug)]
pub(crate) enum Stop {
    /// Log in first, then come back to this address.
    LogIn(String),
    /// Something else is shown.
    Shown(Box<Response>),
}

impl Stop {
    /// Shows `response` instead.
    pub(crate) fn with(response: impl IntoResponse) -> Self {
        Self::Shown(Box::new(response.into_response()))
    }
}

impl IntoResponse for Stop {
    fn into_response(self) -> Response {
        match self {
            Self::LogIn(back) => {
                Redirect::to(&with_query("/ui/login", &[("to", &back)])).into_response()
            }
            Self::Shown(response) => *response,
        }
    }
}
