//! Landing page, login with each auth method, and logout.

use axum::{
    extract::Request,
    response::{AppendHeaders, IntoResponse as _, Redirect, Response},
};
use http::{HeaderMap, StatusCode, header::SET_COOKIE, request::Parts};
use maud::{Markup, html};
use serde_json::{Value, json};

use crate::{
    api::{Api, Method, Said, SharedApi, at, texts},
    ask::{self, Form, Outcome, Pairs, Query, api_of},
    elsewhere, factor, namespace,
    page::{self, Mood},
    session::{self, Kind, Session},
    text::{encoded, millis, with_query},
    unseal,
};

/// Longest session, milliseconds: a working day.
const LONGEST: u64 = 12 * 3_600_000;
/// The same for a token that cannot end a session early.
const LONGEST_UNMARKED: u64 = 3_600_000;
const REVOKE: &str = "auth/token/revoke-self";

/// `/ui/`: what there is for who comes.
pub(crate) async fn start(request: Request) -> Outcome {
    let (parts, _) = request.into_parts();
    let api = api_of(&parts)?;
    let to = match Session::of(&*api, &parts.headers) {
        Some(_) => "/ui/secrets/",
        None => "/ui/login",
    };
    Ok(Redirect::to(to).into_response())
}

/// The form.
pub(crate) async fn form(Query(query): Query, request: Request) -> Outcome {
    let (parts, _) = request.into_parts();
    let api = api_of(&parts)?;
    Ok(shown(&*api, &query, None).await.into_response())
}

