//! Converts login MFA, which the source stores below `sys/` and Strongroom in the identity mount.
//!
//! A record is in the folder of its namespace or in that of the root namespace; its `namespace_id`
//! names the namespace that owns it. A TOTP secret is in the namespace of its entity, whichever
//! namespace the method belongs to.

use std::collections::{HashMap, HashSet};

use prost::Message as _;
use strongroom_identity::import;
use strongroom_kit::{Secret, table::is_generic_name};

use super::{
    convert_or_abort_import,
    messages::{EntityProto, MfaEnforcementProto, MfaMethodProto, TotpEnrollmentProto},
    namespace_id_or_root, run_in_transaction,
};
use crate::{
    FindingEffect, ImportError,
    error::ConversionError,
    job::{MountJob, SourceNamespace},
    source::{ConversionStatus, SourceFolder, json_record::JsonRecord},
};

const METHODS_PREFIX: &str = "sys/login-mfa/method/";
const ENFORCEMENTS_PREFIX: &str = "sys/login-mfa/enforcement/";
const TOTP_SECRETS_PREFIX: &str = "sys/mfa/totpkeys/";
const MAX_KEY_BYTES: u32 = 1024;
const MAX_QR_SIZE_PIXELS: i32 = 2048;
/// The source's value for a method that predates `max_validation_attempts`.
const DEFAULT_MAX_VALIDATION_ATTEMPTS: u32 = 5;

/// The MFA state that the conversion of entities and groups needs.
pub(super) struct MfaConverter<'j, 'a> {
    job: &'j MountJob<'j, 'a>,
    namespaces: &'j [SourceNamespace],
    /// The folder of the namespace, then that of the root namespace.
    folders: Vec<SourceFolder<'a>>,
    /// The TOTP methods of the ancestor namespaces, by ID.
    inherited_methods: HashMap<String, MfaMethodProto>,
    /// The IDs of the MFA methods that the import has stored in this namespace.
    stored_method_ids: HashSet<String>,
    /// The IDs of the groups that an enforcement of this namespace or of an ancestor selects.
    enforced_group_ids: HashSet<String>,
}

/// Converts the methods and enforcements of the job's namespace.
pub(super) fn convert<'j, 'a>(
    job: &'j MountJob<'j, 'a>,
    namespaces: &'j [SourceNamespace],
) -> Result<MfaConverter<'j, 'a>, ImportError> {
    let source = job.context.source;
    let mut folders = vec![source.folder(&job.namespace.folder)];
    if !job.namespace.folder.is_empty() {
        folders.push(source.folder(""));
    }
    let mut mfa = MfaConverter {
        job,
        namespaces,
        folders: folders.clone(),
        inherited_methods: HashMap::new(),
        stored_method_ids: HashSet::new(),
        enforced_group_ids: HashSet::new(),
    };

    mfa.load_from_ancestors(namespaces)?;
    for folder in &folders {
        mfa.convert_methods(&folder.subfolder(METHODS_PREFIX))?;
    }
    let mut names = HashSet::new();
    for folder in &folders {
        mfa.convert_enforcements(&folder.subfolder(ENFORCEMENTS_PREFIX), &mut names)?;
    }
    Ok(mfa)
}

impl MfaConverter<'_, '_> {
    /// Reads the TOTP methods and enforcements of the ancestor namespaces. Malformed records are
    /// ignored: the ancestors' own jobs report them.
    fn load_from_ancestors(&mut self, namespaces: &[SourceNamespace]) -> Result<(), ImportError> {
        let job = self.job;
        let current_namespace = job.namespace;
        let is_ancestor = |candidate: &&SourceNamespace| {
            candidate.id != current_namespace.id
                && current_namespace.path.starts_with(&candidate.path)
        };
        let ancestors: Vec<_> = namespaces.iter().filter(is_ancestor).collect();

        for namespace in &ancestors {
            let folder = job.context.source.folder(&namespace.folder);
            let methods = folder.subfolder(METHODS_PREFIX);
            for name in methods.relative_paths("") {
                let stored = methods.get(name)?.unwrap_or_default();
                let method = MfaMethodProto::decode(stored.as_slice()).unwrap_or_default();
                let owner = namespace_id_or_root(&method.namespace_id);
                if method.totp.is_some() && ancestors.iter().any(|candidate| candidate.id == owner)
                {
                    self.inherited_methods.insert(method.id.clone(), method);
                }
            }

            let enforcements = folder.subfolder(ENFORCEMENTS_PREFIX);
            for name in enforcements.relative_paths("") {
                let stored = enforcements.get(name)?.unwrap_or_default();
                let enforcement =
                    MfaEnforcementProto::decode(stored.as_slice()).unwrap_or_default();
                self.enforced_group_ids.extend(enforcement.group_ids);
            }
        }
        Ok(())
    }

