//! `listener "unix"`: the socket's path, mode and owner. Its HTTP settings are those of
//! `listener "tcp"`.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
};

use super::{
    ListenerConfig,
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
};

settings! {
    table:
    /// Path of the socket. Its directory must exist
    ADDRESS: &str = Setting::new("address", "/run/vault.sock");
    /// Permissions of the socket, in octal, such as `"660"`. Clients need write permission
    SOCKET_MODE = Setting::with_default_text("socket_mode", "set by the umask").keep_leading_zeros();
    /// Owner of the socket: a numeric ID, or a name in `/etc/passwd`
    SOCKET_USER = Setting::with_default_text("socket_user", "that of the server process");
    /// Group of the socket: a numeric ID, or a name in `/etc/group`
    SOCKET_GROUP = Setting::with_default_text("socket_group", "that of the server process");
}

/// Bytes of `sun_path`, without its NUL. Source: unix(7).
const MAX_SOCKET_PATH_BYTES: usize = 107;

/// One `listener "unix"`.
#[derive(Clone, Debug)]
pub struct UnixListenerConfig {
    pub socket: SocketFile,
    /// The HTTP settings. They have no TLS, and their addresses are
    /// [`UnixListenerConfig::CLIENT_IP`].
    pub http: ListenerConfig,
}

impl UnixListenerConfig {
    /// The address that clients of a Unix socket are recorded with. It is not a loopback address,
    /// so that credentials bound to loopback do not work here.
    pub const CLIENT_IP: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
}

/// The path, permissions and owner of a Unix socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SocketFile {
    pub path: PathBuf,
    pub mode: Option<u32>,
    pub user: Option<u32>,
    pub group: Option<u32>,
}

pub(super) fn take_socket_file(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> SocketFile {
    let path = take_parsed(section, ADDRESS, report, |path| {
        let path = path.strip_prefix("unix://").unwrap_or(path);
        if path.starts_with('@') {
            Err("must be a path: an abstract socket has no permissions".to_owned())
        } else if path.len() > MAX_SOCKET_PATH_BYTES {
            Err(format!(
                "must not be longer than {MAX_SOCKET_PATH_BYTES} bytes"
            ))
        } else {
            Ok(PathBuf::from(path))
        }
    });

    let mode = take_parsed(section, SOCKET_MODE, report, |mode| {
        let mode = u32::from_str_radix(mode, 8).ok();
        mode.filter(|mode| *mode <= 0o777)
            .ok_or_else(|| "must be permissions in octal, such as \"660\"".to_owned())
    });

    SocketFile {
        path: path.unwrap_or_else(|| ADDRESS.default.into()),
        mode,
        user: take_parsed(section, SOCKET_USER, report, |name| {
            resolve_id(name, "/etc/passwd")
        }),
        group: take_parsed(section, SOCKET_GROUP, report, |name| {
            resolve_id(name, "/etc/group")
        }),
    }
}

fn take_parsed<T>(
    section: &mut ConfigSection,
    setting: Setting<impl Copy>,
    report: &mut ConfigReport,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Option<T> {
    let text = section.take_string(setting, report)?;
    let report_error = |reason| {
        report.add_error(
            &text.origin,
            format!("{}: {} {reason}", section.title, setting.key),
        )
    };
    parse(&text.value).map_err(report_error).ok()
}

/// Parses a numeric ID, or looks up `name` in a file with lines of the form `name:password:ID:…`.
fn resolve_id(name: &str, file: &str) -> Result<u32, String> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }
    let bytes = std::fs::read(file).unwrap_or_default();
    let id = String::from_utf8_lossy(&bytes).lines().find_map(|line| {
        let fields = line.strip_prefix(name)?.strip_prefix(':')?;
        fields.split(':').nth(1)?.parse().ok()
    });
    id.ok_or_else(|| format!("{name:?} is not in {file}; use its numeric ID"))
}
