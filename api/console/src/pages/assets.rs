//! Serves the style sheet, the script and the icon.

use axum::{
    extract::Path,
    response::{IntoResponse as _, Response},
};
use http::{StatusCode, header};

use crate::{layout::assets::ASSETS, request::params::QueryParams};

/// Serves an asset. It may be cached only if the URL has its hash.
pub(crate) async fn serve_asset(
    Path(name): Path<String>,
    QueryParams(query): QueryParams,
) -> Response {
    let Some(asset) = ASSETS.iter().find(|asset| asset.name == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let hash_matches = query.get("v") == format!("{:x}", asset.hash);
    let cache_control = if hash_matches {
        "public, max-age=31536000, immutable"
    } else {
        "no-store"
    };
    let headers = [
        (header::CONTENT_TYPE, asset.content_type),
        (header::CACHE_CONTROL, cache_control),
    ];
    (headers, asset.content).into_response()
}
