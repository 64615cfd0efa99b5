//! Model-checks DR replication between two or three sites with `stateright`.
//!
//! [`world`] stands in for storage and the network, and leaves every decision to the crate's
//! production code. Starting from a healthy replication set, the checker tries each sequence of a
//! bounded number of *incidents*: operator commands in any state, partitions, restarts, restores,
//! quorum recoveries, failures of the seal and lost responses. Writes and the protocol's own steps
//! are interleaved freely.
//!
//! One site can *reach* another if the network is up and one has credentials for the other. So two
//! secondaries of a lost primary cannot reach each other. A write *leaves service* when a site that
//! lacks it starts to serve clients.

mod convergence;
mod world;

use stateright::{Checker as _, HasDiscoveries, Model, Path, Property};

use self::world::{Action, World};
use crate::safeguard::{DISABLED, Safeguard};

const LOSSLESS: &str = "without force, no write leaves service while a reachable site has it";
const CONVERGES: &str = "one site serves, or the status names the command that gets there";
const TRUTHFUL: &str = "the status says healthy or promotable only if that is true";

#[derive(Clone, Copy)]
struct Sites {
    count: usize,
    incidents: u8,
    /// A safeguard to turn off, and the only invariant to check then.
    sabotage: Option<(Safeguard, &'static str)>,
}

impl Model for Sites {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::replicating(self.count, self.incidents)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        world.actions(actions);
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        // The checker has its own threads.
        DISABLED.set(self.sabotage.map(|(safeguard, _)| safeguard));
        world.after(action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut all = vec![
            Property::always(LOSSLESS, |_, world: &World| !world.has_lost_write),
            Property::always(CONVERGES, |_, world| convergence::converges(world)),
            Property::always(TRUTHFUL, |_, world: &World| world.is_status_truthful()),
        ];
        all.retain(|it| self.sabotage.is_none_or(|(_, name)| name == it.name));
        all
    }
}

/// Each invariant that is violated, with a sequence that violates it.
fn violations(model: Sites) -> Vec<String> {
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    let discoveries = checker.discoveries().into_iter();
    let describe = |(name, path): (_, Path<_, _>)| format!("{name}: {:?}", path.into_actions());
    discoveries.map(describe).collect()
}

#[track_caller]
fn assert_invariants(count: usize, incidents: u8) {
    let violations = violations(Sites {
        count,
        incidents,
        sabotage: None,
    });
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn two_sites_keep_the_invariants() {
    assert_invariants(2, 4);
}

#[test]
fn three_sites_keep_the_invariants() {
    assert_invariants(3, 3);
}

#[test]
#[ignore = "takes two minutes"]
fn longer_sequences_keep_the_invariants() {
    assert_invariants(2, 6);
}

#[test]
fn the_checker_notices_each_missing_safeguard() {
    for sabotage in [
        (Safeguard::AwaitLastWritesOfPrimary, LOSSLESS),
        (Safeguard::StaySupersededUntilCopied, TRUTHFUL),
        (Safeguard::DemotionEndsPromotionReports, LOSSLESS),
        (Safeguard::RefusalDoesNotConfirmDemotion, TRUTHFUL),
        (Safeguard::FenceAtStartup, LOSSLESS),
        (Safeguard::FenceIfSecondaryAhead, LOSSLESS),
    ] {
        let violations = violations(Sites {
            count: 2,
            incidents: 2,
            sabotage: Some(sabotage),
        });
        println!("{:?}: {violations:?}", sabotage.0);
        assert!(!violations.is_empty(), "{sabotage:?}");
    }
}
