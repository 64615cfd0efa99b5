//! The cluster's feature level, and the features that need one above 1.
//!
//! A build reads every older format, but writes, sends and accepts only what the active level
//! allows. So nodes of different versions can share a cluster, and can be rolled back, until an
//! operator raises the level.
//!
//! Invariants
//! - Levels 1 to 4 are exactly what versions 0.1.0 to 0.4.0 read and write.
//! - A feature's level never changes once it is released.

use crate::Failure;

/// The lowest level that this build can run at.
pub const MIN_LEVEL: u32 = 1;
/// The highest level that this build can run at. A new cluster starts there.
pub const MAX_LEVEL: u32 = 5;

/// A change to stored or transmitted data that an older version does not understand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// The level is recorded in the seal configuration and in every `node.json`, which prevents
    /// older versions from starting.
    DowngradeProtection,
    /// A rewrap, which re-encrypts stored values under the current keys, includes the values that
    /// it could not read in its count of the values under each seal key version.
    SealKeyTracking,
    /// The storage folders that logins list have a [version](crate::StoredRecord::VERSIONED) that
    /// every change updates, so a follower can make a listing a precondition of its commit.
    FolderVersions,
    /// Settings of auth methods and PKI roles: `alias_metadata`, `allowed_organizations`,
    /// `ocsp_this_update_max_age`, `use_annotations_as_alias_metadata` and `serial_number_source`.
    /// A token from a `cert` login records its certificate's key identifiers, which renewals check.
    RoleConstraints,
    /// Console sessions are stored on the server, and a session's cookie says whether it is stored.
    ConsoleSessions,
    /// Further settings and records of engines, auth methods and `sys` that Vault has.
    /// `node/schema/level-2.txt` lists them.
    VaultSettings,
    /// The HSM itself encrypts the values of a mount, and mounts and the cluster store a seal wrap
    /// mode.
    DirectSealWrap,
    /// The seal key is wrapped by AWS KMS, Google Cloud KMS or Azure Key Vault.
    CloudSeals,
    /// The state of an import from Vault or OpenBao, and the fields that only imported records
    /// have.
    Import,
    /// The links from an identity group to its subgroups are separate storage entries ("rows")
    /// instead of a list in its record.
    SubgroupRows,
    /// Commands carry their proposer's time, and the configuration and status of continuous backup
    /// are stored.
    ContinuousBackup,
    /// The keyring holds the state of DR replication, and a secondary stores its position.
    Replication,
    /// Snapshot schedules and backups record which cluster owns their files, and which data a
    /// restore has superseded.
    BackupRetention,
    /// DR sites must report their replication set (a primary and its secondaries) and their seal,
    /// and a primary resumes after a failed promotion.
    ReplicationGuards,
    /// A stored copy of a response has the seal wrap of the mount that produced it.
    SealWrappedResponses,
    /// By default, merging entities requires `sudo`, and a wildcard grants no more on an endpoint
    /// that Vault lacks than on its [equivalent](crate::equivalent) in Vault.
    StrictPolicies,
    /// Names are stored in Vault's lower case: see [`case`](crate::case).
    FoldedNames,
    /// The cluster stores the number of AES-GCM encryptions with each seal key.
    SealKeyUsage,
    /// A restore leaves the cluster paused, as an import does.
    PausedRestore,
    /// An import stores the outage of its cut-over, by which the activation extends TTLs.
    OutageExtension,
    /// Snapshots are loaded for reading and recovering secrets, and policies have the `recover`
    /// capability.
    LoadedSnapshots,
    /// A mount records how many values the conversion of its seal wrap has skipped.
    SkippedConversions,
    /// A managed AES key records its IV source and its largest plaintext.
    ManagedKeyCapabilities,
    /// LDAP filters have Go's template syntax, and policies may have an empty `mfa_methods` or
    /// `pagination_limit`.
    ExtendedSyntax,
    /// A rate limit quota counts requests by entity, or all together.
    QuotaGrouping,
    /// The lease of a batch token records the token's expiry, and is renewable until then.
    BatchTokenLeases,
    /// An imported mount keeps its source's PKI issuing rules, last CRLs or names of LDAP users.
    SourceRules,
    /// Policies have control groups, and requests that await approval are stored.
    ControlGroups,
    /// The LDAP, Kubernetes and AWS secrets engines.
    CredentialEngines,
    /// Engines and auth methods rotate their own credentials on a schedule.
    RootRotation,
    /// The cluster refuses the requests that no node can audit.
    RequiredAudit,
    /// A mount's responses wait until a DR secondary has the data that they depend on.
    SynchronousDr,
    /// A database or RabbitMQ lease names the server on which its user was created.
    LeaseOrigins,
    /// Batch tokens are revoked with their entity, user or role, and their leases name that owner.
    BatchTokenRevocation,
    /// A control group has `max_ttl` and its own `controlled_capabilities`, and a token records the
    /// other entities that it was created by.
    ExtendedControlGroups,
    /// Templates have OpenBao's functions and compare times with numbers, and Kubernetes rules and
    /// selectors may have aliases and the other YAML that Kubernetes accepts.
    LenientSyntax,
    /// A leader announces each backup in the state before it writes it, so that the files of a copy
    /// of the cluster can be recognized.
    AnnouncedBackups,
    /// The KMIP secrets engine.
    KmipEngine,
    /// The seal key is wrapped by a KMIP server.
    KmipSeal,
    /// PKI keys, certificates and roles use ML-DSA.
    MlDsaCertificates,
    /// A longer response is stored for retries.
    LongStoredResponses,
    /// Settings are stored as they were written: the capitals in the policy names of entities and
    /// groups, and the slashes of a backup's `path_prefix`.
    VerbatimSettings,
    /// An import records that it must be compared with its source before it is activated.
    ImportVerification,
    /// External plugins: their catalog, their mounts and their database connections.
    Plugins,
    /// The holders of recovery keys and unseal keys are stored, with a verifier for each share.
    KeyHolders,
    /// An audit device also records what the server does by itself.
    SystemAuditRecords,
    /// The nodes store the heads of their audit logs' hash chains in the cluster.
    AuditHeads,
    /// `sys/policies/who-can` lists who has access to a path.
    WhoCan,
    /// A mount is recovered from a backup, and is stored as staged until it is complete. Its values
    /// are copied as they are, so no backup may have a higher level than this one.
    MountRecovery,
}

