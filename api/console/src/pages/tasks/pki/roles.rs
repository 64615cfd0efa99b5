//! PKI roles: the settings that issuing commonly needs. The API explorer has the others.

use super::{ROLE_KEY_TYPES, issue};
use crate::{
    pages::tasks::{
        field::{Field, Input, Source},
        resource::{Action, Resource, Update},
        task::Task,
    },
    request::outcome::Outcome,
};

const ROLES: Resource = Resource {
    folder: "roles",
    title: "Roles",
    noun: "role",
    about: "A role defines the names, key type and validity that a certificate can have. Every certificate is issued through a role.",
    deletion: "No more certificates can be issued through the role. Existing certificates stay valid.",
    fields: |_| FIELDS.to_vec(),
    columns: &["allowed_domains", "key_type", "max_ttl"],
    variants: None,
    update: Update::Patch,
};

#[rustfmt::skip]
const FIELDS: [Field; 16] = [
    Field::new("allowed_domains", "Allowed domains", Input::List).hint("One domain per line, such as `example.com`."),
    Field::new("allow_subdomains", "Allow subdomains", Input::Checkbox).hint("Such as `www.example.com`.").initial("true"),
    Field::new("allow_bare_domains", "Allow the domains themselves", Input::Checkbox),
    Field::new("key_type", "Key type", Input::Key(ROLE_KEY_TYPES)).initial("ec:256"),
    Field::new("ttl", "Default validity", Input::Duration).initial("604800").empty("the mount’s default TTL"),
    Field::new("max_ttl", "Maximum validity", Input::Duration).hint("The mount’s maximum TTL also applies.").initial("2592000").empty("the mount’s maximum TTL"),
    Field::new("issuer_ref", "Issuer", Input::Pick(Source::Issuers)).initial("default").advanced(),
    Field::new("allow_wildcard_certificates", "Allow wildcard certificates", Input::Checkbox).initial("true").advanced(),
    Field::new("allow_glob_domains", "Allow * in the allowed domains", Input::Checkbox).advanced(),
    Field::new("allow_localhost", "Allow localhost", Input::Checkbox).initial("true").advanced(),
    Field::new("allow_any_name", "Allow any name", Input::Checkbox).hint("Ignores the allowed domains.").advanced(),
    Field::new("allow_ip_sans", "Allow IP SANs", Input::Checkbox).initial("true").advanced(),
    Field::new("allowed_uri_sans", "Allowed URI SANs", Input::List).hint("One URI per line. `*` matches any characters.").advanced(),
    Field::new("server_flag", "For TLS servers", Input::Checkbox).initial("true").advanced(),
    Field::new("client_flag", "For TLS clients", Input::Checkbox).initial("true").advanced(),
    Field::new("no_store", "Do not store certificates", Input::Checkbox).hint("They are then not listed, and cannot be revoked by serial number.").advanced(),
];

pub(super) async fn serve(task: &Task) -> Outcome {
    if task.name.is_empty() || !task.action().is_empty() {
        return ROLES.serve(task).await;
    }
    let address = issue::address(task, &task.name);
    let issue = Action::link("Issue certificate", address, format!("issue/{}", task.name));
    ROLES.show(task, vec![issue]).await
}
