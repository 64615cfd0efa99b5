use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::types::log_id;

/// A state in memory, kept by carrying out changes one batch at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Model {
    families: BTreeMap<&'static str, BTreeMap<Bytes, (u64, Bytes)>>,
    restored: (u64, [u8; 16]),
    staging: Option<StagedRestore>,
    requests: BTreeMap<[u8; 16], Applied>,
    puts: u64,
}

impl ApplyView for Model {
    fn mod_index(&self, family: &'static str, key: &[u8]) -> io::Result<Option<u64>> {
        let family = self.families.get(family);
        Ok(family.and_then(|kv| kv.get(key)).map(|(index, _)| *index))
    }

    fn restore_count(&self) -> u64 {
        self.restored.0
    }

    fn staging(&self) -> io::Result<Option<StagedRestore>> {
        Ok(self.staging)
    }

    fn idempotency_record(&self, request: &[u8; 16]) -> io::Result<Option<Applied>> {
        Ok(self.requests.get(request).cloned())
    }
}

impl Model {
    fn carry_out(&mut self, changes: BatchChanges) {
        self.puts = (self.puts + changes.puts).max(changes.min_put_count);
        for change in changes.list {
            match change {
                StateChange::Put {
                    family,
                    key,
                    mod_index,
                    value,
                } => drop(self.family(family).insert(key, (mod_index, value))),
                StateChange::Delete { family, key } => drop(self.family(family).remove(&key)),
                StateChange::Clear { family } => self.family(family).clear(),
                StateChange::Staging(staging) => self.staging = staging,
                StateChange::Restored { restores, id } => self.restored = (restores, id),
                StateChange::RecordIdempotency {
                    request_id: request,
                    applied,
                } => {
                    self.requests.insert(request, applied);
                }
            }
        }
    }

    fn family(&mut self, family: &'static str) -> &mut BTreeMap<Bytes, (u64, Bytes)> {
        self.families.entry(family).or_default()
    }

    /// The live keys by their first byte.
    fn names(&self) -> Vec<u8> {
        self.kv().keys().map(|key| key[0]).collect()
    }

    /// The live keys.
    fn kv(&self) -> BTreeMap<Bytes, (u64, Bytes)> {
        let live = self.families.get(keys::live_family_after(self.restored.0));
        live.cloned().unwrap_or_default()
    }

    /// Applies `commands` from log index `first` on, in batches of these sizes.
    fn run(&mut self, first: u64, commands: &[Command], batches: &[usize]) -> Vec<Applied> {
        let mut sizes = batches.iter().copied().cycle();
        let mut left = commands;
        let mut index = first;
        let mut outcomes = Vec::new();
        while !left.is_empty() {
            let (batch, rest) = left.split_at(sizes.next().unwrap().clamp(1, left.len()));
            left = rest;
            let mut changes = BatchChanges::default();
            for command in batch {
                changes.set_applied(log_id(1, 1, index));
                outcomes.push(changes.apply(self, index, command.clone()).unwrap());
                index += 1;
            }
            self.carry_out(changes);
        }
        outcomes
    }
}

fn small_command() -> impl Strategy<Value = Command> {
    let key = || (0u8..4).prop_map(|key| Bytes::from(vec![key]));
    let op = prop_oneof![
        (key(), any::<u8>()).prop_map(|(key, value)| Op::Put {
            key,
            value: vec![value].into(),
        }),
        key().prop_map(|key| Op::Delete { key }),
        (key(), proptest::option::of(0u64..30)).prop_map(|(key, index)| Op::Check {
            key,
            expect: index.map_or(KeyPrecondition::Absent, KeyPrecondition::ModIndex),
        }),
    ];
    let step = proptest::option::weighted(0.5, small_step());
    let ops = proptest::collection::vec(op, 0..4);
    let parts = (0u8..6, 0u64..3, any::<Option<u8>>(), step, ops);
    parts.prop_map(|(id, restores, answer, step, ops)| Command {
        lost_puts: 0,
        answer: answer.into_iter().collect(),
        request_id: [id; 16],
        seen_at: 0,
        restores,
        ops: step.into_iter().map(Op::Restore).chain(ops).collect(),
    })
}

/// Steps of two restores of up to two chunks, each of one row: often enough they fit.
fn small_step() -> impl Strategy<Value = RestoreStep> {
    let id = || (0u8..2).prop_map(|id| [id; 16]);
    prop_oneof![
        id().prop_map(|id| RestoreStep::Begin { id }),
        (id(), 0u64..2).prop_map(|(id, seq)| RestoreStep::Chunk {
            id,
            seq,
            rows: vec![row(seq)],
        }),
        (id(), 0u64..3, 0u64..100).prop_map(|(id, rows, puts)| commit(id, rows, puts)),
        id().prop_map(|id| RestoreStep::Abort { id }),
    ]
}

