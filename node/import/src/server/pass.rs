//! One pass over the source: lists its records, reads them, and updates the copy.

use std::collections::{BTreeMap, BTreeSet};

use strongroom_kit::ZeroizingVec;

use super::{
    SourceServerProgressFn,
    api::{SourceApi, SourceReply},
    changes::RecordChange,
    copy::{SourceCopy, UNREAD},
    workers,
};
use crate::{
    FindingEffect, ImportError, ImportFinding, SourceProduct,
    snapshot::state::IndexBudget,
    source::{storage_finding, unneeded},
};

/// The number of unreadable records at which a pass stops looking for more.
const MAX_UNREADABLE: usize = 20;
/// Records whose content the conversion never reads, besides [`unneeded::PATHS`].
const UNREAD_PATHS: &[&str] = &[
    "sys/token/accessor/",
    "sys/token/parent/",
    // It is outside the barrier, so `sys/raw` cannot return it.
    "sys/uiconfig_plaintext",
];

/// How the listing has found a record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listed {
    /// It is not needed, or it cannot be read and stands for a namespace with its own seal.
    Unread,
    Needed,
    /// It is an empty folder, which is how some storage backends list a record whose path ends with
    /// a slash.
    Possible,
}

/// The state that lasts from one pass to the next.
pub(super) struct Pass<'a> {
    product: SourceProduct,
    skipped_paths: &'a [String],
    /// Those of `skipped_paths` that exist.
    found_skipped_paths: BTreeSet<&'a str>,
    /// The records that the last pass listed, but then did not find.
    missing_paths: BTreeSet<Box<str>>,
    /// The reason, by path.
    unreadable: BTreeMap<Box<str>, String>,
}

impl<'a> Pass<'a> {
    pub(super) fn new(product: SourceProduct, skipped_paths: &'a [String]) -> Self {
        Self {
            product,
            skipped_paths,
            found_skipped_paths: BTreeSet::new(),
            missing_paths: BTreeSet::new(),
            unreadable: BTreeMap::new(),
        }
    }

    /// Runs the pass with this `number`, counted from 1. Returns how it differs from the one
    /// before; the first returns nothing.
    pub(super) fn run(
        &mut self,
        number: usize,
        apis: &mut [SourceApi],
        copy: &mut SourceCopy,
        progress: &mut SourceServerProgressFn<'_>,
    ) -> Result<Vec<RecordChange>, ImportError> {
        let stage = format!("Pass {number}: listing the source");
        let listing = self.list(apis, &mut |done, total| progress(&stage, done, total))?;
        let mut previous = std::mem::take(&mut copy.records);
        let mut jobs = Vec::new();
        for (path, listed) in listing.into_iter().rev() {
            if listed == Listed::Unread {
                copy.records.insert(path, UNREAD);
            } else {
                jobs.push((path, listed));
            }
        }

        let stage = format!("Pass {number}: reading the source");
        let (mut done, total) = (0, jobs.len() as u64);
        let missed_before = std::mem::take(&mut self.missing_paths);
        let mut changes = Vec::new();
        let request = |api: &mut SourceApi, (path, _): &(Box<str>, Listed)| read(api, path);
        workers::run(apis, jobs, request, |(path, listed), reply, _| {
            done += 1;
            progress(&stage, done, total);
            let Some(reply) = reply else {
                return Ok(());
            };
            let value = match reply {
                SourceReply::Found(value) => value,
                SourceReply::Absent if listed == Listed::Possible => return Ok(()),
                SourceReply::Refused(reason) => return self.add_unreadable(path, reason),
                SourceReply::Absent if missed_before.contains(&path) => {
                    let reason = "the source lists it, but does not return it";
                    return self.add_unreadable(path, reason.to_owned());
                }
                SourceReply::Absent => {
                    self.missing_paths.insert(path);
                    return Ok(());
                }
            };
            let old = previous.remove(&path);
            let location = match old {
                Some(old) if copy.value(old)? == value => old,
                Some(_) | None => copy.append(&value)?,
            };
            if number > 1 && old != Some(location) {
                let (path, new) = (path.clone(), Some(location));
                changes.push(RecordChange { path, old, new });
            }
            copy.records.insert(path, location);
            Ok(())
        })?;
        if !self.unreadable.is_empty() {
            return Err(self.unreadable_error());
        }

        // Only a further pass shows whether a new record was deleted, or cannot be read.
        let missing = self.missing_paths.iter();
        let new_missing = missing.filter(|path| number > 1 && !previous.contains_key(*path));
        let mut gone: Vec<_> = new_missing.map(|path| (path.clone(), None)).collect();
        let deleted = previous.into_iter().filter(|(_, old)| *old != UNREAD);
        gone.extend(deleted.map(|(path, old)| (path, Some(old))));
        let new = None;
        changes.extend(
            gone.into_iter()
                .map(|(path, old)| RecordChange { path, old, new }),
        );
        Ok(changes)
    }