    /// Whether `folder` lies within the storage folder of this namespace.
    fn is_in_namespace_folder(&self, folder: &SourceFolder<'_>) -> bool {
        folder.prefix().starts_with(&self.job.namespace.folder)
    }

    fn belongs_to_namespace(&self, folder: &SourceFolder<'_>, stored_namespace_id: &str) -> bool {
        let current_namespace = self.job.namespace;
        // Every record in the folder of a namespace other than the root belongs to that namespace.
        (!current_namespace.folder.is_empty() && self.is_in_namespace_folder(folder))
            || namespace_id_or_root(stored_namespace_id) == current_namespace.id
    }

    fn convert_methods(&mut self, folder: &SourceFolder<'_>) -> Result<(), ImportError> {
        let job = self.job;
        for name in folder.relative_paths("") {
            let stored = folder.get(name)?.unwrap_or_default();
            let method = MfaMethodProto::decode(stored.as_slice());
            let owner = method
                .as_ref()
                .map_or("", |decoded| decoded.namespace_id.as_str());
            if !self.belongs_to_namespace(folder, owner) {
                continue;
            }
            let id = job.convert_atomically(&format!("mfa/method/{name}"), || {
                let method = method?;
                store_method(job, &method).map(|()| method.id)
            })?;
            let status = id
                .as_ref()
                .map_or(ConversionStatus::Reported, |_| ConversionStatus::Converted);
            folder.mark(name, status);
            self.stored_method_ids.extend(id);
        }
        Ok(())
    }

    fn convert_enforcements(
        &mut self,
        folder: &SourceFolder<'_>,
        names: &mut HashSet<String>,
    ) -> Result<(), ImportError> {
        let job = self.job;
        for name in folder.relative_paths("") {
            let stored = folder.get(name)?.unwrap_or_default();
            convert_or_abort_import(job, &[folder.prefix(), name].concat(), || {
                let mut enforcement = MfaEnforcementProto::decode(stored.as_slice())?;
                if !self.belongs_to_namespace(folder, &enforcement.namespace_id) {
                    return Ok(());
                }
                if !is_generic_name(&enforcement.name) || !names.insert(enforcement.name.clone()) {
                    let reason = format!("renamed to {name}: its name is invalid or a duplicate");
                    job.report_difference(&report_subject(&enforcement), reason);
                    name.clone_into(&mut enforcement.name);
                }
                folder.mark(name, ConversionStatus::Converted);
                self.store_enforcement(enforcement)
            })?;
        }
        Ok(())
    }

    fn store_enforcement(
        &mut self,
        mut enforcement: MfaEnforcementProto,
    ) -> Result<(), ConversionError> {
        let job = self.job;
        let subject = report_subject(&enforcement);

        for id in &enforcement.method_ids {
            // An enforcement can use only methods of its own namespace, so copy a method of an
            // ancestor into this namespace.
            if let Some(method) = self.inherited_methods.get(id)
                && self.stored_method_ids.insert(id.clone())
            {
                store_method(job, method)?;
                let reason = "an enforcement uses this method of a parent namespace, so it was \
                              copied; change both copies together";
                job.report_difference(&format!("mfa/method/{id}"), reason);
            }
        }

        let ids = &mut enforcement.method_ids;
        if !ids.iter().any(|id| self.stored_method_ids.contains(id)) {
            let reason = "none of its MFA methods is imported, so the logins that it selects are \
                          refused; set mfa_method_ids to a TOTP method, and enroll the users";
            job.add_finding(FindingEffect::Disabled, &subject, reason);
        } else if !ids.iter().all(|id| self.stored_method_ids.contains(id)) {
            ids.retain(|id| self.stored_method_ids.contains(id));
            let reason = "some of its MFA methods are not imported, so it accepts only the \
                          others; enroll the users in one of its TOTP methods";
            job.add_finding(FindingEffect::Disabled, &subject, reason);
        }

        let selects = |mount_type: &str| {
            enforcement
                .types
                .iter()
                .any(|selected_type| selected_type == mount_type)
        };
        if selects("aws-ec2") && !selects("aws") {
            enforcement.types.push("aws".to_owned());
            let reason = "aws was added to auth_method_types, because mounts of the type aws-ec2 \
                          have the type aws here";
            job.report_difference(&subject, reason);
        }

        // A mount that moves to or from a plugin changes its type.
        let namespaces = self.namespaces.iter();
        let below = namespaces.filter(|other| other.path.starts_with(&job.namespace.path));
        for mount in below.flat_map(|namespace| &namespace.mounts) {
            let (types, target) = (&enforcement.types, &mount.target);
            if target.is_auth()
                && types.contains(&mount.source_type)
                && !types.iter().any(|name| name == target.type_name())
                && !enforcement.accessors.contains(&target.accessor)
            {
                enforcement.accessors.push(target.accessor.clone());
                let reason = format!(
                    "{} was added to auth_method_accessors, because its type has changed",
                    target.path
                );
                job.report_difference(&subject, reason);
            }
        }

        self.enforced_group_ids
            .extend(enforcement.group_ids.iter().cloned());
        let enforcement = import::LoginEnforcement {
            id: enforcement.id,
            name: enforcement.name,
            method_ids: enforcement.method_ids,
            accessors: enforcement.accessors,
            types: enforcement.types,
            group_ids: enforcement.group_ids,
            entity_ids: enforcement.entity_ids,
        };
        run_in_transaction(job, |store| import::login_enforcement(store, enforcement))
    }

