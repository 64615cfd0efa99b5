//! Clock, network, blocking threads and randomness: tokio's and the kernel's.
//!
//! The simulation compiles `simulated/` in place of this file, so the replacement costs the server
//! nothing. Code that bypasses this module makes simulated runs unrepeatable, which a test detects.

use std::{
    hash::{BuildHasher, RandomState},
    io,
};

pub(crate) use openraft_rt_tokio::TokioRuntime as RaftRuntime;
use tokio::{net::ToSocketAddrs, runtime::Handle, task::JoinHandle};
pub(crate) use tokio::{
    net::{TcpListener, TcpStream},
    task::spawn_blocking,
    time::Instant,
};

/// Opens this node's connections.
pub(crate) struct Tcp;

impl Tcp {
    pub(crate) fn new() -> Self {
        Self
    }

    pub(crate) async fn connect(&self, to: impl ToSocketAddrs) -> io::Result<TcpStream> {
        TcpStream::connect(to).await
    }
}

/// Runs `work`, which both blocks on files and awaits channels, on a thread that may block.
pub(crate) fn spawn_file_io<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    spawn_blocking(move || Handle::current().block_on(work))
}

/// Wraps a task that calls openraft. The simulation gives it a seed for openraft's random numbers;
/// here it is returned unchanged.
pub(crate) fn seeded<F: Future>(task: F) -> F {
    task
}

/// A random number for jitter; not suitable for secrets.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(())
}
