use strongroom_api::mounts::Mount;

use crate::{
    FindingEffect, SourceProduct, engines, methods,
    testing::{convert_mount, source_snapshot},
};

#[test]
fn roles_that_an_older_vault_checks_less_are_reported() {
    let ssh = r#"{"key_type":"ca","allow_user_certificates":true}"#;
    let jwt = r#"{"user_claim":"sub","bound_subject":"a"}"#;
    for (version, is_reported) in [("1.14.10", true), ("1.17.6", false)] {
        let records = [("roles/a", ssh.to_owned()), ("role/a", jwt.to_owned())];
        let mut source = source_snapshot(SourceProduct::Vault, records);
        source.version = version.to_owned();
        let ssh = convert_mount(
            &source,
            Mount::new("ssh/", "ssh", ""),
            Vec::new(),
            engines::convert,
        );
        let jwt = convert_mount(
            &source,
            Mount::new("auth/jwt/", "jwt", ""),
            Vec::new(),
            methods::convert,
        );
        for (findings, field) in [
            (ssh.findings, "allow_empty_principals"),
            (jwt.findings, "bound_audiences"),
        ] {
            let mut changes = findings
                .iter()
                .filter(|it| it.effect == FindingEffect::Changed);
            assert_eq!(
                changes.any(|it| it.reason.contains(field)),
                is_reported,
                "{version} {field}"
            );
        }
    }
}
