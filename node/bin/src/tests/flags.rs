//! Vault's environment variables and flags. The expected output is that of `vault` 2.0.1.

use super::*;

/// What `line` would send, with the address `http://server`.
fn curl(line: &str, variables: &[(&str, &str)]) -> Outcome {
    let variables = [&[("VAULT_ADDR", "http://server")], variables].concat();
    execute(&format!("{line} -output-curl-string"), &variables, "")
}

#[test]
fn variables_and_flags_shape_the_request() {
    let headers = ("VAULT_HEADERS", r#"{"A": "env", "B": "env"}"#);
    let agent = ("VAULT_AGENT_ADDR", "http://agent");
    for (line, variable, want) in [
        ("read a -address=http://flag", agent, " 'http://agent/v1/a'"),
        (
            "read a -agent-address=http://flag",
            agent,
            " 'http://flag/v1/a'",
        ),
        (
            "read a",
            ("VAULT_ADDR", "unix:///run/s"),
            "--unix-socket '/run/s' -H \"X-Vault-Request: true\" 'http://localhost/v1/a'",
        ),
        ("read a", ("VAULT_MFA", "id:1"), "'x-vault-mfa: id:1'"),
        (
            "read a -mfa=a:1 -mfa=b:2",
            ("VAULT_MFA", "id:1"),
            "'x-vault-mfa: a:1' -H 'x-vault-mfa: b:2' 'http",
        ),
        (
            "read a -header=a=flag",
            headers,
            "'a: flag' -H 'b: env' 'http",
        ),
        (
            "read a -policy-override",
            ("VAULT_CLIENT_TIMEOUT", "0"),
            "'x-vault-policy-override: true'",
        ),
        (
            "read a -ca-cert=ca.pem",
            ("VAULT_SKIP_VERIFY", "1"),
            "curl --insecure --cacert 'ca.pem' ",
        ),
        (
            "login -method=ldap username=ann",
            ("VAULT_LDAP_PASSWORD", "p"),
            r#"'{"password":"p"}'"#,
        ),
        (
            "login -method=ldap password=p",
            ("USER", "ann"),
            "/auth/ldap/login/ann'",
        ),
        (
            "secrets tune -trim-request-trailing-slashes est",
            ("VAULT_RATE_LIMIT", "2.5:10"),
            r#"{"trim_request_trailing_slashes":true}"#,
        ),
        (
            "operator raft snapshot save -format=json f",
            agent,
            "/snapshot'",
        ),
        (
            "operator raft remove-peer -format=json n",
            agent,
            "/remove-peer'",
        ),
        ("kv enable-versioning -format=json kv", agent, "/tune'"),
        ("operator init -stored-shares=1", agent, "/seal-status'"),
    ] {
        let outcome = curl(line, &[variable]);
        assert!(
            outcome.out.contains(want),
            "{line}: {}{}",
            outcome.out,
            outcome.err
        );
    }
}

#[test]
fn a_bad_variable_is_named() {
    for (name, value, want) in [
        (
            "VAULT_HEADERS",
            r#"{"A": ["secret"]}"#,
            "could not parse VAULT_HEADERS",
        ),
        (
            "VAULT_HEADERS",
            r#"{"X-Vault-Token": "secret"}"#,
            "cannot start by",
        ),
        ("VAULT_MFA", "secret\n", "\"x-vault-mfa\""),
        (
            "VAULT_DISABLE_REDIRECTS",
            "maybe",
            "VAULT_DISABLE_REDIRECTS",
        ),
        ("VAULT_RATE_LIMIT", "0", "VAULT_RATE_LIMIT"),
        ("VAULT_RATE_LIMIT", "1:many", "VAULT_RATE_LIMIT"),
        ("VAULT_SRV_LOOKUP", "maybe", "VAULT_SRV_LOOKUP"),
        (
            "VAULT_CLIENT_TIMEOUT",
            "18446744073709551615",
            "VAULT_CLIENT_TIMEOUT",
        ),
    ] {
        let Outcome { code, err, .. } = curl("read a", &[(name, value)]);
        assert!(
            code != 0 && err.contains(want) && !err.contains("secret"),
            "{name}: {err}"
        );
    }
    let (_socket, address) = closed_port();
    let address = address.replace("http", "https");
    let outcome = execute(
        "read a",
        &[("VAULT_ADDR", &address), ("VAULT_CACERT_BYTES", "junk")],
        "",
    );
    assert!(
        outcome
            .err
            .contains("inline PEM contains no usable PEM certificate"),
        "{}",
        outcome.err
    );
}

#[test]
fn the_proxy_of_the_environment_is_used() {
    let (_socket, address) = closed_port();
    let request = format!("GET {address}/v1/a").leak();
    let (proxy, server) = serve(vec![get(request, "not JSON\n")]);
    let variables = [
        ("VAULT_ADDR", address.as_str()),
        ("VAULT_PROXY_ADDR", &proxy),
    ];
    assert_eq!(
        execute("read -format=raw a", &variables, "").out,
        "not JSON\n"
    );
    server.join().unwrap();
}

#[test]
fn policies_are_printed() {
    for (line, path, capabilities) in [
        ("read sys/mounts", "sys/mounts", r#""read""#),
        (
            "list sys/leases/lookup/a",
            "sys/leases/lookup/a",
            r#""list", "sudo""#,
        ),
        (
            "write sys/audit/x a=b",
            "sys/audit/x",
            r#""create", "update", "sudo""#,
        ),
        ("delete -namespace=n a/é", "a/é", r#""delete""#),
        ("patch a b=c", "a", r#""patch""#),
    ] {
        let outcome = against(&format!("{line} -output-policy"), vec![]);
        let want = format!("path \"{path}\" {{\n  capabilities = [{capabilities}]\n}}\n");
        assert_eq!((outcome.code, outcome.out), (0, want));
    }
}

#[test]
fn a_detailed_list_has_the_key_info() {
    let response = r#"{"data":{"keys":["a","b"],"key_info":{"a":{"name":"x"},"b":{"ttl":1}}}}"#;
    let script = || vec![get("GET /v1/p?list=true", response)];
    assert_eq!(
        against("list -detailed p", script()).out,
        "Keys    name    ttl\n----    ----    ---\na       x       n/a\nb       n/a     1\n"
    );
    assert!(
        against("list -detailed -format=json p", script())
            .out
            .contains("key_info")
    );
    assert_eq!(
        against("delete -field=keys p", vec![get("DELETE /v1/p", response)]).out,
        "[a b]"
    );
}

#[test]
fn a_capped_renewal_can_fail() {
    for (flags, code) in [
        ("-increment=1.5m", 0),
        ("-increment=1m -fail-if-not-fulfilled", 0),
        ("-increment=1.5m -fail-if-not-fulfilled", 1),
    ] {
        let renewal = get(
            "PUT /v1/auth/token/renew-self",
            r#"{"auth":{"lease_duration":60}}"#,
        );
        let outcome = against(&format!("token renew {flags}"), vec![renewal]);
        assert_eq!(outcome.code, code, "{flags}: {}", outcome.err);
    }
}

#[test]
fn an_invalid_token_is_reported_in_either_text() {
    for (answer, want) in [
        (
            r#"{"errors":["permission denied"]}"#,
            "* permission denied\n",
        ),
        (
            r#"{"errors":["2 errors occurred:\n\t* permission denied\n\t* invalid token\n\n"]}"#,
            "* 2 errors occurred:\n\t* permission denied\n\t* invalid token\n",
        ),
    ] {
        let refusal = Exchange {
            status: 403,
            ..get("GET /v1/a", answer)
        };
        let outcome = against("read a", vec![refusal]);
        assert!(
            outcome.code == 2 && outcome.err.contains(want),
            "{}",
            outcome.err
        );
    }
}

#[test]
fn dr_token_selects_the_operation_token_endpoints() {
    let folder = "/v1/sys/replication/dr/secondary/generate-operation-token";
    for (flags, step) in [
        ("-init", "attempt"),
        ("-status", "attempt"),
        ("-cancel", "attempt"),
        ("-nonce=n aabb", "update"),
    ] {
        let outcome = curl(&format!("operator generate-root -dr-token {flags}"), &[]);
        let printed = outcome.out;
        assert!(printed.contains(&format!("{folder}/{step}")), "{printed}");
    }
}

#[test]
fn flags_and_login_parameters_have_their_effect() {
    for (line, want) in [
        ("token capabilities -accessor a p", "/capabilities-accessor"),
        ("token capabilities -accessor a p", r#""accessor":"a""#),
        (
            "operator raft autopilot set-config -cleanup-dead-servers",
            r#""cleanup_dead_servers":true"#,
        ),
        (
            "operator raft autopilot set-config -cleanup-dead-servers false",
            r#""cleanup_dead_servers":false"#,
        ),
        ("token create -renewable=0", r#""renewable":false"#),
        ("namespace unlock -unlock-key=k", r#""unlock_key":"k""#),
        (
            "operator raft join provider=x",
            r#""auto_join":"provider=x""#,
        ),
        ("login -method=cert -path=p mount=m", "/auth/m/login"),
        ("login -token-only token=hvs.a lookup=false", "hvs.a"),
    ] {
        let Outcome { out, err, .. } = curl(line, &[]);
        assert!(out.contains(want), "{line}: {out}{err}");
    }
}

#[test]
fn a_flag_without_its_effect_is_refused_or_reported() {
    for (line, want_code, want) in [
        ("token capabilities -accessor p", 1, "two arguments"),
        ("server -recovery", 1, "no recovery mode"),
        ("server -dev-plugin-dir /x", 1, "plugin_directory"),
        (
            "operator generate-root -recovery-token -init",
            1,
            "no recovery mode",
        ),
        ("operator init -consul-auto", 1, "-consul-auto is not"),
        ("operator init -consul-auto=false", 0, ""),
        ("auth tune -override-pinned-version a", 0, "has no effect"),
        ("read -unlock-key k a", 0, ""),
    ] {
        let Outcome { code, err, .. } = curl(line, &[]);
        assert!(code == want_code && err.contains(want), "{line}: {err}");
    }
}

#[test]
fn the_field_data_is_the_secret_unless_a_versioned_one_has_that_key() {
    let v1 = (data::V1, "GET /v1/kv/a");
    let v2 = (data::V2, "GET /v1/kv/data/a");
    for ((mount, request), response, want) in [
        (v1, r#"{"data":{"u":1}}"#, "map[u:1]"),
        (v1, r#"{"data":{"data":"x","u":1}}"#, "map[data:x u:1]"),
        (v2, r#"{"data":{"data":{"u":1}}}"#, "map[u:1]"),
        (v2, r#"{"data":{"data":{"u":1,"data":"x"}}}"#, "x"),
    ] {
        let preflight = get("GET /v1/sys/internal/ui/mounts/kv/a", mount);
        let script = vec![preflight, get(request, response)];
        assert_eq!(against("kv get -field=data kv/a", script).out, want);
    }
}

#[test]
fn a_field_does_not_hide_warnings() {
    let response = r#"{"auth":{"client_token":"t"},"warnings":["no such policy"]}"#;
    let outcome = against("write -field=token a b=c", vec![get("PUT /v1/a", response)]);
    assert_eq!(outcome.out, "t");
    assert!(outcome.err.contains("no such policy"));
}

#[test]
fn vaults_default_value_is_the_same_as_no_flag() {
    let root = crate::commands::clap_command();
    for (line, want) in [
        ("token revoke -mode=orphan -mode= t", "token revoke t"),
        ("kv metadata put -max-versions -1 a", "kv metadata put a"),
        (
            "kv metadata patch -delete-version-after=-1ns a",
            "kv metadata patch a",
        ),
        ("server -log-level=", "server"),
        ("kv delete -versions= a", "kv delete --versions= a"),
        ("read -snapshot-id= a", "read --snapshot-id= a"),
    ] {
        let args: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let translated = strongroom_cli::flag_syntax::to_clap_args(&root, &args);
        assert_eq!(translated.join(" "), want);
    }
}
