//! Serves the style sheet, the script and the icon.

use axum::{
    extract::Path,
    response::{IntoResponse as _, Response},
};
use http::{StatusCode, header};

use crate::{layout::assets::ASSETS, request::pairs::Query};

/// Gives out a file.
pub(crate) async fn file(Path(name): Path<String>, Query(query): Query) -> Response {
    let Some(asset) = ASSETS.iter().find(|asset| asset.name == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let is_this = query.get("v") == format!("{:x}", asset.hash);
    let keep = if is_this {
        "public, max-age=31536000, immutable"
    } else {
        "no-store"
    };
    let headers = [
        (header::CONTENT_TYPE, asset.kind),
        (header::CACHE_CONTROL, keep),
    ];
    (headers, asset.text).into_response()
}
