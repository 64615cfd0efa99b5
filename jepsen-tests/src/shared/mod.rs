//! `jepsen-tests shared`: injects faults that hit all three nodes at once, and checks through
//! HAProxy that no safeguard makes them worse.
//!
//! In: a [`Plan`]. Out: a line for each fault, and a verdict.
//!
//! Invariants
//! - After the setup, no node is restarted or reloaded, and no operator command changes anything.
//! - A fault lasts for a number of requests or until the nodes report it, not for a duration.

mod faults;
mod requests;

use std::{
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use clap::ValueEnum as _;

use self::{
    faults::{AUDIT_DEVICES, Fault, audit_file},
    requests::{Part, Requests},
};
use crate::{
    Cluster, Options, Response, autoscaler::load::Load, chaos::Chaos, haproxy::Haproxy, logs,
    machine::wait_for, operator::clocks::Clocks, run,
};

const NODES: [usize; 3] = [1, 2, 3];
/// The limit of every wait.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(100);

/// What to run.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// The faults, separated by commas. Their order is fixed [default: all]
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
}

/// The error describes a violation.
type Checked<T = ()> = Result<T, String>;

/// Exit code 0: valid. 1: a violation, which includes a cluster that does not recover.
pub fn run(plan: &Plan) -> ExitCode {
    let mut faults = Fault::value_variants().to_vec();
    faults.retain(|fault| plan.faults.is_empty() || plan.faults.contains(fault));
    let mut run = Run::set_up();
    for &fault in &faults {
        println!("{:.1?}: {fault:?}", run.started.elapsed());
        if let Err(why) = run.test(fault) {
            for node in NODES {
                let log = logs::tail(&run.cluster.log(node), 15);
                println!("---- node {node} ----\n{log}");
            }
            println!("---- HAProxy ----\n{}", run.balancer.log_text());
            println!("the files are in {}", run.cluster.keep().display());
            println!("VIOLATION: {fault:?}: {why}");
            return ExitCode::FAILURE;
        }
    }
    println!(
        "valid: {} faults, {} requests served, {} refused that needed the failed part",
        faults.len(),
        run.requests.served,
        run.requests.refused
    );
    ExitCode::SUCCESS
}

struct Run {
    requests: Requests,
    balancer: Haproxy,
    /// How often HAProxy had no node while it started.
    outages_at_start: usize,
    cluster: Cluster,
    /// One module and one control file for all nodes.
    hsm: Chaos,
    clocks: Clocks,
    started: Instant,
}

impl Run {
    fn set_up() -> Self {
        let mut cluster = Cluster::prepare(&Options {
            binary: run::server(),
            nodes: NODES.len(),
            key_made_before: true,
        });
        let started = Instant::now();
        let (hsm, clocks) = (Chaos::make(cluster.dir()), Clocks::new(cluster.dir()));
        for node in NODES {
            let stanzas = AUDIT_DEVICES.map(|name| {
                let path = audit_file(&cluster, node, name);
                format!("audit \"file\" {name:?} {{\noptions {{\nfile_path = {path:?}\n}}\n}}\n")
            });
            cluster.configure(node, |config| {
                hsm.configure_with_log(config);
                clocks.configure(node, config);
                // Frequent tests of the seal, so that each fault meets some.
                config.seal = Some(config.hsm_seal("health_check_interval = \"1s\""));
                config.extra = stanzas.concat();
            });
        }
        cluster.monitor_health();
        cluster.bring_up();
        let balancer = Haproxy::start(&cluster);
        let requests = Requests::set_up(&cluster, &balancer);
        wait_for("HAProxy to use every node", TIMEOUT, || {
            let uses_all = NODES.iter().all(|node| balancer.routes_to(*node));
            uses_all.then_some(())
        });
        Self {
            requests,
            outages_at_start: balancer.outages(),
            balancer,
            cluster,
            hsm,
            clocks,
            started,
        }
    }

    fn test(&mut self, fault: Fault) -> Checked {
        if fault == Fault::AllAuditDisks {
            // All of the load would be refused, as are the reads of the health rule.
            self.inject(fault)?;
        } else {
            let client = self.requests.client();
            let mut load = Load::start(&client, &format!("plain/{fault:?}"), self.started);
            self.inject(fault)?;
            load.stop();
            load.check()?;
            load.check_stored("the cluster", client)?;
            self.requests.served += load.tally().requests;
            self.cluster.check_health_rule()?;
        }
        self.requests.check_stored()?;
        self.check_not_logged(&["panicked", "damaged"])
    }

    /// Sends each kind of request `count` times. Only those that need `failed` may be refused.
    fn rounds(&mut self, count: usize, failed: Option<Part>) -> Checked {
        for _ in 0..count {
            let result = self.requests.round(failed);
            if self.balancer.outages() > self.outages_at_start {
                return Err("the load balancer had no node".to_owned());
            }
            result?;
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Sends rounds of requests until HAProxy uses every node, and each reports that `part` has
    /// failed, or that it works.
    fn wait_reported(&mut self, part: Part, has_failed: bool) -> Checked {
        let path = "/v1/sys/health?standbyok=true&sealunhealthycode=299";
        let reports_failure = |health: &Response| match part {
            Part::Hsm => health.status == 299,
            Part::Audit => health.json()["audit_failing"] == true,
        };
        let deadline = Instant::now() + TIMEOUT;
        for node in NODES {
            loop {
                self.rounds(1, Some(part))?;
                let why = match self.cluster.anonymous(node).request("GET", path, None) {
                    Ok(health) if reports_failure(&health) != has_failed => health.text(),
                    Ok(_) if self.balancer.routes_to(node) => break,
                    Ok(_) => "HAProxy does not use it".to_owned(),
                    Err(error) => error.to_string(),
                };
                if Instant::now() > deadline {
                    let what = if has_failed {
                        "report the fault"
                    } else {
                        "recover"
                    };
                    return Err(format!("node {node} did not {what}: {why}"));
                }
            }
        }
        Ok(())
    }

    fn check_not_logged(&self, texts: &[&str]) -> Checked {
        for node in NODES {
            let log = self.cluster.log_text(node);
            let matches = |line: &&str| texts.iter().any(|text| line.contains(text));
            if let Some(line) = log.lines().find(matches) {
                return Err(format!("node {node} logged: {line}"));
            }
        }
        Ok(())
    }
}
