//! Sends requests to the source in parallel, on one thread for each connection.

use std::{sync::mpsc, thread};

use parking_lot::Mutex;

use super::api::SourceApi;
use crate::ImportError;

/// Runs `request` for each of `jobs`, the last one first, and passes the responses to `handle` on
/// the calling thread. `handle` may add jobs. The first error ends the run.
pub(super) fn run<Job: Send, Response: Send>(
    apis: &mut [SourceApi],
    mut jobs: Vec<Job>,
    request: impl Fn(&mut SourceApi, &Job) -> Result<Response, ImportError> + Sync,
    mut handle: impl FnMut(Job, Response, &mut Vec<Job>) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    let (job_sender, job_receiver) = mpsc::sync_channel::<Job>(apis.len());
    let job_receiver = Mutex::new(job_receiver);
    let next_job = || job_receiver.lock().recv().ok();
    thread::scope(|scope| {
        // Dropping it, also on an error, ends the threads.
        let job_sender = job_sender;
        let (response_sender, responses) = mpsc::sync_channel(apis.len());
        let mut idle_count = apis.len();
        for api in &mut *apis {
            let (response_sender, request, next_job) =
                (response_sender.clone(), &request, &next_job);
            let work = move || {
                while let Some(job) = next_job() {
                    let response = request(api, &job);
                    if response_sender.send((job, response)).is_err() {
                        break;
                    }
                }
            };
            let spawned = thread::Builder::new().spawn_scoped(scope, work);
            spawned.map_err(|error| ImportError::Io(format!("cannot start a thread: {error}")))?;
        }
        drop(response_sender);

        let thread_count = idle_count;
        loop {
            while idle_count > 0
                && let Some(job) = jobs.pop()
            {
                job_sender.send(job).map_err(|_| ImportError::Stopped)?;
                idle_count -= 1;
            }
            if idle_count == thread_count {
                return Ok(());
            }
            let (job, response) = responses.recv().map_err(|_| ImportError::Stopped)?;
            idle_count += 1;
            handle(job, response?, &mut jobs)?;
        }
    })
}
