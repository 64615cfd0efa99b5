//! The model checker's state: the sites' simulated storage, replication sessions and network.
//!
//! A field marked *Truth* records what really happened; only the invariants depend on it. An
//! *incident* is an operator command or a fault, of which a run has a limited number. A *call* to a
//! former primary *reports* the caller's promotion, or *probes* whether it is still demoted.

use std::ops::Range;

use crate::{
    Announcement, Call, Effect, Event, Fence, FenceEvent, Health, HistoryPoint, Issuer, LocalCopy,
    Mode, Observation, PrimaryLink, Problem, Progress, Promotion, PromotionPlan, PromotionStep,
    Response, Role, SecondaryLink, Stream, TakeoverStage,
};

pub(super) type SiteId = usize;
/// A set of client writes, one bit each.
type Writes = u8;

const NAMES: [&str; 3] = ["a", "b", "c"];
const MAX_WRITES: u8 = 2;

/// A history: the site that writes it, and how many restores that site has had.
type Timeline = (SiteId, u8);
type Point = (Timeline, Writes);

impl HistoryPoint for Point {}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Credential {
    issuer: SiteId,
    /// Which of the issuer's CAs has signed it.
    ca: u8,
}

/// Whether the former primary's response to a call arrives.
#[derive(Clone, Copy, PartialEq)]
enum Delivery {
    Delivered,
    Lost,
}

/// Whether the time limit of a wait has passed.
#[derive(Clone, Copy, PartialEq)]
enum TimeLimit {
    Pending,
    Passed,
}

/// Whether an operator has accepted that a site's takeover loses writes.
#[derive(Clone, Copy, PartialEq)]
enum WriteLoss {
    Accepted,
    Forbidden,
}

