//! The handlers of `/ui/` and `/ui/login`: the login request of each auth method.

use axum::{
    extract::Request,
    response::{IntoResponse as _, Redirect},
};
use http::request::Parts;
use serde_json::{Value, json};

use super::{
    complete::{LoginStep, complete_login, handle_login_response, session_for_user_supplied_token},
    form::render_login_page,
    mfa, oidc,
};
use crate::{
    client::{
        api::{ApiMethod, ConsoleApi},
        calls, replication,
        session::ConsoleSession,
    },
    pages::cluster::replication::SECONDARY_PAGE_URL,
    request::{
        form::FormBody,
        namespace::{namespaced_api, render_selector, root_namespace_api},
        page_result::{EarlyResponse, PageResult},
        params::{FormParams, QueryParams},
    },
};

/// `/ui/`: redirects to the secrets if there is a session, and to the login page otherwise.
pub(crate) async fn redirect_home(request: Request) -> PageResult {
    let (parts, _) = request.into_parts();
    let api = namespaced_api(&parts)?;
    let url = match ConsoleSession::from_headers(&*api, &parts.headers) {
        Some(_) => "/ui/secrets/",
        None => "/ui/login",
    };
    Ok(Redirect::to(url).into_response())
}

/// Shows the login page.
pub(crate) async fn show_login(QueryParams(query): QueryParams, request: Request) -> PageResult {
    let (parts, _) = request.into_parts();
    let root_api = root_namespace_api(&parts)?;
    redirect_on_secondary(&*root_api).await?;
    let api = namespaced_api(&parts)?;
    // A link must not change the namespace, so the user confirms it.
    if let Some(path) = query.get_non_empty("namespace")
        && path.trim_matches('/') != api.namespace()
    {
        return Ok(render_selector(&*api, path, &[], query.get("to"), None).into_response());
    }
    Ok(render_login_page(&*api, &query, None).await.into_response())
}

/// Handles the login form of any auth method. `way` is the method's type, or `factor` for the MFA
/// step.
pub(crate) async fn log_in(parts: Parts, FormBody(params): FormBody) -> PageResult {
    let root_api = root_namespace_api(&parts)?;
    redirect_on_secondary(&*root_api).await?;
    let api = namespaced_api(&parts)?;
    let step = if params.get("way") == "oidc" {
        oidc::start_login(&*api, &parts.headers, &params).await
    } else {
        attempt_login(&*api, &params).await
    };
    complete_login(&*api, &parts.headers, &params, step).await
}

/// Nobody can log in on a DR secondary, so the browser is sent to the replication status.
async fn redirect_on_secondary(root_api: &dyn ConsoleApi) -> Result<(), EarlyResponse> {
    if replication::is_secondary(&replication::status(root_api).await) {
        return Err(EarlyResponse::new(Redirect::to(SECONDARY_PAGE_URL)));
    }
    Ok(())
}

async fn attempt_login(api: &dyn ConsoleApi, params: &FormParams) -> Result<LoginStep, String> {
    let method_type = params.get("way");
    if method_type == "token" {
        return session_for_user_supplied_token(api, params.get("token").trim())
            .await
            .map(LoginStep::LoggedIn);
    }

    let path = params.get("path").trim().trim_matches('/');
    let (path, body) = match method_type {
        "userpass" | "ldap" => {
            let path = format!("auth/{path}/login/{}", params.get("name").trim());
            (path, json!({ "password": params.get("password") }))
        }
        "approle" => {
            let fields = json!({
                "role_id": params.get("role_id").trim(),
                "secret_id": params.get("secret_id").trim(),
            });
            (format!("auth/{path}/login"), fields)
        }
        "github" => {
            let fields = json!({ "token": params.get("access_token").trim() });
            (format!("auth/{path}/login"), fields)
        }
        "cert" => (
            format!("auth/{path}/login"),
            json!({ "name": params.get("role").trim() }),
        ),
        "jwt" => {
            let fields =
                json!({ "role": params.get("role").trim(), "jwt": params.get("jwt").trim() });
            (format!("auth/{path}/login"), fields)
        }
        "aws" => {
            let names = [
                "role",
                "iam_request_url",
                "iam_request_headers",
                "iam_request_body",
            ];
            let fields = names
                .into_iter()
                .map(|name| (name, params.get(name).trim()));
            let fields = fields.chain([("iam_http_request_method", "POST")]);
            (format!("auth/{path}/login"), Value::from_iter(fields))
        }
        "factor" => mfa::build_validate_request(params),
        _ => return Err("The console does not support this auth method.".to_owned()),
    };

    let response = calls::send(api, None, ApiMethod::Post, &path, Some(&body)).await;
    if !response.is_ok() {
        return Err(match response.status {
            403 | 404 if method_type != "factor" => {
                "The credentials were rejected, or no auth method is enabled at this path."
                    .to_owned()
            }
            _ => response.error_message(),
        });
    }
    handle_login_response(api, params, &response).await
}
