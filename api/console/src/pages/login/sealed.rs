//! What the login page shows on a sealed node.

use maud::{Markup, html};
use serde_json::Value;

use crate::{
    client::api::at,
    layout::page::{self, Mood},
};

/// Whether operators unseal the node that says this seal status.
pub(crate) fn is_by_hand(status: &Value) -> bool {
    at(status, "recovery_seal") == false
}

/// What a sealed node waits for.
pub(crate) fn form(status: &Value, refused: Option<&str>) -> Markup {
    let migrates = at(status, "migration") == true;
    if !is_by_hand(status) && !migrates {
        return html! {
            p.after { "You cannot log in on a sealed node. If its HSM or other seal is unavailable, the node unseals automatically when that responds again. Other nodes may still be serving requests." }
        };
    }
    let (given, needed) = (at(status, "progress"), at(status, "t"));
    html! {
        p.after { "Unsealing requires " (needed) " unseal keys. Each key holder can enter a key from their own browser. Use this node’s address, not a load balancer’s." }
        @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Key rejected. " } (why) })) }
        label.after for="given" { (given) " of " (needed) " keys entered" }
        progress #given value=(given) max=(needed) {}
        form.after method="post" action="/ui/unseal" {
            div.field {
                label for="key" { "Unseal key" }
                input #key name="key" type="password" required autocomplete="off";
            }
            @if migrates { div.field { label.tick { input type="checkbox" name="migrate" required; span { "Use this key to migrate the seal." } } } }
            div.actions {
                button.button.main { "Submit key" }
                @if given != 0 { button.button name="reset" formnovalidate { "Reset progress" } }
            }
        }
    }
}
