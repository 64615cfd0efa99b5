//! Two versions side by side. What differs is said at once; the values are shown when they are asked for.

use std::collections::BTreeSet;

use maud::{Markup, html};
use serde_json::Value;

use super::{place::Place, read};
use crate::{
    layout::{
        page::{self, Area},
        text::with_query,
    },
    pages::once::uncovered,
    request::{outcome::Outcome, pairs::Pairs, user::User},
};

pub(super) async fn versions(user: &User, place: &Place<'_>, with: &str, query: &Pairs) -> Outcome {
    let number = |text: &str| text.parse::<u64>().unwrap_or_default();
    let (one, other) = (number(with), number(query.get("version")));
    let (old, new) = (one.min(other), one.max(other));
    let before = read::values_or_stop(user, place, old).await?;
    let after = read::values_or_stop(user, place, new).await?;
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let shown: Vec<&str> = query.all("show").collect();
    let (old_text, new_text) = (old.to_string(), new.to_string());
    let link = |name: &str| {
        let mut query = vec![("compare", old_text.as_str()), ("version", &new_text)];
        query.extend(shown.iter().map(|name| ("show", *name)));
        query.push(("show", name));
        with_query(&place.address(), &query)
    };
    let cell = |name: &str, value: Option<&Value>, version: u64| -> Markup {
        html! {
            @match value {
                None => span.soft { "not set" },
                Some(value) if shown.contains(&name) => (uncovered(&format!("{name} in version {version}"), value)),
                Some(_) => div.cover { a.ask href=(link(name)) { "Show" span.unseen { " " (name) " in both versions" } } },
            }
        }
    };
    let content = html! {
        div.head {
            div {
                (page::breadcrumb(&place.above(), place.last()))
                p.soft { "Version " (old) " compared with version " (new) ". " a href=(place.address()) { "Back to the secret" } }
            }
        }
        div.scroll tabindex="0" role="region" aria-label="Version comparison" {
            table.compare {
                caption.unseen { "Values of both versions" }
                thead { tr { th scope="col" { "Key" } th scope="col" { "Version " (old) } th scope="col" { "Version " (new) } } }
                tbody {
                    @for name in names {
                        @let (was, is) = (before.get(name), after.get(name));
                        tr {
                            th.path scope="row" {
                                (name)
                                span.small { @match (was, is) {
                                    (None, _) => b.sound { "added" },
                                    (_, None) => b.act { "removed" },
                                    (was, is) if was == is => span.soft { "unchanged" },
                                    _ => b.look { "changed" },
                                } }
                            }
                            td { (cell(name, was, old)) }
                            td { (cell(name, is, new)) }
                        }
                    }
                }
            }
        }
    };
    user.page(&place.name(), Area::Secrets, &content)
}