/// The form, with why nobody was logged in.
pub(crate) async fn shown(api: &dyn Api, given: &Pairs, refused: Option<&str>) -> Markup {
    let status = ask::ask(api, None, Method::Get, "sys/seal-status")
        .await
        .body;
    let text = |name| at(&status, name).as_str().unwrap_or_default();
    let cluster = text("cluster_name");
    if at(&status, "initialized") == false {
        return crate::setup::first(api, None).await;
    }
    let is_sealed = at(&status, "sealed") == true;
    let content = html! {
        div.split.entry {
            div {
                @if is_sealed {
                    h1 { "This node is sealed" }
                    (unseal::form(&status, refused))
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

/// Logs in.
pub(crate) async fn log_in(parts: Parts, Form(given): Form) -> Outcome {
    let api = api_of(&parts)?;
    let next = if given.get("way") == "oidc" {
        elsewhere::begin(&*api, &parts.headers, &given).await
    } else {
        attempt(&*api, &given).await
    };
    enter(&*api, &parts.headers, &given, next).await
}

/// What a login comes to.
pub(crate) enum Next {
    /// They are in.
    In(Session),
    /// Something else is to be done first.
    First(Response),
}

/// Goes on after an attempt to log in; `given` holds in `to` where somebody wanted to go.
pub(crate) async fn enter(
    api: &dyn Api,
    headers: &HeaderMap,
    given: &Pairs,
    next: Result<Next, String>,
) -> Outcome {
    let refused = async |why: &str| {
        let page = shown(api, given, Some(why)).await;
        Ok((StatusCode::BAD_REQUEST, page).into_response())
    };
    let session = match next {
        Ok(Next::In(session)) => session,
        Ok(Next::First(page)) => return Ok(page),
        Err(why) => return refused(&why).await,
    };
    let Some(cookie) = session.cookie(api, headers) else {
        return refused("This token is too long for a browser’s cookie.").await;
    };
    // Only to a page of our own, whatever the form says.
    let to = given.get("to");
    let is_ours = to.starts_with("/ui/") && !to.contains(['\\', '\n', '\r']);
    let to = if is_ours {
        encoded_again(to)
    } else {
        "/ui/secrets/".to_owned()
    };
    Ok((AppendHeaders([(SET_COOKIE, cookie)]), Redirect::to(&to)).into_response())
}

/// An address as it came from elsewhere, safe for a header.
fn encoded_again(address: &str) -> String {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let plain = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    let query = Pairs::parse(query.as_bytes());
    let pairs: Vec<_> = query.iter().collect();
    if pairs.is_empty() {
        encoded(&plain)
    } else {
        with_query(&encoded(&plain), &pairs)
    }
}

async fn attempt(api: &dyn Api, given: &Pairs) -> Result<Next, String> {
    let way = given.get("way");
    if way == "token" {
        return lend(api, given.get("token").trim()).await.map(Next::In);
    }
    let path = given.get("path").trim().trim_matches('/');
    let (path, body) = match way {
        "userpass" | "ldap" => {
            let path = format!("auth/{path}/login/{}", given.get("name").trim());
            (path, json!({ "password": given.get("password") }))
        }
        "approle" => {
            let fields = json!({ "role_id": given.get("role_id").trim(), "secret_id": given.get("secret_id").trim() });
            (format!("auth/{path}/login"), fields)
        }
        "github" => {
            let fields = json!({ "token": given.get("access_token").trim() });
            (format!("auth/{path}/login"), fields)
        }
        "cert" => (
            format!("auth/{path}/login"),
            json!({ "name": given.get("role").trim() }),
        ),
        "jwt" => {
            let fields =
                json!({ "role": given.get("role").trim(), "jwt": given.get("jwt").trim() });
            (format!("auth/{path}/login"), fields)
        }
        "aws" => {
            let names = [
                "role",
                "iam_request_url",
                "iam_request_headers",
                "iam_request_body",
            ];
            let fields = names.into_iter().map(|name| (name, given.get(name).trim()));
            let fields = fields.chain([("iam_http_request_method", "POST")]);
            (format!("auth/{path}/login"), Value::from_iter(fields))
        }
        "factor" => factor::answered(given),
        _ => return Err("There is no such way to log in.".to_owned()),
    };
    let said = ask::send(api, None, Method::Post, &path, Some(&body)).await;
    if !said.is_ok() {
        return Err(match said.status {
            403 | 404 if way != "factor" => {
                "There is no such auth method, or it does not know you.".to_owned()
            }
            _ => said.why(),
        });
    }
    logged_in(api, given, &said).await
}

/// What the answer to a login comes to: a session, or the question for a second factor.
pub(crate) async fn logged_in(api: &dyn Api, given: &Pairs, said: &Said) -> Result<Next, String> {
    let auth = at(&said.body, "auth");
    if let Some(page) = factor::asked(api, auth, given) {
        return Ok(Next::First(page));
    }
    let token = at(auth, "client_token").as_str().unwrap_or_default();
    let ttl = at(auth, "lease_duration").as_u64().unwrap_or_default();
    let until = match ttl {
        0 => LONGEST,
        ttl => LONGEST.min(ttl.saturating_mul(1_000)),
    };
    let own = session(token, Kind::Own, api.now_ms() + until)?;
    // A token that logging out could not revoke is treated as one that was typed in.
    let asked = json!({ "paths": [REVOKE] });
    let may = ask::send(
        api,
        Some(token),
        Method::Post,
        "sys/capabilities-self",
        Some(&asked),
    )
    .await;
    if may.is_trouble() {
        return Err(may.why());
    }
    if at(auth, "token_type") == "batch" || !texts(may.field(REVOKE)).contains(&"update") {
        return lend(api, token).await.map(Next::In);
    }
    Ok(Next::In(own))
}

fn session(token: &str, kind: Kind, until: u64) -> Result<Session, String> {
    let session = Session::new(token, kind, until).filter(|_| !token.is_empty());
    session.ok_or_else(|| "The server gave out no token.".to_owned())
}

/// A session with a token that the user has, and may use elsewhere.
async fn lend(api: &dyn Api, token: &str) -> Result<Session, String> {
    if token.is_empty() {
        return Err("A token is needed.".to_owned());
    }
    // Needs no right, but a token that is valid.
    let known = ask::ask(api, Some(token), Method::Get, "sys/internal/ui/mounts").await;
    match known.status {
        200 => {}
        403 => return Err("This token is not valid, or not any more.".to_owned()),
        _ => return Err(known.why()),
    }
    let itself = ask::ask(api, Some(token), Method::Get, "auth/token/lookup-self").await;
    if itself
        .field("num_uses")
        .as_u64()
        .is_some_and(|uses| uses > 0)
    {
        return Err(
            "This token is good for a few requests only, and one page takes several.".to_owned(),
        );
    }
    let now = api.now_ms();
    let end = itself
        .field("expire_time")
        .as_str()
        .and_then(millis)
        .unwrap_or(u64::MAX);
    let mut session = session(token, Kind::Lent, end.min(now + LONGEST))?;
    let mark = json!({ "about": "An open session of the console. Without this it ends." });
    let marked = ask::send(api, Some(token), Method::Post, &session.mark(), Some(&mark)).await;
    if marked.is_trouble() {
        return Err(marked.why());
    }
    if !marked.is_ok() {
        session.kind = Kind::Unmarked;
        session.until = end.min(now + LONGEST_UNMARKED);
    }
    Ok(session)
}

/// Ends the session, for every copy of its cookie. If that fails, this browser is logged out all the same, and told what is left.
pub(crate) async fn log_out(parts: Parts) -> Outcome {
    let api = ask::root_api_of(&parts)?;
    let text = match Session::of(&*api, &parts.headers) {
        Some(session) if session.kind == Kind::Unmarked => {
            "This token cannot end a session early: a copy of the cookie, should somebody have one, works for up to an hour, or until the token ends."
        }
        Some(session) if end(&api, &session).await => return Ok(gone(&parts.headers)),
        // A sealed node opens no cookie.
        None if api.cookie_key(&[0; 16]).is_some() => return Ok(gone(&parts.headers)),
        Some(_) | None => {
            "The server could not end the session: a copy of the cookie, should somebody have one, works for up to twelve hours, or until the token is revoked."
        }
    };
    let cookie = session::no_cookie(&parts.headers).map(|cookie| (SET_COOKIE, cookie));
    let page = page::plain("This browser is logged out", text);
    Ok((AppendHeaders(cookie), page).into_response())
}

/// Whether it is over now.
async fn end(api: &SharedApi, session: &Session) -> bool {
    let (token, mark) = (Some(session.token.as_str()), session.mark());
    let (method, path, proof) = match session.kind {
        Kind::Own => (Method::Post, REVOKE, "sys/internal/ui/mounts"),
        Kind::Lent => (Method::Delete, mark.as_str(), mark.as_str()),
        Kind::Unmarked => return false,
    };
    // A refusal may mean that it was over before, or that a policy is in the way.
    ask::ask(&**api, token, method, path).await.is_ok()
        || matches!(
            ask::ask(&**api, token, Method::Get, proof).await.status,
            403 | 404
        )
}

fn gone(headers: &HeaderMap) -> Response {
    let cookie = session::no_cookie(headers).map(|cookie| (SET_COOKIE, cookie));
    (AppendHeaders(cookie), Redirect::to("/ui/login")).into_response()
}
