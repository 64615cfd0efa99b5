//! The page of the feature level: whether an upgrade can be finalized, and which node blocks it.

use maud::html;
use serde_json::Value;

use crate::{
    client::api::json_field,
    layout::{
        page::{self, NavigationArea, Severity},
        text,
    },
    request::{outcome::PageResult, user::ConsoleUser},
};

pub(super) const PATH: &str = "sys/storage/raft/feature-level";

/// `/ui/cluster/upgrade`
pub(crate) async fn show_upgrade(user: ConsoleUser) -> PageResult {
    let status = user.require_success(user.get(PATH).await)?;
    let members = status.field("members").as_array();
    let members = members.map_or(&[][..], Vec::as_slice);
    let field = |member: &Value, name: &str| text::format_value(json_field(member, name));
    let active_level = status.field("active").as_u64();
    let is_upgrading = members
        .iter()
        .any(|member_status| json_field(member_status, "max_level").as_u64() > active_level);
    let content = html! {
        (super::render_cluster_tabs(&user, "Upgrade"))
        h1 { "Feature level " (text::format_value(status.field("active"))) }
        @if status.field("can_finalize").as_bool() == Some(true) {
            (page::alert(Severity::Warning, &html! {
                "Every node supports level " (text::format_value(status.field("possible")))
                ". Save a snapshot, then run "
                code { "strongroom operator upgrade finalize" }
                ". After that, older versions cannot start or join."
            }))
        } @else if is_upgrading {
            p.after {
                "The upgrade can be finalized when every node responds and supports a higher \
                 level. Until then it can be rolled back."
            }
        } @else {
            p.after { "There is no upgrade to finalize." }
        }
        table.after {
            caption.unseen { "Nodes" }
            thead {
                tr {
                    th scope="col" { "Node" }
                    th scope="col" { "Version" }
                    th scope="col" { "Supported levels" }
                }
            }
            tbody {
                @for member in members {
                    tr {
                        td.path { (field(member, "node_id")) }
                        td { (field(member, "version")) }
                        td {
                            @if json_field(member, "reachable").as_bool() == Some(true) {
                                (field(member, "min_level")) " to " (field(member, "max_level"))
                            } @else {
                                b.act { "Not responding" }
                            }
                        }
                    }
                }
            }
        }
    };
    user.render_page("Upgrade", NavigationArea::Cluster, &content)
}
