//! Clients that read, write and compare-and-set one register at any node, and the check of what
//! they saw.
//!
//! Every write also puts a key of its own, so the final state tells whether it was applied, and at
//! which log index. Those indexes order the history, and linearizability is checked without a
//! search.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use strongroom_raft::{
    Applied, Command, KeyPrecondition, Op, ProposeError, Raft,
    simulated::{choose, delay, record, seeded},
};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::cluster::{Cluster, in_ms};

const REGISTER: Bytes = Bytes::from_static(b"register");
/// After the last repair every member must be up to date within this time.
const RECOVERY: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Write {
    /// Its value, its own key, and its request id.
    name: Bytes,
    /// For a compare-and-set, the register's expected index; 0: absent.
    expected: Option<u64>,
    answer: Option<Applied>,
    /// An attempt had an unknown outcome.
    is_unknown: bool,
}

impl Write {
    fn command(&self) -> Command {
        let put = |key| Op::Put {
            key,
            value: self.name.clone(),
        };
        let mut ops = vec![put(REGISTER), put(self.name.clone())];
        ops.extend(self.expected.map(|index| Op::Check {
            key: REGISTER,
            expect: match index {
                0 => KeyPrecondition::Absent,
                _ => KeyPrecondition::ModIndex(index),
            },
        }));
        Command {
            request_id: self.name[..].try_into().unwrap(),
            ops,
            ..Command::default()
        }
    }
}

#[derive(Default)]
struct History {
    /// The register's highest index that a finished operation has seen.
    newest: u64,
    writes: Vec<Write>,
    reads: Vec<(u64, Bytes)>,
}

#[derive(Clone, Default)]
pub(crate) struct Clients {
    history: Arc<Mutex<History>>,
    tasks: TaskTracker,
}

impl Clients {
    /// Starts operations, alone and in bursts, without waiting for earlier ones.
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let clients = Self::default();
        let (all, cluster) = (clients.clone(), cluster.clone());
        clients.tasks.spawn(async move {
            while !all.tasks.is_closed() {
                let (one, cluster) = (all.clone(), cluster.clone());
                all.tasks.spawn(seeded(async move {
                    if choose(0..5) < 2 {
                        one.write(&cluster).await;
                    } else {
                        one.read(&cluster).await;
                    }
                }));
                delay(0..[4, 150][choose(0..2) as usize]).await;
            }
        });
        clients
    }

    fn newest(&self) -> u64 {
        self.history.lock().unwrap().newest
    }

    fn saw(&self, index: u64) {
        record(index);
        let mut history = self.history.lock().unwrap();
        history.newest = history.newest.max(index);
    }

    /// Returns whether the write was answered.
    async fn write(&self, cluster: &Cluster) -> bool {
        let before = self.newest();
        let mut write = Write {
            name: format!("{:016x}", choose(0..u64::MAX)).into(),
            expected: (choose(0..3) == 0).then_some(before),
            answer: None,
            is_unknown: false,
        };
        for _ in 0..3 {
            let node = cluster.any();
            if !node.is_up() {
                continue;
            }
            let proposing = node
                .raft
                .propose_or_forward(write.command(), in_ms(choose(1..1000)));
            match node.unless_killed(proposing).await {
                Some(Ok(answer)) => {
                    assert!(
                        answer.index > before,
                        "{answer:?} is ordered before {before}, which had finished"
                    );
                    if answer.is_applied() {
                        self.saw(answer.index);
                    }
                    write.answer = Some(answer);
                    break;
                }
                None | Some(Err(ProposeError::Unknown | ProposeError::Fatal(_))) => {
                    write.is_unknown = true
                }
                Some(Err(_)) => {}
            }
            delay(0..200).await;
        }
        let is_answered = write.answer.is_some();
        self.history.lock().unwrap().writes.push(write);
        is_answered
    }

    async fn read(&self, cluster: &Cluster) {
        let (before, node) = (self.newest(), cluster.any());
        let reading = async {
            catch_up(&node.raft).await?;
            Some(node.raft.get_at(0, &REGISTER).await.unwrap())
        };
        let Some(row) = node.unless_killed(reading).await.flatten() else {
            return;
        };
        let (index, id) = (row.as_ref().map_or(0, |row| row.0), node.identity.raft_id);
        assert!(
            index >= before,
            "stale read at node {id}: {index} after {before}"
        );
        self.saw(index);
        self.history.lock().unwrap().reads.extend(row);
    }

    /// Stops the clients, waits until the cluster works again, and checks every member against the
    /// history.
    pub(crate) async fn check(self, cluster: &Cluster) {
        self.tasks.close();
        self.tasks.wait().await;
        let recovering = async {
            loop {
                if self.write(cluster).await
                    && let Some(members) = converged(cluster).await
                {
                    return members;
                }
                delay(100..200).await;
            }
        };
        let members = timeout(RECOVERY, recovering).await.unwrap_or_else(|_| {
            let status: Vec<_> = cluster
                .nodes()
                .iter()
                .map(|node| node.raft.status())
                .collect();
            panic!("the cluster does not recover: {status:?}")
        });
        let history = self.history.lock().unwrap();
        let orders: Vec<_> = members.iter().map(|member| history.check(member)).collect();
        assert!(
            orders.iter().all(|order| *order == orders[0]),
            "the members differ"
        );
        tracing::info!(
            writes = orders[0].len(),
            reads = history.reads.len(),
            "checked"
        );
    }
}

