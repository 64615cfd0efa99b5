//! Converts the service tokens, token roles, cubbyholes, wrapped responses and leases of all
//! namespaces.
//!
//! Tokens are read twice: first to decide which of them are imported, which depends on their
//! ancestors, and then to send them to the server. A finding identifies a token by its accessor or,
//! if its record cannot be read, by the salted hash that names the record; never by its ID.

mod cubbyhole_folder;
mod cubbyholes;
mod entry;
mod leases;
mod renewal;
mod roles;
#[cfg(test)]
mod tests;
mod tree;

use std::collections::{BTreeMap, HashMap, HashSet};

use serde_json::Value;
use strongroom_api::import::{ImportedCredential, ImportedToken};

use self::{
    entry::{SourceTokenIdentifiers, SourceTokenValidity},
    tree::{SourceTokenTree, TokenImportStatus},
};
use crate::{
    FindingEffect, ImportError, ImportItem,
    engines::ldap::library::CheckOutLeases,
    error::ConversionError,
    job::{ConversionContext, MountJob, SourceMount, SourceNamespace},
    source::{ConversionStatus, SourceFolder, json_record::JsonRecord},
    storable_path::is_storable_path,
};

const TOKENS_PREFIX: &str = "sys/token/id/";
const LEASES_PREFIX: &str = "sys/expire/id/";
/// `<token's record name>/<hash>` holds the ID of a lease that is revoked with the token.
const LEASES_BY_TOKEN_PREFIX: &str = "sys/expire/token/";

/// The context that all steps of the token conversion share.
struct TokenConverter<'j, 'a> {
    context: &'j ConversionContext<'a>,
    namespaces: &'j [SourceNamespace],
    /// The imported mounts by their full path.
    mounts: HashMap<&'j str, &'j SourceMount>,
}

/// The part of a token that stays in memory between the two passes.
struct SourceToken<'j> {
    namespace: &'j SourceNamespace,
    /// The name of its record: a salted hash of its ID.
    salted_id: &'j str,
    links: SourceTokenIdentifiers,
    /// Holds no `TokenEntry`: that is read again when the token is sent to the server.
    validity: SourceTokenValidity<()>,
}

