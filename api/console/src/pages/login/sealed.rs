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
            p.after { "It cannot open its keys, so nobody can log in here. If its HSM is away, it goes on by itself as soon as that answers. Other nodes may serve meanwhile." }
        };
    }
    let (given, needed) = (at(status, "progress"), at(status, "t"));
    html! {
        p.after { "It needs " (needed) " unseal keys. Each keeper can give theirs from their own browser, at this node’s own address: not through a load balancer." }
        @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Not taken. " } (why) })) }
        label.after for="given" { (given) " of " (needed) " keys given" }
        progress #given value=(given) max=(needed) {}
        form.after method="post" action="/ui/unseal" {
            div.field {
                label for="key" { "Your unseal key" }
                input #key name="key" type="password" required autocomplete="off";
            }
            @if migrates { div.field { label.tick { input type="checkbox" name="migrate" required; span { "I agree that the seal is changed." } } } }
            div.actions {
                button.button.main { "Give this key" }
                @if given != 0 { button.button name="reset" formnovalidate { "Start again" } }
            }
        }
    }
}
