//! The login page, with a form for each auth method.

use maud::{Markup, html};

use super::{sealed, setup};
use crate::{
    client::{
        api::{Api, Method, at},
        ask,
    },
    layout::{
        page::{self, Mood},
        text::with_query,
    },
    request::{namespace, pairs::Pairs},
};

/// The form, with why nobody was logged in.
pub(crate) async fn shown(api: &dyn Api, given: &Pairs, refused: Option<&str>) -> Markup {
    let status = ask::ask(api, None, Method::Get, "sys/seal-status")
        .await
        .body;
    let text = |name| at(&status, name).as_str().unwrap_or_default();
    let cluster = text("cluster_name");
    if at(&status, "initialized") == false {
        return setup::first(api, None).await;
    }
    let is_sealed = at(&status, "sealed") == true;
    let content = html! {
        div.split.entry {
            div {
                @if is_sealed {
                    h1 { "This node is sealed" }
                    (sealed::form(&status, refused))
                } @else {
                    h1 { "Log in" @if !cluster.is_empty() { " to " (cluster) } }
                    @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Not logged in. " } (why) })) }
                    @if given.get("to").contains("max_age=") { p { "The program that sent you here wants a recent login. An older token will not do." } }
                    p.after { a href=(with_query("/ui/namespace", &[("to", given.get("to"))])) { (namespace::label(api)) } }
                    (namespace::mark_forms(api, ways(api, given).await))
                    p.after { a href="/ui/once" { "Open something that was shared with you once" } }
                }
            }
            section {
                h2 { "This node" }
                dl.facts {
                    dt { "State" }
                    dd { @if is_sealed { b.act { "Sealed" } } @else { "Unsealed" } }
                    dt { "Version" } dd { (text("version")) }
                }
                (page::warnings(&status))
            }
        }
    };
    page::open("Log in", cluster, &content)
}

/// A way to log in: what is asked for.
struct Way {
    kind: &'static str,
    title: &'static str,
    /// Where it is unless somebody says otherwise.
    path: &'static str,
    fields: &'static [Field],
    button: &'static str,
}

struct Field {
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    secret: bool,
    /// What browsers and password safes call it.
    autocomplete: &'static str,
}

const NAME_AND_PASSWORD: &[Field] = &[
    Field {
        name: "name",
        label: "User name",
        hint: "",
        secret: false,
        autocomplete: "username",
    },
    Field {
        name: "password",
        label: "Password",
        hint: "",
        secret: true,
        autocomplete: "current-password",
    },
];
const ROLE: Field = Field {
    name: "role",
    label: "Role",
    hint: "Empty: the usual one.",
    secret: false,
    autocomplete: "off",
};

/// What proves who somebody is, and is pasted in.
const fn proof(name: &'static str, label: &'static str) -> Field {
    Field {
        name,
        label,
        hint: "",
        secret: true,
        autocomplete: "off",
    }
}