fn row(seq: u64) -> (Bytes, Bytes) {
    let key = Bytes::from(vec![u8::try_from(seq).unwrap()]);
    (key, Bytes::from_static(b"restored"))
}

/// The commit after chunks `0..rows`.
fn commit(id: [u8; 16], rows: u64, puts: u64) -> RestoreStep {
    let mut sum = crate::types::restore::RowSum::default();
    for seq in 0..rows {
        let (key, value) = row(seq);
        sum.add(&key, &value);
    }
    RestoreStep::Commit {
        id,
        rows,
        checksum: sum.checksum,
        puts,
    }
}

fn alone(step: RestoreStep) -> Command {
    Command {
        ops: vec![Op::Restore(step)],
        ..Command::default()
    }
}

fn chunk(id: u8, seq: u64) -> RestoreStep {
    RestoreStep::Chunk {
        id: [id; 16],
        seq,
        rows: vec![row(seq)],
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// However far apart they come: copies of a request, each made behind the index at which it was
    /// first seen, are applied once.
    #[test]
    fn no_request_is_applied_twice(
        requests in proptest::collection::vec(
            (1u8..5, prop_oneof![Just(1u64), Just(IDEMPOTENCY_WINDOW_ENTRIES - 3), Just(IDEMPOTENCY_WINDOW_ENTRIES)]),
            1..12,
        ),
        batch in 1usize..4,
    ) {
        let (mut model, mut index) = (Model::default(), 1);
        let mut seen = BTreeMap::new();
        let mut applied: BTreeMap<u8, BTreeSet<u64>> = BTreeMap::new();
        for (id, gap) in requests {
            let seen_at = *seen.entry(id).or_insert(index - 1);
            let copy = Command { request_id: [id; 16], seen_at, ..Command::default() };
            let copies = vec![copy; 3];
            for outcome in model.run(index, &copies, &[batch]) {
                if outcome.is_applied() {
                    applied.entry(id).or_default().insert(outcome.index);
                }
            }
            index += 3 + gap;
        }
        for (id, indexes) in applied {
            prop_assert_eq!(indexes.len(), 1, "request {}", id);
        }
    }
}

proptest! {
    /// Followers batch as they like; the state and every outcome must not depend on it.
    #[test]
    fn batching_changes_nothing(
        commands in proptest::collection::vec(small_command(), 0..40),
        batches in proptest::collection::vec(1usize..8, 1..5),
    ) {
        let (mut one, mut other) = (Model::default(), Model::default());
        prop_assert_eq!(one.run(1, &commands, &[1]), other.run(1, &commands, &batches));
        prop_assert_eq!(one, other);
    }

    /// A repeated request gets the outcome and the answer of the first and changes nothing.
    #[test]
    fn a_request_is_applied_once(
        commands in proptest::collection::vec(small_command(), 1..20),
    ) {
        let mut model = Model::default();
        let first = model.run(1, &commands, &[3]);
        let before = model.clone();
        let again = model.run(100, &commands, &[4]);
        let all_counted = commands
            .iter()
            .zip(&first)
            .all(|(command, first)| command.request_id != [0; 16] && first.outcome != ApplyOutcome::Superseded);
        for ((command, first), again) in commands.iter().zip(first).zip(again) {
            if command.request_id != [0; 16] && first.outcome != ApplyOutcome::Superseded {
                let answer = if first.is_applied() {
                    commands[usize::try_from(first.index - 1).unwrap()].answer.clone()
                } else {
                    Bytes::new()
                };
                prop_assert_eq!(again, Applied { first_answer: Some(answer), ..first });
            }
        }
        if all_counted {
            prop_assert_eq!(before, model);
        }
    }
}

#[test]
fn a_request_is_refused_where_an_earlier_copy_may_be_forgotten() {
    let copy = |seen_at| Command {
        request_id: [1; 16],
        seen_at,
        ..put(1, 0)
    };
    let mut model = Model::default();
    model.run(10, &[copy(9)], &[1]);
    let first = Applied {
        first_answer: Some(Bytes::new()),
        ..non_duplicate_result(10, ApplyOutcome::Applied)
    };
    let late = 10 + IDEMPOTENCY_WINDOW_ENTRIES;
    for (index, seen_at, outcome) in [
        (11, 9, first.clone()),
        (late - 1, 9, first),
        (late, 9, non_duplicate_result(late, ApplyOutcome::Expired)),
        // Another request, which was first seen when the former one was forgotten.
        (late, 11, non_duplicate_result(late, ApplyOutcome::Applied)),
    ] {
        let mut later = model.clone();
        let unchanged = outcome.index == 10 || !outcome.is_applied();
        assert_eq!(later.run(index, &[copy(seen_at)], &[1]), [outcome]);
        assert_eq!(later == model, unchanged);
    }
}

#[test]
fn an_answer_is_kept_if_its_command_was_applied() {
    let fails = Op::Check {
        key: Bytes::from_static(b"k"),
        expect: KeyPrecondition::ModIndex(9),
    };
    let (applied, failed) = (ApplyOutcome::Applied, ApplyOutcome::CheckFailed { op: 0 });
    for (what, id, ops, outcome, first_answer, puts) in [
        ("applied", 1, vec![], applied, Some("first"), 1),
        ("not applied", 1, vec![fails], failed, Some(""), 0),
        ("of no request", 0, vec![], applied, None, 2),
    ] {
        let copy = |answer: &'static str| Command {
            request_id: [id; 16],
            answer: Bytes::from_static(answer.as_bytes()),
            ops: ops.clone(),
            ..Command::default()
        };
        for batch in [1, 2] {
            let mut model = Model::default();
            let outcomes = model.run(1, &[copy("first"), copy("second")], &[batch]);
            assert_eq!(outcomes[0], non_duplicate_result(1, outcome), "{what}");
            assert_eq!(outcomes[1].outcome, outcome, "{what}");
            let answer = outcomes[1].first_answer.as_deref();
            assert_eq!(answer, first_answer.map(str::as_bytes), "{what}");
            // Each has been encrypted.
            assert_eq!(model.puts, puts, "{what}");
        }
    }
}

