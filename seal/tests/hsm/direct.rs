//! Direct seal wrap on a real SoftHSM.

use crate::{
    common::{Token, block_on, establish, isolated},
    isolation::helper_for,
};
use futures_util::future::join_all;
use std::time::Duration;
use strongroom_seal::{
    hsm::{Hsm, HsmConfig, HsmError, Mechanism, NamedSeal, Seal},
    inspect::{ValueLayer, describe},
    wrap::{SealWrapper, is_direct, is_partial, wrapped_by},
};

const CHUNK: usize = 8192;
/// Bytes before the first slot's length, and of that length and the value's ID.
const HEAD: usize = 10;
const SLOT_HEAD: usize = 4 + 16;

async fn wrapper(config: HsmConfig) -> SealWrapper {
    let hsm = Hsm::start(config).unwrap();
    establish(&hsm).await.unwrap();
    SealWrapper::new(hsm)
}

fn value(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8).collect()
}

/// The chunks of a value that one seal has wrapped, each with its length.
fn chunks(stored: &[u8]) -> Vec<&[u8]> {
    let (mut rest, mut found) = (&stored[HEAD + SLOT_HEAD..stored.len() - 4], Vec::new());
    while !rest.is_empty() {
        let (chunk, tail) = rest.split_at(2 + usize::from(u16::from_be_bytes([rest[0], rest[1]])));
        found.push(chunk);
        rest = tail;
    }
    found
}