impl Feature {
    /// The lowest level at which the feature may be used.
    #[must_use]
    pub const fn level(self) -> u32 {
        match self {
            Self::DowngradeProtection
            | Self::SealKeyTracking
            | Self::FolderVersions
            | Self::RoleConstraints
            | Self::ConsoleSessions
            | Self::VaultSettings
            | Self::DirectSealWrap
            | Self::CloudSeals
            | Self::Import
            | Self::SubgroupRows
            | Self::ContinuousBackup
            | Self::Replication => 2,
            Self::BackupRetention
            | Self::ReplicationGuards
            | Self::SealWrappedResponses
            | Self::StrictPolicies
            | Self::FoldedNames
            | Self::QuotaGrouping
            | Self::BatchTokenLeases
            | Self::SealKeyUsage
            | Self::PausedRestore
            | Self::OutageExtension
            | Self::ExtendedSyntax
            | Self::SourceRules
            | Self::ControlGroups
            | Self::CredentialEngines
            | Self::RootRotation
            | Self::SkippedConversions
            | Self::ManagedKeyCapabilities
            | Self::LoadedSnapshots => 3,
            Self::RequiredAudit
            | Self::AnnouncedBackups
            | Self::LeaseOrigins
            | Self::BatchTokenRevocation
            | Self::ExtendedControlGroups
            | Self::LenientSyntax
            | Self::KmipEngine
            | Self::KmipSeal
            | Self::MlDsaCertificates
            | Self::LongStoredResponses
            | Self::SynchronousDr => 4,
            Self::VerbatimSettings
            | Self::ImportVerification
            | Self::Plugins
            | Self::KeyHolders
            | Self::SystemAuditRecords
            | Self::AuditHeads
            | Self::WhoCan
            | Self::MountRecovery => 5,
        }
    }