    /// Whether an enforcement selects this group.
    pub(super) fn is_required_for_group(&self, id: &str) -> bool {
        self.enforced_group_ids.contains(id)
    }

    /// In an [atomic conversion](MountJob::convert_atomically): converts the TOTP secrets of
    /// `entity`. If a secret is missing, the entity's logins fail that MFA method.
    pub(super) fn convert_secrets(&self, entity: &EntityProto) -> Result<(), ImportError> {
        for (method_id, enrollment) in &entity.enrollments {
            let has_method = self.stored_method_ids.contains(method_id)
                || self.inherited_methods.contains_key(method_id);
            if !has_method {
                continue;
            }
            let path = format!("{TOTP_SECRETS_PREFIX}{method_id}/{}", entity.id);
            let folder = self.folders.iter().find(|folder| folder.contains(&path));
            let (Some(folder), Some(totp)) = (folder, &enrollment.totp) else {
                continue;
            };

            let stored = folder.get(&path)?.unwrap_or_default();
            match self.store_secret(method_id, &entity.id, &stored, totp) {
                Ok(()) => folder.mark(&path, ConversionStatus::Converted),
                Err(ConversionError::Skipped(reason)) => {
                    folder.mark(&path, ConversionStatus::Reported);
                    let reason = format!("{reason}; enroll the entity again");
                    self.job
                        .add_finding(FindingEffect::NotImported, &path, reason);
                }
                Err(ConversionError::Fatal(error)) => return Err(error),
            }
        }
        Ok(())
    }

    fn store_secret(
        &self,
        method_id: &str,
        entity_id: &str,
        stored: &[u8],
        totp: &TotpEnrollmentProto,
    ) -> Result<(), ConversionError> {
        let key: Secret = JsonRecord::parse(stored)?.take("key")?;
        let settings = totp_settings(totp.algorithm, totp.digits, totp.period, totp.skew)?;
        run_in_transaction(self.job, |store| {
            import::totp_secret(store, method_id, entity_id, key, settings)
        })
    }

    /// Marks the remaining TOTP secrets as unneeded: they belong to deleted entities, methods or
    /// enrollments.
    pub(super) fn mark_remaining_secrets_unneeded(&self) {
        if let Some(folder) = self.folders.first() {
            folder.mark_unneeded(&[TOTP_SECRETS_PREFIX]);
        }
    }
}

fn report_subject(enforcement: &MfaEnforcementProto) -> String {
    format!("mfa/login-enforcement/{}", enforcement.name)
}

fn totp_settings(
    algorithm: u32,
    digits: u32,
    period: u32,
    skew: u32,
) -> Result<import::TotpSettings, ConversionError> {
    let algorithm = match algorithm {
        0 => "SHA1",
        1 => "SHA256",
        2 => "SHA512",
        _ => {
            return Err(ConversionError::skipped(
                "its TOTP algorithm is not supported",
            ));
        }
    };
    Ok(import::TotpSettings {
        algorithm,
        digits,
        period: period.into(),
        skew: skew.into(),
    })
}

/// In an atomic conversion: stores a TOTP method. Fails for a method of any other type.
fn store_method(job: &MountJob<'_, '_>, method: &MfaMethodProto) -> Result<(), ConversionError> {
    let Some(totp) = &method.totp else {
        return Err(ConversionError::Skipped(format!(
            "MFA methods of the type {:?} are not supported; use a TOTP method",
            method.kind
        )));
    };
    if totp.key_size > MAX_KEY_BYTES || totp.qr_size > MAX_QR_SIZE_PIXELS {
        let reason =
            format!("key_size is limited to {MAX_KEY_BYTES}, and qr_size to {MAX_QR_SIZE_PIXELS}");
        job.report_difference(&format!("mfa/method/{}", method.id), reason);
    }
    let method = import::TotpMethod {
        id: method.id.clone(),
        name: method.name.clone(),
        issuer: totp.issuer.clone(),
        settings: totp_settings(totp.algorithm, totp.digits, totp.period, totp.skew)?,
        key_size: totp.key_size.clamp(1, MAX_KEY_BYTES).into(),
        qr_size: totp.qr_size.clamp(0, MAX_QR_SIZE_PIXELS).into(),
        max_validation_attempts: match totp.max_validation_attempts {
            0 => DEFAULT_MAX_VALIDATION_ATTEMPTS,
            attempts => attempts,
        },
    };
    run_in_transaction(job, |store| import::totp_method(store, method))
}