/// A well-formed value with the head and ID of `stored`.
fn rebuilt(stored: &[u8], chunks: &[&[u8]]) -> Vec<u8> {
    let slot = [&stored[HEAD + 4..HEAD + SLOT_HEAD], &chunks.concat()].concat();
    let len = u32::try_from(slot.len()).unwrap().to_be_bytes();
    [&stored[..HEAD], &len, &slot, &[0; 4]].concat()
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_hsm_processes_every_chunk_every_time() {
    isolated("the_hsm_processes_every_chunk_every_time", |token| {
        block_on(async {
            let wrapper = wrapper(token.chaos_config()).await;
            // The first encryption finds out who generates the IV.
            wrapper.wrap_direct("p", b"first").await.unwrap();
            for (len, count) in [(0, 1), (CHUNK, 1), (CHUNK + 1, 2), (2 << 20, 256)] {
                let calls = || ["C_EncryptInit", "C_DecryptInit"].map(|name| token.calls(name));
                let before = calls();
                let stored = wrapper.wrap_direct("p", &value(len)).await.unwrap();
                for _ in 0..2 {
                    let read = wrapper.unwrap_direct("p", &stored).await.unwrap();
                    assert!(read == value(len));
                }
                // Proofs of the key add to both.
                let after = calls();
                assert!(after[0] >= before[0] + count && after[1] > before[1] + 2 * count);
                let layer = ValueLayer::Direct {
                    key_version: 1,
                    seals: 1,
                    wrapped: 1,
                    chunks: count,
                };
                assert_eq!((describe(&stored), wrapped_by(&stored)), (layer, Some(1)));
            }
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_operation_takes_two_calls() {
    isolated("an_operation_takes_two_calls", |token| {
        block_on(async {
            let wrapper = wrapper(token.chaos_config()).await;
            let stored = wrapper.wrap_direct("p", &value(9 * CHUNK)).await.unwrap();
            wrapper.unwrap_direct("p", &stored).await.unwrap();
            for name in ["C_Encrypt", "C_Decrypt"] {
                assert!(token.calls(name) <= token.calls(&format!("{name}Init")));
            }

            token.order("roomy 500");
            let stored = wrapper.wrap_direct("p", b"value").await.unwrap();
            assert_eq!(wrapper.unwrap_direct("p", &stored).await.unwrap(), "value");
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_backlog_of_writes_shares_few_proofs() {
    isolated("a_backlog_of_writes_shares_few_proofs", |token| {
        block_on(async {
            const WRITES: usize = 128;
            let wrapper = wrapper(token.chaos_config()).await;
            wrapper.wrap_direct("p", b"first").await.unwrap();
            token.order("delay 1 all");
            let calls = || ["C_EncryptInit", "C_DecryptInit"].map(|name| token.calls(name));
            let before = calls();
            let writes = join_all((0..WRITES).map(|_| wrapper.wrap_direct("p", b"value"))).await;
            assert!(writes.iter().all(Result::is_ok));
            let after = calls();
            // A session's own proof encrypts once and decrypts twice.
            let session_proofs = after[0] - before[0] - WRITES;
            let proofs = (after[1] - before[1]).saturating_sub(2 * session_proofs);
            assert!(proofs <= WRITES / 8, "{proofs}");
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn background_work_waits_for_a_slow_seal() {
    isolated("background_work_waits_for_a_slow_seal", |token| {
        let other = Token::at(&token.dir.join("fast"));
        other.init();
        let fast = HsmConfig {
            helper: Some(helper_for(&other)),
            call_deadline: Duration::from_secs(30),
            ..other.config()
        };
        let slow = HsmConfig {
            max_parallel: 8,
            call_deadline: Duration::from_secs(30),
            ..token.chaos_config()
        };
        let seals = [("fast", fast), ("slow", slow)].map(|(name, config)| NamedSeal {
            name: Some(name.to_owned()),
            ..Seal::Hsm(Box::new(config)).into()
        });
        block_on(async {
            let hsm = Hsm::with_seals(seals.into(), false).unwrap();
            establish(&hsm).await.unwrap();
            hsm.open_missing_parts().await;
            hsm.wrap_core("p", b"first").await.unwrap();
            let request = SealWrapper::new(hsm);
            let background = request.waiting_for_all_seals();

            token.order("hang C_Encrypt");
            let partial = async |wrapper: &SealWrapper| {
                let wrapped = tokio::try_join!(
                    wrapper.wrap("p", b"value"),
                    wrapper.hsm_seal("p", b"value"),
                    wrapper.wrap_direct("p", b"value"),
                );
                <[_; 3]>::from(wrapped.unwrap()).map(|stored| is_partial(&stored))
            };
            let requests = async {
                let partial = partial(&request).await;
                // One more grace period, which outlasts any that background work could have.
                assert!(is_partial(&request.hsm_seal("p", b"value").await.unwrap()));
                token.order("");
                partial
            };
            let partial = tokio::join!(requests, partial(&background));
            assert_eq!(partial, ([true; 3], [false; 3]));
        });
    });
}

async fn rejects_tampering(config: HsmConfig) {
    let wrapper = wrapper(config).await;
    let stored = wrapper.wrap_direct("p", &value(3 * CHUNK)).await.unwrap();
    let other = wrapper.wrap_direct("p", &value(3 * CHUNK)).await.unwrap();
    let (own, foreign) = (chunks(&stored), chunks(&other));
    assert_eq!(rebuilt(&stored, &own), stored);
    let mut flipped = stored.clone();
    flipped[CHUNK] ^= 1;
    for (what, changed) in [
        ("reordered", rebuilt(&stored, &[own[1], own[0], own[2]])),
        ("cut off", rebuilt(&stored, &own[..2])),
        ("without its start", rebuilt(&stored, &own[1..])),
        ("without chunks", rebuilt(&stored, &[])),
        (
            "extended",
            rebuilt(&stored, &[own[0], own[1], own[2], own[2]]),
        ),
        ("spliced", rebuilt(&stored, &[own[0], foreign[1], own[2]])),
        ("flipped", flipped),
    ] {
        let read = wrapper.unwrap_direct("p", &changed).await;
        assert_eq!(read.err(), Some(HsmError::Rejected), "{what}");
    }
    let moved = wrapper.unwrap_direct("q", &stored).await;
    assert_eq!(moved.err(), Some(HsmError::Rejected));

    // No kind of wrapping opens another, also not a chunk by itself.
    let short = wrapper.wrap_direct("p", b"short").await.unwrap();
    for direct in [&short[..], &chunks(&short)[0][2..]] {
        assert_eq!(wrapper.unwrap("p", direct).await, Err(HsmError::Rejected));
        assert_eq!(wrapper.hsm_open("p", direct).await, Err(HsmError::Rejected));
    }
    let envelope = wrapper.wrap("p", b"short").await.unwrap();
    let whole = wrapper.hsm_seal("p", b"short").await.unwrap();
    let len = u16::try_from(whole.len()).unwrap().to_be_bytes();
    let disguised = rebuilt(&short, &[&len, &whole]);
    assert!(is_direct(&disguised) && !is_direct(&envelope) && !is_direct(&whole));
    for other in [envelope, whole, disguised] {
        let read = wrapper.unwrap_direct("p", &other).await;
        assert_eq!(read, Err(HsmError::Rejected));
    }
    assert_eq!(wrapper.unwrap_direct("p", &short).await.unwrap(), "short");
}

#[test]
#[ignore = "needs SoftHSM"]
fn gcm_rejects_tampering() {
    isolated("gcm_rejects_tampering", |token| {
        block_on(rejects_tampering(token.config()));
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn cbc_with_hmac_rejects_tampering() {
    isolated("cbc_with_hmac_rejects_tampering", |token| {
        block_on(rejects_tampering(HsmConfig {
            mechanism: Some(Mechanism::AesCbcPadHmac),
            ..token.config()
        }));
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_rsa_key_is_refused() {
    isolated("an_rsa_key_is_refused", |token| {
        block_on(async {
            let config = HsmConfig {
                mechanism: Some(Mechanism::RsaOaep),
                ..token.config()
            };
            let wrapper = wrapper(config).await;
            assert!(wrapper.direct_refusal().unwrap().contains("RSA key"));
            let error = wrapper.wrap_direct("p", b"value").await.unwrap_err();
            assert!(error.to_string().contains("RSA key"), "{error}");
        });
    });
}
