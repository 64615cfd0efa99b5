//! Configurations as they are written for Vault, and as they were written for the HCL 2 parser.

use super::*;

fn config(text: &str) -> ServerConfig {
    let loaded = load_text(text, &[]);
    loaded
        .unwrap_or_else(|error| panic!("{text}: {error}"))
        .config
}

fn warnings(text: &str) -> String {
    short(&load_text(text, &[]).unwrap().warnings).join("\n")
}

#[test]
fn hcl_1_and_its_json() {
    for text in [
        "listener \"tcp\"\n{ tls_disable = 1, max_request_size = 0x10, }\n\"storage\" raft { path = \"d\" \"node_id\" = \"n\" },",
        "\u{feff}listener tcp { # a\r\ntls_disable = 1 /* b */ max_request_size = 16 }\r\nstorage raft {\r\npath = \"d\"\r\nnode_id = \"n\" // c\r\n}",
        "# a\rlistener tcp {\rtls_disable = 1\rmax_request_size = 16 }\rstorage raft {\rpath = \"d\"\rnode_id = \"n\" // c\r}\r",
        r#"{"listener": [{"tcp": {"tls_disable": 1, "max_request_size": 16,}},], "storage": {"raft": {"path": "d", "node_id": "n"}},}"#,
    ] {
        let config = config(text);
        assert_eq!(config.listeners[0].max_request_size, Some(16), "{text}");
        assert_eq!(config.storage.node_id, "n", "{text}");
    }
    let seal = config(&GOOD.replace(
        "key_label ",
        "mechanism = 0x1087 key_id = 0x000a key_label ",
    ));
    assert_eq!(hsm(&seal).mechanism, Some(ConfiguredMechanism::AesGcm));
    assert_eq!(hsm(&seal).key_id, Some(vec![0, 10]));
    assert!(warnings(&format!("{GOOD}cluster_name = \"${{a}}\"")).contains("is not expanded"));
}

#[test]
fn values_of_hcl_2_stay_as_they_were() {
    for (written, want) in [
        ("007", "7"),
        ("1e3", "1000"),
        ("2.50", "2.5"),
        ("- 01", "-1"),
        ("((true))", "true"),
        (
            r#""$${a} $$${b} %%{c} $$ \U0001F600\u00e4\t""#,
            "${a} $${b} %{c} $$ 😀ä\t",
        ),
        ("\"a\nb\"", "a\nb"),
        ("<<EOT\n a\\n $${b}\n EOT", " a\\n ${b}\n"),
        ("<<EOT\r\na\r\nEOT\r", "a\r\n"),
        ("<<-EOT\r\n    a\r\n\r\n  b\r\n EOT\r", "  a\n\nb\n"),
    ] {
        let config = config(&format!("cluster_name = {written}\n{GOOD}"));
        assert_eq!(config.cluster_name.as_deref(), Some(want), "{written}");
    }
    let object = "telemetry = { metrics_prefix = \"a\", metrics_prefix : \"b\" }";
    assert_eq!(
        config(&format!("{GOOD}{object}")).telemetry.metrics_prefix,
        "b"
    );
    assert!(warnings(&GOOD.replace("\"n1\"", "01")).contains("without its leading zeros"));
}

#[test]
fn a_file_of_many_values_has_the_right_places() {
    let text = format!("{GOOD}experiments = [{}]\nuii = 1", "1,\n".repeat(300_000));
    assert!(problems(&text)[0].starts_with("c.hcl:300017:1: uii"));
}

#[test]
fn a_pin_is_taken_as_written() {
    let with = |pin: &str| GOOD.replace("\"1234\"", pin);
    for pin in [
        "0987654321",
        "0x00ff",
        "12e4",
        "1.50",
        "00ab12",
        "123456789012345678901234567890",
    ] {
        assert_eq!(*hsm(&config(&with(pin))).pin, pin);
        assert!(!warnings(&with(pin)).contains("pin"), "{pin}");
    }
    let files = Files::new();
    for (content, want, warning) in [
        ("\u{feff}0123\r\n", "0123", ""),
        ("0123\r", "0123", ""),
        ("0123 \n", "0123 ", "white space"),
        ("0123\n4567\n", "0123\n4567", "line break"),
        ("\"0123\"", "\"0123\"", "quotes"),
    ] {
        let text = with(&format!(
            "\"file://{}\"",
            files.write("pin", content).display()
        ));
        assert_eq!(*hsm(&config(&text)).pin, want);
        let said = warnings(&text);
        assert_eq!(
            said.contains("part of the PIN"),
            !warning.is_empty(),
            "{said}"
        );
        assert!(said.contains(warning) && !said.contains("0123"), "{said}");
    }
    for mistyped in ["12 hunter2", "\"a\"hunter2\"", "hunter2"] {
        let said = problems(&with(mistyped)).join("\n");
        assert!(
            said.contains("not valid HCL") && !said.contains("hunter2"),
            "{said}"
        );
    }
}

