//! The order of a conversion, and the accounting at its end.

use crate::{
    Counts, Effect, Error, Report, Sink, Source, engines, identity,
    job::{Context, Job, SourceNamespace},
    methods,
    source::Fate,
    system, tokens,
};

/// What the operator chooses.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Enables seal wrap on all imported mounts that can have it.
    pub seal_wrap: bool,
    /// Milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// Converts all of `source`. It blocks, and must not run inside an async runtime.
pub fn convert(source: &Source, options: Options, sink: &mut dyn Sink) -> Result<Report, Error> {
    let context = Context::new(source, sink, options.now_ms)?;
    let namespaces = system::mounts(&context, options.seal_wrap)?;
    for namespace in &namespaces {
        for mount in &namespace.mounts {
            let job = Job::new(&context, namespace, mount);
            match mount.target.kind.as_str() {
                "system" => system::settings(&job, &namespaces)?,
                "identity" => identity::convert(&job, &namespaces)?,
                "token" | "cubbyhole" => {}
                _ if namespace.local_path(mount).starts_with("auth/") => methods::convert(&job)?,
                _ => engines::convert(&job)?,
            }
        }
    }
    tokens::convert(&context, &namespaces)?;
    let mut report = account(&context, &namespaces);
    report.findings = context.into_findings();
    report.findings.extend_from_slice(&source.findings);
    report.findings.sort_unstable();
    Ok(report)
}

/// Counts all records, and reports those that no converter knows.
fn account(context: &Context<'_>, namespaces: &[SourceNamespace]) -> Report {
    let mut owners = std::collections::HashMap::new();
    for namespace in namespaces {
        let system = namespace.built_in("system");
        owners.extend(system.map(|it| (namespace.folder.as_str(), it.target.path.as_str())));
        let mounts = namespace.mounts.iter();
        owners.extend(mounts.map(|it| (it.folder.as_str(), it.target.path.as_str())));
    }
    let mut report = Report::default();
    report.total.reported = context.source.unreadable;
    report.mounts.insert("sys/".to_owned(), report.total);
    for record in context.source.records("") {
        let ends = record.path.rmatch_indices('/').map(|(at, _)| at + 1);
        let mut splits = ends.filter_map(|end| record.path.split_at_checked(end));
        let owned = splits.find_map(|(folder, rest)| Some((*owners.get(folder)?, rest)));
        let (mount, path) = owned.unwrap_or(("sys/", &record.path));
        if record.fate() == Fate::Open {
            context.source.mark(record, Fate::Reported);
            context.note(Effect::NotImported, mount, path, "the record is not known");
        }
        let of_mount = report.mounts.entry(mount.to_owned()).or_default();
        for counts in [of_mount, &mut report.total] {
            count(counts, record.fate());
        }
    }
    report
}

fn count(counts: &mut Counts, fate: Fate) {
    match fate {
        Fate::Converted => counts.converted += 1,
        Fate::Unneeded => counts.unneeded += 1,
        Fate::Open | Fate::Reported => counts.reported += 1,
    }
}
