//! Internal: the secrets engines that issue and rotate credentials in LDAP, Kubernetes and AWS.
#![cfg_attr(test, allow(clippy::wildcard_enum_match_arm))]

pub mod aws;
mod generated_name;
pub mod kubernetes;
pub mod ldap;
#[cfg(test)]
mod testing;

use std::sync::LazyLock;

use strongroom_kit::Endpoints;

static TABLES: LazyLock<Vec<Endpoints>> =
    LazyLock::new(|| vec![aws::endpoints(), kubernetes::endpoints(), ldap::endpoints()]);

/// Returns the endpoints of a mount of type `engine_type`, or `None` for any other type.
#[must_use]
pub fn table(engine_type: &str) -> Option<&'static Endpoints> {
    let name = match engine_type {
        "openldap" => "ldap",
        other => other,
    };
    kinds().find_map(|(kind, table)| (kind == name).then_some(table))
}

/// Returns the engines of [`table`], each with the name of its mount type.
pub fn kinds() -> impl Iterator<Item = (&'static str, &'static Endpoints)> {
    TABLES.iter().map(|table| (table.name, table))
}
