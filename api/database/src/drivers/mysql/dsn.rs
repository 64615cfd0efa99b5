//! Parses a data source name in the notation of Go's MySQL driver:
//! `user:password@tcp(host:port)/name?tls=true`.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use strongroom_kit::{Failure, duration, fields::parse_bool};
use zeroize::Zeroizing;

/// Options of Go's driver that have no effect on the statements that run here.
#[rustfmt::skip]
const IGNORED_PARAMETERS: [&str; 17] = [
    "allowAllFiles", "allowOldPasswords", "checkConnLiveness", "clientFoundRows",
    "columnsWithAlias", "compress", "connectionAttributes", "interpolateParams", "loc",
    "maxAllowedPacket", "multiStatements", "parseTime", "readTimeout", "rejectReadOnly", "strict",
    "timeTruncate", "writeTimeout",
];

/// The `tls` parameter, from the weakest to the strictest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TlsMode {
    #[default]
    Off,
    Preferred,
    SkipVerify,
    Verified,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Dsn {
    pub(super) user: String,
    pub(super) password: Zeroizing<String>,
    pub(super) host: String,
    pub(super) port: Option<u16>,
    pub(super) socket: Option<String>,
    pub(super) database: Option<String>,
    pub(super) tls: TlsMode,
    /// `allowFallbackToPlaintext`: a server without TLS is accepted.
    pub(super) allows_plaintext: bool,
    /// `allowCleartextPasswords`: the authentication plugin `mysql_clear_password` may be used.
    pub(super) allows_cleartext_passwords: bool,
    pub(super) timeout: Option<Duration>,
    /// Alternative character sets. The first that the server supports is used.
    pub(super) charsets: Vec<String>,
    pub(super) collation: Option<String>,
    /// Every other parameter is a session variable, and its value is SQL.
    pub(super) variables: Vec<(String, String)>,
    /// A parameter that requests a restriction which cannot be enforced.
    pub(super) unsupported_parameter: Option<&'static str>,
    /// Whether a parameter has a value that version 0.1.0 rejects. Storing it needs
    /// `Feature::VaultSettings`.
    pub(super) needs_vault_settings_feature: bool,
}

fn malformed_dsn() -> Failure {
    Failure::bad_request("connection_url must have the form user:password@tcp(host:port)/name")
}

fn unescape(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

impl Dsn {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let (authority, rest) = text.trim().rsplit_once('/').ok_or_else(malformed_dsn)?;
        let (name, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = user.split_once(':').unwrap_or((user, ""));
        let (network, address) = match address.split_once('(') {
            Some((network, address)) => (
                network,
                address.strip_suffix(')').ok_or_else(malformed_dsn)?,
            ),
            None => (address, ""),
        };

        let mut dsn = Self {
            user: user.to_owned(),
            password: Zeroizing::new(password.to_owned()),
            host: "127.0.0.1".to_owned(),
            database: Some(unescape(name)).filter(|name| !name.is_empty()),
            ..Self::default()
        };
        match network {
            "unix" => dsn.socket = Some(address.to_owned()),
            "" | "tcp" if address.is_empty() => {}
            "tcp" | "tcp6" => {
                let (host, port) = match address.rsplit_once(':') {
                    Some((host, port)) if !port.contains(']') => {
                        (host, Some(port.parse().map_err(|_| malformed_dsn())?))
                    }
                    _ => (address, None),
                };
                host.trim_matches(['[', ']']).clone_into(&mut dsn.host);
                dsn.port = port;
            }
            _ => return Err(malformed_dsn()),
        }

        for (name, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            dsn.set_parameter(name, unescape(&value.replace('+', " ")))?;
        }
        Ok(dsn)
    }

    fn set_parameter(&mut self, name: &str, value: String) -> Result<(), Failure> {
        let flag = parse_bool(&value);
        match name {
            "tls" => {
                let legacy_values = ["", "true", "false", "skip-verify", "preferred"];
                self.needs_vault_settings_feature |= !legacy_values.contains(&value.as_str());
                self.tls = self.tls.max(parse_tls_mode(&value)?);
            }
            "allowFallbackToPlaintext" => self.allows_plaintext = flag == Some(true),
            "allowCleartextPasswords" => self.allows_cleartext_passwords = flag == Some(true),
            "allowNativePasswords" if flag == Some(true) => {}
            "allowNativePasswords" => {
                self.unsupported_parameter = Some("allowNativePasswords=false")
            }
            "serverPubKey" => self.unsupported_parameter = Some("serverPubKey"),
            "timeout" => {
                self.timeout = duration::parse_exact(&value).filter(|span| !span.is_zero())
            }
            "charset" => self.charsets = value.split(',').map(str::to_owned).collect(),
            "collation" => self.collation = Some(value),
            _ if IGNORED_PARAMETERS.contains(&name) => {}
            _ => self.variables.push((name.to_owned(), value)),
        }
        Ok(())
    }
}

fn parse_tls_mode(value: &str) -> Result<TlsMode, Failure> {
    match (parse_bool(value), value.to_ascii_lowercase().as_str()) {
        (Some(true), _) => Ok(TlsMode::Verified),
        (Some(false), _) => Ok(TlsMode::Off),
        (None, "skip-verify") => Ok(TlsMode::SkipVerify),
        (None, "preferred") => Ok(TlsMode::Preferred),
        (None, _) => Err(Failure::bad_request(
            "connection_url: tls must be true, false, skip-verify or preferred",
        )),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn credentials_address_and_tls_mode_are_parsed() {
        for (text, want) in [
            (
                "{{username}}:{{password}}@tcp(db.x:3307)/",
                (
                    "{{username}}",
                    "{{password}}",
                    "db.x",
                    Some(3307),
                    None,
                    TlsMode::Off,
                ),
            ),
            (
                "u:p:@/x@tcp(db)/app?tls=skip-verify",
                ("u", "p:@/x", "db", None, None, TlsMode::SkipVerify),
            ),
            (
                "u@unix(/run/my.sock)/app?a=b&tls=true",
                (
                    "u",
                    "",
                    "127.0.0.1",
                    None,
                    Some("/run/my.sock"),
                    TlsMode::Verified,
                ),
            ),
            (
                "u@tcp([::1]:3306)/",
                ("u", "", "::1", Some(3306), None, TlsMode::Off),
            ),
            ("/", ("", "", "127.0.0.1", None, None, TlsMode::Off)),
        ] {
            let dsn = Dsn::parse(text).unwrap();
            let got = (
                dsn.user.as_str(),
                dsn.password.as_str(),
                dsn.host.as_str(),
                dsn.port,
                dsn.socket.as_deref(),
                dsn.tls,
            );
            assert_eq!(got, want, "{text}");
        }
        for text in ["", "u@tcp(h:x)/", "u@tcp(h/", "u@udp(h)/"] {
            assert!(Dsn::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_parameter_is_a_driver_option_or_a_session_variable() {
        let query =
            "parseTime=true&tls=1&tls=false&time_zone=%27%2B00:00%27&timeout=2s&sql_log_bin=0";
        let dsn = Dsn::parse(&format!("u@tcp(h)/?{query}\n")).unwrap();
        let variables = [("time_zone", "'+00:00'"), ("sql_log_bin", "0")];
        assert_eq!(
            dsn.variables,
            variables.map(|(name, value)| (name.to_owned(), value.to_owned()))
        );
        assert_eq!(
            (dsn.tls, dsn.timeout),
            (TlsMode::Verified, Some(Duration::from_secs(2)))
        );
    }

    proptest! {
        #[test]
        fn no_input_panics(text in ".*") {
            let _ = Dsn::parse(&text);
        }
    }
}