const WAYS: [Way; 9] = [
    Way {
        kind: "token",
        title: "Token",
        path: "",
        fields: &[Field {
            name: "token",
            label: "Your token",
            hint: "Begins with “hvs.” It stays in an encrypted cookie that no script can read.",
            secret: true,
            autocomplete: "off",
        }],
        button: "Log in with token",
    },
    Way {
        kind: "userpass",
        title: "User name and password",
        path: "userpass",
        fields: NAME_AND_PASSWORD,
        button: "Log in with password",
    },
    Way {
        kind: "ldap",
        title: "Directory (LDAP)",
        path: "ldap",
        fields: NAME_AND_PASSWORD,
        button: "Log in with directory account",
    },
    Way {
        kind: "github",
        title: "GitHub",
        path: "github",
        fields: &[proof("access_token", "Personal access token")],
        button: "Log in with GitHub",
    },
    Way {
        kind: "approle",
        title: "AppRole",
        path: "approle",
        fields: &[
            Field {
                name: "role_id",
                label: "Role id",
                hint: "",
                secret: false,
                autocomplete: "off",
            },
            Field {
                name: "secret_id",
                label: "Secret id",
                hint: "Empty if the role needs none.",
                secret: true,
                autocomplete: "off",
            },
        ],
        button: "Log in with role",
    },
    Way {
        kind: "oidc",
        title: "Identity provider",
        path: "oidc",
        fields: &[ROLE],
        button: "Go on to the identity provider",
    },
    Way {
        kind: "cert",
        title: "Client certificate",
        path: "cert",
        fields: &[ROLE],
        button: "Log in with this browser’s certificate",
    },
    Way {
        kind: "jwt",
        title: "Signed token (JWT, Kubernetes, Google Cloud, Azure)",
        path: "jwt",
        fields: &[ROLE, proof("jwt", "Signed token")],
        button: "Log in with signed token",
    },
    Way {
        kind: "aws",
        title: "Signed request (AWS)",
        path: "aws",
        fields: &[
            ROLE,
            proof("iam_request_url", "Its URL, in Base64"),
            proof("iam_request_headers", "Its headers, in Base64"),
            proof("iam_request_body", "Its body, in Base64"),
        ],
        button: "Log in with signed request",
    },
];

/// All ways; the first that the cluster shows to everybody is open.
async fn ways(api: &dyn Api, given: &Pairs) -> Markup {
    let mounts = ask::ask(api, None, Method::Get, "sys/internal/ui/mounts").await;
    let shown = mounts.field("auth").as_object().into_iter().flatten();
    let shown: Vec<(&str, &str)> = shown
        .filter_map(|(path, mount)| Some((path.trim_end_matches('/'), at(mount, "type").as_str()?)))
        .collect();
    let is_shown = |way: &Way| {
        shown.iter().find(|(_, kind)| match *kind {
            "kubernetes" | "gcp" | "azure" => way.kind == "jwt",
            kind => way.kind == kind,
        })
    };
    let chosen = match given.get("way") {
        "" | "factor" => WAYS
            .iter()
            .find(|way| is_shown(way).is_some())
            .map_or("token", |way| way.kind),
        way => way,
    };
    let to = given.get("to");
    html! {
        div.after {
            @for way in &WAYS {
                details.opens.way name="way" open[way.kind == chosen] {
                    summary { (way.title) }
                    form method="post" action="/ui/login" {
                        input type="hidden" name="way" value=(way.kind);
                        @if !to.is_empty() { input type="hidden" name="to" value=(to); }
                        @for field in way.fields { (input(way, field, given)) }
                        @if !way.path.is_empty() {
                            @let path = is_shown(way).map_or(way.path, |(path, _)| path);
                            @let other = given.given("path").filter(|other| way.kind == chosen && *other != path);
                            // A link must not send a password elsewhere unseen.
                            details.field open[other.is_some()] {
                                summary.small { "Enabled at another path" }
                                label for={ (way.kind) "-path" } { "Path of the auth method" }
                                input.path id={ (way.kind) "-path" } name="path" value=(other.unwrap_or(path)) autocapitalize="none" spellcheck="false";
                            }
                        }
                        div.actions { button.button.main { (way.button) } }
                    }
                }
            }
        }
    }
}

fn input(way: &Way, field: &Field, given: &Pairs) -> Markup {
    let id = format!("{}-{}", way.kind, field.name);
    let known = if field.secret {
        ""
    } else {
        given.get(field.name)
    };
    let is_needed = field.hint.is_empty() || way.kind == "token";
    let hint = (!field.hint.is_empty()).then(|| format!("{id}-hint"));
    html! {
        div.field {
            label for=(id) { (field.label) }
            input id=(id) name=(field.name) type=(if field.secret { "password" } else { "text" }) value=[Some(known).filter(|known| !known.is_empty())]
                autocomplete=(field.autocomplete) autocapitalize="none" spellcheck="false" required[is_needed] aria-describedby=[hint.as_ref()];
            @if let Some(hint) = &hint { p.hint id=(hint) { (field.hint) } }
        }
    }
}
