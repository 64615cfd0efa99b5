//! The login page, with a form for each auth method.

use maud::{Html, html};
use strongroom_responses::{
    access::{UiMountsResponse, UnauthenticatedMountInfo},
    seal::SealStatus,
};

use super::{sealed, setup};
use crate::{
    client::{
        api::{ApiMethod, ConsoleApi, MalformedResponse},
        calls,
    },
    layout::{
        page::{self, Severity},
        text::with_query,
    },
    request::{namespace, params::FormParams},
};

/// Renders the login page, with the `error` of a failed attempt. A sealed or uninitialized node
/// shows its own form instead.
pub(crate) async fn render_login_page(
    api: &dyn ConsoleApi,
    params: &FormParams,
    error: Option<&str>,
) -> Html {
    let response = calls::send_without_body(api, None, ApiMethod::Get, "sys/seal-status").await;
    let Ok(status) = response.parse_body::<SealStatus>() else {
        return page::malformed_response_page();
    };
    let cluster_name = status.cluster_name.as_deref().unwrap_or_default();
    if response.is_ok() && !status.initialized {
        return setup::render_init_page(api, None).await;
    }

    let content = html! {
        div.columns.login-page {
            div {
                @if status.sealed {
                    h1 { "This node is sealed" }
                    (sealed::render_unseal_form(&status, error))
                } @else {
                    h1 { "Log in" @if !cluster_name.is_empty() { " to " (cluster_name) } }
                    (page::error_alert("Login failed.", error))
                    @if params.get("to").contains("max_age=") {
                        p {
                            "The application requires a recent login. An older token is not \
                             accepted."
                        }
                    }
                    p.gap-above {
                        a href=(with_query("/ui/namespace", &[("to", params.get("to"))])) {
                            (namespace::label(api))
                        }
                    }
                    (namespace::add_namespace_to_forms(
                        api,
                        render_login_methods(api, params).await,
                    ))
                    p.gap-above { a href="/ui/once" { "Unwrap a secret" } }
                }
            }
            section {
                h2 { "This node" }
                dl.properties {
                    dt { "State" }
                    dd { @if status.sealed { b.error { "Sealed" } } @else { "Unsealed" } }
                    @if !status.version.is_empty() { dt { "Version" } dd { (status.version) } }
                }
                (page::warnings(&response.body))
            }
        }
    };

    page::unauthenticated_page("Log in", cluster_name, &content)
}

/// The login form of one auth method.
struct LoginMethodForm {
    method_type: &'static str,
    title: &'static str,
    /// The default mount path.
    default_path: &'static str,
    fields: &'static [LoginField],
    button_label: &'static str,
}

struct LoginField {
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    is_secret: bool,
    /// The `autocomplete` attribute, by which browsers and password managers recognize the field.
    autocomplete: &'static str,
}

const USERNAME_AND_PASSWORD: &[LoginField] = &[
    LoginField {
        name: "name",
        label: "Username",
        hint: "",
        is_secret: false,
        autocomplete: "username",
    },
    LoginField {
        name: "password",
        label: "Password",
        hint: "",
        is_secret: true,
        autocomplete: "current-password",
    },
];
const ROLE: LoginField = LoginField {
    name: "role",
    label: "Role",
    hint: "Leave empty for the default role.",
    is_secret: false,
    autocomplete: "off",
};

/// A masked field for a credential that is pasted in.
const fn credential_field(name: &'static str, label: &'static str) -> LoginField {
    LoginField {
        name,
        label,
        hint: "",
        is_secret: true,
        autocomplete: "off",
    }
}

const LOGIN_METHODS: [LoginMethodForm; 9] = [
    LoginMethodForm {
        method_type: "token",
        title: "Token",
        default_path: "",
        fields: &[LoginField {
            name: "token",
            label: "Token",
            hint: "The token is stored in an encrypted cookie that scripts cannot read.",
            is_secret: true,
            autocomplete: "off",
        }],
        button_label: "Log in with token",
    },
    LoginMethodForm {
        method_type: "userpass",
        title: "Username and password",
        default_path: "userpass",
        fields: USERNAME_AND_PASSWORD,
        button_label: "Log in with password",
    },
    LoginMethodForm {
        method_type: "ldap",
        title: "LDAP",
        default_path: "ldap",
        fields: USERNAME_AND_PASSWORD,
        button_label: "Log in with LDAP",
    },
    LoginMethodForm {
        method_type: "github",
        title: "GitHub",
        default_path: "github",
        fields: &[credential_field("access_token", "Personal access token")],
        button_label: "Log in with GitHub",
    },
    LoginMethodForm {
        method_type: "approle",
        title: "AppRole",
        default_path: "approle",
        fields: &[
            LoginField {
                name: "role_id",
                label: "Role ID",
                hint: "",
                is_secret: false,
                autocomplete: "off",
            },
            LoginField {
                name: "secret_id",
                label: "Secret ID",
                hint: "Leave empty if the role does not require one.",
                is_secret: true,
                autocomplete: "off",
            },
        ],
        button_label: "Log in with AppRole",
    },
    LoginMethodForm {
        method_type: "oidc",
        title: "OIDC",
        default_path: "oidc",
        fields: &[ROLE],
        button_label: "Log in with OIDC",
    },
    LoginMethodForm {
        method_type: "cert",
        title: "TLS certificate",
        default_path: "cert",
        fields: &[ROLE],
        button_label: "Log in with certificate",
    },
    LoginMethodForm {
        method_type: "jwt",
        title: "JWT (also Kubernetes, Google Cloud, Azure)",
        default_path: "jwt",
        fields: &[ROLE, credential_field("jwt", "JWT")],
        button_label: "Log in with JWT",
    },
    LoginMethodForm {
        method_type: "aws",
        title: "AWS IAM",
        default_path: "aws",
        fields: &[
            ROLE,
            credential_field("iam_request_url", "Signed request URL (base64)"),
            credential_field("iam_request_headers", "Signed request headers (base64)"),
            credential_field("iam_request_body", "Signed request body (base64)"),
        ],
        button_label: "Log in with AWS",
    },
];

