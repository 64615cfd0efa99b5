//! Secrets: stores, folders, and what is in them. The address is that of the API without its middle: `/ui/secrets/payments/prod/stripe` is
//! `payments/data/prod/stripe`; a folder's ends with a slash.

mod browse;
mod compare;
mod edit;
mod metadata;
mod place;
mod read;
mod write;

use axum::extract::Path;
use http::HeaderMap;
use maud::html;

use self::place::Place;
use super::tasks;
use crate::{
    layout::{
        page::{self, Area},
        text::encoded,
    },
    request::{
        form::Form,
        frame,
        outcome::{Outcome, Stop},
        pairs::Query,
        user::{User, holds_secrets},
    },
};

/// All stores that the user may see.
pub(crate) async fn stores(user: User) -> Outcome {
    let (keys, others): (Vec<_>, Vec<_>) =
        user.stores.iter().partition(|store| holds_secrets(store));
    let others: Vec<_> = others
        .into_iter()
        .filter(|store| !matches!(store.kind.as_str(), "system" | "identity"))
        .collect();
    let content = html! {
        div.head {
            div { h1 { "Secrets" } p.soft { "The secrets engines that your policies give you access to." } }
            @if user.rights.may_write("sys/mounts/") { a.button href="/ui/enable/secret" { "Enable secrets engine" } }
        }
        div.split {
            div {
                @if keys.is_empty() {
                    p { "You have no access to a KV engine. Ask an administrator for a policy." }
                } @else {
                    table {
                        caption.unseen { "KV engines" }
                        thead { tr { th scope="col" { "KV engine" } th.wide scope="col" { "Description" } th scope="col" { "Protection" } } }
                        tbody {
                            @for store in &keys {
                                tr {
                                    td.path { a href={ "/ui/secrets/" (encoded(&store.path)) } { (store.path) } }
                                    td.wide { (store.description) }
                                    td { (frame::protection(&user, store)) }
                                }
                            }
                        }
                    }
                }
                @if !others.is_empty() {
                    section {
                        h2 { "Other secrets engines" }
                        table {
                            caption.unseen { "Other secrets engines" }
                            thead { tr { th scope="col" { "Engine" } th scope="col" { "Type" } th.wide scope="col" { "Description" } } }
                            tbody {
                                @for store in &others {
                                    tr { td.path { a href=(tasks::landing(&store.path, &store.kind)) { (store.path) } } td { (store.kind) } td.wide { (store.description) } }
                                }
                            }
                        }
                    }
                }
            }
            div {
                section {
                    h2 { "Response wrapping" }
                    p { "Share a secret with a link that can be opened only once." }
                    @if user.rights.may_write("sys/wrapping/wrap") { p.after { a href="/ui/wrap" { "Wrap a secret" } } }
                    p.after { a href="/ui/once" { "Unwrap a secret" } }
                }
                section {
                    h2 { a href="/ui/at/" { "API explorer" } }
                    p { "A form for every API endpoint." }
                }
            }
        }
    };
    user.page("Secrets", Area::Secrets, &content)
}

/// A folder or a secret.
pub(crate) async fn show(user: User, Path(path): Path<String>, Query(query): Query) -> Outcome {
    let place = Place::find(&user, &path)?;
    if place.is_folder {
        let draft = edit::Draft {
            json: (query.get("new") == "json").then(|| "{}".to_owned()),
            ..edit::Draft::default()
        };
        return match query.has("new") {
            true => edit::new(&user, &place, &draft, None).await,
            false => browse::folder(&user, &place, &query).await,
        };
    }
    match (query.get("edit"), query.get("ask"), query.given("compare")) {
        ("", "", None) => read::secret(&user, &place, &query).await,
        ("", "", Some(with)) => compare::versions(&user, &place, with, &query).await,
        ("about", ..) => metadata::show(&user, &place).await,
        ("", asked, _) => write::confirm(&user, &place, asked, &query).await,
        (form, ..) => edit::secret(&user, &place, form).await,
    }
}

/// A form of one of these pages.
pub(crate) async fn change(
    user: User,
    Path(path): Path<String>,
    headers: HeaderMap,
    Form(form): Form,
) -> Outcome {
    let place = Place::find(&user, &path)?;
    write::change(&user, &place, &headers, &form).await
}

