//! The first line that a plugin prints: `1|VERSION|unix|SOCKET|grpc|`.

use std::{ops::RangeInclusive, path::PathBuf};

use crate::{catalog::PluginType, error::HandshakeError};

pub(super) const MAX_LINE_BYTES: u64 = 8 << 10;

/// The versions of the protocol that are spoken with a type of plugin.
fn versions(kind: PluginType) -> RangeInclusive<u32> {
    match kind {
        PluginType::Auth | PluginType::Secret => 5..=5,
        PluginType::Database => 5..=6,
    }
}

/// The environment variables that make a plugin of this type start. The cookie is no secret: it only
/// keeps people from running a plugin by mistake.
pub(super) fn variables(kind: PluginType) -> [(&'static str, String); 4] {
    let (cookie_name, cookie) = match kind {
        PluginType::Auth | PluginType::Secret => (
            "VAULT_BACKEND_PLUGIN",
            "6669da05-b1c8-4f49-97d9-c8e5bed98e20",
        ),
        PluginType::Database => (
            "VAULT_DATABASE_PLUGIN",
            "926a0820-aea2-be28-51d6-83cdf00e8edb",
        ),
    };
    let versions: Vec<_> = versions(kind).map(|it| it.to_string()).collect();
    [
        (cookie_name, cookie.to_owned()),
        ("PLUGIN_PROTOCOL_VERSIONS", versions.join(",")),
        // Without a certificate from the server, this selects plain gRPC.
        ("VAULT_PLUGIN_AUTOMTLS_ENABLED", "true".to_owned()),
        ("VAULT_VERSION", super::VAULT_VERSION.to_owned()),
    ]
}

/// Returns the path of the plugin's socket.
pub(super) fn parse(line: &[u8], kind: PluginType) -> Result<PathBuf, HandshakeError> {
    let line = std::str::from_utf8(line).map_err(|_| HandshakeError::NotPlugin)?;
    let fields: Vec<_> = line.trim().split('|').collect();
    let ["1", version, network, address, rest @ ..] = fields.as_slice() else {
        return Err(HandshakeError::NotPlugin);
    };
    let version = version.parse().map_err(|_| HandshakeError::NotPlugin)?;
    if !versions(kind).contains(&version) {
        return Err(HandshakeError::Version(version));
    }
    match (*network, rest) {
        ("unix", ["grpc"] | ["grpc", "", ..]) if !address.is_empty() => Ok(address.into()),
        _ => Err(HandshakeError::Transport),
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection, prelude::*, test_runner::RngSeed};

    use super::{HandshakeError::*, *};

    #[test]
    fn each_wrong_field_is_named() {
        for (line, wanted) in [
            ("1|5|unix|/s|grpc|\n", Ok("/s".into())),
            ("1|5|unix|/s|grpc||false\r\n", Ok("/s".into())),
            ("1|4|unix|/s|grpc|", Err(Version(4))),
            ("1|6|unix|/s|grpc|", Err(Version(6))),
            ("1|5|tcp|127.0.0.1:1|grpc|", Err(Transport)),
            ("1|5|unix|/s|netrpc|", Err(Transport)),
            ("1|5|unix|/s|grpc|MIIB", Err(Transport)),
            ("1|5|unix|/s", Err(Transport)),
            ("2|5|unix|/s|grpc|", Err(NotPlugin)),
            ("usage: plugin", Err(NotPlugin)),
        ] {
            assert_eq!(parse(line.as_bytes(), PluginType::Secret), wanted, "{line}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_valid_line_gives_its_socket(version in 5..=6, socket in "/[^|\n]{0,40}") {
            let line = format!("1|{version}|unix|{socket}|grpc|\n");
            prop_assert_eq!(parse(line.as_bytes(), PluginType::Database), Ok(socket.into()));
        }

        #[test]
        fn a_damaged_line_is_accepted_only_as_plain_grpc_on_a_unix_socket(
            changes in collection::vec((0..20_usize, any::<u8>()), 0..4),
            length in 0..=20_usize,
        ) {
            let mut line = b"1|5|unix|/a/b|grpc|\n".to_vec();
            for (index, byte) in changes {
                line[index] = byte;
            }
            line.truncate(length);
            if let Ok(socket) = parse(&line, PluginType::Auth) {
                let wanted = format!("1|5|unix|{}|grpc", socket.display());
                prop_assert!(line.starts_with(wanted.as_bytes()));
            }
        }
    }
}
