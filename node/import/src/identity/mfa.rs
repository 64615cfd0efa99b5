//! Login MFA, which the source keeps below `sys/` and Strongroom in the identity mount.
//!
//! A record is in the folder of its namespace or in that of the root; its `namespace_id` says whose it is. A TOTP secret is in the
//! namespace of its entity, whichever namespace the method has.

use std::collections::{HashMap, HashSet};

use prost::Message as _;
use strongroom_identity::import;
use strongroom_kit::{Secret, table::is_name};

use super::{
    messages::{Enforcement, EnrolledTotp, Entity, Method},
    namespace_id, required, store,
};
use crate::{
    Effect, Error,
    error::Problem,
    job::{Job, SourceNamespace},
    source::{Fate, Folder, object::Object},
};

const METHODS: &str = "sys/login-mfa/method/";
const ENFORCEMENTS: &str = "sys/login-mfa/enforcement/";
const SECRETS: &str = "sys/mfa/totpkeys/";
const MAX_KEY_SIZE: u32 = 1024;
const MAX_QR_SIZE: i32 = 2048;
/// What the source uses for a method that is older than the setting.
const DEFAULT_ATTEMPTS: u32 = 5;

/// What the conversion of entities and groups needs to know.
pub(super) struct Mfa<'j, 'a> {
    job: &'j Job<'j, 'a>,
    /// That of the namespace, then that of the root.
    folders: Vec<Folder<'a>>,
    /// The TOTP methods of the namespaces above, by ID.
    inherited: HashMap<String, Method>,
    /// The IDs of the methods that are stored in this namespace.
    stored: HashSet<String>,
    /// The groups that enforcements of this namespace or of one above name.
    groups: HashSet<String>,
}

/// Converts the methods and enforcements of the job's namespace.
pub(super) fn convert<'j, 'a>(
    job: &'j Job<'j, 'a>,
    namespaces: &[SourceNamespace],
) -> Result<Mfa<'j, 'a>, Error> {
    let source = job.context.source;
    let mut folders = vec![source.folder(&job.namespace.folder)];
    if !job.namespace.folder.is_empty() {
        folders.push(source.folder(""));
    }
    let mut mfa = Mfa {
        job,
        folders: folders.clone(),
        inherited: HashMap::new(),
        stored: HashSet::new(),
        groups: HashSet::new(),
    };
    mfa.inherit(namespaces)?;
    for folder in &folders {
        mfa.convert_methods(&folder.below(METHODS))?;
    }
    let mut names = HashSet::new();
    for folder in &folders {
        mfa.convert_enforcements(&folder.below(ENFORCEMENTS), &mut names)?;
    }
    Ok(mfa)
}

impl Mfa<'_, '_> {
    /// Reads what the namespaces above have. Their own jobs report malformed records.
    fn inherit(&mut self, namespaces: &[SourceNamespace]) -> Result<(), Error> {
        let job = self.job;
        let own = job.namespace;
        let is_above = |it: &&SourceNamespace| it.id != own.id && own.path.starts_with(&it.path);
        let above: Vec<_> = namespaces.iter().filter(is_above).collect();
        for namespace in &above {
            let folder = job.context.source.folder(&namespace.folder);
            let methods = folder.below(METHODS);
            for name in methods.names("") {
                let stored = methods.get(name)?.unwrap_or_default();
                let method = Method::decode(stored.as_slice()).unwrap_or_default();
                let owner = namespace_id(&method.namespace_id);
                if method.totp.is_some() && above.iter().any(|it| it.id == owner) {
                    self.inherited.insert(method.id.clone(), method);
                }
            }
            let enforcements = folder.below(ENFORCEMENTS);
            for name in enforcements.names("") {
                let stored = enforcements.get(name)?.unwrap_or_default();
                let enforcement = Enforcement::decode(stored.as_slice()).unwrap_or_default();
                self.groups.extend(enforcement.group_ids);
            }
        }
        Ok(())
    }

