//! KV mounts of both versions. Values are carried over byte for byte.

mod messages;
#[cfg(test)]
mod tests;
mod versioned;

use strongroom_engines::import::kv_v1_secret;
use strongroom_kit::{Text, Write};

use crate::{Error, error::Problem, job::Job};

/// Bytes of a storage path after `logical/<uuid>/`.
const MAX_PATH: usize = 4096 - 45;
/// Bytes of a Raft entry that a value cannot use: its path, and the overhead of encryption.
const OVERHEAD: usize = 8 << 10;

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let options = job.mount.target.options.as_ref();
    let version = options.and_then(|options| options.get("version"));
    if version.is_some_and(|version| version == "2") {
        return versioned::convert(job);
    }
    job.each("", |name, data| {
        check_name(name, MAX_PATH)?;
        put(job, name, kv_v1_secret(name, Text::new(data.to_vec()))?)
    })?;
    Ok(())
}

/// Fails for a name that no request can reach.
fn check_name(name: &str, longest: usize) -> Result<(), Problem> {
    if name.len() > longest {
        return Err(Problem::Record(format!(
            "its path is longer than {longest} bytes; copy the secret to a shorter path"
        )));
    }
    let has_odd_segment = name.split('/').any(|it| matches!(it, "" | "." | ".."));
    if has_odd_segment || name.contains(char::is_control) {
        return Err(Problem::new(
            "its path has a control character, or an empty, `.` or `..` segment; copy the secret to another path",
        ));
    }
    Ok(())
}

/// In an attempt: sends the data of a secret, if a cluster can store them.
fn put(job: &Job<'_, '_>, subject: &str, write: Write) -> Result<(), Problem> {
    let size = write.value.as_ref().map_or(0, |value| value.len()) + OVERHEAD;
    if size > 4 << 20 {
        return Err(Problem::new(
            "it exceeds the largest max_entry_size, 4 MiB; split the secret",
        ));
    }
    if size > 1 << 20 {
        job.changed(
            subject,
            "it is imported, but writing it again may exceed the default max_entry_size of 1 MiB; raise that setting",
        );
    }
    job.put(write);
    Ok(())
}