/// Renders the forms of all auth methods. By default, the first one that is listed for
/// unauthenticated clients is expanded.
async fn render_login_methods(api: &dyn ConsoleApi, params: &FormParams) -> Html {
    let mounts =
        calls::send_without_body(api, None, ApiMethod::Get, "sys/internal/ui/mounts").await;
    let Ok(mounts) = mounts.parse_data::<UiMountsResponse<UnauthenticatedMountInfo>>() else {
        return page::alert(Severity::Error, &html! { (MalformedResponse::MESSAGE) });
    };
    let listed_mounts: Vec<(&str, &str)> = mounts
        .auth
        .iter()
        .map(|(path, mount)| (path.trim_end_matches('/'), mount.r#type.as_str()))
        .collect();

    let find_listed_mount = |method: &LoginMethodForm| {
        listed_mounts
            .iter()
            .find(|(_, mount_type)| match *mount_type {
                "kubernetes" | "gcp" | "azure" => method.method_type == "jwt",
                mount_type => method.method_type == mount_type,
            })
    };
    // `way` is the type of the auth method, or `factor` after the MFA step.
    let selected_type = match params.get("way") {
        "" | "factor" => LOGIN_METHODS
            .iter()
            .find(|method| find_listed_mount(method).is_some())
            .map_or("token", |method| method.method_type),
        method => method,
    };
    let return_url = params.get("to");

    html! {
        div.gap-above {
            @for method in &LOGIN_METHODS {
                details.collapsible.login-method name="way"
                    open[method.method_type == selected_type]
                {
                    summary { (method.title) }
                    form method="post" action="/ui/login" {
                        input type="hidden" name="way" value=(method.method_type);
                        @if !return_url.is_empty() {
                            input type="hidden" name="to" value=(return_url);
                        }
                        @for field in method.fields { (render_input(method, field, params)) }
                        @if !method.default_path.is_empty() {
                            @let path = find_listed_mount(method)
                                .map_or(method.default_path, |(path, _)| path);
                            @let custom_path = params.get_non_empty("path")
                                .filter(
                                    |custom_path| method.method_type == selected_type
                                        && *custom_path != path,
                                );
                            // Expanded if a link sets the path, so that the link cannot send a
                            // password to another mount unnoticed.
                            details.field open[custom_path.is_some()] {
                                summary.small { "Custom mount path" }
                                label for={ (method.method_type) "-path" } { "Mount path" }
                                input.mono id={ (method.method_type) "-path" } name="path"
                                    value=(custom_path.unwrap_or(path)) autocapitalize="none"
                                    spellcheck="false";
                            }
                        }
                        div.actions { button.button.primary { (method.button_label) } }
                    }
                }
            }
        }
    }
}

fn render_input(method: &LoginMethodForm, field: &LoginField, params: &FormParams) -> Html {
    let id = format!("{}-{}", method.method_type, field.name);
    let value = if field.is_secret {
        ""
    } else {
        params.get(field.name)
    };
    let is_required = field.hint.is_empty() || method.method_type == "token";
    let hint = (!field.hint.is_empty()).then(|| format!("{id}-hint"));
    html! {
        div.field {
            label for=(id) { (field.label) }
            input id=(id) name=(field.name) type=(if field.is_secret { "password" } else { "text" })
                value=[Some(value).filter(|value| !value.is_empty())]
                autocomplete=(field.autocomplete) autocapitalize="none" spellcheck="false"
                required[is_required] aria-describedby=[hint.as_ref()];
            @if let Some(hint) = &hint { p.hint id=(hint) { (field.hint) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::MockConsoleApi;

    #[tokio::test]
    async fn a_failed_status_request_does_not_mean_uninitialized() {
        let offers_setup = async |api: MockConsoleApi| {
            let page = render_login_page(&api, &FormParams::default(), None).await;
            page.into_string().contains("This node is not initialized")
        };
        let (api, path) = (MockConsoleApi::default, "sys/seal-status");
        let uninitialized = json!({ "initialized": false });
        assert!(offers_setup(api().with_response(ApiMethod::Get, path, uninitialized)).await);
        assert!(!offers_setup(api().with_error(ApiMethod::Get, path, 503)).await);
    }
}
