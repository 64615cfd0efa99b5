//! The pages of KV mounts, folders and secrets. A URL is the API path without its endpoint segment:
//! `/ui/secrets/payments/prod/stripe` is `payments/data/prod/stripe`. A folder's URL ends with a
//! slash.
//!
//! In a query, `edit=about` selects the metadata form, and `ask=ACTION` the confirmation page of
//! that action.

mod browse;
mod compare;
mod edit;
mod location;
mod metadata;
mod read;
mod recover;
pub(crate) mod recover_mount;
mod write;

use axum::extract::Path;
use http::HeaderMap;
use maud::{Html, html};

use self::location::SecretLocation;
use super::tasks;
use crate::{
    layout::{
        page::{self, NavigationArea},
        text::percent_encode_path,
    },
    request::{
        form::FormBody,
        page_frame,
        page_result::{EarlyResponse, PageResult},
        params::QueryParams,
        user::{ConsoleUser, RECOVER_MOUNT_PATH, VisibleMount, is_kv_mount},
    },
};

/// Lists the secrets engines that the user may see.
pub(crate) async fn list_engines(user: ConsoleUser) -> PageResult {
    let (kv_engines, other_engines): (Vec<_>, Vec<_>) = user
        .secrets_engines
        .iter()
        .partition(|mount| is_kv_mount(mount));
    let other_engines: Vec<_> = other_engines
        .into_iter()
        .filter(|mount| !matches!(mount.mount_type.as_str(), "system" | "identity"))
        .collect();
    let may_recover = user.preloaded_capabilities.allows_write(RECOVER_MOUNT_PATH);

    let content = html! {
        div.page-header {
            div {
                h1 { "Secrets" }
                p.muted { "The secrets engines that your policies give you access to." }
            }
            @if user.preloaded_capabilities.allows_write("sys/mounts/") {
                a.button href="/ui/enable/secret" { "Enable secrets engine" }
            }
        }
        div.columns {
            div {
                @if kv_engines.is_empty() {
                    p { "You have no access to a KV engine. Ask an administrator for a policy." }
                } @else {
                    (render_kv_engines(&user, &kv_engines))
                }
                @if !other_engines.is_empty() {
                    section {
                        h2 { "Other secrets engines" }
                        table {
                            caption.sr-only { "Other secrets engines" }
                            thead {
                                tr {
                                    th scope="col" { "Engine" }
                                    th scope="col" { "Type" }
                                    th.desktop-only scope="col" { "Description" }
                                }
                            }
                            tbody {
                                @for mount in &other_engines {
                                    tr {
                                        td.mono {
                                            a href=(tasks::mount_landing_url(
                                                &mount.path,
                                                &mount.mount_type,
                                            )) {
                                                (mount.path)
                                            }
                                        }
                                        td { (mount.type_name) }
                                        td.desktop-only.message { (mount.description) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            div {
                @if may_recover {
                    section {
                        h2 { a href=(recover_mount::URL) { "Recover a secrets engine" } }
                        p { "Copy a disabled engine back from the backups." }
                    }
                }
                section {
                    h2 { "Response wrapping" }
                    p { "Share a secret with a link that can be opened only once." }
                    @if user.preloaded_capabilities.allows_write("sys/wrapping/wrap") {
                        p.gap-above { a href="/ui/wrap" { "Wrap a secret" } }
                    }
                    p.gap-above { a href="/ui/once" { "Unwrap a secret" } }
                }
                section {
                    h2 { a href="/ui/at/" { "API explorer" } }
                    p { "A form for every API endpoint." }
                }
            }
        }
    };

    user.render_page("Secrets", NavigationArea::Secrets, &content)
}

fn render_kv_engines(user: &ConsoleUser, engines: &[&VisibleMount]) -> Html {
    html! {
        table {
            caption.sr-only { "KV engines" }
            thead {
                tr {
                    th scope="col" { "KV engine" }
                    th.desktop-only scope="col" { "Description" }
                    th scope="col" { "Protection" }
                }
            }
            tbody {
                @for mount in engines {
                    tr {
                        td.mono {
                            a href={
                                "/ui/secrets/" (percent_encode_path(&mount.path))
                            } {
                                (mount.path)
                            }
                        }
                        td.desktop-only.message { (mount.description) }
                        td { (page_frame::render_protection_badge(user, mount)) }
                    }
                }
            }
        }
    }
}

/// Shows the page of a folder or a secret that the query selects.
pub(crate) async fn show_secret_or_folder(
    user: ConsoleUser,
    Path(path): Path<String>,
    QueryParams(query): QueryParams,
) -> PageResult {
    let location = SecretLocation::resolve(&user, &path)?;
    if location.is_folder && query.has("recover") {
        return recover::show_form(&user, &location, &query, None).await;
    }
    if location.is_folder {
        let draft = edit::SecretDraft {
            json: (query.get("new") == "json").then(|| "{}".to_owned()),
            ..edit::SecretDraft::default()
        };
        return match query.has("new") {
            true => edit::show_create_form(&user, &location, &draft, None).await,
            false => browse::show_folder(&user, &location, &query).await,
        };
    }

    match (
        query.get("edit"),
        query.get("ask"),
        query.get_non_empty("compare"),
    ) {
        ("", "", None) => read::show_secret(&user, &location, &query).await,
        ("", "", Some(other_version)) => {
            compare::compare_versions(&user, &location, other_version, &query).await
        }
        ("about", ..) => metadata::show_metadata_form(&user, &location).await,
        ("", action, _) => write::show_confirmation(&user, &location, action, &query).await,
        (editor, ..) => edit::show_edit_form(&user, &location, editor).await,
    }
}

/// Handles a form of a folder or a secret.
pub(crate) async fn submit_secret_form(
    user: ConsoleUser,
    Path(path): Path<String>,
    headers: HeaderMap,
    FormBody(form): FormBody,
) -> PageResult {
    let location = SecretLocation::resolve(&user, &path)?;
    write::dispatch_action(&user, &location, &headers, &form).await
}

impl SecretLocation<'_> {
    /// Resolves `path` among the user's KV mounts, or fails with a 404 page.
    fn resolve<'u>(user: &'u ConsoleUser, path: &str) -> Result<SecretLocation<'u>, EarlyResponse> {
        SecretLocation::from_path(&user.secrets_engines, path).ok_or_else(|| {
            let text =
                "No KV engine is mounted at this path, or your policies do not grant access to it.";
            EarlyResponse::new((
                http::StatusCode::NOT_FOUND,
                page::message_page("Not found", text),
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use http::{StatusCode, header};
    use serde_json::json;

    use crate::{
        client::api::ApiMethod,
        testing::{MockConsoleApi, send_as_browser},
    };

    /// A secret `a` with one field, whose name and value are HTML that pages must escape.
    fn api() -> MockConsoleApi {
        let names = json!({ "data": { "subkeys": { "<b>": null }, "metadata": { "version": 3 } } });
        let metadata = json!({
            "data": {
                "current_version": 3,
                "versions": {
                    "3": {
                        "created_time": "2026-12-17T18:40:05Z",
                        "deletion_time": "",
                        "destroyed": false,
                    },
                },
            },
        });
        MockConsoleApi::with_kv_mount()
            .with_response(ApiMethod::Get, "secret/subkeys/a", names)
            .with_response(ApiMethod::Get, "secret/metadata/a", metadata)
            .with_response(
                ApiMethod::Get,
                "secret/data/a",
                json!({ "data": { "data": { "<b>": "<i>secret" } } }),
            )
    }

    #[tokio::test]
    async fn a_value_is_read_and_sent_only_when_it_is_asked_for() {
        let (response, page, api) = send_as_browser(api(), "GET", "/ui/secrets/secret/a", "").await;
        assert_eq!(response.status(), StatusCode::OK);
        assert!(
            page.contains("&lt;b&gt;") && !page.contains("<b>&lt;") && !page.contains("secret&gt;")
        );
        {
            let requests = api.requests.lock().unwrap();
            assert!(!requests.iter().any(|(_, path, _)| path == "secret/data/a"));
        }
        let (_, page, _) =
            send_as_browser(self::api(), "GET", "/ui/secrets/secret/a?show=%3Cb%3E", "").await;
        assert!(page.contains("&lt;i&gt;secret"));
    }

    #[tokio::test]
    async fn a_write_uses_check_and_set_with_the_version_of_the_form() {
        let api = api().with_response(ApiMethod::Patch, "secret/data/a", json!({}));
        let form = "do=fields&cas=3&old=%3Cb%3E&value=&name=new&text=x";
        let (response, _, api) = send_as_browser(api, "POST", "/ui/secrets/secret/a", form).await;
        assert_eq!(
            response.headers()[header::LOCATION],
            "/ui/secrets/secret/a?done=saved"
        );
        let requests = api.requests.lock().unwrap();
        let (_, _, body) = requests
            .iter()
            .find(|(method, path, _)| *method == ApiMethod::Patch && path == "secret/data/a")
            .unwrap();
        assert_eq!(
            *body,
            json!({ "data": { "new": "x" }, "options": { "cas": 3 } })
        );
    }

    #[tokio::test]
    async fn forms_carry_the_creation_time_of_their_version() {
        for query in [
            "",
            "?edit=fields",
            "?edit=json",
            "?ask=destroy&version=3",
            "?ask=remove&version=3",
        ] {
            let url = format!("/ui/secrets/secret/a{query}");
            let (_, page, _) = send_as_browser(api(), "GET", &url, "").await;
            assert!(
                page.contains(r#"name="created" value="2026-12-17T18:40:05Z""#),
                "{query}"
            );
        }
    }

    #[tokio::test]
    async fn a_form_does_not_change_a_secret_that_was_created_again() {
        for (form, method, path) in [
            (
                "do=fields&cas=3&name=new&text=x",
                ApiMethod::Patch,
                "secret/data/a",
            ),
            (
                "do=json&cas=3&json=%7B%7D",
                ApiMethod::Post,
                "secret/data/a",
            ),
            ("do=delete&version=3", ApiMethod::Delete, "secret/data/a"),
            (
                "do=undelete&version=3",
                ApiMethod::Post,
                "secret/undelete/a",
            ),
            ("do=destroy&version=3", ApiMethod::Post, "secret/destroy/a"),
            (
                "do=remove&version=3",
                ApiMethod::Delete,
                "secret/metadata/a",
            ),
        ] {
            for (created, is_sent) in [
                ("2026-12-17T18:40:05Z", true),
                ("2026-12-01T00:00:00Z", false),
            ] {
                let form = format!("{form}&created={created}");
                let (_, _, api) =
                    send_as_browser(api(), "POST", "/ui/secrets/secret/a", &form).await;
                let requests = api.requests.lock().unwrap();
                let was_sent = requests.iter().any(|it| it.0 == method && it.1 == path);
                assert_eq!(was_sent, is_sent, "{form}");
            }
        }
    }

    #[tokio::test]
    async fn an_edit_does_not_silently_drop_the_keys_of_a_deleted_version() {
        for (form, is_written) in [
            ("do=fields&cas=3&old=kept&value=&old=edited&value=x", false),
            // The form lists no stored keys, as when it is shown again after the rejection in the
            // first case.
            ("do=fields&cas=3&name=edited&text=x", true),
        ] {
            let api = MockConsoleApi::with_kv_mount()
                .with_error(ApiMethod::Patch, "secret/data/a", 404)
                .with_error(ApiMethod::Get, "secret/data/a", 404)
                .with_response(ApiMethod::Post, "secret/data/a", json!({}));
            let (_, page, api) = send_as_browser(api, "POST", "/ui/secrets/secret/a", form).await;

            let requests = api.requests.lock().unwrap();
            let was_written = requests
                .iter()
                .any(|(method, path, _)| *method == ApiMethod::Post && path == "secret/data/a");
            assert_eq!(was_written, is_written, "{form}");
            if !is_written {
                assert!(page.contains("deleted while you were editing"), "{page}");
                assert!(page.contains(r#"name="name" value="edited""#), "{page}");
                assert!(!page.contains(r#"name="old""#), "{page}");
            }
        }
    }

    #[tokio::test]
    async fn an_unauthenticated_user_is_sent_to_the_login() {
        // The API responds with 403 to every request.
        let (response, _, _) =
            send_as_browser(MockConsoleApi::default(), "GET", "/ui/secrets/secret/a", "").await;
        assert_eq!(response.status(), StatusCode::SEE_OTHER);
        assert_eq!(
            response.headers()[header::LOCATION],
            "/ui/login?to=%2Fui%2Fsecrets%2Fsecret%2Fa"
        );
    }
}
