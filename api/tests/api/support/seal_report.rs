//! The seal report's view of the test barrier and the test seal wrap.

use std::sync::atomic::Ordering;

use strongroom_api::ports::{OuterEncryption, ReportedKey, SealInventory, ValueHeader};

use super::Cluster;

pub(super) fn header(stored: &[u8]) -> ValueHeader {
    let (outer, version, parts) = match *stored {
        [b'B', term, ..] => (OuterEncryption::Barrier, term, 0),
        [b'W', version, ..] => (OuterEncryption::Envelope, version - b'0', 1),
        [b'H', version, ..] => (OuterEncryption::Whole, version - b'0', 1),
        [b'D', version, ..] => (OuterEncryption::Direct, version - b'0', 1),
        _ => (OuterEncryption::Unrecognized, 0, 0),
    };
    ValueHeader {
        outer,
        version: version.into(),
        parts,
    }
}

pub(super) fn inventory(cluster: &Cluster) -> SealInventory {
    let active = cluster.seal_key.load(Ordering::SeqCst);
    let key = |version| ReportedKey {
        seal: "pkcs11".to_owned(),
        seal_type: "pkcs11",
        label: format!("key-{version}"),
        version,
        state: if version == active {
            "active"
        } else {
            "decrypt-only"
        },
        usage: ReportedKey::ENCRYPTION,
        mechanism: "CKM_AES_GCM",
        in_hsm: true,
        ..ReportedKey::default()
    };
    let whole = ValueHeader {
        outer: OuterEncryption::Whole,
        version: active,
        parts: 1,
    };
    SealInventory {
        keys: (1..=active).map(key).collect(),
        root_key: whole,
        keyring: whole,
        recovery_key: whole,
        barrier_keys: cluster.term.load(Ordering::SeqCst).into(),
        has_break_glass_key: false,
    }
}
