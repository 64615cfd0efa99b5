//! The identity store: entities with their aliases, and groups. Mounted once, at `identity/`.
//!
//! An entity is one person or program. Auth methods know it by an alias each; what it may do besides what a login gives follows it and its
//! groups whatever way it logs in.
//!
//! | file | |
//! |---|---|
//! | `records.rs` | what is stored, and how it is found |
//! | `standing.rs` | what the rest of the server asks: who logs in, and what they may do |
//! | `oidc/` | tokens that tell others who an entity is, and programs that people log in to through this server |
//! | `mfa/` | a second factor at logins |
//! | the others | the endpoints |

mod alias_metadata;
mod aliases;
mod check;
mod entities;
mod group_aliases;
mod groups;
mod lookup;
mod membership;
mod merge;
mod mfa;
mod oidc;
mod records;
mod standing;
#[cfg(test)]
mod tests;
mod views;

use strongroom_kit::{Endpoint, Endpoints, Kept, Unsupported, delete, list, read, write};

use records::{Entity, Group};

pub use alias_metadata::of_grant;
pub use mfa::{
    AnyOf, Constraint, Constraints, Shown, Verdict, Waiting, check, demands, take, wait,
};
pub use standing::{
    AliasFacts, EntityFacts, GroupFacts, LoggedIn, Standing, of_login, refresh_groups, standing,
};

/// Where each entity has a value of its own.
pub const ENTITIES: &str = Entity::FOLDER;

/// The table.
#[must_use]
pub fn endpoints() -> Endpoints {
    let about = "Entities, their aliases and groups: who there is, whatever way they log in";
    let rows = entity_rows().into_iter().chain(alias_rows());
    Endpoints::new(
        "identity",
        about,
        rows.chain(group_rows())
            .chain(oidc::rows())
            .chain(mfa::rows()),
    )
}

const SCIM: Unsupported =
    Unsupported::refused("scim_client_id", "SCIM is a Vault Enterprise feature");
const ENTITY: &[Unsupported] = &[
    SCIM,
    Unsupported::ignored(
        "external_id",
        "only SCIM, a Vault Enterprise feature, uses it",
    ),
];
const PERSONA: &[Unsupported] = &[Unsupported::refused(
    "metadata",
    "the auth method sets an alias's metadata; use custom_metadata",
)];

#[rustfmt::skip]
fn entity_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        write ("entity",                 entities::change,       "Makes or changes an entity").changes_rights().unsupported(ENTITY),
        list  ("entity/id",              entities::ids,          "Ids of all entities"),
        read  ("entity/id/{id}",         entities::show,         "An entity"),
        write ("entity/id/{id}",         entities::change,       "Changes an entity").changes_rights().unsupported(ENTITY),
        delete("entity/id/{id}",         entities::remove,       "Removes an entity and its aliases").changes_rights(),
        list  ("entity/name/{*name}",    entities::names,        "Names of all entities"),
        read  ("entity/name/{*name}",    entities::show_named,   "An entity"),
        write ("entity/name/{*name}",    entities::change,       "Makes or changes an entity").changes_rights().unsupported(ENTITY),
        delete("entity/name/{*name}",    entities::remove_named, "Removes an entity and its aliases").changes_rights(),
        write ("entity/batch-delete",    entities::remove_many,  "Removes many entities").changes_rights().with_effects(),
        write ("entity/merge",           merge::merge,           "Makes entities part of another").changes_rights(),
        write ("lookup/entity",          lookup::entity,         "Finds an entity"),
    ]
}

/// `alias` and `persona` are older names.
fn alias_rows() -> impl IntoIterator<Item = Endpoint> {
    macro_rules! rows {
        ($($name:literal)*) => {[$(
            write($name, aliases::change, "Makes or changes an alias")
                .changes_rights()
                .unsupported(if $name == "persona" { PERSONA } else { &[] })
                .also(&[("entity_id", "canonical_id")]),
            list(concat!($name, "/id"), aliases::ids::<Entity>, "Ids of all aliases"),
            read(concat!($name, "/id/{id}"), aliases::show::<Entity>, "An alias"),
            write(concat!($name, "/id/{id}"), aliases::change, "Changes an alias")
                .changes_rights()
                .unsupported(if $name == "persona" { PERSONA } else { &[] })
                .also(&[("entity_id", "canonical_id")]),
            delete(concat!($name, "/id/{id}"), aliases::remove, "Removes an alias")
                .changes_rights(),
        )*]};
    }
    rows!("entity-alias" "alias" "persona")
}

#[rustfmt::skip]
fn group_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        write ("group",                  groups::change,         "Makes or changes a group").changes_rights().with_effects().unsupported(&[SCIM]),
        list  ("group/id",               groups::ids,            "Ids of all groups"),
        read  ("group/id/{id}",          groups::show,           "A group"),
        write ("group/id/{id}",          groups::change,         "Changes a group").changes_rights().with_effects().unsupported(&[SCIM]),
        delete("group/id/{id}",          groups::remove,         "Removes a group").changes_rights(),
        list  ("group/name/{*name}",     groups::names,          "Names of all groups"),
        read  ("group/name/{*name}",     groups::show_named,     "A group"),
        write ("group/name/{*name}",     groups::change,         "Makes or changes a group").changes_rights().with_effects().unsupported(&[SCIM]),
        delete("group/name/{*name}",     groups::remove_named,   "Removes a group").changes_rights(),
        write ("group-alias",            group_aliases::change,  "Makes an alias, or changes one").changes_rights(),
        list  ("group-alias/id",         aliases::ids::<Group>,  "Ids of all aliases of groups"),
        read  ("group-alias/id/{id}",    aliases::show::<Group>, "An alias of a group"),
        write ("group-alias/id/{id}",    group_aliases::change,  "Changes an alias of a group").changes_rights(),
        delete("group-alias/id/{id}",    group_aliases::remove,  "Removes an alias of a group").changes_rights(),
        write ("lookup/group",           lookup::group,          "Finds a group"),
    ]
}
