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
                    @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Login failed. " } (why) })) }
                    @if given.get("to").contains("max_age=") { p { "The application requires a recent login. An older token is not accepted." } }
                    p.after { a href=(with_query("/ui/namespace", &[("to", given.get("to"))])) { (namespace::label(api)) } }
                    (namespace::mark_forms(api, ways(api, given).await))
                    p.after { a href="/ui/once" { "Unwrap a secret" } }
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
        label: "Username",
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
    hint: "Leave empty for the default role.",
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
            label: "Token",
            hint: "The token is stored in an encrypted cookie that scripts cannot read.",
            secret: true,
            autocomplete: "off",
        }],
        button: "Log in with token",
    },
    Way {
        kind: "userpass",
        title: "Username and password",
        path: "userpass",
        fields: NAME_AND_PASSWORD,
        button: "Log in with password",
    },
    Way {
        kind: "ldap",
        title: "LDAP",
        path: "ldap",
        fields: NAME_AND_PASSWORD,
        button: "Log in with LDAP",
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
                label: "Role ID",
                hint: "",
                secret: false,
                autocomplete: "off",
            },
            Field {
                name: "secret_id",
                label: "Secret ID",
                hint: "Leave empty if the role does not require one.",
                secret: true,
                autocomplete: "off",
            },
        ],
        button: "Log in with AppRole",
    },
    Way {
        kind: "oidc",
        title: "OIDC",
        path: "oidc",
        fields: &[ROLE],
        button: "Log in with OIDC",
    },
    Way {
        kind: "cert",
        title: "TLS certificate",
        path: "cert",
        fields: &[ROLE],
        button: "Log in with certificate",
    },
    Way {
        kind: "jwt",
        title: "JWT (also Kubernetes, Google Cloud, Azure)",
        path: "jwt",
        fields: &[ROLE, proof("jwt", "JWT")],
        button: "Log in with JWT",
    },
    Way {
        kind: "aws",
        title: "AWS IAM",
        path: "aws",
        fields: &[
            ROLE,
            proof("iam_request_url", "Signed request URL (base64)"),
            proof("iam_request_headers", "Signed request headers (base64)"),
            proof("iam_request_body", "Signed request body (base64)"),
        ],
        button: "Log in with AWS",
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
                                summary.small { "Custom mount path" }
                                label for={ (way.kind) "-path" } { "Mount path" }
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