    /// Whether the records in `folder` are this namespace's, unless they say otherwise.
    fn is_home(&self, folder: &Folder<'_>) -> bool {
        folder.prefix().starts_with(&self.job.namespace.folder)
    }

    fn is_own(&self, folder: &Folder<'_>, stored_id: &str) -> bool {
        let own = self.job.namespace;
        // Nothing in the folder of a child namespace belongs to another one.
        (!own.folder.is_empty() && self.is_home(folder)) || namespace_id(stored_id) == own.id
    }

    fn convert_methods(&mut self, folder: &Folder<'_>) -> Result<(), Error> {
        let job = self.job;
        for name in folder.names("") {
            let stored = folder.get(name)?.unwrap_or_default();
            let method = Method::decode(stored.as_slice());
            let owner = method.as_ref().map_or("", |it| it.namespace_id.as_str());
            if !self.is_own(folder, owner) {
                continue;
            }
            let id = job.attempt(&format!("mfa/method/{name}"), || {
                let method = method?;
                store_method(job, &method).map(|()| method.id)
            })?;
            let fate = id.as_ref().map_or(Fate::Reported, |_| Fate::Converted);
            folder.mark(name, fate);
            self.stored.extend(id);
        }
        Ok(())
    }

    fn convert_enforcements(
        &mut self,
        folder: &Folder<'_>,
        names: &mut HashSet<String>,
    ) -> Result<(), Error> {
        let job = self.job;
        for name in folder.names("") {
            let stored = folder.get(name)?.unwrap_or_default();
            required(job, &[folder.prefix(), name].concat(), || {
                let mut enforcement = Enforcement::decode(stored.as_slice())?;
                if !self.is_own(folder, &enforcement.namespace_id) {
                    return Ok(());
                }
                if !is_name(&enforcement.name) || !names.insert(enforcement.name.clone()) {
                    let reason = format!("renamed to {name}: its name is invalid or a duplicate");
                    job.changed(&subject(&enforcement), reason);
                    name.clone_into(&mut enforcement.name);
                }
                folder.mark(name, Fate::Converted);
                self.store_enforcement(enforcement)
            })?;
        }
        Ok(())
    }

    fn store_enforcement(&mut self, mut enforcement: Enforcement) -> Result<(), Problem> {
        let (job, subject) = (self.job, subject(&enforcement));
        for id in &enforcement.method_ids {
            // An enforcement finds only the methods of its own namespace.
            if let Some(method) = self.inherited.get(id)
                && self.stored.insert(id.clone())
            {
                store_method(job, method)?;
                let reason = "an enforcement uses this method of a parent namespace, so it was copied; change both copies together";
                job.changed(&format!("mfa/method/{id}"), reason);
            }
        }
        let ids = &mut enforcement.method_ids;
        if !ids.iter().any(|id| self.stored.contains(id)) {
            let reason = "none of its MFA methods is imported, so the logins that it selects are refused; set mfa_method_ids to a TOTP method, and enroll the users";
            job.note(Effect::Disabled, &subject, reason);
        } else if !ids.iter().all(|id| self.stored.contains(id)) {
            ids.retain(|id| self.stored.contains(id));
            let reason = "some of its MFA methods are not imported, so it accepts only the others; enroll the users in one of its TOTP methods";
            job.note(Effect::Disabled, &subject, reason);
        }
        let selects = |kind: &str| enforcement.types.iter().any(|it| it == kind);
        if selects("aws-ec2") && !selects("aws") {
            enforcement.types.push("aws".to_owned());
            let reason = "aws was added to auth_method_types, because mounts of the type aws-ec2 have the type aws here";
            job.changed(&subject, reason);
        }
        self.groups.extend(enforcement.group_ids.iter().cloned());
        let enforcement = import::LoginEnforcement {
            id: enforcement.id,
            name: enforcement.name,
            method_ids: enforcement.method_ids,
            accessors: enforcement.accessors,
            types: enforcement.types,
            group_ids: enforcement.group_ids,
            entity_ids: enforcement.entity_ids,
        };
        store(job, |rows| import::login_enforcement(rows, enforcement))
    }

