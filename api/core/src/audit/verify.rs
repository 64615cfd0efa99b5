//! Verifies the hash chain of an audit device's files: `strongroom audit verify`.
//!
//! In: the files of one device of one node, the oldest first. Out: what is missing or changed, and
//! where.
//!
//! It cannot detect records that are missing after the last line, or a file whose later hashes were
//! all recomputed, because the chain has no key. That needs the cluster's heads: see
//! [`completeness`](super::completeness).

use std::{
    fmt,
    io::{self, BufRead, Read as _},
};

use super::{
    chain::{ChainLink, ChainedLine, MAX_LINE_BYTES},
    hash::hex_as_str,
};

/// Maximum number of findings that are reported individually.
const MAX_FINDINGS: usize = 100;

/// The kind of damage found at a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditFindingKind {
    /// Records with these numbers are missing before the line.
    Missing {
        /// Number of the first missing record.
        from: u64,
        /// Number of the last missing record.
        to: u64,
    },
    /// The line's content does not match its hash.
    Changed,
    /// The preceding record has the right number but not the hash that this line refers to, so it
    /// was replaced.
    Replaced,
    /// The line is out of order: lines or files were swapped or duplicated.
    Misplaced {
        /// The record number of the line.
        number: u64,
        /// The record number of the preceding line.
        after: u64,
    },
    /// A new chain begins, because the device did not find its previous records.
    Restarted,
    /// A run of lines that are not hash-chained records: another program wrote them, or they were
    /// cut off when the server was killed or the disk was full.
    Foreign {
        /// The last such line.
        to: u64,
    },
}

/// A place where the files differ from what the device wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditFinding {
    /// Name of the file.
    pub file: String,
    /// The line number, starting at 1.
    pub line: u64,
    /// The kind of damage.
    pub what: AuditFindingKind,
}

impl fmt::Display for AuditFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            file,
            line,
            what: kind,
        } = self;
        write!(f, "{file}:{line}: ")?;
        match kind {
            AuditFindingKind::Missing { from, to } if from == to => {
                write!(f, "record {from} is missing before this line")
            }
            AuditFindingKind::Missing { from, to } => {
                write!(f, "records {from} to {to} are missing before this line")
            }
            AuditFindingKind::Changed => write!(f, "this line was modified"),
            AuditFindingKind::Replaced => write!(
                f,
                "this line does not chain to the preceding record, which was replaced"
            ),
            AuditFindingKind::Misplaced { number, after } => {
                write!(
                    f,
                    "record {number} is out of order: it follows record {after}"
                )
            }
            AuditFindingKind::Restarted => write!(
                f,
                "a new chain starts here, and is not linked to the preceding records"
            ),
            AuditFindingKind::Foreign { to } if line == to => {
                write!(f, "this line is not a complete record")
            }
            AuditFindingKind::Foreign { to } => {
                write!(f, "lines {line} to {to} are not hash-chained records")
            }
        }
    }
}

/// The result of verifying a device's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditVerifyReport {
    /// The number of records, intact or not.
    pub records: u64,
    /// The first record's number. If it is not 1, older files were not given.
    pub first: u64,
    /// The last record's number.
    pub last: u64,
    /// The last record's hash, which covers all earlier records; empty if there is none.
    pub hash: String,
    /// The first hundred findings, in order.
    pub findings: Vec<AuditFinding>,
    /// The number of further findings that `findings` omits.
    pub more: u64,
}

impl AuditVerifyReport {
    /// Whether there are no findings.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.findings.is_empty()
    }

    fn add(&mut self, file: &str, line: u64, kind: AuditFindingKind) {
        // Consecutive foreign lines are one finding.
        if let (AuditFindingKind::Foreign { .. }, Some(last)) = (&kind, self.findings.last_mut())
            && let AuditFindingKind::Foreign { to } = &mut last.what
            && last.file == file
            && to.saturating_add(1) == line
        {
            *to = line;
        } else if self.findings.len() < MAX_FINDINGS {
            let file = file.to_owned();
            self.findings.push(AuditFinding {
                file,
                line,
                what: kind,
            });
        } else {
            self.more += 1;
        }
    }
}

impl fmt::Display for AuditVerifyReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.findings {
            writeln!(f, "{finding}")?;
        }
        if self.more > 0 {
            writeln!(f, "and {} more", self.more)?;
        }

        let Self {
            records,
            first,
            last,
            hash,
            ..
        } = self;
        if *records == 0 {
            return write!(f, "There are no records.");
        }
        let state = if self.is_intact() {
            "all intact"
        } else {
            "verification failed"
        };
        write!(
            f,
            "{records} records, {first} to {last}, {state}. Hash of the last record: {hash}"
        )
    }
}

