//! `operator raft snapshot restore -from`: lists a continuous backup, selects files and uploads
//! them. It decrypts nothing, so it needs no seal key.
//!
//! A *link* is the parsed name of a change file: it covers the log indexes `(after, through]`, and
//! `own` is a prefix of the file's SHA-256. A *destination* is the directory or bucket that holds
//! the backup.

mod misdated;
mod orphans;
mod select;
mod source;

use std::{
    collections::HashMap,
    io,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use strongroom_backup::{
    chain::{
        bundle::RestoreTarget,
        names::{BaseSnapshot, ChainLink, is_future_dated},
        upload::ChainUpload,
    },
    destination::{DestinationClient, ListedFile},
    timeline::TimelineId,
};
use strongroom_base::{
    clock::{self, rfc3339},
    errors::format_chain,
};
use strongroom_core::destination::Destination;
use strongroom_kit::time::UnixMillis;

use self::{
    misdated::{DatedFile, RestoreTimes},
    select::ListedChain,
};
use super::{
    CliError, CommandContext,
    api::{self, CliRequestError, KnownServerError},
};
use crate::progress::{ProgressPrinter, StageProgress};

// The flags that select a point in a continuous backup. A doc comment would become the command's
// help.
#[derive(Args)]
pub(super) struct PointInTime {
    /// Restore from a continuous backup: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
    /// azure://CONTAINER/PREFIX.
    #[arg(long, value_name = "DIR|URL", conflicts_with = "file")]
    pub(super) from: Option<String>,
    /// The last change to restore: an RFC 3339 time, or a log index. A number is always an index.
    /// The default is the end of the backup.
    #[arg(long, value_name = "TIME|INDEX", value_parser = parse_until, conflicts_with = "file")]
    pub(super) until: Option<RestoreTarget>,
    /// A field of the backup's destination, such as aws_s3_endpoint. @FILE reads the value from a
    /// file. Can be repeated.
    #[arg(long, value_name = "FIELD=VALUE", conflicts_with = "file")]
    from_option: Vec<String>,
    /// The cluster whose backup is used, if the destination has several.
    #[arg(long, value_name = "ID", conflicts_with = "file")]
    cluster_id: Option<String>,
    /// The timeline to use, if several contain the point to restore.
    #[arg(long, value_name = "ID", conflicts_with = "file")]
    timeline: Option<String>,
    /// List the backup's chains and their ranges, and restore nothing. No server is required.
    /// Contents are not checked: use -verify-only, or see the ranges that the cluster has verified
    /// in sys/storage/raft/backup/status.
    #[arg(long, conflicts_with_all = ["file", "until", "verify_only"])]
    pub(super) list: bool,
}

fn parse_until(text: &str) -> Result<RestoreTarget, String> {
    if let Ok(index) = text.parse() {
        return Ok(RestoreTarget::Index(index));
    }
    let time = text.parse::<jiff::Timestamp>().ok();
    let ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    ms.map(RestoreTarget::TimeMs).ok_or_else(|| {
        "expected a log index, or an RFC 3339 time such as 2026-01-31T14:05:00Z".to_owned()
    })
}

/// IDs may be given as UUIDs, as `status` shows them.
fn matches_filter(filter: Option<&str>, id: &str) -> bool {
    filter.is_none_or(|filter| filter.replace('-', "").eq_ignore_ascii_case(id))
}

fn backup_error(reason: &str) -> CliError {
    CliError::Local(format!("Error reading the backup: {reason}"))
}

/// The chains and files at a destination.
struct BackupListing {
    from: Destination,
    /// Sorted from oldest to newest.
    chains: Vec<ListedChain>,
    /// By cluster ID, whatever `-timeline` selects.
    newest_bases: HashMap<String, BaseSnapshot>,
    /// By name.
    files: HashMap<String, ListedFile>,
}

impl BackupListing {
    fn dated_files(&self, timeline: &TimelineId) -> Vec<DatedFile> {
        let dated = |name: String, index, recorded_at| DatedFile {
            recorded_at,
            index,
            stored_at: self
                .files
                .get(&name)
                .map_or(UnixMillis(0), |file| file.modified_at),
        };
        let mut found = Vec::new();
        for ListedChain { base, links, .. } in &self.chains {
            if base.timeline == *timeline {
                found.push(dated(base.name(), base.index, base.time_ms));
                let links = links.iter();
                found.extend(
                    links.map(|link| dated(base.name_of(link), link.through, link.last_ms)),
                );
            }
        }
        found
    }
}

impl PointInTime {
    fn includes(&self, base: &BaseSnapshot) -> bool {
        matches_filter(self.cluster_id.as_deref(), &base.cluster)
            && matches_filter(self.timeline.as_deref(), base.timeline.as_str())
    }

    fn list_files(&self) -> Result<BackupListing, CliError> {
        let from = self.from.as_deref().unwrap_or_default();
        let from = source::destination(from, &self.from_option)
            .map_err(|error| backup_error(&format_chain(&error)))?;
        let listing = api::new_runtime()?.block_on(Box::pin(self.list_destination(from)));
        let listing = listing.map_err(|error| backup_error(&format_chain(&error)))?;
        if !listing.chains.iter().any(|chain| chain.has_base) {
            let is_narrowed = self.cluster_id.is_some() || self.timeline.is_some();
            let note = if is_narrowed {
                " for that -cluster-id or -timeline"
            } else {
                ""
            };
            return Err(backup_error(&format!(
                "{} has no base snapshot{note}",
                listing.from.url("")
            )));
        }
        Ok(listing)
    }

    async fn list_destination(&self, from: Destination) -> io::Result<BackupListing> {
        let client = Box::pin(DestinationClient::open(&from, None)).await?;
        let mut chains = Box::pin(orphans::find(&client)).await?;
        let mut listed = HashMap::new();
        let base_files = Box::pin(client.list("backup-base-")).await?;
        let mut bases: Vec<_> = chains.iter().map(|chain| chain.base.clone()).collect();
        bases.extend(
            base_files
                .iter()
                .filter_map(|file| BaseSnapshot::parse(&file.name)),
        );
        bases.sort();
        let newest_bases = bases
            .into_iter()
            .map(|base| (base.cluster.clone(), base))
            .collect();
        chains.retain(|chain| self.includes(&chain.base));
        for file in base_files {
            let base = BaseSnapshot::parse(&file.name).filter(|base| self.includes(base));
            let Some(base) = base else { continue };
            let prefix = base.changes_prefix();
            let files = Box::pin(client.list(&prefix)).await?;
            let links = files
                .iter()
                .filter_map(|file| Some((base.parse_link(&file.name)?, file.size)))
                .collect();
            chains.push(ListedChain::from_sizes(base, file.size, links));
            listed.insert(file.name.clone(), file);
            listed.extend(files.into_iter().map(|file| (file.name.clone(), file)));
        }
        chains.sort_by(|a, b| a.base.cmp(&b.base));
        Ok(BackupListing {
            from,
            chains,
            newest_bases,
            files: listed,
        })
    }

    /// Lists the chains, as one JSON object each.
    pub(super) fn chains(&self) -> Result<Value, CliError> {
        let listing = self.list_files()?;
        let to_json = |chain: &ListedChain| {
            let newest = listing.newest_bases.get(&chain.base.cluster);
            json!({
                "cluster_id": chain.base.cluster,
                "timeline": chain.base.timeline,
                "current": newest.is_some_and(|base| base.timeline == chain.base.timeline),
                "chain": chain.base.chain(),
                "from_index": chain.base.index,
                "from_time": rfc3339(chain.base.time_ms.0),
                "until_index": chain.has_base.then(|| chain.end_index()),
                "until_time": chain.has_base.then(|| rfc3339(chain.end_time().0)),
                "gap": chain.has_gap(),
            })
        };
        Ok(Value::Array(listing.chains.iter().map(to_json).collect()))
    }

    /// Uploads the files needed for `-until` to the API path `target`. The outer error is a failure
    /// to select or read them; the inner error is the request's.
    pub(super) fn upload(
        &self,
        cx: &mut CommandContext<'_>,
        target: &str,
    ) -> Result<Result<http::Response<Bytes>, CliRequestError>, CliError> {
        let until = self.until.unwrap_or(RestoreTarget::End);
        if let RestoreTarget::TimeMs(ms) = until
            && is_future_dated(UnixMillis(ms), clock::now())
        {
            return Err(CliError::Local(format!(
                "-until is {}, which is in the future: it is now {}. Check the time zone, or omit \
                 -until to restore everything. Nothing was changed.",
                rfc3339(ms),
                rfc3339(clock::now_ms())
            )));
        }

        let listing = self.list_files()?;
        let (base, links) = select::select(&listing.chains, until)
            .map_err(|error| backup_error(&format!("{error}. Use -list to see the chains.")))?;
        if let RestoreTarget::TimeMs(ms) = until {
            let times = RestoreTimes {
                until: UnixMillis(ms),
                now: clock::now(),
            };
            let warning = misdated::check(listing.dated_files(&base.timeline), times)
                .map_err(|error| backup_error(&format!("{error}. Nothing was changed.")))?;
            if let Some(warning) = warning {
                cx.print_stderr(&format!("WARNING! {warning}."));
            }
        }
        listing.upload(cx, target, base, links, until)
    }

    /// The time of `-until`, for a search of the cluster's own backups. Fails if a flag is set that
    /// applies only to `-from`.
    pub(super) fn time_in_own_backups(&self) -> Result<Option<u64>, CliError> {
        let has_source_flags =
            !self.from_option.is_empty() || self.cluster_id.is_some() || self.timeline.is_some();
        match self.until {
            None | Some(RestoreTarget::End) if !has_source_flags => Ok(None),
            Some(RestoreTarget::TimeMs(ms)) if !has_source_flags => Ok(Some(ms)),
            Some(_) | None => Err(CliError::Local(
                "-from-option, -cluster-id, -timeline and a log index in -until require -from."
                    .to_owned(),
            )),
        }
    }

    /// Uploads one chain after another to the search at `target`, newest first, until one has the
    /// secret or mount. `await_result` follows the search that a response has started.
    pub(super) fn search(
        &self,
        cx: &mut CommandContext<'_>,
        target: &str,
        mut await_result: impl FnMut(&mut CommandContext<'_>, Value) -> Result<Value, CliRequestError>,
    ) -> Result<Result<Value, CliRequestError>, CliError> {
        let listing = self.list_files()?;
        let (newest, links) = select::select(&listing.chains, RestoreTarget::End)
            .map_err(|error| backup_error(&format!("{error}. Use -list to see the chains.")))?;
        let mut search = |cx: &mut CommandContext<'_>, base: &BaseSnapshot, links: &[ChainLink]| {
            let response = listing.upload(cx, target, base, links, RestoreTarget::End)?;
            Ok(response.and_then(|response| {
                await_result(
                    cx,
                    serde_json::from_slice(response.body()).unwrap_or_default(),
                )
            }))
        };
        let is_absent =
            |error: &CliRequestError| error.known_error() == Some(KnownServerError::NotInBackup);

        let mut outcome = search(cx, newest, links)?;
        for chain in listing
            .chains
            .iter()
            .rev()
            .filter(|chain| chain.base != *newest)
        {
            if !outcome.as_ref().is_err_and(is_absent) {
                break;
            }
            let problem = match search(cx, &chain.base, &chain.links) {
                Ok(searched) => {
                    outcome = searched;
                    chain.has_gap().then(|| "A file is missing.".to_owned())
                }
                Err(CliError::Local(reason)) => Some(reason),
                Err(error) => return Err(error),
            };
            if let Some(problem) = problem {
                let chain = chain.base.chain();
                cx.print_stderr(&format!(
                    "WARNING! The search may have missed a later value in chain {chain}. {problem}"
                ));
            }
        }
        Ok(outcome)
    }
}

impl BackupListing {
    /// Uploads one chain. The errors are those of [`PointInTime::upload`].
    fn upload(
        &self,
        cx: &mut CommandContext<'_>,
        target: &str,
        base: &BaseSnapshot,
        links: &[ChainLink],
        until: RestoreTarget,
    ) -> Result<Result<http::Response<Bytes>, CliRequestError>, CliError> {
        let mut api = cx.api()?;
        if api.preview_only {
            let reason = "-from cannot be used with -output-curl-string or -output-policy";
            return Err(CliError::Local(reason.to_owned()));
        }

        cx.print_stderr(&format!(
            "Using the base snapshot of {} on timeline {}. Change files: {}",
            rfc3339(base.time_ms.0),
            base.timeline,
            links.len()
        ));

        let index_before = select::last_index_before(&self.chains, base);
        let upload = ChainUpload::new(self.from.clone(), base, links, until, index_before);
        let sizes = upload
            .files
            .iter()
            .filter_map(|file| self.files.get(&file.name));
        let total: u64 = sizes.map(|file| file.size).sum();

        let mut progress = ProgressPrinter::new(&mut *cx.err);
        let response = api.upload_stream(target, &|| Arc::clone(&upload).start(), &mut || {
            let sent = upload.sent_bytes.load(Ordering::Relaxed);
            progress.update("Uploading the backup", StageProgress { done: sent, total });
        });
        match upload.failure.get() {
            Some(error) => Err(backup_error(&format!(
                "{}. Nothing was changed.",
                format_chain(error)
            ))),
            None => Ok(response),
        }
    }
}