    /// Whether an enforcement names this group.
    pub(super) fn selects_group(&self, id: &str) -> bool {
        self.groups.contains(id)
    }

    /// In an attempt: converts the TOTP secrets of `entity`. Without one, its logins fail the method.
    pub(super) fn convert_secrets(&self, entity: &Entity) -> Result<(), Error> {
        for (method, enrollment) in &entity.enrollments {
            let exists = self.stored.contains(method) || self.inherited.contains_key(method);
            let path = format!("{SECRETS}{method}/{}", entity.id);
            let folder = self.folders.iter().find(|folder| folder.has(&path));
            let (true, Some(folder), Some(totp)) = (exists, folder, &enrollment.totp) else {
                continue;
            };
            let stored = folder.get(&path)?.unwrap_or_default();
            match self.store_secret(method, &entity.id, &stored, totp) {
                Ok(()) => folder.mark(&path, Fate::Converted),
                Err(Problem::Record(reason)) => {
                    folder.mark(&path, Fate::Reported);
                    let reason = format!("{reason}; enroll the entity again");
                    self.job.note(Effect::NotImported, &path, reason);
                }
                Err(Problem::Fatal(error)) => return Err(error),
            }
        }
        Ok(())
    }

    fn store_secret(
        &self,
        method: &str,
        entity_id: &str,
        stored: &[u8],
        totp: &EnrolledTotp,
    ) -> Result<(), Problem> {
        let key: Secret = Object::parse(stored)?.take("key")?;
        let settings = settings(totp.algorithm, totp.digits, totp.period, totp.skew)?;
        store(self.job, |rows| {
            import::totp_secret(rows, method, entity_id, key, settings)
        })
    }

    /// The secrets that are left belong to deleted entities, methods or enrollments.
    pub(super) fn finish(&self) {
        if let Some(folder) = self.folders.first() {
            folder.unneeded(&[SECRETS]);
        }
    }
}

fn subject(enforcement: &Enforcement) -> String {
    format!("mfa/login-enforcement/{}", enforcement.name)
}

fn settings(
    algorithm: u32,
    digits: u32,
    period: u32,
    skew: u32,
) -> Result<import::TotpSettings, Problem> {
    let algorithm = match algorithm {
        0 => "SHA1",
        1 => "SHA256",
        2 => "SHA512",
        _ => return Err(Problem::new("its TOTP algorithm is not supported")),
    };
    Ok(import::TotpSettings {
        algorithm,
        digits,
        period: period.into(),
        skew: skew.into(),
    })
}

/// In an attempt: stores a TOTP method, and fails for any other.
fn store_method(job: &Job<'_, '_>, method: &Method) -> Result<(), Problem> {
    let Some(totp) = &method.totp else {
        return Err(Problem::Record(format!(
            "MFA methods of the type {:?} are not supported; use a TOTP method",
            method.kind
        )));
    };
    if totp.key_size > MAX_KEY_SIZE || totp.qr_size > MAX_QR_SIZE {
        let reason = format!("key_size is limited to {MAX_KEY_SIZE}, and qr_size to {MAX_QR_SIZE}");
        job.changed(&format!("mfa/method/{}", method.id), reason);
    }
    let method = import::TotpMethod {
        id: method.id.clone(),
        name: method.name.clone(),
        issuer: totp.issuer.clone(),
        settings: settings(totp.algorithm, totp.digits, totp.period, totp.skew)?,
        key_size: totp.key_size.clamp(1, MAX_KEY_SIZE).into(),
        qr_size: totp.qr_size.clamp(0, MAX_QR_SIZE).into(),
        max_validation_attempts: match totp.max_validation_attempts {
            0 => DEFAULT_ATTEMPTS,
            attempts => attempts,
        },
    };
    store(job, |rows| import::totp_method(rows, method))
}