/// Verifies the files of one device of one node. `files` yields each name with its reader, the
/// oldest first.
pub fn verify<R: BufRead>(
    files: impl IntoIterator<Item = (String, R)>,
) -> io::Result<AuditVerifyReport> {
    let mut report = AuditVerifyReport::default();
    let mut last: Option<ChainLink> = None;
    let mut text = Vec::new();

    for (name, mut file) in files {
        for line_number in 1.. {
            text.clear();
            let max_bytes = u64::try_from(MAX_LINE_BYTES).unwrap_or(u64::MAX);
            if (&mut file).take(max_bytes).read_until(b'\n', &mut text)? == 0 {
                break;
            }

            let text = text.strip_suffix(b"\n").unwrap_or(&text);
            let Some(line) = ChainedLine::parse(text) else {
                report.add(
                    &name,
                    line_number,
                    AuditFindingKind::Foreign { to: line_number },
                );
                continue;
            };

            if let Some(last) = &last {
                if let Some(kind) = check_link(last, &line) {
                    report.add(&name, line_number, kind);
                }
            } else {
                report.first = line.number;
            }
            if !line.is_intact {
                report.add(&name, line_number, AuditFindingKind::Changed);
            }
            report.records += 1;
            last = Some(line.link());
        }
    }

    if let Some(ChainLink { number, hash }) = last {
        report.last = number;
        report.hash = hex_as_str(&hash).to_owned();
    }
    Ok(report)
}

/// Checks that `line` directly follows `last`, and returns the finding if it does not.
fn check_link(last: &ChainLink, line: &ChainedLine) -> Option<AuditFindingKind> {
    let next = last.number.saturating_add(1);
    if line.number == 1 && line.previous == ChainLink::GENESIS.hash {
        return Some(AuditFindingKind::Restarted);
    }
    if line.number > next {
        return Some(AuditFindingKind::Missing {
            from: next,
            to: line.number - 1,
        });
    }
    if line.number < next {
        return Some(AuditFindingKind::Misplaced {
            number: line.number,
            after: last.number,
        });
    }
    (line.previous != last.hash).then_some(AuditFindingKind::Replaced)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lines(count: usize) -> Vec<Vec<u8>> {
        let mut link = ChainLink::GENESIS;
        let line = |at| {
            let mut line = Vec::new();
            link = link.append(format!(r#"{{"path":"{at}"}}"#).as_bytes(), &mut line);
            line
        };
        (0..count).map(line).collect()
    }

    fn check(lines: &[Vec<u8>]) -> AuditVerifyReport {
        verify([("a".to_owned(), lines.concat().as_slice())]).unwrap()
    }

    #[test]
    fn findings_describe_the_damage() {
        let intact = lines(6);
        let file = |order: &[usize]| order.iter().flat_map(|at| intact[*at].clone()).collect();
        let other: Vec<u8> = {
            let mut line = Vec::new();
            let link = check(&intact[..2]);
            let link = ChainLink {
                number: link.last,
                hash: link.hash.as_bytes().try_into().unwrap(),
            };
            link.append(br#"{"path":"forged"}"#, &mut line);
            line
        };
        let changed = String::from_utf8(file(&[0, 1, 2])).unwrap();
        let changed = changed.replace(r#""path":"1""#, r#""path":"7""#);
        let cut = [&*intact[0], &intact[1][..20], b"\n", &intact[1]].concat();
        for (files, want) in [
            (vec![file(&[0, 1, 2]), file(&[]), file(&[3, 4, 5])], ""),
            (vec![file(&[2, 3])], ""),
            (
                vec![file(&[0, 1]), file(&[3, 4])],
                "1:1: record 3 is missing before this line",
            ),
            (
                vec![file(&[0, 4])],
                "0:2: records 2 to 4 are missing before this line",
            ),
            (
                vec![file(&[3, 4]), file(&[0, 1])],
                "1:1: a new chain starts here, and is not linked to the preceding records",
            ),
            (
                vec![file(&[1, 1])],
                "0:2: record 2 is out of order: it follows record 2",
            ),
            (vec![changed.into_bytes()], "0:2: this line was modified"),
            (
                vec![[file(&[0, 1]), other, file(&[3])].concat()],
                "0:4: this line does not chain to the preceding record, which was replaced",
            ),
            (vec![cut], "0:2: this line is not a complete record"),
            (
                vec![b"a\n\nb\n".to_vec(), file(&[0])],
                "0:1: lines 1 to 3 are not hash-chained records",
            ),
        ] {
            let files = files.iter().enumerate();
            let report = verify(files.map(|(at, file)| (at.to_string(), file.as_slice()))).unwrap();
            let messages: Vec<_> = report.findings.iter().map(ToString::to_string).collect();
            assert_eq!(messages.join("\n"), want);
        }
    }

    proptest! {
        #[test]
        fn removing_changing_or_swapping_lines_changes_the_report(
            count in 2_usize..6, at: prop::sample::Index, other: prop::sample::Index, byte: prop::sample::Index, new: u8, how in 0..3,
        ) {
            let intact = lines(count);
            let mut broken = intact.clone();
            let (at, other) = (at.index(count), other.index(count));
            match how {
                // Removing the last line changes only the report's last hash and counts, and
                // removing the first only its first number and count: neither is a finding.
                0 => drop(broken.remove(at)),
                1 => broken.swap(at, other),
                _ => {
                    let byte = byte.index(broken[at].len());
                    broken[at][byte] = new;
                }
            }
            let (before, after) = (check(&intact), check(&broken));
            prop_assert!(before.is_intact() && before.records == count as u64);
            prop_assert_eq!(broken == intact, before == after);
            let at_an_end = how == 0 && (at == 0 || at + 1 == count);
            prop_assert!(!after.is_intact() || broken == intact || at_an_end);
        }
    }
}
