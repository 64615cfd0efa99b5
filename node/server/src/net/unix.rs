//! The socket of a `listener "unix"`.
//!
//! Invariants
//! - No client can connect before the socket has its owner and mode.
//! - Only a socket that no process listens on is replaced, never another kind of file.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
};

use strongroom_config::{self as config, SocketFile};
use tokio::net::{UnixListener, UnixSocket, UnixStream};

use super::accept::ClientListener;

const BACKLOG: u32 = 1024;

/// A listening socket, whose file is removed on drop.
pub(crate) struct UnixSocketListener {
    listener: UnixListener,
    _file: RemoveOnDrop,
}

struct RemoveOnDrop(PathBuf);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            tracing::debug!(%error, "a Unix socket could not be removed");
        }
    }
}

pub(crate) async fn bind(settings: &SocketFile) -> io::Result<UnixSocketListener> {
    let path = &settings.path;
    remove_stale(path).await?;
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    let file = RemoveOnDrop(path.clone());
    if let Some(mode) = settings.mode {
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    }
    if settings.user.is_some() || settings.group.is_some() {
        chown(path, settings.user, settings.group).map_err(|error| {
            io::Error::other(format!("setting socket_user and socket_group: {error}"))
        })?;
    }
    Ok(UnixSocketListener {
        listener: socket.listen(BACKLOG)?,
        _file: file,
    })
}

/// Removes the socket of a server that was killed.
async fn remove_stale(path: &Path) -> io::Result<()> {
    let Ok(metadata) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    if !metadata.file_type().is_socket() {
        return Err(io::Error::other("the path exists and is not a socket"));
    }
    match UnixStream::connect(path).await {
        Ok(_) => Err(io::Error::other("another process listens on it")),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => Err(error),
    }
}

impl ClientListener for UnixSocketListener {
    type Stream = UnixStream;

    async fn next_client(&self) -> io::Result<(UnixStream, std::net::SocketAddr)> {
        let (stream, _) = self.listener.accept().await?;
        Ok((stream, (config::UnixListenerConfig::CLIENT_IP, 0).into()))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[tokio::test]
    async fn only_a_stale_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let settings = SocketFile {
            path: dir.path().join("socket"),
            mode: Some(0o620),
            user: None,
            group: Some(dir.path().metadata().unwrap().gid()),
        };
        let path = &settings.path;
        let refusal = async || bind(&settings).await.err().unwrap().to_string();
        fs::write(path, "data").unwrap();
        assert!(refusal().await.contains("not a socket"));
        assert_eq!(fs::read(path).unwrap(), b"data");
        fs::remove_file(path).unwrap();

        // The socket file exists, but no process listens on it.
        UnixSocket::new_stream().unwrap().bind(path).unwrap();
        let socket = bind(&settings).await.unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o620);
        assert!(refusal().await.contains("another process"));
        drop(socket);
        assert!(!path.exists());
    }
}
