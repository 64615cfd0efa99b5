//! The table of endpoints.
//!
//! `with_side_effects` marks the handlers that may commit batches before the request's final
//! commit.

use std::sync::LazyLock;

use strongroom_kit::{Endpoint, Endpoints, UnsupportedField, delete, list, read, write};

use crate::{
    aliases, entities, group_aliases, groups, lookup, merge, mfa, oidc,
    records::{Entity, Group},
};

/// The result of [`endpoints`].
pub static TABLE: LazyLock<Endpoints> = LazyLock::new(endpoints);

/// Builds the table of the identity store's endpoints.
#[must_use]
pub fn endpoints() -> Endpoints {
    let description =
        "Manages entities, aliases, groups, login MFA, identity tokens and OIDC providers";
    let rows = entity_rows().into_iter().chain(alias_rows());
    Endpoints::new(
        "identity",
        description,
        rows.chain(group_rows())
            .chain(oidc::rows())
            .chain(mfa::rows()),
    )
}

const UNSUPPORTED_SCIM_FIELD: UnsupportedField =
    UnsupportedField::refused("scim_client_id", "SCIM is a Vault Enterprise feature");
const UNSUPPORTED_PERSONA_FIELDS: &[UnsupportedField] = &[UnsupportedField::refused(
    "metadata",
    "the auth method sets an alias's metadata; use custom_metadata",
)];

#[rustfmt::skip]
fn entity_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        write ("entity",              entities::write_entity,          "Creates or updates an entity").changes_capabilities().unsupported(&[UNSUPPORTED_SCIM_FIELD]).response_schema::<entities::CreateEntityResponse>(),
        list  ("entity/id",           entities::list_entity_ids,       "Lists entities by ID"),
        read  ("entity/id/{id}",      entities::read_entity,           "Reads an entity by ID"),
        write ("entity/id/{id}",      entities::write_entity,          "Updates an entity by ID").changes_capabilities().unsupported(&[UNSUPPORTED_SCIM_FIELD]).response_schema::<entities::CreateEntityResponse>(),
        delete("entity/id/{id}",      entities::delete_entity,         "Deletes an entity and its aliases by ID").changes_capabilities().with_side_effects(),
        list  ("entity/name/{*name}", entities::list_entity_names,     "Lists entities by name"),
        read  ("entity/name/{*name}", entities::read_entity_by_name,   "Reads an entity by name"),
        write ("entity/name/{*name}", entities::write_entity,          "Creates or updates an entity by name").changes_capabilities().unsupported(&[UNSUPPORTED_SCIM_FIELD]).response_schema::<entities::CreateEntityResponse>(),
        delete("entity/name/{*name}", entities::delete_entity_by_name, "Deletes an entity and its aliases by name").changes_capabilities().with_side_effects(),
        write ("entity/batch-delete", entities::batch_delete_entities, "Deletes several entities by ID").changes_capabilities().with_side_effects(),
        write ("entity/merge",        merge::merge_entities,           "Merges entities into another entity").sudo().changes_capabilities().response_schema::<()>(),
        write ("lookup/entity",       lookup::lookup_entity,           "Looks up an entity by ID, name or alias"),
    ]
}

/// `alias` and `persona` are older names of `entity-alias`.
fn alias_rows() -> impl IntoIterator<Item = Endpoint> {
    macro_rules! rows {
        ($($name:literal)*) => {[$(
            write($name, aliases::write_alias, "Creates or updates an entity alias")
                .changes_capabilities()
                .unsupported(if $name == "persona" { UNSUPPORTED_PERSONA_FIELDS } else { &[] })
                .field_aliases(&[("entity_id", "canonical_id")]),
            list(concat!($name, "/id"), aliases::list_alias_ids::<Entity>, "Lists entity aliases by ID"),
            read(concat!($name, "/id/{id}"), aliases::read_alias::<Entity>, "Reads an entity alias"),
            write(concat!($name, "/id/{id}"), aliases::write_alias, "Updates an entity alias")
                .changes_capabilities()
                .unsupported(if $name == "persona" { UNSUPPORTED_PERSONA_FIELDS } else { &[] })
                .field_aliases(&[("entity_id", "canonical_id")]),
            delete(concat!($name, "/id/{id}"), aliases::delete_alias, "Deletes an entity alias")
                .changes_capabilities(),
        )*]};
    }
    rows!("entity-alias" "alias" "persona")
}

#[rustfmt::skip]
fn group_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        write ("group",               groups::write_group,               "Creates or updates a group").changes_capabilities().with_side_effects().unsupported(&[UNSUPPORTED_SCIM_FIELD]),
        list  ("group/id",            groups::list_group_ids,            "Lists groups by ID"),
        read  ("group/id/{id}",       groups::read_group,                "Reads a group by ID"),
        write ("group/id/{id}",       groups::write_group,               "Updates a group by ID").changes_capabilities().with_side_effects().unsupported(&[UNSUPPORTED_SCIM_FIELD]),
        delete("group/id/{id}",       groups::delete_group,              "Deletes a group by ID").changes_capabilities().with_side_effects(),
        list  ("group/name/{*name}",  groups::list_group_names,          "Lists groups by name"),
        read  ("group/name/{*name}",  groups::read_group_by_name,        "Reads a group by name"),
        write ("group/name/{*name}",  groups::write_group,               "Creates or updates a group by name").changes_capabilities().with_side_effects().unsupported(&[UNSUPPORTED_SCIM_FIELD]),
        delete("group/name/{*name}",  groups::delete_group_by_name,      "Deletes a group by name").changes_capabilities().with_side_effects(),
        write ("group-alias",         group_aliases::write_group_alias,  "Creates or updates a group alias").changes_capabilities(),
        list  ("group-alias/id",      aliases::list_alias_ids::<Group>,  "Lists group aliases by ID"),
        read  ("group-alias/id/{id}", aliases::read_alias::<Group>,      "Reads a group alias"),
        write ("group-alias/id/{id}", group_aliases::write_group_alias,  "Updates a group alias").changes_capabilities(),
        delete("group-alias/id/{id}", group_aliases::delete_group_alias, "Deletes a group alias").changes_capabilities(),
        write ("lookup/group",        lookup::lookup_group,              "Looks up a group by ID, name or alias"),
    ]
}
