//! Clients that write new secrets and read earlier ones through the load balancer. They never
//! retry.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use serde_json::json;

use super::Checked;
use crate::client::{Client, Session};

const CLIENTS: u32 = 3;
/// Between a response and the client's next request.
const PAUSE: Duration = Duration::from_millis(100);

/// What the clients have seen.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) requests: usize,
    pub(crate) slowest: Duration,
    /// The paths of the acknowledged secrets. Each has its path as its value.
    pub(crate) written: Vec<String>,
    first_failure: Option<String>,
    is_stopped: bool,
}

/// The running clients. They stop when this is dropped.
pub(crate) struct Load {
    tally: Arc<Mutex<Tally>>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// The secrets go into `folder` of a KV mount. A failure is reported with its time since
    /// `origin`.
    pub(crate) fn start(client: &Client, folder: &str, origin: Instant) -> Self {
        let tally = Arc::<Mutex<Tally>>::default();
        let start = |number| {
            let (session, tally) = (Session::new(client.clone()), Arc::clone(&tally));
            let folder = folder.to_owned();
            thread::spawn(move || work(number, session, &folder, &tally, origin))
        };
        let threads = (0..CLIENTS).map(start).collect();
        Self { tally, threads }
    }

    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap()
    }

    /// Fails if a request has failed.
    pub(crate) fn check(&self) -> Checked {
        self.tally().first_failure.clone().map_or(Ok(()), Err)
    }

    /// Waits for the requests in flight.
    pub(crate) fn stop(&mut self) {
        self.tally().is_stopped = true;
        for thread in self.threads.drain(..) {
            thread.join().expect("a client of the load");
        }
    }

    /// Reads every acknowledged secret from the copy of the data that `place` names.
    pub(crate) fn check_stored(&self, place: &str, client: Client) -> Checked {
        let mut session = Session::new(client);
        let tally = self.tally();
        let mut names = tally.written.iter();
        let result = names.try_for_each(|name| send(&mut session, "GET", name));
        result.map_err(|why| format!("{place} lacks an acknowledged write: {why}"))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.tally().is_stopped = true;
    }
}

fn work(number: u32, mut session: Session, folder: &str, tally: &Mutex<Tally>, origin: Instant) {
    thread::sleep(PAUSE * number / CLIENTS);
    for round in 0_u64.. {
        // The newest write of any client is the likeliest to be missing from a stale read.
        let newest = tally.lock().unwrap().written.last().cloned();
        let (method, name) = match newest {
            Some(name) if !round.is_multiple_of(2) => ("GET", name),
            Some(_) | None => ("PUT", format!("{folder}/{number}-{round}")),
        };
        let sent = Instant::now();
        let result = send(&mut session, method, &name);
        let duration = sent.elapsed();

        let mut tally = tally.lock().unwrap();
        tally.requests += 1;
        tally.slowest = tally.slowest.max(duration);
        match result {
            Ok(()) => tally.written.extend((method == "PUT").then_some(name)),
            Err(why) => {
                let at = sent - origin;
                let failure = format!("a request failed: at {at:.1?}, after {duration:.1?}: {why}");
                tally.first_failure.get_or_insert(failure);
            }
        }
        if tally.is_stopped {
            return;
        }
        drop(tally);
        thread::sleep(PAUSE);
    }
}

fn send(session: &mut Session, method: &str, name: &str) -> Checked {
    let (path, secret) = (format!("/v1/{name}"), json!({ "value": name }));
    let is_write = method == "PUT";
    let why = match session.request(method, &path, is_write.then_some(&secret)) {
        Ok(response) if is_write && response.status == 204 => return Ok(()),
        Ok(response) if !is_write && response.json()["data"] == secret => return Ok(()),
        Ok(response) => format!("{} {}", response.status, response.text().replace('\n', " ")),
        Err(error) => error.to_string(),
    };
    Err(format!("{method} {path}: {why}"))
}
