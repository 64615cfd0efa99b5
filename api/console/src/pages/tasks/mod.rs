//! Task pages: purpose-built forms for common operations on the mount types of [`TaskEngine`].
//!
//! A URL is `/ui/tasks/MOUNT/SECTION/NAME?do=ACTION`. A form is posted to the URL that shows it, so
//! one function serves both.
//!
//! Invariants
//! - A GET of a page reads only names, settings and certificates. Whatever changes state or returns
//!   a secret needs a submitted form.
//! - Creating rejects a name that exists, and editing sends only the fields that the user changed
//!   ([`resource`]).
//! - Secret values in a response are masked, and a rejected form does not repeat what was typed
//!   into a secret field.

mod approle;
mod aws;
mod configuration;
mod confirm;
mod credentials;
mod database;
mod duration;
mod field;
mod form;
mod identity;
mod inputs;
mod jwt;
mod key_values;
mod kmip;
mod kubernetes;
mod kubernetes_auth;
mod ldap;
mod ldap_auth;
mod listing;
mod names;
mod namespaces;
mod output;
mod pki;
mod references;
mod resource;
mod ssh;
mod task;
mod token_roles;
mod token_settings;
mod transit;
mod userpass;

use axum::extract::Path;

use self::task::{TaskEngine, TaskRequest};
use super::endpoints;
use crate::request::{
    form::FormBody, page_result::PageResult, params::QueryParams, user::ConsoleUser,
};

/// The page on which a mount opens: its task page if its type has one, else the API explorer. An
/// auth method's path begins with `auth/`.
pub(crate) fn mount_landing_url(mount: &str, mount_type: &str) -> String {
    match TaskEngine::of_mount(mount, mount_type) {
        Some(_) => task::task_url(mount),
        None => endpoints::explorer_url(mount),
    }
}

/// Shows a task page.
pub(crate) async fn show_task(
    user: ConsoleUser,
    Path(path): Path<String>,
    QueryParams(query): QueryParams,
) -> PageResult {
    serve(&TaskRequest::resolve(user, &path, query, None)?).await
}

/// Handles the form of a task page.
pub(crate) async fn submit_task(
    user: ConsoleUser,
    Path(path): Path<String>,
    QueryParams(query): QueryParams,
    FormBody(form): FormBody,
) -> PageResult {
    serve(&TaskRequest::resolve(user, &path, query, Some(form))?).await
}

async fn serve(task: &TaskRequest) -> PageResult {
    if task.section == output::DOWNLOAD_SECTION {
        return output::serve_download(task);
    }
    match task.engine {
        TaskEngine::Pki => Box::pin(pki::serve(task)).await,
        TaskEngine::Transit => Box::pin(transit::serve(task)).await,
        TaskEngine::Kmip => Box::pin(kmip::serve(task)).await,
        TaskEngine::Database => Box::pin(database::serve(task)).await,
        TaskEngine::Ldap => Box::pin(ldap::serve(task)).await,
        TaskEngine::Kubernetes => Box::pin(kubernetes::serve(task)).await,
        TaskEngine::Aws => Box::pin(aws::serve(task)).await,
        TaskEngine::Userpass => Box::pin(userpass::serve(task)).await,
        TaskEngine::AppRole => Box::pin(approle::serve(task)).await,
        TaskEngine::System => Box::pin(namespaces::serve(task)).await,
        TaskEngine::KubernetesAuth => Box::pin(kubernetes_auth::serve(task)).await,
        TaskEngine::Jwt => Box::pin(jwt::serve(task)).await,
        TaskEngine::LdapAuth => Box::pin(ldap_auth::serve(task)).await,
        TaskEngine::Ssh => Box::pin(ssh::serve(task)).await,
        TaskEngine::Token => Box::pin(token_roles::serve(task)).await,
        TaskEngine::Identity => Box::pin(identity::serve(task)).await,
    }
}