impl Place<'_> {
    /// Finds what an address is about.
    fn find<'u>(user: &'u User, path: &str) -> Result<Place<'u>, Stop> {
        Place::of(&user.stores, path).ok_or_else(|| {
            let text =
                "No KV engine is mounted at this path, or your policies do not grant access to it.";
            Stop::with((http::StatusCode::NOT_FOUND, page::plain("Not found", text)))
        })
    }
}

#[cfg(test)]
mod tests {
    use http::{StatusCode, header};
    use serde_json::json;

    use crate::{
        client::api::Method,
        testing::{Canned, visit},
    };

    /// A secret `a` with one field, whose name and value are markup.
    fn api() -> Canned {
        let names = json!({ "data": { "subkeys": { "<b>": null }, "metadata": { "version": 3 } } });
        let metadata = json!({ "data": { "current_version": 3, "versions": { "3": { "created_time": "2026-12-17T18:40:05Z", "deletion_time": "", "destroyed": false } } } });
        Canned::with_store()
            .says(Method::Get, "secret/subkeys/a", names)
            .says(Method::Get, "secret/metadata/a", metadata)
            .says(
                Method::Get,
                "secret/data/a",
                json!({ "data": { "data": { "<b>": "<i>secret" } } }),
            )
    }

    #[tokio::test]
    async fn a_value_is_read_and_sent_only_when_it_is_asked_for() {
        let (response, page, api) = visit(api(), "GET", "/ui/secrets/secret/a", "").await;
        assert_eq!(response.status(), StatusCode::OK);
        assert!(
            page.contains("&lt;b&gt;") && !page.contains("<b>&lt;") && !page.contains("secret&gt;")
        );
        {
            let asked = api.asked.lock().unwrap();
            assert!(!asked.iter().any(|(_, path, _)| path == "secret/data/a"));
        }
        let (_, page, _) = visit(self::api(), "GET", "/ui/secrets/secret/a?show=%3Cb%3E", "").await;
        assert!(page.contains("&lt;i&gt;secret"));
    }

    #[tokio::test]
    async fn a_write_names_the_version_that_was_seen() {
        let api = api().says(Method::Patch, "secret/data/a", json!({}));
        let form = "do=fields&cas=3&old=%3Cb%3E&value=&name=new&text=x";
        let (response, _, api) = visit(api, "POST", "/ui/secrets/secret/a", form).await;
        assert_eq!(
            response.headers()[header::LOCATION],
            "/ui/secrets/secret/a?done=saved"
        );
        let asked = api.asked.lock().unwrap();
        let (_, _, body) = asked
            .iter()
            .find(|(method, path, _)| *method == Method::Patch && path == "secret/data/a")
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
            let address = format!("/ui/secrets/secret/a{query}");
            let (_, page, _) = visit(api(), "GET", &address, "").await;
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
                Method::Patch,
                "secret/data/a",
            ),
            ("do=json&cas=3&json=%7B%7D", Method::Post, "secret/data/a"),
            ("do=delete&version=3", Method::Delete, "secret/data/a"),
            ("do=undelete&version=3", Method::Post, "secret/undelete/a"),
            ("do=destroy&version=3", Method::Post, "secret/destroy/a"),
            ("do=remove&version=3", Method::Delete, "secret/metadata/a"),
        ] {
            for (created, is_sent) in [
                ("2026-12-17T18:40:05Z", true),
                ("2026-12-01T00:00:00Z", false),
            ] {
                let form = format!("{form}&created={created}");
                let (_, _, api) = visit(api(), "POST", "/ui/secrets/secret/a", &form).await;
                let asked = api.asked.lock().unwrap();
                let was_sent = asked.iter().any(|it| it.0 == method && it.1 == path);
                assert_eq!(was_sent, is_sent, "{form}");
            }
        }
    }

    #[tokio::test]
    async fn who_is_not_known_is_asked_to_log_in() {
        // The API says 403 to everything.
        let (response, _, _) = visit(Canned::default(), "GET", "/ui/secrets/secret/a", "").await;
        assert_eq!(response.status(), StatusCode::SEE_OTHER);
        assert_eq!(
            response.headers()[header::LOCATION],
            "/ui/login?to=%2Fui%2Fsecrets%2Fsecret%2Fa"
        );
    }
}