    /// The name of the feature in error messages.
    const fn name(self) -> &'static str {
        match self {
            Self::DowngradeProtection => "downgrade protection",
            Self::SealKeyTracking => "seal key tracking",
            Self::FolderVersions => "folder versions",
            Self::RoleConstraints | Self::VaultSettings | Self::VerbatimSettings => "this setting",
            Self::DirectSealWrap => "direct seal wrap",
            Self::CloudSeals => "a cloud seal",
            Self::Import => "importing a snapshot",
            Self::ImportVerification => "an import that must be compared with its source",
            Self::Plugins => "an external plugin",
            Self::KeyHolders => "recording key holders",
            Self::SystemAuditRecords => "writing system records",
            Self::AuditHeads => "verifying audit logs against the cluster",
            Self::WhoCan => "listing who has access to a path",
            Self::MountRecovery => "recovering a mount",
            Self::SubgroupRows => "storing subgroups as rows",
            Self::ContinuousBackup => "continuous backup",
            Self::Replication => "DR replication",
            Self::BackupRetention => "recording the ownership of backups",
            Self::ReplicationGuards => "this DR safeguard",
            Self::SealWrappedResponses => "seal-wrapping stored responses",
            Self::FoldedNames => "storing names in Vault's lower case",
            Self::QuotaGrouping => "this grouping",
            Self::BatchTokenLeases => "renewing the leases of batch tokens",
            Self::AnnouncedBackups => "recognizing the backups of a copied cluster",
            Self::BatchTokenRevocation => "revoking batch tokens",
            Self::LeaseOrigins => "recording the server of a lease",
            Self::RequiredAudit => "refusing unaudited requests",
            Self::SynchronousDr => "synchronous DR",
            Self::StrictPolicies => "strict policies",
            Self::SealKeyUsage => "counting the encryptions of seal keys",
            Self::SourceRules => "enforcing the source's rules",
            Self::ControlGroups => "a control group",
            Self::ExtendedControlGroups => "this setting of a control group",
            Self::CredentialEngines | Self::KmipEngine => "this secrets engine",
            Self::KmipSeal => "a KMIP seal",
            Self::MlDsaCertificates => "ML-DSA in PKI",
            Self::LongStoredResponses => "storing long responses",
            Self::RootRotation => "this rotation of root credentials",
            Self::ExtendedSyntax | Self::LenientSyntax => "this syntax",
            Self::OutageExtension => "extending TTLs by the outage",
            Self::PausedRestore => "restoring into the paused state",
            Self::LoadedSnapshots => "recovering secrets from a snapshot",
            Self::SkippedConversions => "counting skipped values",
            Self::ManagedKeyCapabilities => "recording the capabilities of managed keys",
            Self::ConsoleSessions => "storing console sessions",
        }
    }

    /// Like [`Feature::require`], for a request field that needs this feature only if it `is_set`.
    ///
    /// # Errors
    /// `BadRequest`, which names the field.
    pub fn require_for(self, field: &str, is_set: bool, active_level: u32) -> Result<(), Failure> {
        if !is_set {
            return Ok(());
        }
        let with_field_name = |failure| Failure::BadRequest(format!("{field}: {failure}"));
        self.require(active_level).map_err(with_field_name)
    }

    /// Rejects a request that needs this feature if `active_level` is too low.
    ///
    /// # Errors
    /// `BadRequest`, which says how to raise the level.
    pub fn require(self, active_level: u32) -> Result<(), Failure> {
        if active_level >= self.level() {
            return Ok(());
        }
        Err(Failure::BadRequest(format!(
            "{} needs feature level {}, and the cluster is at level {active_level}; \
             upgrade every node, then run `strongroom operator upgrade finalize`",
            self.name(),
            self.level()
        )))
    }
}
