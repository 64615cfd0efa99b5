//! Converts the leases of secrets. The credentials in a lease's `data` field are copied only for a
//! plugin, which may need them to revoke it.
//!
//! The *tree* holds the source's tokens with their parents and import status. A token's `links` are
//! its identifiers; its `salted_id` is the hash that names its record.

use std::collections::HashMap;

use serde_json::{Map, Value};
use strongroom_api::import::{ImportedCredential, ImportedLease};
use strongroom_kit::Secret;

use super::{
    AggregatedFindings, LEASES_BY_TOKEN_PREFIX, LEASES_PREFIX, TokenConverter, is_storable_path,
    tree::{SourceTokenTree, TokenImportStatus},
};
use crate::{
    FindingEffect, ImportError,
    engines::{
        aws, kubernetes,
        ldap::{self, library::CheckOutLeases},
        unfinished_creations::SINGLE_SYSTEM_NAME,
    },
    error::ConversionError,
    job::{SourceMount, SourceNamespace},
    plugin_records,
    source::{ConversionStatus, json_record::JsonRecord},
};

/// The stored number of the batch token type.
const BATCH_TOKEN_TYPE: u8 = 2;

/// The source's index of the token that each lease is revoked with, by lease ID.
type LeaseOwnerIndex = HashMap<String, IndexedOwner>;

/// The token that the source's index lists a lease under.
#[derive(Clone, Copy)]
enum IndexedOwner {
    /// The token's index in the tree.
    Token(usize),
    /// The token no longer exists.
    Missing,
}

/// The outcome of binding a lease to its token.
#[derive(PartialEq, Eq)]
enum TokenBinding {
    /// The lease stays valid, with or without a token.
    Valid,
    /// The token is invalid or no longer exists, so the lease must be revoked.
    TokenGone,
}

struct LeaseConverter<'l, 'j, 'a> {
    token_converter: &'l TokenConverter<'j, 'a>,
    tree: &'l SourceTokenTree<'l>,
    findings: &'l mut AggregatedFindings,
    /// Read on first use.
    owner_index: Option<LeaseOwnerIndex>,
    check_outs: CheckOutLeases,
}

/// Converts the leases that no converter has handled. It must run after the tokens are sent, which
/// marks the tokens' own leases as handled.
pub(super) fn convert(
    token_converter: &TokenConverter<'_, '_>,
    tree: &SourceTokenTree<'_>,
    findings: &mut AggregatedFindings,
) -> Result<CheckOutLeases, ImportError> {
    let mut leases = LeaseConverter {
        token_converter,
        tree,
        findings,
        owner_index: None,
        check_outs: CheckOutLeases::default(),
    };

    for namespace in token_converter.namespaces {
        let records = token_converter.folder(namespace, LEASES_PREFIX);
        for id in records.relative_paths("") {
            if records.status(id) != Some(ConversionStatus::Pending) {
                continue;
            }
            let value = records.get(id)?.unwrap_or_default();
            let status = match leases.convert(namespace, id, &value) {
                Ok(status) => status,
                Err(ConversionError::Skipped(reason)) => {
                    token_converter.context.add_finding(
                        FindingEffect::NotImported,
                        &format!("{}sys/", namespace.path),
                        &format!("lease {id}"),
                        format!("{reason}; revoke its credentials at the source"),
                    );
                    ConversionStatus::Reported
                }
                Err(ConversionError::Fatal(error)) => return Err(error),
            };
            records.mark(id, status);
        }
    }
    Ok(leases.check_outs)
}