pub(crate) async fn catch_up(raft: &Raft) -> Option<()> {
    let deadline = in_ms(300);
    let index = raft.read_index(deadline).await.ok()?;
    raft.wait_applied(index, deadline).await.ok()
}

/// The running members, if each can read and all have applied the same entries.
async fn converged(cluster: &Cluster) -> Option<Vec<Raft>> {
    let status = cluster.leader()?.raft.status();
    let mut members = Vec::new();
    for node in cluster.nodes() {
        if node.is_up()
            && status
                .members
                .iter()
                .any(|member| member.raft_id == node.identity.raft_id)
        {
            catch_up(&node.raft).await?;
            members.push(node.raft);
        }
    }
    let are_level = members
        .iter()
        .all(|member| member.state().applied() == status.applied);
    are_level.then_some(members)
}

impl History {
    /// Checks one member's state, and returns the applied writes by log index.
    fn check(&self, member: &Raft) -> BTreeMap<u64, Bytes> {
        let state = member.state();
        let order: BTreeMap<_, _> = self
            .writes
            .iter()
            .filter_map(|write| state.get(&write.name).unwrap())
            .collect();
        assert_eq!(
            state.put_count(),
            2 * order.len() as u64,
            "a write was applied twice"
        );
        assert_eq!(state.get(&REGISTER).unwrap(), order.clone().pop_last());
        let before = |index| order.range(..index).next_back().map_or(0, |row| *row.0);
        for write in &self.writes {
            let applied = state.mod_index(&write.name).unwrap();
            match &write.answer {
                Some(answer) if answer.is_applied() => {
                    assert_eq!(applied, Some(answer.index), "lost: {write:?}")
                }
                Some(answer) => {
                    let is_due = write
                        .expected
                        .is_some_and(|index| index != before(answer.index));
                    assert!(is_due && applied.is_none(), "wrongly rejected: {write:?}");
                }
                None => assert!(
                    write.is_unknown || applied.is_none(),
                    "refused and applied: {write:?}"
                ),
            }
            if let (Some(index), Some(expected)) = (applied, write.expected) {
                assert_eq!(before(index), expected, "wrongly accepted: {write:?}");
            }
        }
        for (index, value) in &self.reads {
            assert_eq!(order.get(index), Some(value), "read and lost");
        }
        order
    }
}
