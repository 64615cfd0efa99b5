//! The page of the feature level: whether an upgrade can be finalized, and which node blocks it.

use maud::html;
use strongroom_responses::cluster::FeatureLevelResponse;

use crate::{
    layout::page::{self, NavigationArea, Severity},
    request::{page_result::PageResult, user::ConsoleUser},
};

pub(super) const PATH: &str = "sys/storage/raft/feature-level";

/// `/ui/cluster/upgrade`
pub(crate) async fn show_upgrade(user: ConsoleUser) -> PageResult {
    let status: FeatureLevelResponse = user.require_success(user.get(PATH).await)?.parse_data()?;
    let members = &status.members;
    let is_upgrading = members
        .iter()
        .any(|member| member.max_level > Some(status.active));

    let content = html! {
        (super::render_cluster_tabs(&user, "Upgrade"))
        h1 { "Feature level " (status.active) }
        @if status.can_finalize {
            (page::alert(Severity::Warning, &html! {
                "Every node supports level " (status.possible)
                ". Save a snapshot, then run "
                code { "strongroom operator upgrade finalize" }
                ". After that, older versions cannot start or join."
            }))
        } @else if is_upgrading {
            p.gap-above {
                "The upgrade can be finalized when every node responds and supports a higher \
                 level. Until then it can be rolled back."
            }
        } @else {
            p.gap-above { "There is no upgrade to finalize." }
        }
        table.gap-above {
            (page::table_head("Nodes", &["Node", "Version", "Supported levels"]))
            tbody {
                @for member in members {
                    tr {
                        td.mono { (member.node_id) }
                        td { (member.version) }
                        td {
                            @if member.reachable {
                                (member.min_level.unwrap_or_default()) " to "
                                (member.max_level.unwrap_or_default())
                            } @else {
                                b.error { "Not responding" }
                            }
                        }
                    }
                }
            }
        }
    };

    user.render_page("Upgrade", NavigationArea::Cluster, &content)
}
