//! What the login page shows on a sealed node.

use maud::{Html, html};
use strongroom_responses::seal::SealStatus;

use crate::layout::page;

/// Whether the node with this seal status needs unseal keys from operators.
pub(crate) fn is_manual_unseal(status: &SealStatus) -> bool {
    // If the request for the status failed, `status` is the default, with an empty seal type.
    !status.recovery_seal && !status.seal_type.is_empty()
}

/// Renders the unseal form, or a notice if the node unseals automatically.
pub(crate) fn render_unseal_form(status: &SealStatus, error: Option<&str>) -> Html {
    let is_migrating = status.migration;
    if !is_manual_unseal(status) && !is_migrating {
        return html! {
            p.gap-above {
                "You cannot log in on a sealed node. If its HSM or other seal is unavailable, the \
                 node unseals automatically when that responds again. Other nodes may still be \
                 serving requests."
            }
        };
    }

    let keys_entered = status.progress;
    let threshold = status.t;
    html! {
        p.gap-above {
            "Unsealing requires " (threshold)
            " unseal keys. Each key holder can enter a key from their own browser. Use this node’s \
             address, not a load balancer’s."
        }
        (page::error_alert("Key rejected.", error))
        label.gap-above for="given" { (keys_entered) " of " (threshold) " keys entered" }
        progress #given value=(keys_entered) max=(threshold) {}
        form.gap-above method="post" action="/ui/unseal" {
            div.field {
                label for="key" { "Unseal key" }
                input #key name="key" type="password" required autocomplete="off";
            }
            @if is_migrating {
                div.field {
                    label.checkbox {
                        input type="checkbox" name="migrate" required;
                        span { "Use this key to migrate the seal." }
                    }
                }
            }
            div.actions {
                button.button.primary { "Submit key" }
                @if keys_entered != 0 {
                    button.button name="reset" formnovalidate { "Reset progress" }
                }
            }
        }
    }
}
