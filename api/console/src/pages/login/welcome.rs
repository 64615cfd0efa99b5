//! Landing page, and login with each auth method.

use axum::{
    extract::Request,
    response::{IntoResponse as _, Redirect},
};
use http::request::Parts;
use serde_json::{Value, json};

use super::{
    elsewhere,
    enter::{Next, enter, lend, logged_in},
    factor,
    form::shown,
};
use crate::{
    client::{
        api::{Api, Method},
        ask, replication,
        session::Session,
    },
    pages::cluster::replication::SECONDARY_ADDRESS,
    request::{
        form::Form,
        namespace::{api_of, root_api_of},
        outcome::{Outcome, Stop},
        pairs::{Pairs, Query},
    },
};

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
    let root = root_api_of(&parts)?;
    redirect_on_secondary(&*root).await?;
    let api = api_of(&parts)?;
    Ok(shown(&*api, &query, None).await.into_response())
}

/// Logs in.
pub(crate) async fn log_in(parts: Parts, Form(given): Form) -> Outcome {
    let root = root_api_of(&parts)?;
    redirect_on_secondary(&*root).await?;
    let api = api_of(&parts)?;
    let next = if given.get("way") == "oidc" {
        elsewhere::begin(&*api, &parts.headers, &given).await
    } else {
        attempt(&*api, &given).await
    };
    enter(&*api, &parts.headers, &given, next).await
}

/// Nobody can log in on a DR secondary, so the browser is sent to the replication status.
async fn redirect_on_secondary(root: &dyn Api) -> Result<(), Stop> {
    if replication::is_secondary(&replication::status(root).await) {
        return Err(Stop::with(Redirect::to(SECONDARY_ADDRESS)));
    }
    Ok(())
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
        _ => return Err("The console does not support this auth method.".to_owned()),
    };
    let said = ask::send(api, None, Method::Post, &path, Some(&body)).await;
    if !said.is_ok() {
        return Err(match said.status {
            403 | 404 if way != "factor" => {
                "The credentials were rejected, or no auth method is enabled at this path."
                    .to_owned()
            }
            _ => said.why(),
        });
    }
    logged_in(api, given, &said).await
}
