//! TOTP methods and login enforcements. Users' secrets cannot be read, so an enforced login fails until the user is enrolled again.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{
    Error, Migration, auth,
    identity::Directory,
    server::{Object, field, pick},
    settings::is_same,
};

/// Name of the enforcement that blocks logins during a migration, and of its method.
pub(super) const GATE: &str = "strongroom-migrate";
pub(super) const ENFORCEMENTS: &str = "identity/mfa/login-enforcement/";
pub(super) const TOTP: &str = "identity/mfa/method/totp";
const METHODS: &str = "identity/mfa/method/";

const SETTINGS: [&str; 8] = [
    "algorithm",
    "digits",
    "issuer",
    "key_size",
    "max_validation_attempts",
    "period",
    "qr_size",
    "skew",
];

impl Migration {
    /// ID and settings of the target's MFA method of this name.
    pub(super) fn method_named(&mut self, name: &str) -> Result<Option<(String, Object)>, Error> {
        for id in self.target.list(METHODS)? {
            let method = self.target.need(&format!("{METHODS}{id}"))?;
            if field::<String>(&method, "name")? == name {
                return Ok(Some((id, method)));
            }
        }
        Ok(None)
    }

    pub(super) fn mfa_methods(&mut self) -> Result<(), Error> {
        for id in self.names(METHODS)?.unwrap_or_default() {
            let path = format!("{METHODS}{id}");
            self.step(&path, |this| this.mfa_method(&path, &id))?;
        }
        Ok(())
    }

    fn mfa_method(&mut self, path: &str, id: &str) -> Result<(), Error> {
        let method = self.source.need(path)?;
        let name: String = field(&method, "name")?;
        if name == GATE {
            return Err(Error::Refused(
                "it belongs to an unfinished migration to the source".to_owned(),
            ));
        }
        if field::<String>(&method, "type")? != "totp" {
            return Err(Error::Refused("only TOTP methods are supported".to_owned()));
        }
        // A later run finds it by its name.
        let name = if name.is_empty() { id } else { name.as_str() };
        let mut wanted = pick(&method, &SETTINGS);
        let there = self.method_named(name)?;
        let is_current = there
            .as_ref()
            .is_some_and(|(_, there)| is_same(&wanted, there));
        wanted.insert("method_name".to_owned(), name.into());
        let new: String = match there {
            Some((new, _)) => {
                if !is_current {
                    self.write(&format!("{TOTP}/{new}"), wanted)?;
                }
                new
            }
            None => field(&self.write(TOTP, wanted)?, "method_id")?,
        };
        self.note(
            path,
            &format!("TOTP secrets cannot be read: enroll each user with admin-generate and method_id={new}"),
        );
        self.ids.insert(id.to_owned(), new);
        Ok(())
    }

    pub(super) fn mfa_enforcements(&mut self, directory: &mut Directory) -> Result<(), Error> {
        let Some(names) = self.names(ENFORCEMENTS)? else {
            self.hold_all("MFA enforcements could not be listed");
            return Ok(());
        };
        for name in names {
            let path = format!("{ENFORCEMENTS}{name}");
            let why = format!("{path} was not migrated");
            let read = self.attempt(&path, |this| Enforcement::of(&this.source.need(&path)?))?;
            let Some(enforcement) = read else {
                self.hold_all(&why);
                continue;
            };
            directory
                .mfa_groups
                .extend(enforcement.groups.iter().cloned());
            if name != GATE && self.step(&path, |this| this.enforce(&path, &enforcement))? {
                continue;
            }
            let covered = self.auth.iter().filter(|(accessor, mount)| {
                !mount.is_token_store()
                    && (enforcement.accessors.contains(*accessor)
                        || enforcement.types.contains(&mount.kind))
            });
            let covered: Vec<String> = covered.map(|(_, mount)| mount.path.clone()).collect();
            for mount in covered {
                self.hold(&mount, &why);
            }
            for id in enforcement.entities.into_iter().chain(enforcement.groups) {
                directory.unrestricted.insert(id, why.clone());
            }
        }
        Ok(())
    }

    fn enforce(&mut self, path: &str, enforcement: &Enforcement) -> Result<(), Error> {
        let translated = |ids: &BTreeSet<String>| -> Vec<String> {
            ids.iter()
                .filter_map(|id| self.ids.get(id).cloned())
                .collect()
        };
        let mut types: Vec<String> = enforcement.types.iter().cloned().collect();
        types.retain(|kind| kind != "token" && auth::is_supported(kind));
        let selectors = [
            ("auth_method_accessors", translated(&enforcement.accessors)),
            ("auth_method_types", types),
            ("identity_entity_ids", translated(&enforcement.entities)),
            ("identity_group_ids", translated(&enforcement.groups)),
        ];
        let mut methods = translated(&enforcement.methods);
        if selectors.iter().all(|(_, values)| values.is_empty()) {
            return Err(Error::Refused(
                "nothing that it applies to was migrated".to_owned(),
            ));
        }
        if methods.is_empty() {
            let there = self.target.read(path)?.unwrap_or_default();
            methods = field(&there, "mfa_method_ids")?;
        }
        if methods.is_empty() {
            return Err(Error::Refused(
                "none of its methods was migrated: create an enforcement of this name with a TOTP method, then run -resume".to_owned(),
            ));
        }
        let mut wanted: Object = selectors
            .into_iter()
            .map(|(name, values)| (name.to_owned(), Value::from(values)))
            .collect();
        wanted.insert("mfa_method_ids".to_owned(), methods.into());
        self.put(path, wanted)?;
        self.note(path, "its logins fail until the user is enrolled again");
        Ok(())
    }
}

/// With the source's IDs and accessors.
struct Enforcement {
    methods: BTreeSet<String>,
    accessors: BTreeSet<String>,
    types: BTreeSet<String>,
    entities: BTreeSet<String>,
    groups: BTreeSet<String>,
}

impl Enforcement {
    fn of(shown: &Object) -> Result<Self, Error> {
        Ok(Self {
            methods: field(shown, "mfa_method_ids")?,
            accessors: field(shown, "auth_method_accessors")?,
            types: field(shown, "auth_method_types")?,
            entities: field(shown, "identity_entity_ids")?,
            groups: field(shown, "identity_group_ids")?,
        })
    }
}
