//! Parses the options of an audit device. In: the options as strings. Out: settings, or an error
//! with Vault's text.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use strongroom_kit::{duration, fields};
use strongroom_responses::audit::SYSTEM_RECORDS_OPTION;

use super::{
    chain::{LINE_OVERHEAD_BYTES, MAX_LINE_BYTES},
    filter::AuditFilter,
};

/// Maximum length of a prefix or a syslog tag. With a longer one, an operator could make the server
/// write arbitrary content, such as a script, to a file.
pub(super) const MAX_PREFIX_LEN: usize = 32;
/// The largest payload of a UDP datagram over IPv4, bytes.
const MAX_UDP_BYTES: usize = 65_507;
/// Maximum size of a datagram to syslog, in bytes: less than the default send buffer of a Unix
/// socket on Linux, 212,992.
const MAX_SYSLOG_BYTES: usize = 200_000;

/// The parsed options of an audit device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AuditDeviceSettings {
    pub(super) target: AuditTarget,
    pub(super) format: AuditFormat,
    /// Selects the device's records; `None` selects all.
    pub(super) filter: Option<AuditFilter>,
    /// Whether it receives the records that no other device matches.
    pub(super) is_fallback: bool,
    /// Whether it also receives [system records](super::system).
    pub(super) has_system_records: bool,
}

/// The options that determine the format of a device's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AuditFormat {
    /// Secrets are written in plaintext.
    pub(super) log_raw: bool,
    pub(super) hash_accessors: bool,
    /// List responses are recorded as their lengths only.
    pub(super) elide_lists: bool,
    /// Written in front of every record.
    pub(super) prefix: String,
    /// A longer record is truncated, because the target or `verify` could not handle it.
    pub(super) max_record_bytes: usize,
}

/// The destination of a device's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AuditTarget {
    File {
        path: PathBuf,
        /// `None` leaves an existing file's mode unchanged, and creates a new file with mode 0600.
        mode: Option<u32>,
    },
    Stdout,
    Discard,
    Syslog {
        /// Facility and severity, encoded as in the header of a syslog message.
        priority: u8,
        tag: String,
    },
    Socket {
        kind: SocketKind,
        address: String,
        timeout: Duration,
    },
}

impl AuditTarget {
    /// The target's name in the server log.
    pub(super) fn destination(&self) -> String {
        match self {
            Self::File { path, .. } => path.display().to_string(),
            Self::Stdout => "stdout".to_owned(),
            Self::Discard => "discard".to_owned(),
            Self::Syslog { .. } => "syslog".to_owned(),
            Self::Socket { address, .. } => address.clone(),
        }
    }

    /// Whether it accepts every record, and keeps none.
    pub(super) fn discards(&self) -> bool {
        *self == Self::Discard || matches!(self, Self::File { path, .. } if path == "/dev/null")
    }

    /// Whether it is reached over the network.
    pub(super) fn is_remote(&self) -> bool {
        matches!(self, Self::Socket { kind, .. } if *kind != SocketKind::Unix)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SocketKind {
    Tcp,
    Udp,
    Unix,
}

struct AuditDeviceOptions<'o>(&'o BTreeMap<String, String>);

pub(super) fn has_system_records(options: &BTreeMap<String, String>) -> Result<bool, String> {
    let flag = AuditDeviceOptions(options).flag(SYSTEM_RECORDS_OPTION, false);
    flag.map_err(|_| format!("option {SYSTEM_RECORDS_OPTION:?} must be true or false"))
}

impl AuditDeviceSettings {
    pub(super) fn parse(kind: &str, options: &BTreeMap<String, String>) -> Result<Self, String> {
        let options = AuditDeviceOptions(options);
        let target = match kind {
            "file" => options.file_target()?,
            "syslog" => options.syslog_target()?,
            "socket" => options.socket_target()?,
            _ => return Err(format!("unknown backend type: {kind:?}")),
        };

        match options.get("format") {
            None | Some("json") => {}
            Some("jsonx") => {
                return Err("format \"jsonx\" is not supported: use \"json\"".to_owned());
            }
            Some(format) => return Err(format!("unknown format type {format:?}")),
        }

        let prefix = options.get("prefix").unwrap_or_default();
        let is_printable = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
        if prefix.len() > MAX_PREFIX_LEN || !prefix.bytes().all(is_printable) {
            return Err(format!(
                "prefix must be at most {MAX_PREFIX_LEN} printable ASCII characters"
            ));
        }

        let filter = options.get("filter").map(AuditFilter::parse).transpose();
        let max_record = target.max_line_bytes() - LINE_OVERHEAD_BYTES;
        let settings = Self {
            target,
            format: AuditFormat {
                log_raw: options.flag("log_raw", false)?,
                hash_accessors: options.flag("hmac_accessor", true)?,
                elide_lists: options.flag("elide_list_responses", false)?,
                prefix: prefix.to_owned(),
                max_record_bytes: max_record,
            },
            filter: filter.map_err(|reason| format!("invalid filter: {reason}"))?,
            is_fallback: options.flag("fallback", false)?,
            // Earlier versions stored any value, and such a device must keep working.
            has_system_records: has_system_records(options.0) == Ok(true),
        };

        if settings.is_fallback && settings.filter.is_some() {
            return Err("cannot configure a fallback device with a filter".to_owned());
        }
        Ok(settings)
    }
}

impl AuditTarget {
    fn max_line_bytes(&self) -> usize {
        match self {
            Self::Socket {
                kind: SocketKind::Udp,
                ..
            } => MAX_UDP_BYTES,
            Self::Syslog { .. } => MAX_SYSLOG_BYTES,
            Self::File { .. } | Self::Stdout | Self::Discard | Self::Socket { .. } => {
                MAX_LINE_BYTES
            }
        }
    }
}

impl<'o> AuditDeviceOptions<'o> {
    fn get(&self, name: &str) -> Option<&'o str> {
        self.0.get(name).map(String::as_str)
    }

