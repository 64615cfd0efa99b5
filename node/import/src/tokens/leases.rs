//! Leases of secrets. The credentials in their `data` are not copied.

use std::collections::HashMap;

use serde_json::{Map, Value};
use strongroom_api::import::{Credential, ImportedLease};
use strongroom_kit::Secret;

use super::{
    Changes, LEASES, LEASES_BY_TOKEN, Store, is_storable,
    tree::{Status, Tree},
};
use crate::{
    Effect, Error,
    error::Problem,
    job::{SourceMount, SourceNamespace},
    source::{Fate, object::Object},
};

/// The stored number of the token type.
const BATCH: u8 = 2;
/// The system of an engine that has only one.
const ONLY_SYSTEM: &str = "-";

/// By lease ID, the token that the source's index revokes it with; `None` if that is gone.
type Index = HashMap<String, Option<usize>>;

struct Leases<'l, 'j, 'a> {
    store: &'l Store<'j, 'a>,
    tree: &'l Tree<'l>,
    changes: &'l mut Changes,
    /// Read when it is first needed.
    index: Option<Index>,
}

/// After the tokens, which have dealt with their own leases.
pub(super) fn convert(
    store: &Store<'_, '_>,
    tree: &Tree<'_>,
    changes: &mut Changes,
) -> Result<(), Error> {
    let mut leases = Leases {
        store,
        tree,
        changes,
        index: None,
    };
    for namespace in store.namespaces {
        let records = store.folder(namespace, LEASES);
        for id in records.names("") {
            if records.fate(id) != Some(Fate::Open) {
                continue;
            }
            let value = records.get(id)?.unwrap_or_default();
            let fate = match leases.convert(namespace, id, &value) {
                Ok(fate) => fate,
                Err(Problem::Record(reason)) => {
                    store.context.note(
                        Effect::NotImported,
                        &format!("{}sys/", namespace.path),
                        &format!("lease {id}"),
                        format!("{reason}; revoke its credentials at the source"),
                    );
                    Fate::Reported
                }
                Err(Problem::Fatal(error)) => return Err(error),
            };
            records.mark(id, fate);
        }
    }
    Ok(())
}

