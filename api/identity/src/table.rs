//! The table of endpoints.

use std::sync::LazyLock;

use strongroom_kit::{Endpoint, Endpoints, Unsupported, delete, list, read, write};

use crate::{
    aliases, entities, group_aliases, groups, lookup, merge, mfa, oidc,
    records::{Entity, Group},
};

/// The result of [`endpoints`].
pub static TABLE: LazyLock<Endpoints> = LazyLock::new(endpoints);

/// The table.
#[must_use]
pub fn endpoints() -> Endpoints {
    let about = "Manages entities, aliases, groups, login MFA, identity tokens and OIDC providers";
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
const PERSONA: &[Unsupported] = &[Unsupported::refused(
    "metadata",
    "the auth method sets an alias's metadata; use custom_metadata",
)];

#[rustfmt::skip]
fn entity_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        write ("entity",                 entities::change,       "Creates or updates an entity").changes_rights().unsupported(&[SCIM]).gives::<entities::Made>(),
        list  ("entity/id",              entities::ids,          "Lists entities by ID"),
        read  ("entity/id/{id}",         entities::show,         "Reads an entity by ID"),
        write ("entity/id/{id}",         entities::change,       "Updates an entity by ID").changes_rights().unsupported(&[SCIM]).gives::<entities::Made>(),
        delete("entity/id/{id}",         entities::remove,       "Deletes an entity and its aliases by ID").changes_rights().with_effects(),
        list  ("entity/name/{*name}",    entities::names,        "Lists entities by name"),
        read  ("entity/name/{*name}",    entities::show_named,   "Reads an entity by name"),
        write ("entity/name/{*name}",    entities::change,       "Creates or updates an entity by name").changes_rights().unsupported(&[SCIM]).gives::<entities::Made>(),
        delete("entity/name/{*name}",    entities::remove_named, "Deletes an entity and its aliases by name").changes_rights().with_effects(),
        write ("entity/batch-delete",    entities::remove_many,  "Deletes several entities by ID").changes_rights().with_effects(),
        write ("entity/merge",           merge::merge,           "Merges entities into another entity").sudo().changes_rights().gives::<()>(),
        write ("lookup/entity",          lookup::entity,         "Looks up an entity by ID, name or alias"),
    ]
}

/// `alias` and `persona` are older names.
fn alias_rows() -> impl IntoIterator<Item = Endpoint> {
    macro_rules! rows {
        ($($name:literal)*) => {[$(
            write($name, aliases::change, "Creates or updates an entity alias")
                .changes_rights()
                .unsupported(if $name == "persona" { PERSONA } else { &[] })
                .also(&[("entity_id", "canonical_id")]),
            list(concat!($name, "/id"), aliases::ids::<Entity>, "Lists entity aliases by ID"),
            read(concat!($name, "/id/{id}"), aliases::show::<Entity>, "Reads an entity alias"),
            write(concat!($name, "/id/{id}"), aliases::change, "Updates an entity alias")
                .changes_rights()
                .unsupported(if $name == "persona" { PERSONA } else { &[] })
                .also(&[("entity_id", "canonical_id")]),
            delete(concat!($name, "/id/{id}"), aliases::remove, "Deletes an entity alias")
                .changes_rights(),
        )*]};
    }
    rows!("entity-alias" "alias" "persona")
}

#[rustfmt::skip]
fn group_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        write ("group",                  groups::change,         "Creates or updates a group").changes_rights().with_effects().unsupported(&[SCIM]),
        list  ("group/id",               groups::ids,            "Lists groups by ID"),
        read  ("group/id/{id}",          groups::show,           "Reads a group by ID"),
        write ("group/id/{id}",          groups::change,         "Updates a group by ID").changes_rights().with_effects().unsupported(&[SCIM]),
        delete("group/id/{id}",          groups::remove,         "Deletes a group by ID").changes_rights().with_effects(),
        list  ("group/name/{*name}",     groups::names,          "Lists groups by name"),
        read  ("group/name/{*name}",     groups::show_named,     "Reads a group by name"),
        write ("group/name/{*name}",     groups::change,         "Creates or updates a group by name").changes_rights().with_effects().unsupported(&[SCIM]),
        delete("group/name/{*name}",     groups::remove_named,   "Deletes a group by name").changes_rights().with_effects(),
        write ("group-alias",            group_aliases::change,  "Creates or updates a group alias").changes_rights(),
        list  ("group-alias/id",         aliases::ids::<Group>,  "Lists group aliases by ID"),
        read  ("group-alias/id/{id}",    aliases::show::<Group>, "Reads a group alias"),
        write ("group-alias/id/{id}",    group_aliases::change,  "Updates a group alias").changes_rights(),
        delete("group-alias/id/{id}",    group_aliases::remove,  "Deletes a group alias").changes_rights(),
        write ("lookup/group",           lookup::group,          "Looks up a group by ID, name or alias"),
    ]
}
