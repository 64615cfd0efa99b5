//! The engine as its users see it; OpenSSL checks what comes out.

mod cas;
pub(crate) mod costs;
mod crls;
mod leaves;
mod ml_dsa;
mod reimport;
mod tidying;

use std::{path::PathBuf, process::Command, time::Duration};

use rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject as _};
use serde_json::{Value, json};
use strongroom_kit::{Operation, RequestFields, remote::ServerTrust, testing::TestMount};
use tempfile::TempDir;

use super::{endpoints, x509};

/// A folder that OpenSSL finds files in.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, content).unwrap();
        path
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    /// The output of `openssl req` with this `string_mask`, for `key.pem` unless the arguments name
    /// a key.
    fn request(&self, string_mask: &str, arguments: &str) -> String {
        if !self.0.path().join("key.pem").exists() {
            self.openssl("ecparam -genkey -name prime256v1 -out key.pem");
        }
        self.write(
            "config",
            format!("[req]\ndistinguished_name=dn\nstring_mask={string_mask}\n[dn]\n"),
        );
        self.openssl(&format!("req -new -config config -key key.pem {arguments}"))
    }

    fn csr(&self, arguments: &str) -> String {
        self.request("utf8only", arguments)
    }

    /// The certificate of a response, as OpenSSL prints it.
    fn describe(&self, response: &Value) -> String {
        self.write("described.pem", text(response, "certificate"));
        one_line(&self.openssl("x509 -in described.pem -noout -text -certopt no_sigdump,no_pubkey"))
    }

    /// What `openssl` says; its mistakes too.
    fn openssl(&self, arguments: &str) -> String {
        let mut command = Command::new("openssl");
        command
            .args(arguments.split_whitespace())
            .current_dir(self.0.path());
        let output = command.output().expect("openssl is installed");
        let text = [output.stdout, output.stderr].concat();
        String::from_utf8_lossy(&text).into_owned()
    }
}

#[expect(clippy::disallowed_methods, reason = "OpenSSL has a clock of its own")]
fn mount_of(table: &strongroom_kit::Endpoints) -> TestMount<'_> {
    let mut mount = TestMount::new(table);
    mount.now_ms = u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap();
    mount
}

fn write(mount: &TestMount<'_>, path: &str, body: Value) -> Value {
    let done = mount.data(Operation::Write, path, body);
    done.unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn read(mount: &TestMount<'_>, path: &str) -> Value {
    let done = mount.data(Operation::Read, path, "{}");
    done.unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// What an answer that is no JSON holds.
fn raw(mount: &TestMount<'_>, path: &str) -> Vec<u8> {
    let answer = mount.run_blocking(Operation::Read, path, "{}").unwrap();
    answer.data.unwrap().to_vec()
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(work)
}

fn text<'v>(value: &'v Value, field: &str) -> &'v str {
    let found = value[field].as_str();
    found.unwrap_or_else(|| panic!("no {field} in {value}"))
}

fn root(mount: &TestMount<'_>) -> Value {
    write(
        mount,
        "root/generate/internal",
        json!({ "common_name": "Root", "key_type": "ec", "ttl": "700h" }),
    )
}

/// A mount with a root and the permissive role `r`.
fn issuing_mount(table: &strongroom_kit::Endpoints) -> TestMount<'_> {
    let mount = mount_of(table);
    root(&mount);
    write(
        &mount,
        "roles/r",
        json!({ "allow_any_name": true, "allowed_uri_sans": "*", "key_type": "ec", "ttl": "1h" }),
    );
    mount
}

/// Issues a certificate and revokes it. Returns its serial number.
fn revoke_new(mount: &TestMount<'_>) -> String {
    let issued = write(mount, "issue/r", json!({ "common_name": "a" }));
    write(
        mount,
        "revoke",
        json!({ "serial_number": issued["serial_number"] }),
    );
    text(&issued, "serial_number").to_owned()
}

fn patch(mount: &TestMount<'_>, path: &str, body: Value) -> Value {
    mount.data(Operation::Patch, path, body).unwrap()
}

#[track_caller]
fn refusal(mount: &TestMount<'_>, path: &str, body: Value) -> String {
    match mount.run_blocking(Operation::Write, path, &body) {
        Ok(_) => panic!("{path} accepted {body}"),
        Err(why) => why.to_string(),
    }
}