    fn list(
        &mut self,
        apis: &mut [SourceApi],
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<BTreeMap<Box<str>, Listed>, ImportError> {
        let mut listing = BTreeMap::new();
        let mut budget = IndexBudget::default();
        let mut done = 0;
        let request = |api: &mut SourceApi, folder: &String| api.list(folder);
        workers::run(
            apis,
            vec![String::new()],
            request,
            |folder, reply, folders| {
                let mut names = match reply {
                    SourceReply::Found(names) => BTreeSet::from_iter(names),
                    SourceReply::Absent => BTreeSet::new(),
                    SourceReply::Refused(_) if is_unread(&folder) => return Ok(()),
                    SourceReply::Refused(reason) if self.is_sealed_namespace(&folder, &reason) => {
                        // The conversion recognizes such a namespace by its keyring.
                        listing.insert(format!("{folder}core/keyring").into(), Listed::Unread);
                        return Ok(());
                    }
                    SourceReply::Refused(reason) => {
                        return self.add_unreadable(folder.into(), reason);
                    }
                };
                if !folder.is_empty()
                    && !is_unread(&folder)
                    && (names.is_empty() || names.contains(""))
                {
                    let listed = if names.is_empty() {
                        Listed::Possible
                    } else {
                        Listed::Needed
                    };
                    listing.insert(folder.as_str().into(), listed);
                }
                // The issuer of identity tokens is stored at `config/`. File storage lists it without
                // the slash, and OpenBao on PostgreSQL not at all.
                if folder.ends_with("/oidc_tokens/") {
                    names.insert("config/".to_owned());
                }
                for name in names.iter().filter(|name| !name.is_empty()) {
                    let path = [&folder, name.as_str()].concat();
                    budget.add(path.len())?;
                    let mut skipped_paths = self.skipped_paths.iter();
                    if let Some(skipped) =
                        skipped_paths.find(|skipped| unneeded::covers(skipped, &path))
                    {
                        self.found_skipped_paths.insert(skipped);
                    } else if path.ends_with('/') {
                        folders.push(path);
                    } else {
                        let listed = if is_unread(&path) {
                            Listed::Unread
                        } else {
                            Listed::Needed
                        };
                        listing.insert(path.into(), listed);
                    }
                }
                // The total is not known yet, and is reached only below.
                done += 1;
                progress(done, done + folders.len() as u64 + 1);
                Ok(())
            },
        )?;
        progress(done, done);
        Ok(listing)
    }

    /// Whether `folder` is that of an OpenBao namespace that has its own seal, and is sealed.
    fn is_sealed_namespace(&self, folder: &str, refusal: &str) -> bool {
        self.product == SourceProduct::OpenBao
            && !folder.is_empty()
            && unneeded::local_path(folder).is_empty()
            && refusal.contains("sealed")
    }

    /// Notes a record or folder that cannot be read. The pass goes on, so that one error can name
    /// several.
    fn add_unreadable(&mut self, path: Box<str>, reason: String) -> Result<(), ImportError> {
        self.unreadable.insert(path, reason);
        if self.unreadable.len() >= MAX_UNREADABLE {
            return Err(self.unreadable_error());
        }
        Ok(())
    }

    fn unreadable_error(&self) -> ImportError {
        let lines = self.unreadable.iter();
        let lines: Vec<_> = lines
            .map(|(path, reason)| format!("{path:?}: {reason}"))
            .collect();
        ImportError::Source(format!(
            "these records cannot be read, and the import may need them:\n  {}\nRepair or delete \
             them in the source. If you are sure that one is not needed, leave it out with \
             -skip-record=PATH.",
            lines.join("\n  ")
        ))
    }

    pub(super) fn findings(&self) -> Vec<ImportFinding> {
        let finding = |path: &&str| {
            storage_finding(
                FindingEffect::NotImported,
                path,
                "it was left out with -skip-record; if it restricted access, that restriction is lost",
            )
        };
        self.found_skipped_paths.iter().map(finding).collect()
    }
}

/// Reads a record. Returns `None` if `path` is only the name under which file storage lists the
/// issuer of identity tokens.
fn read(api: &mut SourceApi, path: &str) -> Result<Option<SourceReply<ZeroizingVec>>, ImportError> {
    if path.ends_with("/oidc_tokens/config")
        && let SourceReply::Found(_) = api.read(&format!("{path}/"))?
    {
        return Ok(None);
    }
    api.read(path).map(Some)
}

fn is_unread(path: &str) -> bool {
    let path = unneeded::local_path(path);
    let mut patterns = unneeded::PATHS.iter().chain(UNREAD_PATHS);
    patterns.any(|pattern| unneeded::covers(pattern, path))
}
