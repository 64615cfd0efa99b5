//! Shows the warnings that the redirect after a form would otherwise lose.

use axum::{
    extract::Request,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use http::header;
use maud::html;
use serde_json::json;

use crate::{client::api::SharedApi, layout::page};

/// A middleware that replaces a redirect by a page with the warnings and a link to its target.
pub(crate) async fn show_before_redirect(request: Request, next: Next) -> Response {
    let api = request.extensions().get::<SharedApi>().cloned();
    let mut response = next.run(request).await;
    let warnings = api.map(|api| api.header_warnings()).unwrap_or_default();
    if warnings.is_empty() {
        return response;
    }
    let Some(target) = response.headers_mut().remove(header::LOCATION) else {
        return response;
    };

    let title = "Completed, with warnings";
    let content = html! {
        div.narrow {
            div.page-header { div { h1 { (title) } } }
            (page::warnings(&json!({ "warnings": warnings })))
            div.actions.gap-above {
                a.button.primary href=(String::from_utf8_lossy(target.as_bytes())) { "Continue" }
            }
        }
    };
    let mut page = page::unauthenticated_page(title, "", &content).into_response();
    for cookie in response.headers().get_all(header::SET_COOKIE) {
        page.headers_mut()
            .append(header::SET_COOKIE, cookie.clone());
    }
    page
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use crate::{
        client::api::ApiMethod,
        testing::{MockConsoleApi, send_as_browser},
    };

    #[tokio::test]
    async fn a_warning_replaces_the_redirect_and_stays_text() {
        let submit = |warnings: Vec<String>| {
            let mut api = MockConsoleApi::with_kv_mount().with_response(
                ApiMethod::Delete,
                "sys/audit/a",
                Value::Null,
            );
            api.header_warnings = warnings;
            send_as_browser(api, "POST", "/ui/cluster/audit", "disable=a&sure=1")
        };
        assert_eq!(submit(Vec::new()).await.0.status(), 303);
        let (response, page, _) = submit(vec!["<b>careful".to_owned()]).await;
        assert_eq!(response.status(), 200);
        assert!(page.contains("&lt;b&gt;careful") && page.contains(r#"href="/ui/cluster/audit""#));
    }
}
