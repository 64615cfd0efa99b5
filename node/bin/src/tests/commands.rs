//! Mounts, policies, tokens, leases, audit devices, key-value stores, logins: one table for each,
//! recorded from `bao` 2.7.2.

use super::{data::V2, *};

const OK: &str = "";

/// `METHOD PATH`, the body that is wanted (empty: any), the answer (empty: 204).
pub(super) type Asked = (&'static str, &'static str, &'static str);

pub(super) fn check(table: Vec<(&str, Vec<Asked>, u8, &str)>) {
    for (line, asked, code, out) in table {
        let script = asked.into_iter().map(|(request, body, answer)| {
            let status = match answer {
                "" => 204,
                refused if refused.starts_with(r#"{"errors""#) => 403,
                _ => 200,
            };
            Exchange {
                request,
                body,
                status,
                answer,
            }
        });
        let outcome = against(line, script.collect());
        assert_eq!(
            (outcome.code, outcome.out.as_str()),
            (code, out),
            "{line}: {}",
            outcome.err
        );
    }
}

#[test]
fn policies() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("p.hcl");
    std::fs::write(&file, "path \"a\" {}").unwrap();
    let write = format!("policy write P1 {}", file.display());
    let fmt = format!("policy fmt {}", file.display());
    let formatted = format!("Success! Formatted policy: {}\n", file.display());
    let names = r#"{"data":{"keys":["default","root"]}}"#;
    let list = || vec![("GET /v1/sys/policies/acl?list=true", "", names)];
    let rules = r#"{"data":{"name":"p","policy":"\npath \"a\" {}\n"}}"#;
    let read = || vec![("GET /v1/sys/policies/acl/p", "", rules)];
    check(vec![
        ("policy list", list(), 0, "default\nroot\n"),
        ("policy list -format=yaml", list(), 0, "- default\n- root\n"),
        ("policy read p", read(), 0, "path \"a\" {}\n"),
        (
            "policy read -format=json p",
            read(),
            0,
            "{\n  \"policy\": \"\\npath \\\"a\\\" {}\\n\"\n}\n",
        ),
        (
            &write,
            vec![(
                "PUT /v1/sys/policies/acl/p1",
                r#"{"policy":"path \"a\" {}"}"#,
                OK,
            )],
            0,
            "Success! Uploaded policy: p1\n",
        ),
        (
            "policy write p -",
            vec![(
                "PUT /v1/sys/policies/acl/p",
                r#"{"policy":"{\"k\": 1}"}"#,
                OK,
            )],
            0,
            "Success! Uploaded policy: p\n",
        ),
        (
            "policy delete p",
            vec![("DELETE /v1/sys/policies/acl/p", "", OK)],
            0,
            "Success! Deleted policy: p\n",
        ),
        (&fmt, vec![], 0, &formatted),
        ("policy write p /nonexistent", vec![], 2, ""),
    ]);
    let root = r#"{"data":{"name":"root","policy":""}}"#;
    let outcome = against(
        "policy read root",
        vec![get("GET /v1/sys/policies/acl/root", root)],
    );
    assert_eq!(
        (outcome.code, outcome.err.as_str()),
        (2, "No policy named: root\n")
    );
}

#[test]
fn tokens() {
    let made = r#"{"request_id":"r","data":null,"auth":{"client_token":"hvs.n","accessor":"a","policies":["p1"],"token_policies":["p1"],"metadata":{"a":"b"},"lease_duration":3600,"renewable":true}}"#;
    let shown = "\
Key                  Value
---                  -----
token                hvs.n
token_accessor       a
token_duration       1h
token_renewable      true
token_policies       [\"p1\"]
identity_policies    []
policies             [\"p1\"]
token_meta_a         b
";
    let wrapped = r#"{"wrap_info":{"token":"hvs.w","accessor":"q","ttl":60,"creation_time":"2026-12-17T12:08:50.5Z","creation_path":"auth/token/create","wrapped_accessor":"a"}}"#;
    let may = r#"{"capabilities":["update","create"],"data":{"capabilities":["update","create"]}}"#;
    check(vec![
        (
            "token create -id=c -policy=p1 -policy=p2 -metadata=a=b -ttl=30m -explicit-max-ttl=2h -period=1h -orphan \
             -no-default-policy -display-name=d -use-limit=3 -renewable=false -type=service",
            vec![(
                "POST /v1/auth/token/create",
                r#"{"id":"c","policies":["p1","p2"],"meta":{"a":"b"},"ttl":"30m","explicit_max_ttl":"2h","period":"1h","no_parent":true,"no_default_policy":true,"display_name":"d","num_uses":3,"renewable":false,"type":"service"}"#,
                made,
            )],
            0,
            shown,
        ),
        (
            "token create -role=r -entity-alias=e -field=token",
            vec![(
                "POST /v1/auth/token/create/r",
                r#"{"entity_alias":"e","no_parent":false,"no_default_policy":false}"#,
                made,
            )],
            0,
            "hvs.n",
        ),
        (
            "token create -wrap-ttl=60s",
            vec![("POST /v1/auth/token/create", "", wrapped)],
            0,
            "\
Key                              Value
---                              -----
wrapping_token:                  hvs.w
wrapping_accessor:               q
wrapping_token_ttl:              1m
wrapping_token_creation_time:    2026-12-17 12:08:50.5 +0000 UTC
wrapping_token_creation_path:    auth/token/create
wrapped_accessor:                a
",
        ),
        (
            "token renew -i 30m",
            vec![(
                "PUT /v1/auth/token/renew-self",
                r#"{"increment":"30m"}"#,
                made,
            )],
            0,
            shown,
        ),
        (
            "token renew hvs.n",
            vec![("PUT /v1/auth/token/renew", r#"{"token":"hvs.n"}"#, made)],
            0,
            shown,
        ),
        (
            "token renew -accessor a",
            vec![(
                "POST /v1/auth/token/renew-accessor",
                r#"{"accessor":"a"}"#,
                made,
            )],
            0,
            shown,
        ),
        (
            "token capabilities sys/x",
            vec![("POST /v1/sys/capabilities-self", r#"{"path":"sys/x"}"#, may)],
            0,
            "create, update\n",
        ),
        (
            "token capabilities -format=json hvs.n sys/x",
            vec![(
                "POST /v1/sys/capabilities",
                r#"{"token":"hvs.n","path":"sys/x"}"#,
                may,
            )],
            0,
            "[\n  \"create\",\n  \"update\"\n]\n",
        ),
        (
            "token revoke -mode=orphan hvs.n",
            vec![(
                "PUT /v1/auth/token/revoke-orphan",
                r#"{"token":"hvs.n"}"#,
                OK,
            )],
            0,
            "Success! Revoked token (if it existed)\n",
        ),
        (
            "token revoke -mode=orphan -accessor a",
            vec![(
                "PUT /v1/auth/token/revoke-orphan-accessor",
                r#"{"accessor":"a"}"#,
                OK,
            )],
            0,
            "Success! Revoked token (if it existed)\n",
        ),
        (
            "token revoke -mode=path auth/userpass/",
            vec![("PUT /v1/sys/leases/revoke-prefix/auth/userpass", "", OK)],
            0,
            "Success! Revoked token (if it existed)\n",
        ),
    ]);
}

#[test]
fn auth_methods() {
    let listed = r#"{"data":{"token/":{"accessor":"t1","config":{"default_lease_ttl":0,"max_lease_ttl":0,"token_type":"default-service"},"description":"d","external_entropy_access":false,"local":false,"options":null,"seal_wrap":false,"type":"token","uuid":"u"}}}"#;
    check(vec![
        (
            "auth enable -path=people -token-type=batch -max-lease-ttl=2h userpass",
            vec![(
                "POST /v1/sys/auth/people",
                r#"{"type":"userpass","description":"","config":{"max_lease_ttl":"2h","token_type":"batch"},"local":false,"seal_wrap":false,"external_entropy_access":false,"options":null}"#,
                OK,
            )],
            0,
            "Success! Enabled userpass auth method at: people/\n",
        ),
        (
            "auth tune -description= -user-lockout-threshold=5 -user-lockout-disable people/",
            vec![(
                "POST /v1/sys/mounts/auth/people/tune",
                r#"{"description":"","user_lockout_config":{"lockout_threshold":"5","lockout_disable":true}}"#,
                OK,
            )],
            0,
            "Success! Tuned the auth method at: people/\n",
        ),
        (
            "auth tune -seal-wrap people/",
            vec![(
                "POST /v1/sys/mounts/auth/people/tune",
                r#"{"seal_wrap":true}"#,
                OK,
            )],
            0,
            "Success! Tuned the auth method at: people/\n",
        ),
        (
            "secrets tune -seal-wrap=false kv/",
            vec![("POST /v1/sys/mounts/kv/tune", r#"{"seal_wrap":false}"#, OK)],
            0,
            "Success! Tuned the secrets engine at: kv/\n",
        ),
        (
            "auth list",
            vec![("GET /v1/sys/auth", "", listed)],
            0,
            "Path      Type     Accessor    Description    Version\n\
             ----      ----     --------    -----------    -------\n\
             token/    token    t1          d              n/a\n",
        ),
        (
            "auth list -detailed",
            vec![("GET /v1/sys/auth", "", listed)],
            0,
            "Path      Plugin    Accessor    Default TTL    Max TTL    Token Type         Replication    Seal Wrap    External Entropy Access    Options    Description    UUID    Version    Running Version    Running SHA256    Deprecation Status\n\
             ----      ------    --------    -----------    -------    ----------         -----------    ---------    -----------------------    -------    -----------    ----    -------    ---------------    --------------    ------------------\n\
             token/    token     t1          system         system     default-service    replicated     false        false                      map[]      d              u       n/a        n/a                n/a               n/a\n",
        ),
        (
            "auth move people/ folk",
            vec![
                (
                    "POST /v1/sys/remount",
                    r#"{"from":"auth/people/","to":"auth/folk/"}"#,
                    r#"{"data":{"migration_id":"m"}}"#,
                ),
                (
                    "GET /v1/sys/remount/status/m",
                    "",
                    r#"{"data":{"migration_info":{"status":"success"}}}"#,
                ),
            ],
            0,
            "Started moving auth method auth/people/ to auth/folk/, with migration ID m\n\
             Success! Finished moving auth method auth/people/ to auth/folk/, with migration ID m\n",
        ),
        (
            "auth disable folk",
            vec![("DELETE /v1/sys/auth/folk", "", OK)],
            0,
            "Success! Disabled the auth method (if it existed) at: folk/\n",
        ),
        (
            "secrets tune -default-lease-ttl=1h kv",
            vec![(
                "POST /v1/sys/mounts/kv/tune",
                r#"{"default_lease_ttl":"1h"}"#,
                OK,
            )],
            0,
            "Success! Tuned the secrets engine at: kv/\n",
        ),
    ]);
    let help = against("auth help token/", vec![get("GET /v1/sys/auth", listed)]);
    assert!(
        help.out
            .starts_with("Usage: strongroom login -method=token"),
        "{}",
        help.err
    );
}

#[test]
fn logins() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path().display().to_string();
    let made = r#"{"auth":{"client_token":"hvs.n","accessor":"a","policies":["p"],"token_policies":["p"],"lease_duration":60,"renewable":true}}"#;
    let wrapped = r#"{"wrap_info":{"token":"hvs.w","ttl":60}}"#;
    let waits = r#"{"auth":{"client_token":"","mfa_requirement":{"mfa_request_id":"r","mfa_constraints":{"e":{"any":[{"type":"totp","id":"m"}]}}}}}"#;
    let put = |request, body, answer| Exchange {
        request,
        body,
        status: 200,
        answer,
    };
    let login = "PUT /v1/auth/userpass/login/bob";
    let password = r#"{"password":"pw"}"#;
    for (line, script, seen, kept) in [
        (
            "-method=userpass username=bob password=pw",
            vec![put(login, password, made)],
            vec!["-"],
            Some("hvs.n"),
        ),
        // From standard input.
        (
            "-method=userpass username=bob",
            vec![put(login, password, made)],
            vec!["-"],
            Some("hvs.n"),
        ),
        // The code of a second factor too.
        (
            "-method=userpass username=bob password=pw",
            vec![
                put(login, password, waits),
                put(
                    "PUT /v1/sys/mfa/validate",
                    r#"{"mfa_request_id":"r","mfa_payload":{"m":["pw"]}}"#,
                    made,
                ),
            ],
            vec!["-", "-"],
            Some("hvs.n"),
        ),
        (
            "-method=approle -path=apps -no-store role_id=r secret_id=s",
            vec![put(
                "PUT /v1/auth/apps/login",
                r#"{"role_id":"r","secret_id":"s"}"#,
                made,
            )],
            vec!["-"],
            None,
        ),
        (
            "-method=userpass -wrap-ttl=1m username=bob password=pw",
            vec![
                put(login, password, wrapped),
                put("PUT /v1/sys/wrapping/unwrap", "", made),
            ],
            vec!["-", "hvs.w"],
            Some("hvs.n"),
        ),
        (
            "-method=userpass -wrap-ttl=1m -token-only username=bob password=pw",
            vec![put(login, password, wrapped)],
            vec!["-"],
            None,
        ),
    ] {
        let file = format!("{home}/.vault-token");
        let _ = std::fs::remove_file(&file);
        let (address, server) = serve(script);
        let variables = [("VAULT_ADDR", address.as_str()), ("HOME", &home)];
        let outcome = execute(&format!("login {line}"), &variables, "pw\n");
        assert_eq!(outcome.code, 0, "{line}: {}", outcome.err);
        let tokens: Vec<String> = server.join().unwrap();
        let tokens: Vec<&str> = tokens
            .iter()
            .filter_map(|seen| seen.split(' ').next_back())
            .collect();
        assert_eq!(tokens, seen, "{line}");
        assert_eq!(
            std::fs::read_to_string(&file).ok().as_deref(),
            kept,
            "{line}"
        );
        if line.contains("token-only") {
            assert_eq!(outcome.out, "hvs.w");
        } else if kept.is_some() {
            assert!(
                outcome.out.contains("token                hvs.n\n"),
                "{}",
                outcome.out
            );
        }
    }
}

#[test]
fn leases_and_audit_devices() {
    let lease = r#"{"data":{"id":"pki/x","last_renewal":null,"ttl":3598}}"#;
    let renewed = r#"{"lease_id":"pki/x","renewable":true,"lease_duration":600}"#;
    let devices = r#"{"data":{"f/":{"description":"one","local":false,"options":{"file_path":"/a","log_raw":"true"},"path":"f/","type":"file"}}}"#;
    let list = |answer| vec![("GET /v1/sys/audit", "", answer)];
    check(vec![
        (
            "lease lookup pki/x",
            vec![(
                "PUT /v1/sys/leases/lookup",
                r#"{"lease_id":"pki/x"}"#,
                lease,
            )],
            0,
            "Key             Value\n---             -----\nid              pki/x\nlast_renewal    <nil>\nttl             59m58s\n",
        ),
        (
            "lease renew -increment=10m pki/x",
            vec![(
                "PUT /v1/sys/leases/renew",
                r#"{"lease_id":"pki/x","increment":"10m"}"#,
                renewed,
            )],
            0,
            "Key                Value\n---                -----\nlease_id           pki/x\nlease_duration     10m\nlease_renewable    true\n",
        ),
        (
            "lease revoke pki/x",
            vec![("PUT /v1/sys/leases/revoke/pki/x", r#"{"sync":false}"#, OK)],
            0,
            "All revocation operations queued successfully!\n",
        ),
        (
            "lease revoke -prefix -sync pki/",
            vec![(
                "PUT /v1/sys/leases/revoke-prefix/pki",
                r#"{"sync":true}"#,
                OK,
            )],
            0,
            "Success! Revoked any leases with prefix: pki\n",
        ),
        (
            "lease revoke -prefix -f pki",
            vec![("PUT /v1/sys/leases/revoke-force/pki", "", OK)],
            0,
            "Success! Force revoked any leases with prefix: pki\n",
        ),
        (
            "audit enable -path=f -description=one file file_path=/a",
            vec![(
                "PUT /v1/sys/audit/f",
                r#"{"type":"file","description":"one","options":{"file_path":"/a"},"local":false}"#,
                OK,
            )],
            0,
            "Success! Enabled the file audit device at: f/\n",
        ),
        (
            "audit list",
            list(devices),
            0,
            "Path    Type    Description\n----    ----    -----------\nf/      file    one\n",
        ),
        (
            "audit list -detailed",
            list(devices),
            0,
            "Path    Type    Description    Replication    Options\n\
             ----    ----    -----------    -----------    -------\n\
             f/      file    one            replicated     file_path=/a log_raw=true\n",
        ),
        (
            "audit list",
            list(r#"{"data":{}}"#),
            2,
            "No audit devices are enabled.\n",
        ),
        ("audit list -format=json", list(r#"{"data":{}}"#), 0, "{}\n"),
        (
            "audit disable f/",
            vec![("DELETE /v1/sys/audit/f", "", OK)],
            0,
            "Success! Disabled audit device (if it was enabled) at: f/\n",
        ),
    ]);
}

const MOUNT: Asked = ("GET /v1/sys/internal/ui/mounts/kv/a", "", V2);
const NEWEST: &str =
    r#"{"data":{"data":{"x":"1","y":"2"},"metadata":{"version":5,"destroyed":false}}}"#;
const WRITTEN: &str = r#"{"data":{"version":6}}"#;

#[test]
fn versions_of_secrets() {
    let gone = r#"{"data":{"data":null,"metadata":{"version":1,"destroyed":true}}}"#;
    let table = "Key        Value\n---        -----\nversion    6\n";
    let shown = "== Secret Path ==\nkv/data/a\n\n=== Metadata ===\nKey        Value\n---        -----\nversion    6\n";
    let denied = r#"{"errors":["permission denied"]}"#;
    let old = ("GET /v1/kv/data/a?version=3", "", NEWEST);
    let newest = ("GET /v1/kv/data/a", "", NEWEST);
    check(vec![
        (
            "kv delete -versions=1,2 -versions=3 kv/a",
            vec![
                MOUNT,
                ("PUT /v1/kv/delete/a", r#"{"versions":["1","2","3"]}"#, OK),
            ],
            0,
            "Success! Data deleted (if it existed) at: kv/data/a\n",
        ),
        (
            "kv undelete -versions=1 kv/a",
            vec![
                MOUNT,
                ("PUT /v1/kv/undelete/a", r#"{"versions":["1"]}"#, OK),
            ],
            0,
            "Success! Data written to: kv/undelete/a\n",
        ),
        (
            "kv destroy -versions=1 kv/a",
            vec![MOUNT, ("PUT /v1/kv/destroy/a", r#"{"versions":["1"]}"#, OK)],
            0,
            "Success! Data written to: kv/destroy/a\n",
        ),
        (
            "kv rollback -version=3 kv/a",
            vec![
                MOUNT,
                newest,
                old,
                (
                    "PUT /v1/kv/data/a",
                    r#"{"data":{"x":"1","y":"2"},"options":{"cas":5}}"#,
                    WRITTEN,
                ),
            ],
            0,
            table,
        ),
        (
            "kv rollback -version=3 kv/a",
            vec![MOUNT, newest, ("GET /v1/kv/data/a?version=3", "", gone)],
            2,
            "",
        ),
        (
            "kv patch -remove-data=x kv/a y=3",
            vec![
                MOUNT,
                (
                    "PATCH /v1/kv/data/a",
                    r#"{"data":{"x":null,"y":"3"},"options":{}}"#,
                    WRITTEN,
                ),
            ],
            0,
            shown,
        ),
        (
            "kv patch -remove-data=x kv/a y=3",
            vec![
                MOUNT,
                ("PATCH /v1/kv/data/a", "", denied),
                newest,
                (
                    "PUT /v1/kv/data/a",
                    r#"{"data":{"y":"3"},"options":{"cas":5}}"#,
                    WRITTEN,
                ),
            ],
            0,
            shown,
        ),
        (
            "kv patch -method=patch kv/a y=3",
            vec![MOUNT, ("PATCH /v1/kv/data/a", "", denied)],
            2,
            "",
        ),
        (
            "kv patch -method=rw -cas=4 kv/a y=3",
            vec![
                MOUNT,
                newest,
                (
                    "PUT /v1/kv/data/a",
                    r#"{"data":{"x":"1","y":"3"},"options":{"cas":4}}"#,
                    WRITTEN,
                ),
            ],
            0,
            shown,
        ),
        (
            "kv get -field=x kv/a",
            vec![MOUNT, ("GET /v1/kv/data/a", "", gone)],
            2,
            "",
        ),
    ]);
}

#[test]
fn metadata_of_secrets() {
    let metadata = r#"{"data":{"current_version":10,"custom_metadata":{"a":"b"},"versions":{"10":{"destroyed":false},"9":{"destroyed":true}}}}"#;
    check(vec![
        (
            "kv metadata get kv/a",
            vec![MOUNT, ("GET /v1/kv/metadata/a", "", metadata)],
            0,
            "\
== Metadata Path ==
kv/metadata/a

======= Metadata =======
Key                Value
---                -----
current_version    10
custom_metadata    map[a:b]

==== Version 9 ====
Key          Value
---          -----
destroyed    true

=== Version 10 ===
Key          Value
---          -----
destroyed    false
",
        ),
        (
            "kv metadata put -max-versions=5 -delete-version-after=3h -cas-required -custom-metadata=a=b kv/a",
            vec![
                MOUNT,
                (
                    "PUT /v1/kv/metadata/a",
                    r#"{"max_versions":5,"delete_version_after":"3h","cas_required":true,"custom_metadata":{"a":"b"}}"#,
                    OK,
                ),
            ],
            0,
            "Success! Data written to: kv/metadata/a\n",
        ),
        (
            "kv metadata patch -cas-required=false -remove-custom-metadata=a kv/a",
            vec![
                MOUNT,
                (
                    "PATCH /v1/kv/metadata/a",
                    r#"{"cas_required":false,"custom_metadata":{"a":null}}"#,
                    OK,
                ),
            ],
            0,
            "Success! Data written to: kv/metadata/a\n",
        ),
        (
            "kv metadata delete kv/a",
            vec![MOUNT, ("DELETE /v1/kv/metadata/a", "", OK)],
            0,
            "Success! Data deleted (if it existed) at: kv/metadata/a\n",
        ),
        (
            "kv enable-versioning kv/",
            vec![(
                "POST /v1/sys/mounts/kv/tune",
                r#"{"options":{"version":"2"}}"#,
                OK,
            )],
            0,
            "Success! Tuned the secrets engine at: kv/\n",
        ),
    ]);
}

#[test]
fn the_rest() {
    let help = r#"{"help":"Request: x\n","openapi":{"openapi":"3.0.2"}}"#;
    let versions = r#"{"data":{"keys":["2.7.2"],"key_info":{"2.7.2":{"build_date":"2026-10-26T20:32:27Z","timestamp_installed":"2026-12-17T12:09:42Z"}}}}"#;
    check(vec![
        (
            "unwrap hvs.w",
            vec![(
                "PUT /v1/sys/wrapping/unwrap",
                r#"{"token":"hvs.w"}"#,
                r#"{"data":{"a":1}}"#,
            )],
            0,
            "Key    Value\n---    -----\na      1\n",
        ),
        (
            "path-help x/",
            vec![("GET /v1/x?help=1", "", help)],
            0,
            "Request: x\n",
        ),
        (
            "path-help -format=json x",
            vec![("GET /v1/x?help=1", "", help)],
            0,
            "{\n  \"openapi\": \"3.0.2\"\n}\n",
        ),
        (
            "version-history",
            vec![("GET /v1/sys/version-history?list=true", "", versions)],
            0,
            "Version    Installation Time       Build Date\n\
             -------    -----------------       ----------\n\
             2.7.2      2026-12-17T12:09:42Z    2026-10-26T20:32:27Z\n",
        ),
        (
            "operator seal",
            vec![("PUT /v1/sys/seal", "", OK)],
            0,
            "Success! Vault is sealed.\n",
        ),
        (
            "patch x/y a=b",
            vec![("PATCH /v1/x/y", r#"{"a":"b"}"#, OK)],
            0,
            "Success! Data written to: x/y\n",
        ),
        (
            "read x a=1 a=2",
            vec![("GET /v1/x?a=1&a=2", "", r#"{"data":{"b":"c"}}"#)],
            0,
            "Key    Value\n---    -----\nb      c\n",
        ),
        (
            "delete x version=1",
            vec![("DELETE /v1/x?version=1", "", OK)],
            0,
            "Success! Data deleted (if it existed) at: x\n",
        ),
        (
            "list -limit=1 -after=b x",
            vec![(
                "GET /v1/x?after=b&limit=1&list=true",
                "",
                r#"{"data":{"keys":["c"]}}"#,
            )],
            0,
            "Keys\n----\nc\n",
        ),
    ]);
}