/// What survives a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Disk {
    role: Role,
    /// The number of its replication set; 0 is the initial one.
    set: u8,
    /// The number of its replication CA.
    ca: u8,
    /// Which sites are activated secondaries.
    secondaries: [bool; 3],
    primary: Option<Credential>,
    former_primary: Option<Credential>,
    data: Writes,
    /// Its data when its mode last changed. A quorum recovery that keeps the role keeps this data.
    inherited: Writes,
    /// The timeline of a secondary's copy.
    position: Option<Timeline>,
    restores: u8,
    /// It has had a quorum recovery, which may have lost data that its secondaries have.
    is_recovered: bool,
    /// Truth: it was a primary, has been told of another one, and has no data from that one.
    is_deposed: bool,
    /// Truth: the primary that it has replaced, if that has been a primary ever since.
    rival: Option<SiteId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Session {
    #[default]
    Closed,
    Copying,
    Streaming,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Site {
    disk: Disk,
    fence: Fence,
    session: Session,
    promotion: Option<Promotion<Point>>,
    is_isolated: bool,
    /// Its seal is unavailable, so it cannot store a change of its role.
    has_lost_seal: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    EnablePrimary,
    DisablePrimary,
    Demote,
    Resume,
    ClearFormerPrimary,
    Revoke(SiteId),
    EnableSecondary(SiteId),
    UpdatePrimary { issuer: SiteId, force: bool },
    Promote { force: bool },
    DisableSecondary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Write(SiteId),
    Connect(SiteId),
    Receive(SiteId),
    CallFormerPrimary(SiteId),
    ContinuePromotion {
        site: SiteId,
        is_overdue: bool,
    },
    EndStartupWait(SiteId),
    Reconnect(SiteId),
    // The incidents.
    Command(SiteId, Command),
    Isolate(SiteId),
    Restart(SiteId),
    LoseSeal(SiteId),
    LoseResponse(SiteId),
    Restore(SiteId),
    /// A quorum recovery from a node that has missed the writes and, if `missed_role_changes`, all
    /// changes of the role.
    Recover {
        site: SiteId,
        missed_role_changes: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct World {
    sites: [Site; 3],
    count: usize,
    incidents_left: u8,
    writes: u8,
    /// The counter from which new CAs and replication sets get their numbers.
    serial: u8,
    /// The acknowledged writes of the first replication set that nobody has agreed to lose. While
    /// the set has two primaries, no write is added; when one is left, its data becomes the value.
    protected: Writes,
    /// The site that an operator has demoted, if none has been promoted since.
    withdrawn: Option<SiteId>,
    pub(super) has_lost_write: bool,
}

/// Site 0 is the primary, and the others follow it.
fn initial_disk(id: SiteId, count: usize) -> Disk {
    let role = |event| Role::default().apply(event).unwrap().role;
    match id {
        0 => Disk {
            role: role(Event::EnablePrimary),
            secondaries: [false, true, count > 2],
            ..Disk::default()
        },
        _ if id < count => Disk {
            role: role(Event::EnableSecondary { epoch: 1 }),
            primary: Some(Credential { issuer: 0, ca: 0 }),
            position: Some((0, 0)),
            ..Disk::default()
        },
        _ => Disk::default(),
    }
}

impl World {
    pub(super) fn replicating(count: usize, incidents: u8) -> Self {
        let mut world = Self {
            sites: [0, 1, 2].map(|id| Site {
                disk: initial_disk(id, count),
                ..Site::default()
            }),
            count,
            incidents_left: incidents,
            writes: 0,
            serial: 0,
            protected: 0,
            withdrawn: None,
            has_lost_write: false,
        };
        world.settle();
        world
    }

    pub(super) fn actions(&self, actions: &mut Vec<Action>) {
        for site in self.ids() {
            actions.extend([
                Action::Write(site),
                Action::Connect(site),
                Action::Receive(site),
                Action::CallFormerPrimary(site),
                Action::EndStartupWait(site),
                Action::Reconnect(site),
            ]);
            let both = [false, true];
            actions.extend(both.map(|is_overdue| Action::ContinuePromotion { site, is_overdue }));
            if self.incidents_left == 0 {
                continue;
            }
            actions.extend([
                Action::Isolate(site),
                Action::Restart(site),
                Action::LoseSeal(site),
                Action::LoseResponse(site),
                Action::Restore(site),
            ]);
            actions.extend(both.map(|missed_role_changes| Action::Recover {
                site,
                missed_role_changes,
            }));
            let mut commands = vec![
                Command::EnablePrimary,
                Command::DisablePrimary,
                Command::Demote,
                Command::Resume,
                Command::ClearFormerPrimary,
                Command::DisableSecondary,
            ];
            commands.extend(both.map(|force| Command::Promote { force }));
            for issuer in self.others(site) {
                commands.extend([Command::Revoke(issuer), Command::EnableSecondary(issuer)]);
                commands.extend(both.map(|force| Command::UpdatePrimary { issuer, force }));
            }
            actions.extend(commands.into_iter().map(|it| Action::Command(site, it)));
        }
    }

    /// `None`: the action is refused or impossible.
    pub(super) fn after(&self, action: Action) -> Option<Self> {
        let mut next = self.clone();
        match action {
            Action::Write(id) => next.write(id)?,
            Action::Connect(id) => next.connect(id)?,
            Action::Receive(id) => next.receive(id)?,
            Action::CallFormerPrimary(id) => next.call_former_primary(id, Delivery::Delivered)?,
            Action::ContinuePromotion { site, is_overdue } => {
                let limit = if is_overdue {
                    TimeLimit::Passed
                } else {
                    TimeLimit::Pending
                };
                next.continue_promotion(site, limit)?;
            }
            Action::EndStartupWait(id) => next.end_startup_wait(id)?,
            Action::Reconnect(id) => next.sites[id].is_isolated = false,
            Action::Command(id, command) => next.incident().command(id, command)?,
            Action::Isolate(id) => next.incident().sites[id].is_isolated = true,
            Action::Restart(id) => next.incident().restart(id),
            Action::LoseSeal(id) => next.incident().lose_seal(id)?,
            Action::LoseResponse(id) => next.incident().call_former_primary(id, Delivery::Lost)?,
            Action::Restore(id) => next.incident().restore(id)?,
            Action::Recover {
                site,
                missed_role_changes,
            } => next.incident().recover(site, missed_role_changes),
        }
        next.supervise();
        (next.sites != self.sites).then_some(next)
    }

    fn incident(&mut self) -> &mut Self {
        self.incidents_left -= 1;
        self
    }
}

/// Queries, which change nothing.
impl World {
    pub(super) fn ids(&self) -> Range<SiteId> {
        0..self.count
    }

    fn others(&self, id: SiteId) -> impl Iterator<Item = SiteId> + use<> {
        self.ids().filter(move |other| *other != id)
    }

    fn disk(&self, id: SiteId) -> &Disk {
        &self.sites[id].disk
    }

    pub(super) fn mode(&self, id: SiteId) -> Mode {
        self.disk(id).role.mode
    }

    fn secondaries(&self, id: SiteId) -> impl Iterator<Item = SiteId> {
        let activated = self.disk(id).secondaries;
        self.ids().filter(move |other| activated[*other])
    }

    pub(super) fn serves(&self, id: SiteId) -> bool {
        let role = self.disk(id).role;
        let secondaries = self.secondaries(id).count();
        role.mode != Mode::Secondary && self.sites[id].fence.cause(role, secondaries).is_none()
    }

    fn timeline(&self, id: SiteId) -> Timeline {
        (id, self.disk(id).restores)
    }

    pub(super) fn copy(&self, id: SiteId) -> LocalCopy {
        match self.disk(id).position {
            None => LocalCopy::Missing,
            Some(timeline) if timeline == self.timeline(id) => LocalCopy::Own,
            Some(_) => LocalCopy::Replicated,
        }
    }

    /// The site that completes a TLS handshake for `credential`.
    fn issuer_of(&self, credential: Option<Credential>) -> Option<SiteId> {
        let Credential { issuer, ca } = credential?;
        (self.disk(issuer).role.has_ca && self.disk(issuer).ca == ca).then_some(issuer)
    }

    pub(super) fn primary_of(&self, id: SiteId) -> Option<SiteId> {
        self.issuer_of(self.disk(id).primary)
    }

    pub(super) fn former_primary_of(&self, id: SiteId) -> Option<SiteId> {
        self.issuer_of(self.disk(id).former_primary)
    }

    fn is_network_up(&self, one: SiteId, other: SiteId) -> bool {
        !self.sites[one].is_isolated && !self.sites[other].is_isolated
    }

    fn has_session(&self, id: SiteId, primary: SiteId) -> bool {
        self.sites[id].session != Session::Closed && self.primary_of(id) == Some(primary)
    }

    fn has_credential(&self, id: SiteId, issuer: SiteId) -> bool {
        [self.primary_of(id), self.former_primary_of(id)].contains(&Some(issuer))
    }

    /// `id` and the sites that it can reach, directly or not.
    pub(super) fn linked_sites_of(&self, id: SiteId) -> Vec<SiteId> {
        let are_linked = |a, b| self.has_credential(a, b) || self.has_credential(b, a);
        let is_member = |other: &SiteId| {
            let is_between = |via| are_linked(id, via) && are_linked(via, *other);
            *other == id || are_linked(id, *other) || self.ids().any(is_between)
        };
        self.ids().filter(is_member).collect()
    }

    /// The primaries of the first replication set, including any that has only stepped aside.
    fn primaries(&self) -> impl Iterator<Item = SiteId> {
        let is_primary = |id: &SiteId| {
            let Disk { role, set, .. } = *self.disk(*id);
            let has_stepped_aside = role.has_ca && role.superseded_by == role.epoch;
            set == 0 && (role.mode == Mode::Primary || has_stepped_aside)
        };
        self.ids().filter(is_primary)
    }

    fn is_only_primary(&self, id: SiteId) -> bool {
        self.primaries().eq([id])
    }

    pub(super) fn with_health<T>(&self, id: SiteId, read: impl FnOnce(Health<'_>) -> T) -> T {
        let link = |other: SiteId| {
            let session = self.sites[other].session;
            let is_connected = self.has_session(other, id);
            SecondaryLink {
                id: NAMES[other],
                is_connected,
                has_copy: is_connected && session == Session::Streaming,
                has_recovery_keys: true,
                is_promoted: self.mode(other) == Mode::Primary
                    && self.former_primary_of(other) == Some(id)
                    && self.is_network_up(id, other),
            }
        };
        let is_demoted = |primary| self.disk(primary).role.is_demoted();
        let is_fenced = |primary| self.mode(primary) == Mode::Primary && !self.serves(primary);
        let observation = Observation {
            role: self.disk(id).role,
            fence: self.sites[id].fence,
            copy: self.copy(id),
            is_different: false,
            has_seal: !self.sites[id].has_lost_seal,
            primary: match self.sites[id].session {
                Session::Closed => PrimaryLink::Disconnected,
                Session::Copying => PrimaryLink::Copying,
                Session::Streaming if self.primary_of(id).is_some_and(is_demoted) => {
                    PrimaryLink::Demoted
                }
                Session::Streaming if self.primary_of(id).is_some_and(is_fenced) => {
                    PrimaryLink::Fenced
                }
                Session::Streaming => PrimaryLink::Streaming,
            },
            secondaries: &Vec::from_iter(self.secondaries(id).map(link)),
        };
        read(observation.health())
    }

    pub(super) fn is_status_truthful(&self) -> bool {
        self.ids().all(|id| {
            let disk = self.disk(id);
            let has_copy = |id| self.copy(id) != LocalCopy::Missing;
            let follows = |other| self.primary_of(other) == Some(id) && has_copy(other);
            let is_promotable = has_copy(id) && !disk.is_deposed;
            let has_rival = disk.role.mode == Mode::Primary && disk.rival.is_some();
            let is_healthy = match disk.role.mode {
                Mode::Disabled => true,
                Mode::Primary => self.serves(id) && self.others(id).any(follows),
                Mode::Secondary => {
                    let primary = self.primary_of(id);
                    is_promotable
                        && primary
                            .is_some_and(|it| self.mode(it) == Mode::Primary && self.serves(it))
                }
            };
            self.with_health(id, |health| {
                (is_healthy || !health.problems.is_empty())
                    && (is_promotable || !health.is_promotable)
                    && (!has_rival || health.problems.contains(&Problem::FormerPrimaryUnconfirmed))
            })
        })
    }
}

/// Simulates how the server carries out the decisions of `Role`, `Fence` and `Promotion`.
impl World {
    /// Applies `event` to the site's role, and stores the result with its effects. `token`: the
    /// issuer of the activation token, if the event has one.
    fn store(&mut self, id: SiteId, event: Event, token: Option<SiteId>) -> Option<()> {
        let before = *self.disk(id);
        let transition = before.role.apply(event).ok()?;
        if transition.role == before.role && transition.effects.is_empty() {
            return Some(());
        } else if self.sites[id].has_lost_seal {
            return None;
        }
        let had_several_primaries = self.primaries().count() > 1;
        let mut disk = before;
        disk.role = transition.role;
        if disk.role.has_ca != before.role.has_ca {
            self.serial += u8::from(disk.role.has_ca);
            (disk.ca, disk.secondaries) = (self.serial, [false; 3]);
        }
        for effect in transition.effects {
            match effect {
                Effect::CreateReplicationSet => disk.set = self.serial,
                Effect::AdoptActivationToken => {
                    let issuer = token?;
                    let ca = self.disk(issuer).ca;
                    disk.primary = Some(Credential { issuer, ca });
                    disk.set = self.disk(issuer).set;
                    self.sites[id].session = Session::Closed;
                }
                Effect::KeepPrimaryAsFormer => disk.former_primary = disk.primary,
                Effect::RecordDemotion => disk.position = Some(self.timeline(id)),
                // The operator has agreed to replace the site's data.
                Effect::DeletePosition => (disk.position, disk.data) = (None, 0),
                Effect::LiftFence => self.fence(id, FenceEvent::Lift),
                Effect::RotateBarrierKey | Effect::RevokeOperatorCredentials => {}
            }
        }
        if !disk.role.has_primary {
            disk.primary = None;
        }
        disk.former_primary = disk.role.former_primary.and(disk.former_primary);
        if disk.role.mode != Mode::Secondary {
            disk.is_deposed = false;
        }
        if disk.role.mode != before.role.mode {
            disk.inherited = disk.data;
        }
        disk.rival.take_if(|_| disk.role.mode == Mode::Disabled);
        self.sites[id].disk = disk;

        if before.role.mode == Mode::Primary && disk.role.mode != Mode::Primary {
            for site in &mut self.sites {
                site.disk.rival.take_if(|rival| *rival == id);
            }
        }
        let is_remaining =
            |it: &SiteId| self.is_only_primary(*it) && self.mode(*it) == Mode::Primary;
        let remaining = self.ids().find(is_remaining);
        if let Some(remaining) = remaining.filter(|it| had_several_primaries && *it != id) {
            self.protected = self.disk(remaining).data;
        }
        Some(())
    }

    /// Stores an event that demotes the site. If storing fails, fences the site instead.
    fn demote(&mut self, id: SiteId, event: Event) -> Option<()> {
        let role = self.disk(id).role;
        let stored = self.store(id, event, None);
        if let (None, Some(event)) = (stored, FenceEvent::after_failure_to_store(role, event)) {
            self.fence(id, event);
        }
        stored
    }

    fn fence(&mut self, id: SiteId, event: FenceEvent) {
        self.sites[id].fence = self.sites[id].fence.apply(event);
    }

    /// Lifts the site's fence if its conditions are met. `caller`: the secondary that is
    /// connecting.
    fn check_fence(&mut self, id: SiteId, caller: Option<SiteId>, limit: TimeLimit) {
        if self.sites[id].fence == Fence::Lifted {
            return;
        }
        let is_connected = |it: &SiteId| caller == Some(*it) || self.has_session(*it, id);
        let event = FenceEvent::Checked {
            role: self.disk(id).role,
            secondaries: self.secondaries(id).count(),
            connected: self.secondaries(id).filter(is_connected).count(),
            // The worst case: no report of a promoted secondary has arrived.
            promoted: 0,
            is_overdue: limit == TimeLimit::Passed,
        };
        self.fence(id, event);
        if self.sites[id].fence != Fence::Lifted {
            return;
        }
        if self.is_only_primary(id) {
            self.take_over(id, WriteLoss::Forbidden);
        } else if self.mode(id) == Mode::Primary {
            // The fence was lifted too early if a promoted site can reach this one: that site's
            // report will demote this one, which loses any write that it accepts until then.
            self.has_lost_write |= self.others(id).any(|other| self.would_depose(other, id));
        }
    }

    /// Whether `id` is a primary at a later epoch whose report would reach and demote `former`.
    fn would_depose(&self, id: SiteId, former: SiteId) -> bool {
        self.mode(id) == Mode::Primary
            && self.disk(id).role.epoch > self.disk(former).role.epoch
            && self.dial(id, self.former_primary_of(id)) == Ok(former)
    }

    /// What each leader's background tasks do immediately after every action.
    fn supervise(&mut self) {
        for id in self.ids() {
            if self.dial(id, self.primary_of(id)).is_err() {
                self.sites[id].session = Session::Closed;
            }
            if self.mode(id) != Mode::Secondary {
                self.sites[id].promotion = None;
            }
            self.check_fence(id, None, TimeLimit::Pending);
        }
    }

    /// `id` starts to serve clients, so the writes that it lacks are lost. That violates the
    /// invariant if `loss` forbids it and a reachable site has one of them.
    fn take_over(&mut self, id: SiteId, loss: WriteLoss) {
        if self.disk(id).set != 0 {
            return;
        }
        let missing = self.protected & !self.disk(id).data;
        let is_reachable = |other: SiteId| {
            // A site cannot connect to its secondaries; it hears only from sites that connect to
            // it.
            let calls = self.disk(other).role.call_to_former_primary().is_some();
            let callee = if calls {
                self.former_primary_of(other)
            } else {
                None
            };
            (self.has_credential(id, other) && self.is_network_up(id, other))
                || self.dial(other, self.primary_of(other).or(callee)) == Ok(id)
        };
        // The operator has agreed to replace the data of a deposed primary that follows another.
        let mut holders = self.others(id).filter(|other| {
            let disk = self.disk(*other);
            disk.data & missing != 0 && !(disk.is_deposed && disk.role.has_primary)
        });
        self.has_lost_write |= loss == WriteLoss::Forbidden && holders.any(is_reachable);
        self.protected &= !missing;
    }

    fn dial(&self, id: SiteId, target: Option<SiteId>) -> Result<SiteId, Response<Point>> {
        match target.filter(|target| self.is_network_up(id, *target)) {
            None => Err(Response::Unreachable),
            Some(target) if self.disk(target).secondaries[id] => Ok(target),
            Some(_) => Err(Response::Refusing(String::new())),
        }
    }

    fn probe(&self, id: SiteId, target: Option<SiteId>) -> Response<Point> {
        match self.dial(id, target) {
            Ok(target) if self.mode(target) == Mode::Primary => Response::Accepted,
            Ok(target) => Response::Demoted {
                end: (self.timeline(target), self.disk(target).data),
                superseded_by: Some(self.disk(target).role.superseded_by),
            },
            Err(response) => response,
        }
    }

    /// Sends a request that `execute` handles on the other site.
    fn request(
        &mut self,
        id: SiteId,
        target: Option<SiteId>,
        execute: impl FnOnce(&mut Self, SiteId) -> Option<()>,
    ) -> Response<Point> {
        match self.dial(id, target).map(|target| execute(self, target)) {
            Ok(Some(())) => Response::Accepted,
            Ok(None) => Response::Failing(String::new()),
            Err(response) => response,
        }
    }

    fn write(&mut self, id: SiteId) -> Option<()> {
        (self.mode(id) == Mode::Primary && self.serves(id)).then_some(())?;
        (self.writes < MAX_WRITES).then_some(())?;
        let write = 1 << self.writes;
        self.writes += 1;
        self.sites[id].disk.data |= write;
        if self.is_only_primary(id) {
            self.protected |= write;
        }
        Some(())
    }

    fn connect(&mut self, id: SiteId) -> Option<()> {
        (self.sites[id].session == Session::Closed).then_some(())?;
        let primary = self.dial(id, self.primary_of(id)).ok()?;
        let position = self.disk(id).position;
        let has_diverged = self.disk(id).data & !self.disk(primary).data != 0;
        let is_from_primary = position.is_some_and(|(site, _)| site == primary);
        if has_diverged && is_from_primary && self.disk(primary).is_recovered {
            self.fence(primary, FenceEvent::SecondaryAhead);
            if !self.sites[primary].fence.allows_overwriting_secondary() {
                return Some(());
            }
        }
        self.check_fence(primary, Some(id), TimeLimit::Pending);
        if has_diverged || position.is_none() {
            self.sites[id].session = Session::Copying;
        } else if self.store(id, self.announcement(primary), None).is_some() {
            self.sites[id].session = Session::Streaming;
        }
        Some(())
    }

    fn announcement(&self, primary: SiteId) -> Event {
        let role = self.disk(primary).role;
        Event::PrimaryAnnounced(Announcement {
            epoch: role.epoch,
            superseded_by: role.superseded_by,
        })
    }

    fn receive(&mut self, id: SiteId) -> Option<()> {
        (self.sites[id].session != Session::Closed).then_some(())?;
        let primary = self.dial(id, self.primary_of(id)).ok()?;
        self.store(id, self.announcement(primary), None)?;
        let data = self.disk(primary).data;
        let timeline = self.timeline(primary);
        let site = &mut self.sites[id];
        (site.disk.data, site.disk.position) = (data, Some(timeline));
        (site.disk.is_deposed, site.session) = (false, Session::Streaming);
        Some(())
    }

    fn call_former_primary(&mut self, id: SiteId, delivery: Delivery) -> Option<()> {
        let role = self.disk(id).role;
        let call = role.call_to_former_primary()?;
        let former = self.former_primary_of(id);
        let mut response = Response::Unreachable;
        // A probe that a primary sends also reports its promotion.
        if call == Call::Report || role.mode == Mode::Primary {
            response = self.request(id, former, |world, former| world.report(id, former));
        }
        if call == Call::Probe {
            response = self.probe(id, former);
        }
        let keep_probing = true;
        if delivery == Delivery::Delivered
            && let Some(event) = call.outcome(&response, keep_probing)
        {
            // A failure is retried by the next call.
            let _ = self.store(id, event, None);
        }
        Some(())
    }

    fn report(&mut self, id: SiteId, former: SiteId) -> Option<()> {
        let role = self.disk(former).role;
        let epoch = role.superseding_epoch(self.disk(id).role.epoch, TakeoverStage::Completed);
        let was_only_primary = self.is_only_primary(former);
        self.demote(former, Event::Superseded { epoch })?;
        self.sites[former].disk.is_deposed = true;
        // If the reporting site was demoted since, no site replaces `former`, so all writes are
        // lost.
        self.has_lost_write |= was_only_primary && self.withdrawn == Some(id);
        if was_only_primary {
            self.protected &= self.disk(id).data;
        }
        Some(())
    }

    /// `None`: the command is refused.
    pub(super) fn command(&mut self, id: SiteId, command: Command) -> Option<()> {
        match command {
            Command::EnablePrimary => self.store(id, Event::EnablePrimary, None),
            Command::DisablePrimary => {
                self.serves(id).then_some(())?;
                self.store(id, Event::DisablePrimary, None)
            }
            Command::DisableSecondary => self.store(id, Event::DisableSecondary, None),
            Command::Demote => {
                let role = self.disk(id).role;
                role.apply(Event::Demote).ok()?;
                if self.demote(id, Event::Demote).is_some() && role.mode == Mode::Primary {
                    self.withdrawn = Some(id);
                }
                Some(())
            }
            Command::Resume => {
                self.disk(id).role.require(Mode::Primary).ok()?;
                self.fence(id, FenceEvent::Lift);
                if self.is_only_primary(id) {
                    self.take_over(id, WriteLoss::Accepted);
                }
                Some(())
            }
            Command::ClearFormerPrimary => {
                self.disk(id).role.require(Mode::Primary).ok()?;
                self.sites[id].disk.rival = None;
                self.store(id, Event::ClearFormerPrimary, None)
            }
            Command::Revoke(other) => {
                self.disk(id).role.require(Mode::Primary).ok()?;
                self.serves(id).then_some(())?;
                self.sites[id].disk.secondaries[other] = false;
                Some(())
            }
            Command::EnableSecondary(issuer) => self.activate(id, issuer, None),
            Command::UpdatePrimary { issuer, force } => self.activate(id, issuer, Some(force)),
            Command::Promote { force } => self.begin_promotion(id, force),
        }
    }

    /// Issues an activation token and redeems it: at `update-primary`, if `force` is given.
    fn activate(&mut self, id: SiteId, issuer: SiteId, force: Option<bool>) -> Option<()> {
        let own = *self.disk(id);
        let other = *self.disk(issuer);
        other.role.require(Mode::Primary).ok()?;
        (self.is_network_up(id, issuer) && !self.sites[issuer].has_lost_seal).then_some(())?;
        let is = |credential: Option<Credential>| credential.is_some_and(|it| it.issuer == issuer);
        let epoch = other.role.epoch;
        let event = match force {
            None => Event::EnableSecondary { epoch },
            Some(_) if own.set != other.set => return None,
            Some(force) => Event::UpdatePrimary {
                epoch,
                issuer: match (is(own.primary), is(own.former_primary)) {
                    (true, _) => Issuer::Primary,
                    (false, true) => Issuer::FormerPrimary,
                    (false, false) => Issuer::Other,
                },
                force,
            },
        };
        self.store(id, event, Some(issuer))?;
        let site = &mut self.sites[id];
        (site.disk.is_deposed, site.disk.rival) = (own.is_deposed || own.role.is_demoted(), None);
        site.promotion = None;
        self.withdrawn.take_if(|withdrawn| *withdrawn == id);
        self.sites[issuer].disk.secondaries[id] = true;
        if other.former_primary.is_some_and(|it| it.issuer == id) {
            self.store(issuer, Event::FormerPrimaryActivated, None)?;
        }
        if force != Some(false) && self.is_only_primary(issuer) {
            self.take_over(issuer, WriteLoss::Accepted);
        }
        Some(())
    }

    fn begin_promotion(&mut self, id: SiteId, force: bool) -> Option<()> {
        match PromotionPlan::new(self.disk(id).role, self.copy(id), force).ok()? {
            PromotionPlan::Forced => self.promote(id, Event::Promote { force }),
            PromotionPlan::Reinstate => {
                let probe = self.probe(id, self.former_primary_of(id));
                PromotionPlan::check_former_primary(&probe).ok()?;
                self.wait_for_secondaries(id);
                self.promote(id, Event::Promote { force })
            }
            PromotionPlan::Drain => {
                self.sites[id].promotion.get_or_insert_default();
                Some(())
            }
        }
    }

    /// Delivers a call from every site whose former primary is `id`.
    fn wait_for_secondaries(&mut self, id: SiteId) {
        for other in self.others(id) {
            if self.former_primary_of(other) == Some(id) {
                let _ = self.call_former_primary(other, Delivery::Delivered);
            }
        }
    }

    fn promote(&mut self, id: SiteId, event: Event) -> Option<()> {
        let replaced = self.disk(id).primary.map(|it| it.issuer);
        self.store(id, event, None)?;
        if let Some(replaced) = replaced {
            self.sites[id].disk.rival = Some(replaced).filter(|it| self.mode(*it) == Mode::Primary);
        }
        if self.serves(id) {
            let loss = if event == (Event::Promote { force: true }) {
                WriteLoss::Accepted
            } else {
                WriteLoss::Forbidden
            };
            self.take_over(id, loss);
        }
        self.withdrawn = None;
        Some(())
    }

    fn continue_promotion(&mut self, id: SiteId, limit: TimeLimit) -> Option<()> {
        let mut promotion = self.sites[id].promotion.take()?;
        let disk = *self.disk(id);
        let primary = self.primary_of(id);
        let session = self.sites[id].session;
        let progress = Progress {
            role: disk.role,
            copy: self.copy(id),
            position: &(disk.position?, disk.data),
            is_final: false,
            // The model assumes that any write still in flight was acknowledged after the promotion
            // request began.
            stream: Stream {
                is_connected: session != Session::Closed,
                is_stalled: session == Session::Copying,
                stored_through_ms: Some(1),
                ..Stream::default()
            },
            began_ms: 0,
            now_ms: 1,
            is_overdue: limit == TimeLimit::Passed,
        };
        let epoch = disk.role.epoch;
        let proceeds = match promotion.step(self.probe(id, primary), &progress) {
            PromotionStep::Promote { .. } => true,
            PromotionStep::Refuse(_) => false,
            PromotionStep::Wait => {
                self.sites[id].promotion = Some(promotion);
                false
            }
            PromotionStep::RequestStepAside => {
                promotion.record_step_aside(self.request(id, primary, |world, primary| {
                    let epoch = world
                        .disk(primary)
                        .role
                        .superseding_epoch(epoch, TakeoverStage::Requested);
                    world.store(primary, Event::Superseded { epoch }, None)
                }));
                self.sites[id].promotion = Some(promotion);
                false
            }
            PromotionStep::RequestResume(obstacle) => {
                let resume = self.request(id, primary, |world, primary| {
                    world.wait_for_secondaries(primary);
                    world.promote(primary, Event::PromotionFailed { epoch })
                });
                Promotion::after_resume(obstacle, &resume, &self.probe(id, primary)).is_ok()
            }
        };
        if proceeds {
            // The promotion request ends even if storing the new role fails.
            let _ = self.promote(id, Event::Promote { force: false });
        }
        Some(())
    }

    /// `dr_startup_wait` expires. It is much longer than the pause between a site's attempts to
    /// connect, so every site that can reach this one does so first.
    fn end_startup_wait(&mut self, id: SiteId) -> Option<()> {
        (self.sites[id].fence == Fence::Starting).then_some(())?;
        self.wait_for_secondaries(id);
        for other in self.others(id) {
            if self.primary_of(other) == Some(id) {
                let _ = self.connect(other);
            }
        }
        self.check_fence(id, None, TimeLimit::Passed);
        Some(())
    }

    fn restart(&mut self, id: SiteId) {
        let site = &mut self.sites[id];
        *site = Site {
            disk: site.disk,
            fence: if site.fence.survives_restart() {
                site.fence
            } else {
                Fence::default()
            },
            is_isolated: site.is_isolated,
            ..Site::default()
        };
        self.close_sessions_to(id);
    }

    fn close_sessions_to(&mut self, id: SiteId) {
        for site in &mut self.sites {
            if site.disk.primary.is_some_and(|it| it.issuer == id) {
                site.session = Session::Closed;
            }
        }
    }

    /// The site cannot store a change of its role until its next restart.
    fn lose_seal(&mut self, id: SiteId) -> Option<()> {
        self.sites[id].has_lost_seal = true;
        (self.mode(id) == Mode::Primary).then_some(())
    }

    /// Restores a snapshot from before all writes, which the operator agrees to lose.
    fn restore(&mut self, id: SiteId) -> Option<()> {
        (self.mode(id) == Mode::Primary && self.serves(id)).then_some(())?;
        let disk = &mut self.sites[id].disk;
        (disk.data, disk.position, disk.restores) = (0, None, disk.restores + 1);
        self.close_sessions_to(id);
        self.take_over(id, WriteLoss::Accepted);
        Some(())
    }

    fn recover(&mut self, id: SiteId, missed_role_changes: bool) {
        if missed_role_changes {
            self.sites[id].disk = initial_disk(id, self.count);
            self.withdrawn.take_if(|withdrawn| *withdrawn == id);
            if self.mode(id) != Mode::Primary {
                for site in &mut self.sites {
                    site.disk.rival.take_if(|rival| *rival == id);
                }
            }
        } else if self.mode(id) == Mode::Primary {
            self.sites[id].disk.data &= self.disk(id).inherited;
        }
        self.sites[id].disk.is_recovered = self.disk(id).role.has_ca;
        self.restart(id);
    }

    /// Repairs the network and the seals.
    pub(super) fn heal(&mut self) {
        for site in &mut self.sites {
            (site.is_isolated, site.has_lost_seal) = (false, false);
        }
    }

    /// Runs the protocol until nothing changes. The startup wait is unlimited.
    pub(super) fn settle(&mut self) {
        for _ in 0..20 {
            let before = self.sites.clone();
            for id in self.ids() {
                self.supervise();
                // Each of these steps does nothing on a site to which it does not apply.
                let _ = self.call_former_primary(id, Delivery::Delivered);
                let _ = self.connect(id);
                let _ = self.receive(id);
                let _ = self.continue_promotion(id, TimeLimit::Pending);
            }
            if self.sites != before {
                continue;
            }
            let waiting = self.ids().find(|id| self.sites[*id].promotion.is_some());
            let Some(id) = waiting else {
                return;
            };
            let _ = self.continue_promotion(id, TimeLimit::Passed);
        }
        panic!("the protocol does not reach a stable state: {self:#?}");
    }
}