fn put(key: u8, restores: u64) -> Command {
    Command {
        restores,
        ops: vec![Op::Put {
            key: vec![key].into(),
            value: Bytes::from_static(b"v"),
        }],
        ..Command::default()
    }
}

#[test]
fn a_restore_replaces_everything_at_its_commit_and_not_before() {
    let mut model = Model::default();
    let id = [1; 16];
    let mut steps = vec![put(9, 0), alone(RestoreStep::Begin { id })];
    steps.extend([alone(chunk(1, 0)), alone(chunk(1, 1)), put(8, 0)]);
    model.run(1, &steps, &[2]);
    assert_eq!(model.names(), [8, 9]);

    let mut last = alone(commit(id, 2, 50));
    last.ops.extend(put(7, 0).ops);
    let done = model.run(6, &[last, put(5, 0), put(6, 1)], &[8]);
    assert!(done[0].is_applied() && done[2].is_applied());
    // Made for the data that is gone.
    assert_eq!(done[1].outcome, ApplyOutcome::Superseded);
    let kv: Vec<(Bytes, u64)> = model.kv().into_iter().map(|(k, v)| (k, v.0)).collect();
    let want = [(0, 3), (1, 4), (6, 8), (7, 6)].map(|(k, i)| (Bytes::from(vec![k]), i));
    assert_eq!(kv, want);
    assert_eq!(model.puts, 52);
    assert_eq!((model.restored, model.staging), ((1, id), None));
}

/// Each has used up a little of the key, also when the command that tells of it is repeated or
/// changes nothing.
#[test]
fn lost_puts_are_counted_whatever_becomes_of_the_command() {
    let told = |id: u8, restores| Command {
        request_id: [id; 16],
        lost_puts: 5,
        ..put(1, restores)
    };
    let mut model = Model::default();
    model.run(1, &[told(1, 0), told(1, 0), told(2, 9)], &[2]);
    assert_eq!(model.puts, 16);
}

#[test]
fn a_restore_that_is_not_whole_changes_nothing() {
    let id = [1; 16];
    let begin = || alone(RestoreStep::Begin { id });
    for (what, steps) in [
        (
            "no beginning",
            vec![alone(chunk(1, 0)), alone(commit(id, 1, 0))],
        ),
        (
            "a chunk is missing",
            vec![begin(), alone(chunk(1, 1)), alone(commit(id, 2, 0))],
        ),
        (
            "a chunk came twice",
            vec![
                begin(),
                alone(chunk(1, 0)),
                alone(chunk(1, 0)),
                alone(commit(id, 2, 0)),
            ],
        ),
        (
            "another restore has begun",
            vec![
                begin(),
                alone(chunk(1, 0)),
                alone(RestoreStep::Begin { id: [2; 16] }),
                alone(commit(id, 1, 0)),
            ],
        ),
        (
            "it was given up",
            vec![
                begin(),
                alone(chunk(1, 0)),
                alone(RestoreStep::Abort { id }),
                alone(commit(id, 1, 0)),
            ],
        ),
    ] {
        let mut model = Model::default();
        model.run(1, &[put(9, 0)], &[1]);
        let outcomes = model.run(2, &steps, &[3]);
        assert_eq!(
            outcomes.last().unwrap().outcome,
            ApplyOutcome::CheckFailed { op: 0 },
            "{what}"
        );
        assert_eq!(model.restored.0, 0, "{what}");
        assert_eq!(model.names(), [9], "{what}");
    }
}