#[test]
fn every_address_takes_a_template() {
    let template = r#"{{ GetAllInterfaces | include `network` `127.0.0.0/8` | attr `address` }}"#;
    let text = GOOD
        .replace("127.0.0.1:8200\"", "@:1\" cluster_address = \"@:2\"")
        .replace(
            "node_id",
            "retry_join { leader_api_addr = \"http://@:5\" } node_id",
        );
    let text = format!("{text}cluster_addr = \"@:4\"").replace('@', template);
    let api_addr = format!("https://{template}:3");
    let config = load_text(&text, &[("VAULT_API_ADDR", &api_addr)])
        .unwrap()
        .config;
    assert_eq!(config.listeners[0].address.to_string(), "127.0.0.1:1");
    assert_eq!(
        config.listeners[0].cluster_address.to_string(),
        "127.0.0.1:2"
    );
    assert_eq!(config.api_addr, "https://127.0.0.1:3");
    assert_eq!(config.cluster_addr, "https://127.0.0.1:4");
    assert!(
        config.storage.retry_join[0]
            .target
            .matches_url("http://127.0.0.1:5")
    );
    let nowhere = problems(&GOOD.replace("127.0.0.1", "{{ GetInterfaceIP `^none$` }}"));
    assert!(
        nowhere[0]
            .ends_with("address has a template that fails: it finds no address on this machine")
    );
}

#[test]
fn older_places_and_forms_of_addresses() {
    let in_storage =
        "redirect_addr = \"https://old:1/vault/\" cluster_addr = \"https://old:2/\" node_id";
    let text = GOOD.replace("node_id", in_storage);
    assert_eq!(config(&text).api_addr, "https://old:1/vault");
    assert_eq!(config(&text).cluster_addr, "https://old:2");
    let by_variable = load_text(&text, &[("VAULT_REDIRECT_ADDR", "https://env:1")]);
    assert_eq!(by_variable.unwrap().config.api_addr, "https://env:1");
    assert_eq!(
        config(&format!("{text}api_addr = \"https://new:1\"")).api_addr,
        "https://new:1"
    );
    assert_eq!(
        config(&format!("{GOOD}api_addr = \"https://a:1/b\"")).cluster_addr,
        "https://a:2"
    );

    let proxies = "proxy_protocol_behavior = \"allow_authorized\" proxy_protocol_authorized_addrs = \"10.0.0.1:8200,[::1]:1\" tls_disable";
    let want = ProxyProtocolPolicy::Authorized {
        addresses: ["10.0.0.1/32", "::1/128"]
            .map(|net| net.parse().unwrap())
            .into(),
        deny_unauthorized: false,
    };
    assert_eq!(
        config(&GOOD.replace("tls_disable", proxies)).listeners[0].proxy_protocol,
        Some(want)
    );
}

#[test]
fn a_server_name_that_cannot_be_verified_is_reported() {
    for (name, is_valid) in [("*.dev.localhost", true), ("https://vault", false)] {
        let join = format!(
            "retry_join {{ leader_api_addr = \"https://a:1\" leader_tls_servername = \"{name}\" }} node_id"
        );
        let said = warnings(&GOOD.replace("node_id", &join));
        assert_eq!(!said.contains("leader_tls_servername"), is_valid, "{said}");
    }
}

#[test]
fn unix_listeners() {
    let with = |settings: &str| format!("{GOOD}listener \"unix\" {{ {settings} }}");
    let config = config(&with(
        "address = \"/run/s\" socket_mode = 0660 socket_user = \"root\" socket_group = 12 max_request_size = 5",
    ));
    let want = SocketFile {
        path: "/run/s".into(),
        mode: Some(0o660),
        user: Some(0),
        group: Some(12),
    };
    assert_eq!(config.unix_listeners[0].socket, want);
    assert_eq!(
        config.all_listeners().last().unwrap().max_request_size,
        Some(5)
    );
    assert_eq!(config.cluster_listen_addresses().len(), 1);
    for (settings, want) in [
        ("socket_mode = \"rw\"", "in octal"),
        ("socket_group = \"no such group\"", "is not in /etc/group"),
        ("tls_require_and_verify_client_cert = true", "has no TLS"),
        (
            "} listener \"unix\" {",
            "/run/vault.sock is used by more than one listener",
        ),
    ] {
        assert!(problems(&with(settings))[0].contains(want), "{settings}");
    }
}

#[test]
fn another_storage_is_told_how_to_move() {
    for kind in ["consul", "dynamodb"] {
        let said = problems(&GOOD.replace("raft", kind));
        assert!(
            said.len() == 1 && said[0].contains("strongroom migrate"),
            "{said:?}"
        );
    }
}

#[test]
fn log_file_settings() {
    let settings = "log_file = \"/l/\" log_rotate_duration = \"1h\" log_rotate_bytes = \"9\" log_rotate_max_files = -1";
    let want = LogFileOptions {
        path: Some("/l/".into()),
        max_age: Duration::from_secs(3600),
        max_bytes: 9,
        max_files: -1,
    };
    assert_eq!(config(&format!("{GOOD}{settings}")).log_file, want);
}

#[test]
fn a_setting_that_mixed_line_ends_hide_is_reported() {
    let said = warnings(&format!("# a\rui = true\n{GOOD}"));
    assert!(said.contains("comment on line 1 hides"), "{said}");
    assert!(!warnings(&format!("# a\r\n{GOOD}")).contains("hides"));
}