fn warnings(mount: &TestMount<'_>, path: &str, body: Value) -> String {
    mount
        .run_blocking(Operation::Write, path, body)
        .unwrap()
        .warnings
        .join("\n")
}

/// The stored paths that start with `prefix`.
fn stored(mount: &TestMount<'_>, prefix: &str) -> Vec<String> {
    let paths = mount.data.paths().into_iter().map(|(path, _)| path);
    paths.filter(|path| path.starts_with(prefix)).collect()
}

fn overwrite(mount: &TestMount<'_>, path: &str, value: Option<&[u8]>) {
    let transaction = strongroom_kit::Transaction::new(&mount.data);
    transaction.write(
        path.to_owned(),
        value.map(|value| value.to_vec().into()),
        false,
    );
    assert!(mount.data.commit(transaction.finish()));
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

#[test]
fn a_chain_from_root_to_server_is_what_openssl_wants() {
    let (table, files) = (endpoints(), Files::new());
    let (top, below) = (mount_of(&table), mount_of(&table));
    files.write("root.pem", text(&root(&top), "certificate"));

    let request = json!({ "common_name": "Intermediate", "key_type": "ec" });
    let request = write(&below, "intermediate/generate/internal", request);
    let signed = json!({ "csr": request["csr"], "common_name": "Intermediate", "ttl": "600h", "max_path_length": 0 });
    let signed = write(&top, "root/sign-intermediate", signed);
    let whole = json!({ "certificate": signed["ca_chain"].as_array().unwrap().iter().map(|one| one.as_str().unwrap()).collect::<Vec<_>>().join("\n") });
    let imported = write(&below, "intermediate/set-signed", whole);
    assert_eq!(imported["imported_issuers"].as_array().unwrap().len(), 2);

    let urls = json!({ "issuing_certificates": "http://pki.test/ca", "ocsp_servers": "http://pki.test/ocsp", "crl_distribution_points": "http://pki.test/crl" });
    write(&below, "config/urls", urls);
    let role = json!({ "allowed_domains": "example.com", "allow_subdomains": true, "key_type": "ec", "organization": "A,B", "country": "CH", "allowed_uri_sans": "*", "allowed_other_sans": "*" });
    write(&below, "roles/web", role);
    let wanted = json!({ "common_name": "a.example.com", "alt_names": "b.example.com,x@c.example.com", "ip_sans": "1.2.3.4,::1", "uri_sans": "spiffe://a/b", "other_sans": "1.3.6.1.4.1.311.20.2.3;UTF8:me@corp", "ttl": "1h" });
    let issued = write(&below, "issue/web", wanted);
    files.write("leaf.pem", text(&issued, "certificate"));
    files.write("key.pem", text(&issued, "private_key"));
    files.write("intermediate.pem", text(&issued, "issuing_ca"));
    assert_eq!(issued["ca_chain"].as_array().unwrap().len(), 2);

    let checked = files.openssl("verify -x509_strict -purpose sslserver -verify_hostname b.example.com -CAfile root.pem -untrusted intermediate.pem leaf.pem");
    assert_eq!(checked, "leaf.pem: OK\n");
    let shown = files.openssl("x509 -in leaf.pem -noout -text -certopt no_sigdump,no_pubkey");
    for part in [
        "Subject: C = CH, O = A + O = B, CN = a.example.com",
        "Digital Signature, Key Encipherment, Key Agreement",
        "TLS Web Server Authentication, TLS Web Client Authentication",
        "DNS:a.example.com, DNS:b.example.com",
        "email:x@c.example.com",
        "IP Address:1.2.3.4, IP Address:0:0:0:0:0:0:0:1",
        "URI:spiffe://a/b",
        "othername: UPN::me@corp",
        "OCSP - URI:http://pki.test/ocsp",
        "CA Issuers - URI:http://pki.test/ca",
        "URI:http://pki.test/crl",
    ] {
        assert!(shown.contains(part), "{part} is not in {shown}");
    }
    let own = files.openssl("x509 -in leaf.pem -noout -pubkey");
    assert_eq!(files.openssl("pkey -in key.pem -pubout"), own);
}

#[test]
fn openssl_and_webpki_accept_and_refuse_what_they_should() {
    let (table, files) = (endpoints(), Files::new());
    let [old, new, below] = [(); 3].map(|()| mount_of(&table));
    let (old_root, new_root) = (root(&old), root(&new));
    let sign = |by, request: Value, domains: &str| {
        let ask = json!({ "csr": request["csr"], "common_name": "Intermediate", "ttl": "600h", "permitted_dns_domains": domains });
        write(by, "root/sign-intermediate", ask)
    };
    let ask = json!({ "common_name": "Intermediate", "key_type": "ec" });
    let first = sign(
        &old,
        write(&below, "intermediate/generate/internal", ask),
        "example.com,a.test",
    );
    write(
        &below,
        "intermediate/set-signed",
        json!({ "certificate": first["certificate"] }),
    );
    let ask = json!({ "common_name": "Intermediate", "key_ref": "default" });
    let crossed = sign(
        &new,
        write(&below, "intermediate/cross-sign", ask),
        "example.com",
    );
    let issue = |name: &str, is_server: bool| {
        write(
            &below,
            "roles/r",
            json!({ "allow_any_name": true, "key_type": "ec", "server_flag": is_server }),
        );
        write(
            &below,
            "issue/r",
            json!({ "common_name": name, "ttl": "1h" }),
        )
    };
    let name = "a.example.com";
    let (leaf, client, outside) = (issue(name, true), issue(name, false), issue("a.test", true));
    for (chain, name, hours, outcome) in [
        ([&leaf, &first, &old_root], name, 0, "OK"),
        ([&leaf, &crossed, &new_root], name, 0, "OK"),
        ([&leaf, &first, &new_root], name, 0, "local issuer"),
        ([&leaf, &first, &old_root], name, 2, "has expired"),
        ([&leaf, &first, &old_root], "b.example.com", 0, "mismatch"),
        ([&client, &first, &old_root], name, 0, "purpose"),
        ([&outside, &crossed, &new_root], "a.test", 0, "subtree"),
    ] {
        let [leaf, issuer, root] = chain.map(|one| text(one, "certificate"));
        for (file, pem) in [("leaf", leaf), ("issuer", issuer), ("root", root)] {
            files.write(file, pem);
        }
        let at = below.now_ms / 1000 + hours * 3600;
        let message = files.openssl(&format!("verify -purpose sslserver -verify_hostname {name} -attime {at} -CAfile root -untrusted issuer leaf"));
        assert!(message.contains(outcome), "{outcome}: {message}");
        let [leaf, issuer] =
            [leaf, issuer].map(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap());
        let at = UnixTime::since_unix_epoch(Duration::from_secs(at));
        let webpki = ServerTrust::from_ca_pem(root).verifier().unwrap();
        let message =
            webpki.verify_server_cert(&leaf, &[issuer], &name.try_into().unwrap(), &[], at);
        assert_eq!(message.is_ok(), outcome == "OK", "{outcome}: {message:?}");
    }
}

#[test]
fn what_is_revoked_is_in_the_list_and_known_to_ocsp() {
    let (table, files) = (endpoints(), Files::new());
    let mut mount = mount_of(&table);
    files.write("root.pem", text(&root(&mount), "certificate"));
    let role = json!({ "allow_any_name": true, "key_type": "ec" });
    write(&mount, "roles/any", role);
    let mut serials = Vec::new();
    for name in ["good", "bad"] {
        let issued = write(
            &mount,
            "issue/any",
            json!({ "common_name": name, "ttl": "1h" }),
        );
        files.write(&format!("{name}.pem"), text(&issued, "certificate"));
        serials.push(text(&issued, "serial_number").to_owned());
    }
    let before = raw(&mount, "crl");
    assert_eq!(raw(&mount, "crl"), before, "it is made once");
    let bad = json!({ "serial_number": serials[1].replace(':', "-") });
    let revoked = write(&mount, "revoke", bad.clone());
    assert_eq!(write(&mount, "revoke", bad), revoked);

    files.write("crl.pem", raw(&mount, "crl/pem"));
    assert!(
        files
            .openssl("crl -in crl.pem -CAfile root.pem -noout")
            .contains("verify OK")
    );
    let check = |name: &str| {
        files.openssl(&format!(
            "verify -crl_check -CAfile root.pem -CRLfile crl.pem {name}.pem"
        ))
    };
    assert_eq!(check("good"), "good.pem: OK\n");
    assert!(check("bad").contains("certificate revoked"));
    assert_eq!(
        read(&mount, &format!("cert/{}", serials[1]))["revocation_time"],
        revoked["revocation_time"]
    );

    files.openssl("ocsp -issuer root.pem -cert good.pem -cert bad.pem -reqout request.der");
    mount.body = std::fs::read(files.0.path().join("request.der")).unwrap();
    let response = mount.run_blocking(Operation::Write, "ocsp", "{}").unwrap();
    files.write("response.der", response.data.unwrap());
    let message = files.openssl("ocsp -issuer root.pem -cert good.pem -cert bad.pem -no_nonce -reqin request.der -respin response.der -CAfile root.pem");
    for part in ["Response verify OK", "good.pem: good", "bad.pem: revoked"] {
        assert!(message.contains(part), "{part} is not in {message}");
    }
}

#[test]
fn only_its_own_key_revokes_a_certificate() {
    let table = endpoints();
    let mount = mount_of(&table);
    root(&mount);
    let role = json!({ "allow_any_name": true, "key_type": "ec", "ttl": "1h" });
    write(&mount, "roles/any", role);
    let [own, other] =
        ["own", "other"].map(|name| write(&mount, "issue/any", json!({ "common_name": name })));
    let serial = text(&own, "serial_number");
    for (key, revokes) in [
        ("", false),
        (text(&own, "certificate"), false),
        (text(&other, "private_key"), false),
        (text(&own, "private_key"), true),
    ] {
        let body = json!({ "serial_number": serial, "private_key": key });
        let outcome = mount.run_blocking(Operation::Write, "revoke-with-key", body);
        assert_eq!(outcome.is_ok(), revokes, "{outcome:?}");
        let shown = read(&mount, &format!("cert/{serial}"));
        assert_eq!(shown["revocation_time"] != 0, revokes);
    }
}

#[test]
fn the_end_of_a_lease_revokes_a_certificate_that_is_still_valid() {
    let table = endpoints();
    let mut mount = mount_of(&table);
    root(&mount);
    let mut role =
        json!({ "allow_any_name": true, "key_type": "ec", "ttl": "1h", "generate_lease": true });
    write(&mount, "roles/leased", role.clone());
    let long = json!({ "common_name": "a", "not_after": "2999-01-01T00:00:00Z" });
    let permit = json!({ "leaf_not_after_behavior": "permit" });
    write(&mount, "issuer/default", permit);
    let refused = mount.run_blocking(Operation::Write, "issue/leased", long);
    assert!(refused.unwrap_err().to_string().contains("max_lease_ttl"));
    role["no_store"] = true.into();
    assert_eq!(write(&mount, "roles/not", role)["generate_lease"], false);
    for (passed, is_revoked) in [(3_000, true), (3_600, false)] {
        let wanted = json!({ "common_name": "a" });
        let response = mount.run_blocking(Operation::Write, "issue/leased", wanted);
        let lease = response.unwrap().lease.unwrap();
        assert_eq!((lease.ttl, lease.renewable), (3_600, false));
        let kept: serde_json::Map<_, _> = serde_json::from_slice(&lease.internal).unwrap();
        let path = format!("cert/{}", kept["serial_number"].as_str().unwrap());
        let kept = RequestFields::from(kept);
        mount.now_ms += passed * 1000;
        for _ in 0..2 {
            block_on(mount.with_transaction(&kept, async |cx| table.revoke_lease(cx, &kept).await))
                .unwrap();
        }
        assert_eq!(read(&mount, &path)["revocation_time"] != 0, is_revoked);
    }
}

#[test]
fn tidying_removes_what_has_expired_when_it_is_due() {
    let table = endpoints();
    let mut mount = mount_of(&table);
    root(&mount);
    let role = json!({ "allow_any_name": true, "key_type": "ec" });
    write(&mount, "roles/any", role);
    // More than one step removes.
    for ttl in ["1h"; 150].into_iter().chain(["5h", "100h"]) {
        write(
            &mount,
            "issue/any",
            json!({ "common_name": "a", "ttl": ttl }),
        );
    }
    // The root is among them.
    for (hours, enabled, left) in [(3, false, 153), (0, true, 3), (9, true, 3), (1, true, 2)] {
        let auto = json!({ "enabled": enabled, "interval_duration": "10h", "tidy_cert_store": true, "safety_buffer": "1h" });
        write(&mount, "config/auto-tidy", auto);
        mount.now_ms += hours * 3_600_000;
        block_on(
            mount.with_transaction(&RequestFields::default(), async |cx| {
                table.run_periodic_task(cx).await
            }),
        )
        .unwrap();
        let listed = mount.data(Operation::List, "certs", "{}").unwrap();
        assert_eq!(listed["keys"].as_array().unwrap().len(), left, "{hours}");
    }
    assert_eq!(read(&mount, "tidy-status")["cert_store_deleted_count"], 1);
}

#[test]
fn deltas_hold_what_the_complete_list_does_not() {
    let (table, files) = (endpoints(), Files::new());
    let mount = mount_of(&table);
    root(&mount);
    write(
        &mount,
        "roles/any",
        json!({ "allow_any_name": true, "key_type": "ec" }),
    );
    write(
        &mount,
        "config/crl",
        json!({ "auto_rebuild": true, "enable_delta": true }),
    );
    let issued = write(
        &mount,
        "issue/any",
        json!({ "common_name": "a", "ttl": "1h" }),
    );
    write(
        &mount,
        "revoke",
        json!({ "serial_number": issued["serial_number"] }),
    );
    let list = |path: &str| {
        files.write("crl.pem", raw(&mount, path));
        files.openssl("crl -in crl.pem -noout -text")
    };
    assert!(list("crl/pem").contains("No Revoked Certificates"));
    let delta = list("crl/delta/pem");
    assert!(
        delta.contains("Serial Number: ") && delta.contains("Delta CRL Indicator: critical"),
        "{delta}"
    );
    read(&mount, "crl/rotate");
    assert!(list("crl/pem").contains("Serial Number: "));
    assert!(list("crl/delta/pem").contains("No Revoked Certificates"));
}

#[test]
fn keys_lie_behind_the_hsm_and_nothing_else_holds_them() {
    let table = endpoints();
    let mount = mount_of(&table);
    root(&mount);
    write(
        &mount,
        "keys/generate/internal",
        json!({ "key_type": "ed25519" }),
    );
    let all = mount.data.paths();
    let secrets: Vec<_> = all
        .iter()
        .filter(|(path, _)| path.starts_with("secret/"))
        .collect();
    assert_eq!(secrets.len(), 2);
    assert!(secrets.iter().all(|(_, is_wrapped)| *is_wrapped));
}

#[test]
fn invalid_requests_are_refused_with_their_cause() {
    let table = endpoints();
    let mount = mount_of(&table);
    root(&mount);
    let role = json!({ "allowed_domains": "example.com", "allow_subdomains": true, "key_type": "ec", "max_ttl": "24h" });
    write(&mount, "roles/web", role);
    for (path, body, want) in [
        (
            "issue/web",
            json!({ "common_name": "a.example.com", "alt_names": "x@example.com" }),
            "email address x@example.com not allowed by this role",
        ),
        (
            "issue/web",
            json!({ "common_name": "a.example.org" }),
            "common name a.example.org not allowed by this role",
        ),
        (
            "issue/web",
            json!({ "common_name": "a.example.com", "alt_names": "q.example.org" }),
            "subject alternate name q.example.org not allowed by this role",
        ),
        (
            "issue/web",
            json!({}),
            "common_name is required, unless the role has require_cn=false, or has use_csr_common_name=true and the CSR contains one",
        ),
        (
            "issue/web",
            json!({ "common_name": "a.example.com", "ip_sans": "1.2.3" }),
            "the value \"1.2.3\" is not a valid IP address",
        ),
        (
            "issue/web",
            json!({ "common_name": "a.example.com", "uri_sans": "http://x/" }),
            "the role does not allow URI SANs, which were given in the API",
        ),
        (
            "issue/web",
            json!({ "common_name": "a.example.com", "other_sans": "1.2.3;UTF8:x" }),
            "other SAN OID 1.2.3 not allowed by this role",
        ),
        (
            "issue/web",
            json!({ "common_name": "a.example.com", "other_sans": "1.2.3;foo" }),
            "could not parse requested other SAN: expected a colon in other SAN \"1.2.3;foo\"",
        ),
        (
            "issue/web",
            json!({ "common_name": "a.example.com", "user_ids": "x" }),
            "user_id x is not allowed by this role",
        ),
        (
            "issue/web",
            json!({ "common_name": "a.example.com", "serial_number": "x" }),
            "serial_number x not allowed by this role",
        ),
        (
            "issue/web",
            json!({ "common_name": "a.example.com", "format": "x" }),
            "format must be pem, der or pem_bundle",
        ),
        (
            "issue/nope",
            json!({ "common_name": "a.example.com" }),
            "unknown role: nope",
        ),
        ("sign/web", json!({ "csr": "" }), "\"csr\" is empty"),
        ("sign/web", json!({ "csr": "x" }), "csr contains no data"),
        (
            "issuer/nope/issue/web",
            json!({ "common_name": "a.example.com" }),
            "1 error occurred:\n\t* could not fetch the CA certificate (was one set?): unable to find PKI issuer for reference: nope\n\n",
        ),
        (
            "config/urls",
            json!({ "issuing_certificates": "foo" }),
            "invalid URL in issuing_certificates: foo",
        ),
        (
            "config/crl",
            json!({ "expiry": "x" }),
            "given expiry could not be decoded: time: invalid duration \"x\"",
        ),
        (
            "config/crl",
            json!({ "enable_delta": true }),
            "enable_delta needs auto_rebuild: without it, every revocation rebuilds the complete CRL",
        ),
        (
            "config/issuers",
            json!({ "default": "nope" }),
            "Error resolving issuer reference: unable to find PKI issuer for reference: nope",
        ),
        (
            "config/issuers",
            json!({ "default": "default" }),
            "default must be the name or ID of an issuer",
        ),
        (
            "config/ca",
            json!({ "pem_bundle": "" }),
            "'pem_bundle' and 'certificate' parameters were empty",
        ),
        (
            "revoke",
            json!({ "serial_number": "aa:bb" }),
            "certificate with serial aa:bb not found.",
        ),
        ("revoke", json!({}), "set serial_number or certificate"),
        (
            "root/generate/internal",
            json!({ "common_name": "x", "key_type": "foo" }),
            "unknown key type foo",
        ),
        (
            "root/generate/internal",
            json!({ "common_name": "x", "issuer_name": "default" }),
            "reserved keyword 'default' can not be used as issuer name",
        ),
        (
            "issuer/default",
            json!({ "usage": "foo" }),
            "Unable to parse specified usages: [foo] - valid values are crl-signing,issuing-certificates,ocsp-signing,read-only",
        ),
    ] {
        let error = mount
            .run_blocking(Operation::Write, path, &body)
            .unwrap_err();
        assert_eq!(error.to_string(), want, "{path} {body}");
    }
}

#[test]
fn templates_in_a_role_are_about_the_caller() {
    let table = endpoints();
    let mut mount = mount_of(&table);
    root(&mount);
    let role = json!({ "allowed_domains": "{{identity.entity.name}}.example.com", "allowed_domains_template": true, "allow_bare_domains": true, "allow_glob_domains": true, "key_type": "ec" });
    write(&mount, "roles/own", role);
    let issue = |mount: &TestMount<'_>, name: &str| {
        let body = json!({ "common_name": name, "ttl": "1h" });
        mount
            .run_blocking(Operation::Write, "issue/own", body)
            .is_ok()
    };
    assert!(!issue(&mount, "ann.example.com"), "nobody");
    mount.entity_id = "1";
    for (name, asked, want) in [
        ("ann", "ann.example.com", true),
        ("ann", "bob.example.com", false),
        ("*", "bob.example.com", false),
    ] {
        mount.names = [("1".to_owned(), name.to_owned())].into();
        assert_eq!(issue(&mount, asked), want, "{name} {asked}");
    }
}

