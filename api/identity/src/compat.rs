//! The names of version 0.2.0 that have changed, as deprecated aliases for outside programs.
//!
//! Each module here is re-exported by the module of the same path, and `root` by the crate.

pub(crate) mod root {
    strongroom_kit::deprecated_aliases! {
        pub type AliasFacts = crate::AliasAttributes; "use `AliasAttributes`"
        pub type AnyOf = crate::MfaConstraintAny; "use `MfaConstraintAny`"
        pub type Constraint = crate::MfaConstraint; "use `MfaConstraint`"
        pub type Constraints = crate::MfaConstraints; "use `MfaConstraints`"
        pub const ENTITIES: &str = crate::ENTITY_FOLDER; "use `ENTITY_FOLDER`"
        pub type EntityFacts = crate::EntityAttributes; "use `EntityAttributes`"
        pub type GroupFacts = crate::GroupAttributes; "use `GroupAttributes`"
        pub type LoggedIn = crate::LoginEntity; "use `LoginEntity`"
        pub type Shown = crate::MfaPasscodes; "use `MfaPasscodes`"
        pub type Standing = crate::ResolvedIdentity; "use `ResolvedIdentity`"
        pub use crate::MfaOutcome as Verdict; "use `MfaOutcome`"
        pub type Waiting = crate::PendingMfaLogin; "use `PendingMfaLogin`"
        pub use crate::required_mfa as demands; "use `required_mfa`"
        pub use crate::entity_alias_folder as entity_aliases; "use `entity_alias_folder`"
        pub use crate::is_group_path as is_of_group; "use `is_group_path`"
        pub use crate::resolve_grant_entity as of_grant; "use `resolve_grant_entity`"
        pub use crate::resolve_login_entity as of_login; "use `resolve_login_entity`"
        pub use crate::effective_policies::effective_policies as standing; "use `effective_policies`"
        pub use crate::find_pending_login as take; "use `find_pending_login`"
        pub use crate::store_pending_login as wait; "use `store_pending_login`"
    }
}

pub(crate) mod import {
    strongroom_kit::deprecated_aliases! {
        pub type Alias = crate::import::ImportedAlias; "use `ImportedAlias`"
        pub type Entity = crate::import::ImportedEntity; "use `ImportedEntity`"
        pub type Group = crate::import::ImportedGroup; "use `ImportedGroup`"
        pub type Jwk = crate::import::JwkMembers; "use `JwkMembers`"
    }
}
