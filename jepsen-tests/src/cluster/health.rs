//! Checks that a node that keeps passing its health check can serve a read.
//!
//! Invariants
//! - A violation is a number of consecutive passed checks, not a duration. A slow machine also
//!   slows the checks, and one that times out restarts the count.
//! - The checks continue while a read waits, as a load balancer's do.

use std::{
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use super::Cluster;
use crate::{
    client::{Client, Session},
    machine::wait_for,
};

const HEALTH: &str = "/v1/sys/health?standbyok=true";
/// A consistent read that needs no mount and no HSM.
const READ: &str = "/v1/sys/policies/acl/default";
const INTERVAL: Duration = Duration::from_millis(500);
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(8);
/// At least 20 seconds, four times as long as a node takes to notice that it has no leader.
const MAX_CHECKS_WITHOUT_READ: u32 = 40;

/// What has been observed at one address.
#[derive(Debug, Default)]
struct Observations {
    token: Option<String>,
    /// The node runs another release, which need not follow the rule.
    is_exempt: bool,
    is_passing: bool,
    checks_without_read: u32,
    read_error: Option<String>,
    /// The start of the last failed check or successful read.
    confirmed_at: Option<Instant>,
    violation: Option<String>,
}

impl Observations {
    fn record_check(&mut self, started: Instant, has_passed: bool) {
        self.is_passing = has_passed && !self.is_exempt && self.token.is_some();
        if !self.is_passing {
            return self.confirm(started);
        }
        self.checks_without_read += 1;
        if self.checks_without_read == MAX_CHECKS_WITHOUT_READ {
            let error = self.read_error.as_deref().unwrap_or("no response");
            self.violation = Some(format!(
                "passed {MAX_CHECKS_WITHOUT_READ} health checks in a row, but served no read: {error}"
            ));
        }
    }

    fn confirm(&mut self, started: Instant) {
        self.checks_without_read = 0;
        self.read_error = None;
        self.confirmed_at = self.confirmed_at.max(Some(started));
    }
}

/// Sends health checks and reads to one node until it is dropped.
#[derive(Debug)]
pub(super) struct HealthMonitor {
    observations: Arc<Mutex<Observations>>,
    /// The threads hold weak references to this.
    running: Arc<()>,
}

impl HealthMonitor {
    fn start(client: Client) -> Self {
        let monitor = Self {
            observations: Arc::default(),
            running: Arc::default(),
        };

        let mut session = Session::new(client.clone().with_timeout(CHECK_TIMEOUT));
        monitor.repeat(move |started, seen| {
            let response = session.request("GET", HEALTH, None);
            let has_passed = response.is_ok_and(|response| response.status == 200);
            seen.lock().unwrap().record_check(started, has_passed);
        });

        let client = client.with_timeout(READ_TIMEOUT);
        let mut session = Session::new(client.clone());
        monitor.repeat(move |started, seen| {
            match &*seen.lock().unwrap() {
                Observations {
                    is_passing: true,
                    token: Some(token),
                    ..
                } => session.act_as(client.clone().with_token(token)),
                _ => return,
            }
            let error = match session.request("GET", READ, None) {
                Ok(response) if response.status == 200 => {
                    return seen.lock().unwrap().confirm(started);
                }
                Ok(response) => format!("{} {}", response.status, response.text().trim()),
                Err(error) => error.to_string(),
            };
            seen.lock().unwrap().read_error = Some(error);
        });
        monitor
    }

    fn repeat(&self, mut probe: impl FnMut(Instant, &Mutex<Observations>) + Send + 'static) {
        let (seen, running) = (
            Arc::clone(&self.observations),
            Arc::downgrade(&self.running),
        );
        thread::spawn(move || {
            while running.strong_count() > 0 {
                probe(Instant::now(), &seen);
                thread::sleep(INTERVAL);
            }
        });
    }
}

impl Cluster {
    /// From now on, checks that each node that keeps passing `sys/health?standbyok=true` can serve
    /// a read with the root token. Nodes that run another binary than the cluster's are exempt.
    /// [`Cluster::check_health_rule`] has the result.
    pub fn monitor_health(&mut self) {
        self.monitors_health = true;
        self.update_health_monitors();
    }

    /// Must be called after a node has started, and after the root token has changed.
    pub(super) fn update_health_monitors(&mut self) {
        if !self.monitors_health {
            return;
        }
        for number in 1..=self.len() {
            let (client, token) = (self.anonymous(number), self.root_token().map(str::to_owned));
            let node = &mut self.nodes[number - 1];
            if node.process.is_none() {
                continue;
            }
            let start = || HealthMonitor::start(client);
            let monitor = node.health_monitor.get_or_insert_with(start);
            let mut seen = monitor.observations.lock().unwrap();
            seen.token = token;
            let binary = node.binary.as_ref();
            seen.is_exempt = binary.is_some_and(|binary| *binary != self.built_binary);
        }
    }

    /// Waits until each monitored node has served a read, failed a health check or violated the
    /// rule. A fault that ends earlier could not reveal a violation.
    pub fn wait_health_rule_tested(&self) {
        let since = Some(Instant::now());
        let limit = 2 * MAX_CHECKS_WITHOUT_READ * (CHECK_TIMEOUT + INTERVAL);
        for monitor in self.nodes.iter().flat_map(|node| &node.health_monitor) {
            wait_for("a read or a failed health check", limit, || {
                let seen = monitor.observations.lock().unwrap();
                (seen.confirmed_at >= since || seen.violation.is_some()).then_some(())
            });
        }
    }

    /// The result of [`Cluster::monitor_health`] so far.
    ///
    /// # Errors
    /// Describes the first node that kept passing its health check while it served no read.
    pub fn check_health_rule(&self) -> Result<(), String> {
        let violation = self.nodes.iter().zip(1..).find_map(|(node, number)| {
            let seen = node.health_monitor.as_ref()?.observations.lock().unwrap();
            Some(format!("node {number} {}", seen.violation.as_ref()?))
        });
        violation.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether there is a violation if `event` happens just before the deciding check.
    fn is_violated_after(event: fn(&mut Observations)) -> bool {
        let mut seen = Observations {
            token: Some(String::new()),
            ..Observations::default()
        };
        (1..MAX_CHECKS_WITHOUT_READ).for_each(|_| seen.record_check(Instant::now(), true));
        event(&mut seen);
        seen.record_check(Instant::now(), true);
        // A later recovery does not hide it.
        seen.confirm(Instant::now());
        seen.violation.is_some()
    }

    #[test]
    fn only_consecutive_passed_checks_without_a_read_are_a_violation() {
        assert!(is_violated_after(|_| ()));
        assert!(!is_violated_after(|it| it.confirm(Instant::now())));
        assert!(!is_violated_after(
            |it| it.record_check(Instant::now(), false)
        ));
        assert!(!is_violated_after(|it| it.is_exempt = true));
        assert!(!is_violated_after(|it| it.token = None));
    }
}