#[test]
fn only_what_is_public_needs_no_token() {
    let table = endpoints();
    let open = table
        .rows()
        .filter(|row| row.auth == strongroom_kit::AuthRequirement::None);
    for row in open {
        let is_public = row.pattern.contains("acme/")
            || ["ca", "crl", "cert/", "ocsp", "issuers"]
                .iter()
                .any(|start| row.pattern.starts_with(start))
            || ["/der", "/pem", "/json", "/crl", "/delta"]
                .iter()
                .any(|end| row.pattern.ends_with(end));
        assert!(
            is_public && !row.pattern.ends_with("new-eab"),
            "{}",
            row.pattern
        );
    }
}

#[test]
fn serial_number_source_json_ignores_the_csrs() {
    let (table, files) = (endpoints(), Files::new());
    let mount = mount_of(&table);
    root(&mount);
    files.openssl("req -new -newkey ed25519 -nodes -keyout key.pem -out csr.pem -subj /CN=a/serialNumber=fromcsr");
    let csr = std::fs::read_to_string(files.0.path().join("csr.pem")).unwrap();
    let role = |source: &str| json!({ "allow_any_name": true, "key_type": "any", "allowed_serial_numbers": "*", "ttl": "1h", "serial_number_source": source });
    for (source, requested, want) in [
        ("json-csr", "", Some("fromcsr")),
        ("json", "", None),
        ("json", "fromjson", Some("fromjson")),
    ] {
        write(&mount, "roles/r", role(source));
        let signed = write(
            &mount,
            "sign/r",
            json!({ "csr": csr, "serial_number": requested }),
        );
        files.write("leaf.pem", text(&signed, "certificate"));
        let subject = files.openssl("x509 -in leaf.pem -noout -subject -nameopt sep_multiline");
        let number = subject
            .lines()
            .find_map(|line| line.trim().strip_prefix("serialNumber="));
        assert_eq!(number, want, "{source}: {subject}");
    }
    mount.data.set_feature_level(1);
    for (source, reason) in [
        ("csr", "unknown serial_number_source"),
        ("json", "needs feature level 2"),
    ] {
        let refused = mount
            .data(Operation::Write, "roles/r", role(source))
            .unwrap_err();
        assert!(refused.to_string().contains(reason), "{refused}");
    }
    let response = write(&mount, "roles/r", role("json-csr"));
    assert_eq!(response["serial_number_source"], "json-csr");
    let stored = block_on(
        mount.with_transaction(&RequestFields::default(), async |cx| {
            cx.store.get_or_not_found::<crate::role::PkiRole>("r").await
        }),
    );
    assert_eq!(stored.unwrap().serial_number_source, "");
}