    fn flag(&self, name: &str, default: bool) -> Result<bool, String> {
        let Some(text) = self.get(name) else {
            return Ok(default);
        };
        match fields::parse_bool(text) {
            Some(flag) if !text.is_empty() => Ok(flag),
            Some(_) | None => Err(format!(
                "strconv.ParseBool: parsing {text:?}: invalid syntax"
            )),
        }
    }

    fn file_target(&self) -> Result<AuditTarget, String> {
        // `path` is the option's former name.
        let path = self.get("file_path").or_else(|| self.get("path"));
        let path = path.filter(|path| !path.is_empty());
        let path = path.ok_or("file_path is required")?;
        let mode = self.get("mode").map(|text| {
            let mode = u32::from_str_radix(text, 8)
                .ok()
                .filter(|mode| *mode <= 0o7777);
            mode.ok_or_else(|| format!("strconv.ParseUint: parsing {text:?}: invalid syntax"))
        });
        // A log file is never executable. Mode 0 leaves the file's mode unchanged.
        let mode = mode.transpose()?.map(|mode| mode & 0o666);
        Ok(match path {
            _ if path.eq_ignore_ascii_case("stdout") => AuditTarget::Stdout,
            _ if path.eq_ignore_ascii_case("discard") => AuditTarget::Discard,
            _ => AuditTarget::File {
                path: path.into(),
                mode: mode.filter(|mode| *mode != 0),
            },
        })
    }

