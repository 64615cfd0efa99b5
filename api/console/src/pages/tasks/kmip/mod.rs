//! The KMIP engine: its configuration and CA, scopes, roles, and client certificates. Objects have
//! no page, because only KMIP clients can reach them.

mod certificates;
mod roles;
mod scopes;

use maud::html;

use super::{
    configuration::EngineConfigurationPage,
    field::{InputKind, SelectOptions, TaskField},
    output,
    task::TaskRequest,
};
use crate::{client::api::json_str, request::page_result::PageResult};

const KEY_TYPES: SelectOptions = &[("ec", "ECDSA"), ("rsa", "RSA")];
const KEY_BITS_HINT: &str = "256, 384 or 521 for ECDSA, and 2048, 3072 or 4096 for RSA.";

const CONFIGURATION: EngineConfigurationPage = EngineConfigurationPage {
    path: "config",
    description: "Configuring the engine generates its CA and the server’s certificate. The port \
                  is opened by `listener \"kmip\"` in each node’s configuration file.",
    fields: CONFIGURATION_FIELDS,
    rotate_root_path: None,
};

#[rustfmt::skip]
const CONFIGURATION_FIELDS: &[TaskField] = &[
    TaskField::new("server_hostnames", "Server host names", InputKind::List)
        .hint("The names to which clients connect, such as the load balancer’s, one per line."),
    TaskField::new("server_ips", "Server IP addresses", InputKind::List)
        .hint("For clients that connect to an address, one per line."),
    TaskField::new("default_tls_client_ttl", "Validity of client certificates", InputKind::Duration)
        .hint("A client cannot get its keys once its certificate has expired.")
        .initial("86400")
        .required(),
    TaskField::new("default_tls_client_key_type", "Client key type", InputKind::Select(KEY_TYPES))
        .initial("ec")
        .advanced(),
    TaskField::new("default_tls_client_key_bits", "Client key size", InputKind::Number)
        .hint(KEY_BITS_HINT)
        .advanced(),
    TaskField::new("tls_ca_key_type", "CA key type", InputKind::Select(KEY_TYPES))
        .hint("Another type or size replaces the CA, which is refused while it has valid client certificates.")
        .initial("ec")
        .advanced(),
    TaskField::new("tls_ca_key_bits", "CA key size", InputKind::Number)
        .hint(KEY_BITS_HINT)
        .advanced(),
    TaskField::new("tls_min_version", "Minimum TLS version", InputKind::Select(&[("tls12", "TLS 1.2"), ("tls13", "TLS 1.3")]))
        .initial("tls12")
        .advanced(),
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let section: Vec<_> = task.section.split('/').collect();
    match (section.as_slice(), task.item_action()) {
        (["config"], _) => CONFIGURATION.serve(task).await,
        (["ca"], None) => show_ca(task).await,
        (["scope"], _) => scopes::serve(task).await,
        (["scope", _, "role"], Some("issue")) => certificates::issue(task).await,
        (["scope", _, "role"], Some("revoke")) => certificates::revoke(task).await,
        (["scope", scope, "role"], _) => roles::serve(task, scope).await,
        _ => Err(task.not_found()),
    }
}

async fn show_ca(task: &TaskRequest) -> PageResult {
    let response = task.get("ca").await;
    if response.status == 400 {
        let content = html! { p { "The CA is generated when the engine is configured." } };
        return task.render_page("CA", &html! {}, &content);
    }
    let response = task.user.require_success(response)?;
    let pem = json_str(response.raw_data(), "ca_pem");
    let content = html! {
        p.intro { "Clients verify the server with this certificate." }
        dl.properties {
            dt { "Expires" } dd { (certificates::render_expiry(task, pem)) }
            dt { "Certificate" } dd { (output::render_copyable(pem)) }
        }
    };
    let download = output::render_download_button(task, "Download CA", "kmip-ca", pem);
    task.render_page("CA", &download, &content)
}
