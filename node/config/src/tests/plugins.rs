//! The settings for plugins, and the files that are withheld from them.

use super::*;

#[test]
fn no_value_of_vaults_plugin_settings_prevents_a_start() {
    for key in ["plugin_directory", "plugin_tmpdir"] {
        let twice = format!("\"/\"\n{key} = \"/\"");
        for value in [
            "\"/nosuch\"",
            "\"/dev/null\"",
            "\"a\\u0000b\"",
            "1",
            "[\"/\"]",
            "{}",
            &twice,
        ] {
            let loaded = load_text(&format!("{GOOD}{key} = {value}\n"), &[]).unwrap();
            let warnings = short(&loaded.warnings).join("\n");
            assert!(warnings.contains(key), "{key} = {value}: {warnings}");
        }
        let loaded = load_text(&format!("{GOOD}{key} = \"\"\n"), &[]).unwrap();
        assert_eq!(loaded.config.plugins, PluginConfig::default());
    }
}

#[test]
fn a_grant_must_be_absolute() {
    let errors = problems(&format!("{GOOD}plugin_write_paths = [\"cache\"]\n")).join("\n");
    assert!(errors.ends_with("\"cache\" must be absolute"), "{errors}");
}

#[test]
fn the_servers_files_are_protected_and_overlapping_grants_are_reported() {
    let files = Files::new();
    let dir = files.path().display();
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    files.write("cert", &identity.cert.pem());
    for name in ["listener-key", "join-key"] {
        files.write(name, &identity.signing_key.serialize_pem());
    }
    files.write("pin", "1234");
    files.write(
        "softhsm",
        &format!("# a\ndirectories.tokendir = {dir}/tokens # b\n"),
    );
    for name in ["plugins", "data", "data/inside"] {
        std::fs::create_dir(files.path().join(name)).unwrap();
    }
    let text = format!(
        r#"
        plugin_directory   = "{dir}/plugins"
        plugin_read_paths  = ["{dir}"]
        plugin_write_paths = ["{dir}/data/inside"]
        log_file = "{dir}/log"
        listener "tcp" {{
          tls_cert_file = "{dir}/cert"
          tls_key_file  = "{dir}/listener-key"
        }}
        listener "unix" {{ address = "{dir}/socket" }}
        storage "raft" {{
          path = "{dir}/data"
          retry_join {{
            leader_api_addr         = "https://127.0.0.1:1"
            leader_client_cert_file = "{dir}/cert"
            leader_client_key_file  = "{dir}/join-key"
          }}
        }}
        seal "pkcs11" {{
          lib         = "{dir}/module.so"
          token_label = "t"
          key_label   = "k"
          pin         = "file://{dir}/pin"
        }}
        audit "file" "a" {{ options {{ file_path = "{dir}/audit" }} }}
        initialize "a" {{
          request "b" {{
            operation = "update"
            path      = "sys/policies/acl/a"
            data = {{ policy = {{ eval_source = "file", eval_type = "string", path = "{dir}/source" }} }}
          }}
        }}
        "#
    );
    files.write("c.hcl", &text);
    let environment = Environment::from_pairs(&[
        ("SOFTHSM2_CONF", &format!("{dir}/softhsm")),
        ("CREDENTIALS_DIRECTORY", &format!("{dir}/credentials")),
        (
            "AWS_WEB_IDENTITY_TOKEN_FILE",
            &format!("{dir}/web-identity"),
        ),
        ("GOOGLE_CREDENTIALS", r#"{"private_key": "secret"}"#),
    ]);
    let loaded = load(&[files.path().to_owned()], &environment).unwrap();

    let protected = &loaded.config.plugins.protected_paths;
    let names = protected
        .iter()
        .filter_map(|it| it.strip_prefix(files.path()).ok());
    let names: Vec<_> = names.filter_map(Path::to_str).collect();
    let expected = "audit c.hcl credentials data join-key listener-key log module.so pin socket \
        softhsm source tokens web-identity";
    assert_eq!(names.join(" "), expected);
    assert!(!format!("{protected:?}").contains("private_key"));

    let warnings = Vec::from_iter(loaded.warnings.iter().map(ToString::to_string)).join("\n");
    assert!(
        warnings.contains(&format!("plugin_read_paths: \"{dir}\" contains")),
        "{warnings}"
    );
    assert!(
        warnings.contains("/data/inside\" is not granted"),
        "{warnings}"
    );
    assert!(!warnings.contains("plugin_directory: "), "{warnings}");
}