#[test]
fn trailing_bytes_in_a_subject_or_public_key_are_never_signed() {
    use crate::{
        asn1::{self, DistinguishedName},
        keys::{PkiKeyType, PkiPrivateKey, PkiSignatureScheme},
    };

    let table = endpoints();
    let mount = mount_of(&table);
    root(&mount);
    let role = json!({ "allow_any_name": true, "key_type": "any" });
    write(&mount, "roles/any", role);
    let key = block_on(PkiPrivateKey::generate(PkiKeyType::Ed25519)).unwrap();
    let subject = DistinguishedName(vec![(asn1::COMMON_NAME, vec!["a.test".to_owned()])]).to_der();
    let public = key.public_key_der().unwrap();
    // A NULL at the end of a short sequence.
    let padded = |der: &[u8]| [&[der[0], der[1] + 2], &der[2..], &[5, 0]].concat();
    for (subject, public, want) in [
        (subject.clone(), public.clone(), None),
        (
            padded(&subject),
            public.clone(),
            Some("the subject is malformed"),
        ),
        (
            subject,
            padded(&public),
            Some("the public key is malformed"),
        ),
    ] {
        let info = asn1::sequence(|der| {
            der.next().write_u8(0);
            der.next().write_der(&subject);
            der.next().write_der(&public);
            asn1::write_extension_request(der.next(), &[]);
        });
        let csr = block_on(key.sign_tbs(PkiSignatureScheme::Ed25519, info)).unwrap();
        let csr = json!({ "csr": x509::encode_pem("CERTIFICATE REQUEST", &csr), "common_name": "a.test", "ttl": "1h" });
        let ca = x509::TbsCertificate {
            serial: &[1],
            issuer: &subject,
            subject: &subject,
            not_before: 0,
            not_after: 4_000_000_000,
            public_key_der: &public,
            extensions: &[asn1::basic_constraints(Some(None))],
        };
        let ca = block_on(ca.sign(&key, PkiSignatureScheme::Ed25519)).unwrap();
        let ca = json!({ "certificate": x509::encode_pem("CERTIFICATE", &ca) });
        for (path, body) in [
            ("sign/any", &csr),
            ("sign-verbatim", &csr),
            ("root/sign-intermediate", &csr),
            ("root/sign-self-issued", &ca),
            ("issuers/import/cert", &ca),
        ] {
            let error = mount.data(Operation::Write, path, body).err();
            assert_eq!(
                error,
                want.map(strongroom_kit::Failure::bad_request),
                "{path}"
            );
        }
    }
}