impl LeaseConverter<'_, '_, '_> {
    fn convert(
        &mut self,
        namespace: &SourceNamespace,
        source_id: &str,
        value: &[u8],
    ) -> Result<ConversionStatus, ConversionError> {
        let mut stored = JsonRecord::parse(value)?;
        if stored.peek("secret").is_none() {
            // This is the lease of a token that no longer exists.
            return Ok(ConversionStatus::Unneeded);
        }

        let local_id = source_id.strip_suffix(&format!(".{}", namespace.id));
        let id = [namespace.path.as_str(), local_id.unwrap_or(source_id)].concat();
        let mount = self.token_converter.mount_containing(&id);
        let mount =
            mount.ok_or_else(|| ConversionError::skipped("its secrets engine is not imported"))?;
        if mount.target.kind == "ssh" {
            // OTPs are not imported, and their mount's converter reports that.
            return Ok(ConversionStatus::Unneeded);
        }

        let mut secret = stored.take_object("secret")?;
        let is_plugin = mount.target.plugin().is_some();
        let (external_system, internal) = if is_plugin {
            (SINGLE_SYSTEM_NAME.to_owned(), Map::new())
        } else {
            self.convert_internal_data(mount, &id, secret.take_object("internal_data")?)?
        };
        let mut lease = ImportedLease {
            id,
            mount: mount.target.uuid.clone(),
            system: external_system,
            token: None,
            issued_ms: stored.take_unix_ms("issue_time")?,
            expires_ms: stored.take_unix_ms("expire_time")?,
            renewed_ms: stored.take_unix_ms("last_renewal_time")?,
            ended_ms: None,
            ttl: secret.take_seconds("lease")?,
            max_ttl: secret.take_seconds("max_ttl")?,
            renewable: secret.take("renewable")?,
            internal,
        };
        if !lease.has_valid_id() || !is_storable_path(&lease.id) || lease.expires_ms == 0 {
            return Err(ConversionError::skipped(
                "its ID or its expiry time is not supported",
            ));
        }

        let mut plugin_secret = None;
        if is_plugin {
            let internal_data = secret.take("internal_data")?;
            let item = plugin_records::convert_lease(
                &mount.target,
                &mut stored,
                internal_data,
                &mut lease,
            );
            plugin_secret = Some(item?);
        }

        let token = stored.peek("client_token").and_then(Value::as_str);
        let token = token.and_then(|token| self.tree.tokens.get(self.tree.find(token)?));
        let accessor = token.map_or("", |token| token.links.accessor.as_str());
        self.check_outs.add(&lease, accessor);

        let now_ms = self.token_converter.context.now_ms;
        let is_irrevocable = !stored.take::<String>("revokeErr")?.is_empty();
        let is_pending_revocation = is_irrevocable
            || lease.expires_ms <= now_ms
            || self.bind_to_token(&mut lease, mount, source_id, stored)? == TokenBinding::TokenGone;
        if is_pending_revocation {
            // The lease is imported as a pending revocation.
            lease.ended_ms = Some(now_ms);
            let reason = "they have expired or lost their token; their credentials are revoked \
                          when the import is activated";
            self.findings.add(&mount.target.path, "leases", reason);
        }

        if let Some(item) = plugin_secret {
            self.token_converter.context.send(item)?;
        }
        self.token_converter
            .send(ImportedCredential::Lease(Box::new(lease)))?;
        Ok(ConversionStatus::Converted)
    }

    /// Binds `lease` to its token, or to the nearest imported ancestor if that token is not
    /// imported.
    fn bind_to_token(
        &mut self,
        lease: &mut ImportedLease,
        mount: &SourceMount,
        source_id: &str,
        mut stored: JsonRecord,
    ) -> Result<TokenBinding, ConversionError> {
        let token: Secret = stored.take("client_token")?;
        let is_batch = stored.take::<u8>("token_type")? == BATCH_TOKEN_TYPE
            || ["hvb.", "b."]
                .iter()
                .any(|prefix| token.reveal().starts_with(*prefix));
        // The lease of a batch token is revoked with that token's parent, which only the source's
        // index of leases by token records.
        let owner = match self.tree.find(token.reveal()) {
            Some(token_index) => Some(token_index),
            None => match self.indexed_owner(source_id)? {
                Some(IndexedOwner::Token(token_index)) => Some(token_index),
                None if is_batch || token.reveal().is_empty() => None,
                Some(IndexedOwner::Missing) | None => return Ok(TokenBinding::TokenGone),
            },
        };

        let (owner, lacks_own_token) = match owner.map(|token_index| self.tree.status(token_index))
        {
            None | Some(TokenImportStatus::Imported { .. }) => (owner, is_batch),
            Some(TokenImportStatus::Skipped {
                imported_ancestor: ancestor,
                ..
            }) => (ancestor, true),
            Some(TokenImportStatus::Invalid) => return Ok(TokenBinding::TokenGone),
        };

        let owner = owner.and_then(|token_index| self.tree.tokens.get(token_index));
        lease.token = owner.map(|token| token.links.id.clone());
        // A renewal could extend the lease beyond the lifetime of its token.
        if lacks_own_token && lease.renewable {
            lease.renewable = false;
            let reason = "their token is a batch token or is not imported; they stay valid until \
                          they expire, but cannot be renewed";
            self.findings.add(&mount.target.path, "leases", reason);
        }
        Ok(TokenBinding::Valid)
    }

    /// Looks up a lease in the source's index. Returns `None` if it is not listed.
    fn indexed_owner(&mut self, source_id: &str) -> Result<Option<IndexedOwner>, ImportError> {
        if self.owner_index.is_none() {
            self.owner_index = Some(self.read_owner_index()?);
        }
        let index = self.owner_index.as_ref();
        Ok(index.and_then(|index| index.get(source_id).copied()))
    }

    fn read_owner_index(&self) -> Result<LeaseOwnerIndex, ImportError> {
        let names = self.tree.tokens.iter().map(|token| token.salted_id);
        let by_name: HashMap<&str, usize> = names.zip(0..).collect();
        let mut index = LeaseOwnerIndex::new();
        for namespace in self.token_converter.namespaces {
            let records = self
                .token_converter
                .folder(namespace, LEASES_BY_TOKEN_PREFIX);
            for name in records.relative_paths("") {
                let id = records.get(name)?.unwrap_or_default();
                let owner = name
                    .split('/')
                    .next()
                    .and_then(|token_name| by_name.get(token_name).copied())
                    .map_or(IndexedOwner::Missing, IndexedOwner::Token);
                index.insert(String::from_utf8_lossy(&id).into_owned(), owner);
            }
        }
        Ok(index)
    }

    /// Returns the name of the external system that holds the lease's credentials, and the data
    /// that the mount's engine needs to renew and revoke it.
    fn convert_internal_data(
        &self,
        mount: &SourceMount,
        lease_id: &str,
        mut data: JsonRecord,
    ) -> Result<(String, Map<String, Value>), ConversionError> {
        let mut internal = Map::new();
        let mut external_system = SINGLE_SYSTEM_NAME.to_owned();
        match mount.target.kind.as_str() {
            "database" => {
                let role = data.take_required("role")?;
                external_system = data.take("db_name")?;
                if external_system.is_empty() {
                    // Early versions stored `db_name` only in the role.
                    let records = self.token_converter.context.source.folder(&mount.folder);
                    let stored = records.get(&format!("role/{role}"))?;
                    let stored =
                        stored.ok_or_else(|| ConversionError::skipped("its role is gone"))?;
                    external_system = JsonRecord::parse(&stored)?.take_required("db_name")?;
                }

                let statements: Vec<String> = data.take("revocation_statements")?;
                let username = data.take_required("username")?;
                internal.insert("username".to_owned(), username.into());
                internal.insert("role".to_owned(), role.into());
                internal.insert("db_name".to_owned(), external_system.as_str().into());
                internal.insert("revocation_statements".to_owned(), statements.into());
            }
            "aws" => internal = aws::lease_data(data)?,
            "kubernetes" => internal = kubernetes::lease_data(data)?,
            "ldap" | "openldap" => internal = ldap::lease_data(lease_id, data)?,
            "rabbitmq" => {
                let username = data.take_required("username")?;
                internal.insert("username".to_owned(), username.into());
            }
            "pki" => {
                let serial = data.take_required("serial_number")?;
                let serial = serial.replace('-', ":").to_ascii_lowercase();
                internal.insert("serial_number".to_owned(), serial.into());
            }
            _ => {
                return Err(ConversionError::skipped(
                    "its secrets engine has no leases in Strongroom",
                ));
            }
        }
        Ok((external_system, internal))
    }
}
