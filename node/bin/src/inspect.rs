//! `operator storage inspect`: prints the data at rest in a stopped node's data directory, byte for
//! byte.
//!
//! The output has every key of the replicated state with its encryption layer, length and a hex
//! dump; then the puts of the log entries that are newer than any value in the state (after a
//! crash, the committed ones are applied at the next start). Raft's own bookkeeping is left out.
//! Nothing is decrypted, changed or replayed.
//!
//! A *core* key is one of the few storage keys with a plaintext name, which are read before unseal.
//! A *suite* is the number that identifies the algorithms of a seal key's ciphertext.

use std::{
    io::{self, Write},
    path::Path,
    process::ExitCode,
};

use serde_json::json;
use strongroom_cli::output::OutputFormat;
use strongroom_raft::{LogContent, Op, OpenError, ReadOnlyStores, Stores};
use strongroom_seal::inspect::{StoredKeyName, ValueLayer, describe, describe_key};

/// The column family of the replicated keys. The other one holds Raft's own bookkeeping.
const REPLICATED_COLUMN_FAMILY: &str = "kv";

/// The reason that a data directory could not be printed.
#[derive(Debug, thiserror::Error)]
enum StorageInspectError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("reading the data failed")]
    Read(#[from] io::Error),
}

/// Prints the contents of `path`, as JSON for every `format` but a table. The exit code is 1 if the
/// directory is in use, damaged or not a data directory.
pub(crate) fn run(path: &Path, format: OutputFormat) -> ExitCode {
    let mut out = io::BufWriter::new(io::stdout().lock());
    let printed = Stores::open_read_only(path)
        .map_err(StorageInspectError::from)
        .and_then(|stores| {
            if format == OutputFormat::Table {
                print_text(&stores, &mut out)
            } else {
                print_json(&stores, &mut out)
            }
        })
        .and_then(|()| Ok(out.flush()?));
    match printed {
        Ok(()) => ExitCode::SUCCESS,
        // The reader, such as `head`, has closed the pipe.
        Err(StorageInspectError::Read(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("Error: {}", strongroom_base::errors::format_chain(&error));
            ExitCode::FAILURE
        }
    }
}

/// A stored value, with the descriptions of its key and encryption layer.
struct InspectedValue {
    /// Where the value was found: `state` or `log`.
    location: &'static str,
    key: Vec<u8>,
    name: String,
    layer: String,
    log_index: u64,
    value: Vec<u8>,
}

impl InspectedValue {
    fn new(location: &'static str, key: &[u8], index: u64, value: &[u8]) -> Self {
        Self {
            location,
            key: key.to_vec(),
            name: format_key(key),
            layer: format_layer(value),
            log_index: index,
            value: value.to_vec(),
        }
    }
}

/// Calls `visit` for every key-value pair of the state, then for every newer put in the log. Memory
/// use does not depend on the size of the data.
fn for_each_value(
    stores: &ReadOnlyStores,
    mut visit: impl FnMut(InspectedValue) -> Result<(), StorageInspectError>,
) -> Result<(), StorageInspectError> {
    let mut newest_index = 0;
    for stored in stores.state()? {
        let stored = stored?;
        if stored.family != REPLICATED_COLUMN_FAMILY {
            continue;
        }
        newest_index = newest_index.max(stored.mod_index);
        visit(InspectedValue::new(
            "state",
            &stored.key,
            stored.mod_index,
            &stored.value,
        ))?;
    }

    for entry in stores.log()? {
        let entry = entry?;
        let LogContent::Command(command) = entry.content else {
            continue;
        };
        if entry.index <= newest_index {
            continue;
        }
        for op in command.ops {
            if let Op::Put { key, value } = op {
                visit(InspectedValue::new("log", &key, entry.index, &value))?;
            }
        }
    }
    Ok(())
}

fn print_text(stores: &ReadOnlyStores, out: &mut impl Write) -> Result<(), StorageInspectError> {
    let mut state_count = 0_u64;
    let mut log_count = 0_u64;
    for_each_value(stores, |stored| {
        if stored.location == "state" {
            state_count += 1;
        } else {
            log_count += 1;
        }
        writeln!(
            out,
            "{}\n  layer    {}\n  length   {} bytes\n  written  log entry {}{}",
            stored.name,
            stored.layer,
            stored.value.len(),
            stored.log_index,
            if stored.location == "log" {
                ", not yet in the state"
            } else {
                ""
            },
        )?;
        print_hex_dump(&stored.value, out)?;
        Ok(writeln!(out)?)
    })?;

    writeln!(
        out,
        "{state_count} keys in the state, {log_count} newer writes in the log"
    )?;
    Ok(())
}

fn print_json(stores: &ReadOnlyStores, out: &mut impl Write) -> Result<(), StorageInspectError> {
    let mut separator = "[\n";
    for_each_value(stores, |stored| {
        let object = json!({
            "place": stored.location,
            "key": stored.name,
            "key_hex": hex::encode(&stored.key),
            "layer": stored.layer,
            "length": stored.value.len(),
            "log_index": stored.log_index,
            "value_hex": hex::encode(&stored.value),
        });
        write!(out, "{separator}{object}")?;
        separator = ",\n";
        Ok(())
    })?;
    if separator == "[\n" {
        write!(out, "[")?;
    }
    writeln!(out, "\n]")?;
    Ok(())
}

fn format_key(key: &[u8]) -> String {
    match describe_key(key) {
        StoredKeyName::Core(name) => name,
        StoredKeyName::Encrypted(lengths) => {
            let lengths: Vec<String> = lengths.iter().map(ToString::to_string).collect();
            format!(
                "encrypted name {} (segments of {} bytes)",
                hex::encode(key),
                lengths.join(", ")
            )
        }
        StoredKeyName::Unknown => format!("unknown key {}", hex::encode(key)),
    }
}

fn format_layer(value: &[u8]) -> String {
    match describe(value) {
        ValueLayer::Barrier {
            term,
            plaintext_len,
        } => format!("barrier, term {term} ({plaintext_len} bytes inside)"),
        ValueLayer::SealWrapped {
            suite,
            key_version,
            dek_id,
            inner_len,
        } => format!(
            "seal-wrapped by HSM key {key_version}, suite {suite}, data key {} ({inner_len} bytes \
             of barrier ciphertext inside)",
            hex::encode(dek_id)
        ),
        ValueLayer::HsmWhole {
            suite,
            key_version,
            ciphertext_len,
        } => format!(
            "encrypted in the HSM by key {key_version}, suite {suite} ({ciphertext_len} bytes)"
        ),
        ValueLayer::Slots {
            key_version,
            seals,
            wrapped,
            break_glass,
        } => {
            let suffix = if break_glass {
                " and for the break-glass key"
            } else {
                ""
            };
            format!("seal-wrapped by key {key_version}, by {wrapped} of {seals} seals{suffix}")
        }
        ValueLayer::Direct {
            key_version,
            seals,
            wrapped,
            chunks,
        } => format!(
            "direct seal wrap by HSM key {key_version}, by {wrapped} of {seals} seals ({chunks} \
             chunks)"
        ),
        ValueLayer::UnknownWrapped => {
            "seal-wrapped in a format that this version does not support".to_owned()
        }
        ValueLayer::Plain => "plain core".to_owned(),
    }
}

/// Prints lines of an offset, sixteen bytes and their printable characters, like `hexdump -C`.
fn print_hex_dump(value: &[u8], out: &mut impl Write) -> io::Result<()> {
    for (line, bytes) in value.chunks(16).enumerate() {
        let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let printable: String = bytes
            .iter()
            .map(|byte| match byte {
                0x20..=0x7e => char::from(*byte),
                _ => '.',
            })
            .collect();
        writeln!(
            out,
            "  {:08x}  {:<47}  |{printable}|",
            line * 16,
            hex.join(" ")
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hex_view_shows_offset_bytes_and_text() {
        let mut out = Vec::new();
        print_hex_dump(b"\x00Strongroom \xff holds", &mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "  00000000  00 53 74 72 6f 6e 67 72 6f 6f 6d 20 ff 20 68 6f  |.Strongroom . ho|\n  \
             00000010  6c 64 73                                         |lds|\n"
        );
    }

    #[test]
    fn a_directory_that_is_no_data_directory_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            format!("{:?}", run(dir.path(), OutputFormat::Table)),
            format!("{:?}", ExitCode::FAILURE)
        );
    }
}
