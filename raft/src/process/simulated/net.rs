//! TCP in memory, with latency, partitions and resets.
//!
//! Invariants
//! - Bytes arrive in order, or the connection closes. A partition delays both bytes and the close
//!   until it heals.
//! - Timing does not depend on the number of bytes, which TLS and RocksDB vary from run to run.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    ops::Range,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{
        AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf, duplex, split,
    },
    sync::{Mutex, mpsc, watch},
};
use tokio_util::sync::CancellationToken;

use super::{Process, WORLD, delay, record};

/// Bytes that a socket buffers.
const BUFFER_BYTES: usize = 1 << 20;
/// Connections that wait to be accepted.
const BACKLOG: usize = 128;

type Accepted = (TcpStream, SocketAddr);

pub(super) struct Network {
    ports: BTreeMap<SocketAddr, (Process, mpsc::Sender<Accepted>)>,
    /// The partitioned directions, as (from, to).
    cuts: watch::Sender<BTreeSet<(SocketAddr, SocketAddr)>>,
    latency_ms: Range<u64>,
    reset: CancellationToken,
}

impl Network {
    pub(super) fn new() -> Self {
        Self {
            ports: BTreeMap::new(),
            cuts: watch::Sender::default(),
            latency_ms: 0..3,
            reset: CancellationToken::new(),
        }
    }
}

fn network<T>(work: impl FnOnce(&mut Network) -> T) -> T {
    WORLD.with_borrow_mut(|world| work(&mut world.network))
}

/// Blocks all traffic in one direction, until [`heal`].
pub fn cut(from: SocketAddr, to: SocketAddr) {
    network(|network| {
        network
            .cuts
            .send_if_modified(|cuts| cuts.insert((from, to)))
    });
}

/// Removes every partition.
pub fn heal() {
    network(|network| network.cuts.send_modify(BTreeSet::clear));
}

/// Resets every connection; bytes in flight are lost.
pub fn reset_connections() {
    network(|network| std::mem::take(&mut network.reset)).cancel();
}

/// Sets the one-way latency of all links, in milliseconds.
pub fn set_latency(ms: Range<u64>) {
    network(|network| network.latency_ms = ms);
}

/// Returns when a packet that is sent now arrives.
async fn wait_for_delivery(from: SocketAddr, to: SocketAddr) {
    let (latency, mut cuts) =
        network(|network| (network.latency_ms.clone(), network.cuts.subscribe()));
    delay(latency).await;
    // The sender lives as long as the run.
    drop(cuts.wait_for(|cuts| !cuts.contains(&(from, to))).await);
    record((from, to));
}

/// Carries one direction of a connection until its sender closes it or is killed.
async fn relay_bytes(
    from: &Process,
    to: SocketAddr,
    mut sent: impl AsyncRead + Unpin,
    mut received: impl AsyncWrite + Unpin,
) {
    let mut bytes = Vec::with_capacity(BUFFER_BYTES);
    loop {
        bytes.clear();
        let is_open = tokio::select! {
            biased;
            () = from.killed.cancelled() => false,
            read = sent.read_buf(&mut bytes) => matches!(read, Ok(1..)),
        };
        wait_for_delivery(from.address, to).await;
        if !is_open {
            return;
        }
        // If the receiver has closed, the other direction reports that.
        drop(received.write_all(&bytes).await);
    }
}

/// Opens the connections of the process that created it.
pub(crate) struct Tcp(Process);

impl Tcp {
    pub(crate) fn new() -> Self {
        Self(Process::current())
    }

    pub(crate) async fn connect(&self, to: impl ToString) -> io::Result<TcpStream> {
        let to: SocketAddr = to.to_string().parse().map_err(io::Error::other)?;
        let client = self.0.clone();
        let from = client.address;
        wait_for_delivery(from, to).await;
        wait_for_delivery(to, from).await;
        let (server, backlog) = network(|network| network.ports.get(&to).cloned())
            .filter(|(server, _)| !server.killed.is_cancelled())
            .ok_or(io::ErrorKind::ConnectionRefused)?;

        let (dialed, near) = duplex(BUFFER_BYTES);
        let (accepted, far) = duplex(BUFFER_BYTES);
        backlog
            .try_send((TcpStream(accepted), from))
            .map_err(|_| io::ErrorKind::ConnectionRefused)?;
        let reset = network(|network| network.reset.clone());
        tokio::spawn(async move {
            let (from_client, to_client) = split(near);
            let (from_server, to_server) = split(far);
            tokio::select! {
                () = relay_bytes(&client, to, from_client, to_server) => {}
                () = relay_bytes(&server, from, from_server, to_client) => {}
                () = reset.cancelled() => {}
            }
        });
        Ok(TcpStream(dialed))
    }
}

/// A simulated port.
#[derive(Debug)]
pub struct TcpListener(Mutex<mpsc::Receiver<Accepted>>);

impl TcpListener {
    /// Listens at the address of `process`.
    pub fn bind(process: &Process) -> Self {
        let (backlog, accepted) = mpsc::channel(BACKLOG);
        network(|network| {
            network
                .ports
                .insert(process.address, (process.clone(), backlog))
        });
        Self(Mutex::new(accepted))
    }

    pub(crate) async fn accept(&self) -> io::Result<Accepted> {
        let accepted = self.0.lock().await.recv().await;
        Ok(accepted.ok_or(io::ErrorKind::AddrInUse)?)
    }
}

/// One end of a simulated connection.
#[derive(Debug)]
pub struct TcpStream(DuplexStream);

impl TcpStream {
    pub(crate) fn set_nodelay(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    /// Does not wait: the server peeks to reject silent clients, and the simulation has none.
    pub(crate) async fn peek(&self, _: &mut [u8]) -> io::Result<usize> {
        Ok(0)
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
