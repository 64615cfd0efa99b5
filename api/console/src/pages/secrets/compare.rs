//! Compares two versions side by side. The page says which keys differ; values are shown only on
//! request.

use std::collections::BTreeSet;

use maud::{Html, html};
use serde_json::Value;

use super::{location::SecretLocation, read};
use crate::{
    layout::{page::NavigationArea, text::with_query},
    pages::wrapping::render_revealed_value,
    request::{page_result::PageResult, params::FormParams, user::ConsoleUser},
};

pub(super) async fn compare_versions(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    other_version: &str,
    query: &FormParams,
) -> PageResult {
    let parse_version = |text: &str| text.parse::<u64>().unwrap_or_default();
    let first = parse_version(other_version);
    let second = parse_version(query.get("version"));
    let old = first.min(second);
    let new = first.max(second);
    let before = read::read_values_or_error_page(user, location, old).await?;
    let after = read::read_values_or_error_page(user, location, new).await?;
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();

    let revealed_keys: Vec<&str> = query.get_all("show").collect();
    let old_text = old.to_string();
    let new_text = new.to_string();
    let reveal_url = |name: &str| {
        let mut query = vec![("compare", old_text.as_str()), ("version", &new_text)];
        query.extend(revealed_keys.iter().map(|name| ("show", *name)));
        query.push(("show", name));
        with_query(&location.url(), &query)
    };
    let cell = |name: &str, value: Option<&Value>, version: u64| -> Html {
        html! {
            @match value {
                None => span.muted { "not set" },
                Some(value) if revealed_keys.contains(&name) => {
                    (render_revealed_value(&format!("{name} in version {version}"), value))
                }
                Some(_) => {
                    div.secret-mask {
                        a.reveal href=(reveal_url(name)) {
                            "Show" span.sr-only { " " (name) " in both versions" }
                        }
                    }
                }
            }
        }
    };

    let content = html! {
        div.page-header {
            div {
                (location.breadcrumb())
                p.muted {
                    "Version " (old) " compared with version " (new) ". "
                    a href=(location.url()) { "Back to the secret" }
                }
            }
        }
        div.scroll tabindex="0" role="region" aria-label="Version comparison" {
            table.compare {
                caption.sr-only { "Values of both versions" }
                thead {
                    tr {
                        th scope="col" { "Key" }
                        th scope="col" { "Version " (old) }
                        th scope="col" { "Version " (new) }
                    }
                }
                tbody {
                    @for name in names {
                        @let old_value = before.get(name);
                        @let new_value = after.get(name);
                        tr {
                            th.mono scope="row" {
                                (name)
                                span.small {
                                    @match (old_value, new_value) {
                                        (None, _) => b.success { "added" },
                                        (_, None) => b.error { "removed" },
                                        (old_value, new_value) if old_value == new_value => {
                                            span.muted { "unchanged" }
                                        }
                                        _ => b.warning { "changed" },
                                    }
                                }
                            }
                            td { (cell(name, old_value, old)) }
                            td { (cell(name, new_value, new)) }
                        }
                    }
                }
            }
        }
    };
    user.render_page(&location.full_path(), NavigationArea::Secrets, &content)
}