impl Leases<'_, '_, '_> {
    fn convert(
        &mut self,
        namespace: &SourceNamespace,
        source_id: &str,
        value: &[u8],
    ) -> Result<Fate, Problem> {
        let mut stored = Object::parse(value)?;
        if stored.peek("secret").is_none() {
            // The lease of a token that is gone.
            return Ok(Fate::Unneeded);
        }
        let local = source_id.strip_suffix(&format!(".{}", namespace.id));
        let id = [namespace.path.as_str(), local.unwrap_or(source_id)].concat();
        let mount = self.store.mount(&id);
        let mount = mount.ok_or_else(|| Problem::new("its secrets engine is not imported"))?;
        if mount.target.kind == "ssh" {
            // OTPs are not imported, which their mount reports.
            return Ok(Fate::Unneeded);
        }
        let mut secret = stored.object("secret")?;
        let (system, internal) = self.internal(mount, secret.object("internal_data")?)?;
        let mut lease = ImportedLease {
            id,
            mount: mount.target.uuid.clone(),
            system,
            token: None,
            issued_ms: stored.ms("issue_time")?,
            expires_ms: stored.ms("expire_time")?,
            renewed_ms: stored.ms("last_renewal_time")?,
            ended_ms: None,
            ttl: secret.seconds("lease")?,
            max_ttl: secret.seconds("max_ttl")?,
            renewable: secret.take("renewable")?,
            internal,
        };
        if !lease.has_valid_id() || !is_storable(&lease.id) || lease.expires_ms == 0 {
            return Err(Problem::new("its ID or its expiry time is not supported"));
        }
        let now_ms = self.store.context.now_ms;
        let is_irrevocable = !stored.take::<String>("revokeErr")?.is_empty();
        let has_ended = is_irrevocable
            || lease.expires_ms <= now_ms
            || !self.bind(&mut lease, mount, source_id, stored)?;
        if has_ended {
            lease.ended_ms = Some(now_ms);
            let reason = "they have expired or lost their token; their credentials are revoked when the import is activated";
            self.changes.add(&mount.target.path, "leases", reason);
        }
        self.store.send(Credential::Lease(Box::new(lease)))?;
        Ok(Fate::Converted)
    }

    /// Binds `lease` to its token. Returns `false` if that is gone.
    fn bind(
        &mut self,
        lease: &mut ImportedLease,
        mount: &SourceMount,
        source_id: &str,
        mut stored: Object,
    ) -> Result<bool, Problem> {
        let token: Secret = stored.take("client_token")?;
        let is_batch = stored.take::<u8>("token_type")? == BATCH
            || ["hvb.", "b."]
                .iter()
                .any(|it| token.reveal().starts_with(*it));
        // The lease of a batch token is revoked with that token's parent, which only the index names.
        let owner = match self.tree.find(token.reveal()) {
            Some(at) => Some(at),
            None => match self.indexed(source_id)? {
                Some(owner @ Some(_)) => owner,
                None if is_batch || token.reveal().is_empty() => None,
                Some(None) | None => return Ok(false),
            },
        };
        let (owner, is_left_out) = match owner.map(|at| self.tree.status(at)) {
            None | Some(Status::Imported { .. }) => (owner, is_batch),
            Some(Status::LeftOut { ancestor, .. }) => (ancestor, true),
            Some(Status::Invalid) => return Ok(false),
        };
        let owner = owner.and_then(|at| self.tree.tokens.get(at));
        lease.token = owner.map(|token| token.header.id.clone());
        // A renewal could outlast the token.
        if is_left_out && lease.renewable {
            lease.renewable = false;
            let reason = "their token is a batch token or is not imported; they stay valid until they expire, but cannot be renewed";
            self.changes.add(&mount.target.path, "leases", reason);
        }
        Ok(true)
    }

    fn indexed(&mut self, source_id: &str) -> Result<Option<Option<usize>>, Error> {
        if self.index.is_none() {
            self.index = Some(self.read_index()?);
        }
        let index = self.index.as_ref();
        Ok(index.and_then(|index| index.get(source_id).copied()))
    }

    fn read_index(&self) -> Result<Index, Error> {
        let names = self.tree.tokens.iter().map(|token| token.name);
        let by_name: HashMap<&str, usize> = names.zip(0..).collect();
        let mut index = Index::new();
        for namespace in self.store.namespaces {
            let records = self.store.folder(namespace, LEASES_BY_TOKEN);
            for name in records.names("") {
                let id = records.get(name)?.unwrap_or_default();
                let owner = name.split('/').next().and_then(|it| by_name.get(it));
                index.insert(String::from_utf8_lossy(&id).into_owned(), owner.copied());
            }
        }
        Ok(index)
    }

    /// The system that the lease is about, and what the mount's engine needs to renew and revoke it.
    fn internal(
        &self,
        mount: &SourceMount,
        mut data: Object,
    ) -> Result<(String, Map<String, Value>), Problem> {
        let mut internal = Map::new();
        let mut system = ONLY_SYSTEM.to_owned();
        match mount.target.kind.as_str() {
            "database" => {
                let role = required(&mut data, "role")?;
                system = data.take("db_name")?;
                if system.is_empty() {
                    // Early versions kept it only in the role.
                    let records = self.store.context.source.folder(&mount.folder);
                    let stored = records.get(&format!("role/{role}"))?;
                    let stored = stored.ok_or_else(|| Problem::new("its role is gone"))?;
                    system = required(&mut Object::parse(&stored)?, "db_name")?;
                }
                let statements: Vec<String> = data.take("revocation_statements")?;
                let username = required(&mut data, "username")?;
                internal.insert("username".to_owned(), username.into());
                internal.insert("role".to_owned(), role.into());
                internal.insert("db_name".to_owned(), system.as_str().into());
                internal.insert("revocation_statements".to_owned(), statements.into());
            }
            "rabbitmq" => {
                let username = required(&mut data, "username")?;
                internal.insert("username".to_owned(), username.into());
            }
            "pki" => {
                let serial = required(&mut data, "serial_number")?;
                let serial = serial.replace('-', ":").to_ascii_lowercase();
                internal.insert("serial_number".to_owned(), serial.into());
            }
            _ => {
                return Err(Problem::new(
                    "its secrets engine has no leases in Strongroom",
                ));
            }
        }
        Ok((system, internal))
    }
}

fn required(data: &mut Object, name: &str) -> Result<String, Problem> {
    let value = data.optional::<String>(name)?.filter(|it| !it.is_empty());
    value.ok_or_else(|| Problem::Record(format!("its internal data have no {name}")))
}
