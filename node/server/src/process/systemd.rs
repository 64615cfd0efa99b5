//! Reports the node's state to the service manager, for units with `Type=notify` or
//! `Type=notify-reload`.
//!
//! As in Vault, ready means that the listeners accept connections, not that the node is unsealed,
//! which may need an operator.
//!
//! Source: sd_notify(3).

use std::{
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    time::Duration,
};

use sd_notify::NotifyState;

/// A service manager that does not read its socket must not block the node.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Reports readiness, after startup and after a reload.
pub(crate) async fn notify_ready() {
    notify(vec![NotifyState::Ready]).await;
}

pub(crate) async fn notify_reloading() {
    let mut states = vec![NotifyState::Reloading];
    states.extend(NotifyState::monotonic_usec_now());
    notify(states).await;
}

/// Reports a stop, and asks that the node is not killed within `timeout`.
pub(crate) async fn notify_stopping(timeout: Option<Duration>) {
    notify(vec![NotifyState::Stopping]).await;
    if let Some(timeout) = timeout {
        let micros = u32::try_from(timeout.as_micros()).unwrap_or(u32::MAX);
        notify(vec![NotifyState::ExtendTimeoutUsec(micros)]).await;
    }
}

async fn notify(states: Vec<NotifyState<'static>>) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
        return;
    };
    let sending =
        tokio::task::spawn_blocking(move || match socket.as_encoded_bytes().strip_prefix(b"@") {
            Some(name) => notify_abstract(name, &states),
            None => sd_notify::notify(&states),
        });
    match tokio::time::timeout(TIMEOUT, sending).await {
        Ok(Ok(Ok(()))) => {}
        Ok(Ok(Err(error))) => tracing::warn!(%error, "the service manager could not be notified"),
        Ok(Err(_)) | Err(_) => tracing::warn!("the service manager does not accept notifications"),
    }
}

/// Notifies through an abstract socket. `sd_notify` treats every socket name as a path.
fn notify_abstract(name: &[u8], states: &[NotifyState<'_>]) -> io::Result<()> {
    let lines: Vec<_> = states.iter().map(ToString::to_string).collect();
    let address = SocketAddr::from_abstract_name(name)?;
    UnixDatagram::unbound()?.send_to_addr(lines.join("\n").as_bytes(), &address)?;
    Ok(())
}