/// Differences that many records share. Each is reported once, with the number of records.
#[derive(Default)]
struct AggregatedFindings(BTreeMap<SharedFinding, usize>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SharedFinding {
    mount: String,
    subject: &'static str,
    reason: &'static str,
}

impl AggregatedFindings {
    fn add(&mut self, mount: &str, subject: &'static str, reason: &'static str) {
        let finding = SharedFinding {
            mount: mount.to_owned(),
            subject,
            reason,
        };
        *self.0.entry(finding).or_default() += 1;
    }

    fn report(self, context: &ConversionContext<'_>) {
        for (finding, count) in self.0 {
            let subject = format!("{} ({count})", finding.subject);
            context.add_finding(
                FindingEffect::Changed,
                &finding.mount,
                &subject,
                finding.reason,
            );
        }
    }
}

pub(crate) fn convert(
    context: &ConversionContext<'_>,
    namespaces: &[SourceNamespace],
) -> Result<CheckOutLeases, ImportError> {
    let mounts = namespaces.iter().flat_map(|namespace| &namespace.mounts);
    let converter = TokenConverter {
        context,
        namespaces,
        mounts: mounts
            .map(|source_mount| (source_mount.target.path.as_str(), source_mount))
            .collect(),
    };

    for namespace in namespaces {
        if let Some(mount) = namespace.built_in_mount("token") {
            roles::convert(&MountJob::new(context, namespace, mount))?;
        }
        // Indexes, and the salt of the source's record names.
        converter.folder(namespace, "").mark_unneeded(&[
            "sys/token/accessor/",
            "sys/token/parent/",
            "sys/token/salt",
            LEASES_BY_TOKEN_PREFIX,
        ]);
    }

    let tokens = converter.read_tokens()?;
    let tree = SourceTokenTree::new(&tokens);
    let mut findings = AggregatedFindings::default();
    for (index, token) in tokens.iter().enumerate() {
        converter.send_token(&tree, index, token, &mut findings)?;
    }
    cubbyholes::convert(&converter, &tree)?;
    let check_outs = leases::convert(&converter, &tree, &mut findings)?;

    findings.report(context);
    context.add_finding(
        FindingEffect::Changed,
        "auth/token/",
        "batch tokens",
        "batch tokens are not in a snapshot and stop working; their clients must log in again",
    );
    Ok(check_outs)
}

fn token_mount_path(namespace: &SourceNamespace) -> String {
    [&namespace.path, "auth/token/"].concat()
}

impl<'j, 'a> TokenConverter<'j, 'a> {
    fn folder(&self, namespace: &SourceNamespace, prefix: &str) -> SourceFolder<'a> {
        let prefix = [&namespace.folder, prefix].concat();
        self.context.source.folder(&prefix)
    }

    /// Returns the imported mount that contains a full path.
    fn mount_containing(&self, path: &str) -> Option<&'j SourceMount> {
        let mut ends = path.match_indices('/');
        ends.find_map(|(index, _)| self.mounts.get(path.get(..=index)?).copied())
    }

    fn send(&self, credential: ImportedCredential) -> Result<(), ImportError> {
        self.context
            .send(ImportItem::Credential(Box::new(credential)))
    }

    fn read_tokens(&self) -> Result<Vec<SourceToken<'j>>, ImportError> {
        let mut tokens = Vec::new();
        let mut are_all_read = true;
        for namespace in self.namespaces {
            let folder = self.folder(namespace, TOKENS_PREFIX);
            for name in folder.relative_paths("") {
                match entry::read(self, namespace, name) {
                    Ok((links, validity)) => tokens.push(SourceToken {
                        namespace,
                        salted_id: name,
                        links,
                        validity: validity.without_entry(),
                    }),
                    Err(ConversionError::Skipped(reason)) => {
                        are_all_read = false;
                        folder.mark(name, ConversionStatus::Reported);
                        let mount = token_mount_path(namespace);
                        let subject = format!("id/{name}");
                        self.context.add_finding(
                            FindingEffect::NotImported,
                            &mount,
                            &subject,
                            reason,
                        );
                    }
                    Err(ConversionError::Fatal(error)) => return Err(error),
                }
            }
        }

        self.reject_unconfirmed_orphans(&mut tokens, are_all_read)?;
        Ok(tokens)
    }

    /// Marks a token whose parent is missing as unsupported, unless it is certain that the parent
    /// is gone.
    ///
    /// The source accepts a token whose parent is gone, and its tidy operation makes that token an
    /// orphan. But a parent whose record cannot be read still exists, and as long as the parent's
    /// lease exists, the source will revoke the token together with that lease.
    fn reject_unconfirmed_orphans(
        &self,
        tokens: &mut [SourceToken<'_>],
        are_all_read: bool,
    ) -> Result<(), ImportError> {
        let ids: HashSet<&str> = tokens
            .iter()
            .map(|source_token| source_token.links.id.reveal())
            .collect();
        let mut by_missing_parent: HashMap<&str, Vec<usize>> = HashMap::new();
        for (index, token) in tokens.iter().enumerate() {
            let parent = token.links.parent.reveal();
            let is_valid = matches!(token.validity, SourceTokenValidity::Valid(()));
            if is_valid && !parent.is_empty() && !ids.contains(parent) {
                by_missing_parent.entry(parent).or_default().push(index);
            }
        }
        if by_missing_parent.is_empty() {
            return Ok(());
        }

        let mut unconfirmed: Vec<usize> = Vec::new();
        if are_all_read {
            for namespace in self.namespaces {
                let leases = self.folder(namespace, LEASES_PREFIX);
                for name in leases.relative_paths("") {
                    let value = leases.get(name)?.unwrap_or_default();
                    let lease = JsonRecord::parse(&value).unwrap_or_default();
                    let owner = lease.peek("auth").and(lease.peek("client_token"));
                    let owner = owner.and_then(Value::as_str).unwrap_or_default();
                    unconfirmed.extend(by_missing_parent.remove(owner).unwrap_or_default());
                }
            }
        } else {
            unconfirmed.extend(by_missing_parent.into_values().flatten());
        }

        for index in unconfirmed {
            if let Some(token) = tokens.get_mut(index) {
                let reason = "its parent is being revoked or cannot be read";
                token.validity = SourceTokenValidity::Unsupported(reason.to_owned());
            }
        }
        Ok(())
    }

    fn send_token(
        &self,
        tree: &SourceTokenTree<'_>,
        index: usize,
        token: &SourceToken<'_>,
        findings: &mut AggregatedFindings,
    ) -> Result<(), ImportError> {
        let namespace = token.namespace;
        let links = &token.links;
        let status = match tree.status(index) {
            // The source refuses the token too, or is about to revoke it.
            TokenImportStatus::Invalid => ConversionStatus::Unneeded,
            TokenImportStatus::Skipped { reason, .. } => {
                self.context.add_finding(
                    FindingEffect::NotImported,
                    &token_mount_path(namespace),
                    &format!("token with accessor {}", links.accessor),
                    format!("{reason}; its client needs a new token"),
                );
                ConversionStatus::Reported
            }
            TokenImportStatus::Imported { .. } => {
                let valid_token = match entry::read(self, namespace, token.salted_id) {
                    Ok((_, SourceTokenValidity::Valid(valid_token))) => valid_token,
                    Err(ConversionError::Fatal(error)) => return Err(error),
                    Ok(_) | Err(ConversionError::Skipped(_)) => {
                        let reason = "a token has changed while the snapshot was read";
                        return Err(ImportError::Damaged(reason.to_owned()));
                    }
                };

                if let Some(reason) = valid_token.renewal_difference {
                    let mount = self.mount_containing(&valid_token.entry.path);
                    let mount = mount.map_or("auth/token/", |owner| owner.target.path.as_str());
                    findings.add(mount, "tokens", reason);
                }
                let parent = tree.parent(index).map(|owner| owner.links.id.clone());
                if parent.is_none() && !links.parent.reveal().is_empty() {
                    let reason = "their parent is gone and the source still accepts them, so they \
                                  are imported as orphans";
                    findings.add(&token_mount_path(namespace), "tokens", reason);
                }

                if let Some(login) = valid_token.plugin_login {
                    self.context.send(login)?;
                }
                self.send(ImportedCredential::Token(Box::new(ImportedToken {
                    token: links.id.clone(),
                    parent,
                    has_children: tree.has_children(index),
                    entry: valid_token.entry,
                })))?;
                ConversionStatus::Converted
            }
        };

        self.folder(namespace, TOKENS_PREFIX)
            .mark(token.salted_id, status);
        self.folder(namespace, LEASES_PREFIX)
            .mark(&links.lease_id, status);
        Ok(())
    }
}
