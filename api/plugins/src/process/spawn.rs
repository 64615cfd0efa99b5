//! Starts the launcher of a plugin.

use std::{
    io,
    path::Path,
    process::Stdio,
    sync::{LazyLock, mpsc},
};

use tokio::{
    process::{Child, Command},
    runtime::Handle,
    sync::oneshot,
};

use super::handshake;
use crate::{
    binary::Binary,
    catalog::CatalogEntry,
    launcher::{self, Launch},
    sandbox::HostSettings,
};

type Job = Box<dyn FnOnce() + Send>;

/// The kernel kills a plugin when the *thread* that started it ends, and the runtime's threads may
/// end. This one lasts as long as the server. Its queue has at most one job for each plugin.
static PARENT_THREAD: LazyLock<mpsc::Sender<Job>> = LazyLock::new(|| {
    let (sender, jobs) = mpsc::channel::<Job>();
    let thread = std::thread::Builder::new().name("plugin-parent".to_owned());
    // Without the thread, sending fails.
    let _ = thread.spawn(move || jobs.into_iter().for_each(|job| job()));
    sender
});

pub(super) async fn spawn(
    entry: &CatalogEntry,
    binary: &Binary,
    private_directory: &Path,
    settings: &HostSettings,
) -> io::Result<Child> {
    let directory = private_directory.to_string_lossy();
    let defaults = [
        ("PATH", "/usr/local/bin:/usr/bin:/bin"),
        ("HOME", &directory),
        ("TMPDIR", &directory),
    ];
    let registered = entry.env.iter().filter_map(|text| text.split_once('='));
    let handshake = handshake::variables(entry.kind);
    let env = (defaults.into_iter().chain(registered))
        .chain(handshake.iter().map(|(name, value)| (*name, &**value)))
        .chain([("PLUGIN_UNIX_SOCKET_DIR", &*directory)]);
    let launch = Launch {
        server_pid: std::process::id(),
        program: binary.path.clone(),
        args: entry.args.clone(),
        env: Vec::from_iter(env.map(|(name, value)| (name.to_owned(), value.to_owned()))),
        private_directory: private_directory.to_owned(),
        settings: settings.clone(),
    };

    // The running binary, even if an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg(launcher::COMMAND)
        .env_clear()
        .env(launcher::VARIABLE, serde_json::to_string(&launch)?)
        .stdin(binary.file.try_clone()?)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);

    let (sender, spawned) = oneshot::channel();
    let runtime = Handle::current();
    let _ = PARENT_THREAD.send(Box::new(move || {
        let _context = runtime.enter();
        let _ = sender.send(command.spawn());
    }));
    spawned.await.map_err(io::Error::other)?
}
