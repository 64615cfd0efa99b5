//! Service tokens, token roles, cubbyholes, wrapped responses and leases, of all namespaces.
//!
//! Tokens are read twice: first to decide which of them are imported, which depends on their ancestors, and then to send them. A token is
//! reported by its accessor, never by its ID.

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
use strongroom_api::import::{Credential, ImportedToken};

use self::{
    entry::{Header, Verdict},
    tree::{Status, Tree},
};
use crate::{
    Effect, Error, Item,
    error::Problem,
    job::{Context, Job, SourceMount, SourceNamespace},
    source::{Fate, Folder, object::Object},
};

const TOKENS: &str = "sys/token/id/";
const LEASES: &str = "sys/expire/id/";
/// `<token's record name>/<hash>` holds the ID of a lease that is revoked with the token.
const LEASES_BY_TOKEN: &str = "sys/expire/token/";
/// Bytes. The server stores paths of up to 4096.
const MAX_PATH: usize = 3900;

/// The source, as every step here needs it.
struct Store<'j, 'a> {
    context: &'j Context<'a>,
    namespaces: &'j [SourceNamespace],
    /// The imported mounts by their full path.
    mounts: HashMap<&'j str, &'j SourceMount>,
}

/// What stays in memory of a token.
struct Token<'j> {
    namespace: &'j SourceNamespace,
    /// The name of its record: a salted hash of its ID.
    name: &'j str,
    header: Header,
    /// Without its entry.
    verdict: Verdict<()>,
}

/// Differences that many records share, by mount, subject and reason. Each is reported once, with their number.
#[derive(Default)]
struct Changes(BTreeMap<(String, &'static str, &'static str), usize>);

impl Changes {
    fn add(&mut self, mount: &str, subject: &'static str, reason: &'static str) {
        *self
            .0
            .entry((mount.to_owned(), subject, reason))
            .or_default() += 1;
    }

    fn report(self, context: &Context<'_>) {
        for ((mount, subject, reason), count) in self.0 {
            let subject = format!("{subject} ({count})");
            context.note(Effect::Changed, &mount, &subject, reason);
        }
    }
}

pub(crate) fn convert(context: &Context<'_>, namespaces: &[SourceNamespace]) -> Result<(), Error> {
    let mounts = namespaces.iter().flat_map(|namespace| &namespace.mounts);
    let store = Store {
        context,
        namespaces,
        mounts: mounts.map(|it| (it.target.path.as_str(), it)).collect(),
    };
    for namespace in namespaces {
        if let Some(mount) = namespace.built_in("token") {
            roles::convert(&Job::new(context, namespace, mount))?;
        }
        // Indexes, and the salt of the source's record names.
        store.folder(namespace, "").unneeded(&[
            "sys/token/accessor/",
            "sys/token/parent/",
            "sys/token/salt",
            LEASES_BY_TOKEN,
        ]);
    }
    let tokens = store.read_tokens()?;
    let tree = Tree::new(&tokens);
    let mut changes = Changes::default();
    for (at, token) in tokens.iter().enumerate() {
        store.send_token(&tree, at, token, &mut changes)?;
    }
    cubbyholes::convert(&store, &tree)?;
    leases::convert(&store, &tree, &mut changes)?;
    changes.report(context);
    context.note(
        Effect::Changed,
        "auth/token/",
        "batch tokens",
        "batch tokens are not in a snapshot and stop working; their clients must log in again",
    );
    Ok(())
}

/// Whether the server can store something under `path`, with a prefix and a name of its own. Otherwise it would refuse the whole import.
fn is_storable(path: &str) -> bool {
    let is_name = |segment: &str| !matches!(segment, "" | "..");
    path.len() <= MAX_PATH && path.split('/').all(is_name) && !path.chars().any(char::is_control)
}

fn token_mount(namespace: &SourceNamespace) -> String {
    [&namespace.path, "auth/token/"].concat()
}