    fn syslog_target(&self) -> Result<AuditTarget, String> {
        // RFC 5424, table 1, in order; the names are those of syslog.h.
        const FACILITIES: [&str; 24] = [
            "KERN", "USER", "MAIL", "DAEMON", "AUTH", "SYSLOG", "LPR", "NEWS", "UUCP", "CRON",
            "AUTHPRIV", "FTP", "", "", "", "", "LOCAL0", "LOCAL1", "LOCAL2", "LOCAL3", "LOCAL4",
            "LOCAL5", "LOCAL6", "LOCAL7",
        ];
        const INFORMATIONAL: u8 = 6;
        let name = self.get("facility").unwrap_or("AUTH").to_ascii_uppercase();
        let facility = (0_u8..)
            .zip(FACILITIES)
            .find(|(_, candidate)| *candidate == name && !name.is_empty());
        let (facility, _) = facility.ok_or_else(|| format!("invalid syslog facility: {name}"))?;
        let tag = self.get("tag").unwrap_or("vault");
        if tag.len() > MAX_PREFIX_LEN || !tag.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!(
                "tag must be at most {MAX_PREFIX_LEN} printable ASCII characters, without spaces"
            ));
        }
        Ok(AuditTarget::Syslog {
            priority: facility * 8 + INFORMATIONAL,
            tag: tag.to_owned(),
        })
    }

    fn socket_target(&self) -> Result<AuditTarget, String> {
        let address = self.get("address").filter(|address| !address.is_empty());
        let address = address.ok_or("address is required")?.to_owned();
        let kind = match self.get("socket_type").unwrap_or("tcp") {
            "tcp" => SocketKind::Tcp,
            "udp" => SocketKind::Udp,
            "unix" => SocketKind::Unix,
            other => return Err(format!("dial {other}: unknown network {other}")),
        };
        let timeout = self.get("write_timeout").unwrap_or("2s");
        let seconds = duration::parse(timeout)
            .ok_or_else(|| format!("time: invalid duration {timeout:?}"))?;
        Ok(AuditTarget::Socket {
            kind,
            address,
            timeout: Duration::from_secs(seconds.clamp(1, 60)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(kind: &str, options: &str) -> Result<AuditDeviceSettings, String> {
        AuditDeviceSettings::parse(kind, &serde_json::from_str(options).unwrap())
    }

    #[test]
    fn invalid_options_have_vaults_messages() {
        for (kind, options, want) in [
            ("nothing", "{}", r#"unknown backend type: "nothing""#),
            ("", "{}", r#"unknown backend type: """#),
            ("file", "{}", "file_path is required"),
            (
                "file",
                r#"{"file_path":"a","format":"xml"}"#,
                r#"unknown format type "xml""#,
            ),
            (
                "file",
                r#"{"file_path":"a","format":"jsonx"}"#,
                r#"format "jsonx" is not supported: use "json""#,
            ),
            (
                "file",
                r#"{"file_path":"a","log_raw":"maybe"}"#,
                r#"strconv.ParseBool: parsing "maybe": invalid syntax"#,
            ),
            (
                "file",
                r#"{"file_path":"a","mode":"rw"}"#,
                r#"strconv.ParseUint: parsing "rw": invalid syntax"#,
            ),
            (
                "file",
                r#"{"file_path":"a","prefix":"a\nb"}"#,
                "prefix must be at most 32 printable ASCII characters",
            ),
            (
                "file",
                r#"{"file_path":"a","filter":"path"}"#,
                r#"invalid filter: expected ==, !=, contains or not contains after "path""#,
            ),
            (
                "file",
                r#"{"file_path":"a","filter":"path == a","fallback":"true"}"#,
                "cannot configure a fallback device with a filter",
            ),
            (
                "syslog",
                r#"{"facility":"nope"}"#,
                "invalid syslog facility: NOPE",
            ),
            ("socket", "{}", "address is required"),
            (
                "socket",
                r#"{"address":"a:1","socket_type":"a"}"#,
                "dial a: unknown network a",
            ),
            (
                "socket",
                r#"{"address":"a:1","write_timeout":"a"}"#,
                r#"time: invalid duration "a""#,
            ),
        ] {
            assert_eq!(
                parse(kind, options),
                Err(want.to_owned()),
                "{kind} {options}"
            );
        }
    }

    #[test]
    fn options_mean_what_they_do_in_vault() {
        let file = |path: &str, mode| AuditTarget::File {
            path: path.into(),
            mode,
        };
        for (kind, options, want) in [
            ("file", r#"{"path":"/a"}"#, file("/a", None)),
            (
                "file",
                r#"{"file_path":"/a","mode":"0000"}"#,
                file("/a", None),
            ),
            (
                "file",
                r#"{"file_path":"/a","mode":"0755"}"#,
                file("/a", Some(0o644)),
            ),
            ("file", r#"{"file_path":"STDOUT"}"#, AuditTarget::Stdout),
            ("file", r#"{"file_path":"discard"}"#, AuditTarget::Discard),
            (
                "syslog",
                "{}",
                AuditTarget::Syslog {
                    priority: 38,
                    tag: "vault".to_owned(),
                },
            ),
            (
                "syslog",
                r#"{"facility":"local7","tag":"t"}"#,
                AuditTarget::Syslog {
                    priority: 190,
                    tag: "t".to_owned(),
                },
            ),
            (
                "socket",
                r#"{"address":"/s","socket_type":"unix","write_timeout":"5s"}"#,
                AuditTarget::Socket {
                    kind: SocketKind::Unix,
                    address: "/s".to_owned(),
                    timeout: Duration::from_secs(5),
                },
            ),
        ] {
            assert_eq!(
                parse(kind, options).unwrap().target,
                want,
                "{kind} {options}"
            );
        }
        let format = parse(
            "file",
            r#"{"path":"/a","hmac_accessor":"false","prefix":"@cee: "}"#,
        )
        .unwrap()
        .format;
        assert!(!format.log_raw && !format.hash_accessors && format.prefix == "@cee: ");
    }
}
