//! Text that is stored as it was sent must be readable by version 0.1.0 until the upgrade is
//! finalized.

use serde_json::json;
use strongroom_api::ports::LocalNode as _;

use crate::support::lab::Lab;

const KEY: &str = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAxWEgwwLT5/AK2Q4aG6UzXx1B0Mtt2/htsZ5JMy9QPYk=\n-----END PUBLIC KEY-----";

#[tokio::test]
async fn fractional_durations_and_indented_pem_need_level_2() {
    let lab = Lab::new(1).await;
    lab.set("sys/mounts/pki", json!({ "type": "pki" })).await;
    for kind in ["cert", "jwt", "kubernetes"] {
        lab.set(&format!("sys/auth/{kind}"), json!({ "type": kind }))
            .await;
    }
    lab.set("identity/oidc/key/k", json!({})).await;
    let root = json!({ "common_name": "a", "key_type": "ec" });
    let root = lab.set("pki/root/generate/internal", root).await;
    let ca = root["data"]["certificate"].as_str().unwrap();
    let sink = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = sink.local_addr().unwrap().to_string();
    let requests = |duration: &str, indent: &str| {
        let pem = |text: &str| format!("{indent}{}", text.replace('\n', &format!("\n{indent}")));
        let hcl = format!(r#"path "a" {{ max_wrapping_ttl = "{duration}" }}"#);
        let json = json!({ "path": [{ "a": { "min_wrapping_ttl": duration } }] }).to_string();
        let template = format!(r#"{{"a":{{{{time.now.plus.{duration}}}}}}}"#);
        let kubernetes = json!({ "kubernetes_host": format!("https://{address}"), "kubernetes_ca_cert": pem(ca), "disable_local_ca_jwt": true });
        let options =
            json!({ "address": address, "socket_type": "udp", "write_timeout": duration });
        let device = if indent.is_empty() {
            "sys/audit/a"
        } else {
            "sys/audit/b"
        };
        [
            ("sys/policy/a", json!({ "policy": hcl })),
            ("sys/policy/b", json!({ "policy": json })),
            ("pki/config/crl", json!({ "expiry": duration })),
            (
                "identity/oidc/role/a",
                json!({ "key": "k", "template": template }),
            ),
            ("identity/oidc/scope/a", json!({ "template": template })),
            ("auth/cert/certs/a", json!({ "certificate": pem(ca) })),
            (
                "auth/jwt/config",
                json!({ "jwt_validation_pubkeys": [pem(KEY)] }),
            ),
            ("auth/kubernetes/config", kubernetes),
            (device, json!({ "type": "socket", "options": options })),
        ]
    };
    for (path, body) in requests("90m", "") {
        lab.set(path, body).await;
    }
    for (path, body) in requests("1.5h", "  ") {
        let refused = lab.call(0, &format!("PUT {path}"), &lab.root, body).await;
        assert!(
            refused.error().contains("needs feature level 2"),
            "{path}: {refused:?}"
        );
    }
    lab.nodes[0]
        .core()
        .unwrap()
        .storage()
        .raise_feature_level(2);
    for (path, body) in requests("1.5h", "  ") {
        lab.set(path, body).await;
    }
}