impl<'j, 'a> Store<'j, 'a> {
    fn folder(&self, namespace: &SourceNamespace, prefix: &str) -> Folder<'a> {
        let prefix = [&namespace.folder, prefix].concat();
        self.context.source.folder(&prefix)
    }

    /// The imported mount that a full path lies in.
    fn mount(&self, path: &str) -> Option<&'j SourceMount> {
        let mut ends = path.match_indices('/');
        ends.find_map(|(at, _)| self.mounts.get(path.get(..=at)?).copied())
    }

    fn send(&self, credential: Credential) -> Result<(), Error> {
        self.context.send(Item::Credential(Box::new(credential)))
    }

    fn read_tokens(&self) -> Result<Vec<Token<'j>>, Error> {
        let (mut tokens, mut are_all_read) = (Vec::new(), true);
        for namespace in self.namespaces {
            let folder = self.folder(namespace, TOKENS);
            for name in folder.names("") {
                match entry::read(self, namespace, name) {
                    Ok((header, verdict)) => tokens.push(Token {
                        namespace,
                        name,
                        header,
                        verdict: verdict.without_entry(),
                    }),
                    Err(Problem::Record(reason)) => {
                        are_all_read = false;
                        folder.mark(name, Fate::Reported);
                        let (mount, subject) = (token_mount(namespace), format!("id/{name}"));
                        self.context
                            .note(Effect::NotImported, &mount, &subject, reason);
                    }
                    Err(Problem::Fatal(error)) => return Err(error),
                }
            }
        }
        self.refuse_doubtful_orphans(&mut tokens, are_all_read)?;
        Ok(tokens)
    }

    /// The source accepts a token whose parent is gone, and its tidy operation makes it an orphan. But a parent that cannot be read is not
    /// gone, and while the parent's lease remains, the source will revoke the token with that.
    fn refuse_doubtful_orphans(
        &self,
        tokens: &mut [Token<'_>],
        are_all_read: bool,
    ) -> Result<(), Error> {
        let ids: HashSet<&str> = tokens.iter().map(|it| it.header.id.reveal()).collect();
        let mut by_missing_parent: HashMap<&str, Vec<usize>> = HashMap::new();
        for (at, token) in tokens.iter().enumerate() {
            let parent = token.header.parent.reveal();
            let is_valid = matches!(token.verdict, Verdict::Valid(()));
            if is_valid && !parent.is_empty() && !ids.contains(parent) {
                by_missing_parent.entry(parent).or_default().push(at);
            }
        }
        if by_missing_parent.is_empty() {
            return Ok(());
        }
        let mut doubtful: Vec<usize> = Vec::new();
        if are_all_read {
            for namespace in self.namespaces {
                let leases = self.folder(namespace, LEASES);
                for name in leases.names("") {
                    let value = leases.get(name)?.unwrap_or_default();
                    let lease = Object::parse(&value).unwrap_or_default();
                    let owner = lease.peek("auth").and(lease.peek("client_token"));
                    let owner = owner.and_then(Value::as_str).unwrap_or_default();
                    doubtful.extend(by_missing_parent.remove(owner).unwrap_or_default());
                }
            }
        } else {
            doubtful.extend(by_missing_parent.into_values().flatten());
        }
        for at in doubtful {
            if let Some(token) = tokens.get_mut(at) {
                let reason = "its parent is being revoked or cannot be read";
                token.verdict = Verdict::Unsupported(reason.to_owned());
            }
        }
        Ok(())
    }

    fn send_token(
        &self,
        tree: &Tree<'_>,
        at: usize,
        token: &Token<'_>,
        changes: &mut Changes,
    ) -> Result<(), Error> {
        let (namespace, header) = (token.namespace, &token.header);
        let fate = match tree.status(at) {
            // The source refuses it too, or is about to revoke it.
            Status::Invalid => Fate::Unneeded,
            Status::LeftOut { reason, .. } => {
                self.context.note(
                    Effect::NotImported,
                    &token_mount(namespace),
                    &format!("token with accessor {}", header.accessor),
                    format!("{reason}; its client needs a new token"),
                );
                Fate::Reported
            }
            Status::Imported { .. } => {
                let valid = match entry::read(self, namespace, token.name) {
                    Ok((_, Verdict::Valid(valid))) => valid,
                    Err(Problem::Fatal(error)) => return Err(error),
                    Ok(_) | Err(Problem::Record(_)) => {
                        let reason = "a token has changed while the snapshot was read";
                        return Err(Error::Damaged(reason.to_owned()));
                    }
                };
                if let Some(reason) = valid.change {
                    let mount = self.mount(&valid.entry.path);
                    let mount = mount.map_or("auth/token/", |it| it.target.path.as_str());
                    changes.add(mount, "tokens", reason);
                }
                let parent = tree.parent(at).map(|it| it.header.id.clone());
                if parent.is_none() && !header.parent.reveal().is_empty() {
                    let reason = "their parent is gone and the source still accepts them, so they are imported as orphans";
                    changes.add(&token_mount(namespace), "tokens", reason);
                }
                self.send(Credential::Token(Box::new(ImportedToken {
                    token: header.id.clone(),
                    parent,
                    has_children: tree.has_children(at),
                    entry: valid.entry,
                })))?;
                Fate::Converted
            }
        };
        self.folder(namespace, TOKENS).mark(token.name, fate);
        self.folder(namespace, LEASES).mark(&header.lease, fate);
        Ok(())
    }
}
