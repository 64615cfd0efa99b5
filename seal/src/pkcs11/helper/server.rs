//! The helper's side: supervises the module as a node would by itself, and says how that goes.
//!
//! Invariant: the node hears of a change of health or keys before the answer that has brought it about.

use std::{
    fs,
    io::{self, Write as _},
    net::Shutdown,
    os::{fd::AsFd as _, unix::net::UnixStream},
    sync::{Arc, Mutex},
    time::Duration,
};

use super::wire::{self, Answer, Pinned, Report, Request, Start};
use crate::{
    blob::{Cipher, Which},
    error::{Fault, Health, HsmError},
    pkcs11::{config::HsmConfig, supervisor::local::Local},
    secret::SecretBytes,
    sync::lock,
};

const HEARTBEAT: Duration = Duration::from_millis(250);
/// A module that has worked, and then not for so many deadlines, may have run out of something that C_Finalize does not give back.
const WEDGED_AFTER: u32 = 30;

/// Serves the node whose socket is standard input, until it closes it. The process should then end without running the module's
/// exit handlers: a call may still be inside.
///
/// # Errors
/// When standard input is not a node's socket, or the system gives no threads.
pub fn serve() -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (start, pin) = wire::receive::<Start<HsmConfig>>(&socket)?;
    let pin = std::str::from_utf8(&pin).map_err(io::Error::other)?.into();
    let node = Arc::new(Node(Mutex::new(socket.try_clone()?)));
    let pinned = start.pinned.map(Pinned::config);
    let seeded = Arc::clone(&node);
    let seeds = Arc::new(move |seed: &[u8]| seeded.tell(|| Report::Seed, seed));
    let module =
        Local::start(Arc::new(start.config), pin, pinned, seeds).map_err(io::Error::other)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_time()
        .build()?;
    runtime.spawn(heartbeat(
        module.clone(),
        Arc::clone(&node),
        start.max_memory,
    ));
    let end = loop {
        let ((id, request), secret) = match wire::receive::<(u64, Request)>(&socket) {
            Ok(frame) => frame,
            Err(error) => break error,
        };
        let (module, node) = (module.clone(), Arc::clone(&node));
        // The node bounds how many there are, and each has a deadline.
        runtime.spawn(async move {
            let (answer, secret) = match carry_out(&module, request, secret).await {
                Ok((answer, secret)) => (Ok(answer), secret),
                Err(error) => (Err(error), None),
            };
            if matches!(answer, Err(_) | Ok(Answer::Opened(_))) {
                node.tell_status(&module);
            }
            node.tell(
                || Report::Answer(id, answer),
                secret.as_deref().unwrap_or_default(),
            );
        });
    };
    runtime.block_on(module.shutdown());
    runtime.shutdown_background();
    if matches!(
        end.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
    ) {
        Ok(())
    } else {
        Err(end)
    }
}

struct Node(Mutex<UnixStream>);

impl Node {
    /// The report is made when it is its turn, so that no older status overtakes a newer one.
    fn tell(&self, report: impl FnOnce() -> Report, secret: &[u8]) {
        let mut socket = lock(&self.0);
        let frame = wire::encode(&report(), secret);
        if let Err(error) = frame.and_then(|frame| socket.write_all(&frame)) {
            tracing::debug!(%error, "the node closed the connection to the helper process");
            // Ends `serve`; fails if the socket is closed already.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    fn tell_status(&self, module: &Local) {
        let status = || Report::Status {
            health: module.shared().health(),
            keys: module.keys(),
            failed_proof: module.shared().has_failed_proof(),
        };
        self.tell(status, &[]);
    }
}

async fn carry_out(
    module: &Local,
    request: Request,
    secret: SecretBytes,
) -> Result<(Answer, Option<SecretBytes>), HsmError> {
    let answer = match request {
        Request::Plan(wanted) => Answer::Key(Box::new(module.plan(wanted).await?)),
        Request::Establish(intent) => Answer::Key(Box::new(module.establish_key(&intent).await?)),
        Request::Managed(operation) => {
            let output = module.managed(operation, secret).await?;
            return Ok((Answer::Managed, Some(output)));
        }
        Request::Open { keys, again } => {
            module.open(&keys.clone().config(), again).await?;
            Answer::Opened(keys)
        }
        Request::Attributes(version) => Answer::Attributes(module.attributes(version).await?),
        Request::MarkStale => {
            module.mark_stale();
            Answer::Done
        }
        Request::Find { keys, version } => {
            with(module, Some(keys), Which::Version(version), |_| Ok(())).await?;
            Answer::Done
        }
        Request::Encrypt {
            unpinned,
            version,
            is_chunk,
            aad,
        } => {
            let which = if is_chunk {
                Which::Chunk(version)
            } else {
                Which::Next(version)
            };
            let sealed = with(module, unpinned, which, move |key| {
                key.encrypt(&aad, &secret)
            });
            Answer::Sealed(sealed.await?)
        }
        Request::Decrypt {
            unpinned,
            version,
            aad,
            sealed,
        } => {
            let opened = with(module, unpinned, Which::Version(version), move |key| {
                key.decrypt(&aad, sealed.as_ref())
            });
            return Ok((Answer::Plaintext, Some(opened.await?)));
        }
    };
    Ok((answer, None))
}

async fn with<T, F>(
    module: &Local,
    unpinned: Option<Pinned>,
    which: Which,
    work: F,
) -> Result<T, HsmError>
where
    T: Send + 'static,
    F: FnMut(&dyn Cipher) -> Result<T, Fault> + Send + 'static,
{
    match unpinned {
        Some(keys) => module.with_unpinned(keys.config(), which, work).await,
        None => module.with(which, work).await,
    }
}

async fn heartbeat(module: Local, node: Arc<Node>, max_memory: u64) {
    let mut health = module.subscribe();
    let mut has_worked = false;
    loop {
        has_worked |= *health.borrow_and_update() == Health::Ok;
        node.tell_status(&module);
        if let Some(why) = unfit(&module, has_worked, max_memory) {
            node.tell(|| Report::Unfit(why.to_owned()), &[]);
        }
        // Either is a reason to report.
        let _ = tokio::time::timeout(HEARTBEAT, health.changed()).await;
    }
}

fn unfit(module: &Local, has_worked: bool, max_memory: u64) -> Option<&'static str> {
    let shared = module.shared();
    let long = shared.config.call_deadline.saturating_mul(WEDGED_AFTER);
    let is_wedged = matches!(shared.health(), Health::Down { since, .. } if since.elapsed() > long);
    if shared.is_login_pending() {
        None
    } else if shared.hangs() {
        Some("hangs in a call")
    } else if own_memory().is_some_and(|bytes| bytes > max_memory) {
        Some("exceeded helper_max_memory_mb")
    } else {
        (has_worked && is_wedged).then_some("cannot reconnect to the HSM")
    }
}

/// Resident bytes that are no file's.
fn own_memory() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib.saturating_mul(1024))
}
