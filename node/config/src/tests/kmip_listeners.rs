//! `listener "kmip"`.

use super::*;

fn with_listener(settings: &str) -> Result<LoadedConfig, ServerConfigError> {
    load_text(&format!("listener \"kmip\" {{\n{settings}\n}}{GOOD}"), &[])
}

#[test]
fn it_has_defaults_and_is_not_an_api_listener() {
    let config = with_listener("").unwrap().config;
    let expected = KmipListenerConfig {
        address: "127.0.0.1:5696".parse().unwrap(),
        mount: "kmip".to_owned(),
        idle_timeout: Duration::from_secs(86_400),
        max_connections: 2048,
        proxy_protocol: None,
    };
    assert_eq!(config.kmip_listeners, [expected]);
    assert_eq!(config.api_addr, "http://127.0.0.1:8200");
    assert_eq!(config.all_listeners().count(), 1);
    let cluster_address = "127.0.0.1:8201".parse().unwrap();
    assert_eq!(config.cluster_listen_addresses(), [cluster_address]);
    assert_eq!(config.sanitized()["listeners"][1]["type"], "kmip");

    let (_, without_api) = GOOD.split_once("}\n").unwrap();
    let error = load_text(&format!("listener \"kmip\" {{}}\n{without_api}"), &[]).unwrap_err();
    let message = error.to_string();
    assert!(message.contains("no listener \"tcp\""), "{message}");
}

#[test]
fn its_settings_are_read() {
    let settings = r#"
        address = ":5697"
        mount = "/team/keys/"
        idle_timeout = "1h"
        max_connections = 10
        proxy_protocol_behavior = "use_always""#;
    let expected = KmipListenerConfig {
        address: "0.0.0.0:5697".parse().unwrap(),
        mount: "team/keys".to_owned(),
        idle_timeout: Duration::from_secs(3600),
        max_connections: 10,
        proxy_protocol: Some(ProxyProtocolPolicy::UseAlways),
    };
    let mut listeners = with_listener(settings).unwrap().config.kmip_listeners;
    assert!(listeners[0].address.ip().is_unspecified());
    listeners[0].address.set_ip(expected.address.ip());
    assert_eq!(listeners, [expected]);
}

#[test]
fn mistakes_are_reported() {
    for (settings, expected) in [
        (r#"address = "127.0.0.1:8200""#, "more than one listener"),
        (r#"address = "127.0.0.1:8201""#, "more than one listener"),
        ("}\nlistener \"kmip\" {", "more than one listener"),
        (r#"mount = "/""#, "mount must be the path of a mount"),
        (r#"mount = "a/../b""#, "mount must be the path of a mount"),
        ("max_connections = 0", "from 1 to 65536"),
        ("tls_disable = true", "tls_disable is not a known setting"),
    ] {
        let message = with_listener(settings).unwrap_err().to_string();
        assert!(message.contains(expected), "{settings}: {message}");
    }
}
