//! Several seals and the break-glass key, on seals without an HSM;
//! `node/tests/blackbox/multiseal.rs` has real ones.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures_util::FutureExt as _;
use zeroize::Zeroizing;

use super::{
    Hsm, NamedSeal, Seal,
    race::{self, GraceStart},
};
use crate::{
    config::{BreakGlass, SealConfig, ShareConfig},
    error::HsmError,
    secret::SecretBytes,
    software::protector::{RemoteKey, StaticKey},
    wrap::{SealWrapper, is_partial},
};

const SHARING: ShareConfig = ShareConfig {
    shares: 3,
    threshold: 2,
};

/// A key server that can be away.
#[derive(Default)]
struct Server(AtomicBool);

#[async_trait::async_trait]
impl RemoteKey for Server {
    fn name(&self) -> String {
        "key".to_owned()
    }

    async fn encrypt(&self, plaintext: &[u8]) -> Result<String, HsmError> {
        Ok(hex::encode(plaintext))
    }

    async fn decrypt(&self, ciphertext: &str) -> Result<SecretBytes, HsmError> {
        if self.0.load(Ordering::SeqCst) {
            return Err(HsmError::Timeout);
        }
        Ok(hex::decode(ciphertext).unwrap().into())
    }
}

fn in_file(byte: u8) -> NamedSeal {
    let key = StaticKey::new("a".to_owned(), Zeroizing::new([byte; 32]));
    Seal::Static(vec![Arc::new(key)]).into()
}

fn remote(server: &Arc<Server>) -> NamedSeal {
    Seal::Remote(Arc::<Server>::clone(server)).into()
}

async fn founded(seals: Vec<NamedSeal>, break_glass: &[u8]) -> (Hsm, SealConfig) {
    let hsm = Hsm::with_seals(seals, false).unwrap();
    let intent = hsm.plan_key().await.unwrap();
    let config = SealConfig::new(SHARING, vec![hsm.establish_key(&intent).await.unwrap()]);
    hsm.open(&config).await.unwrap();
    let config = hsm
        .with_break_glass(&config, break_glass, SHARING)
        .await
        .unwrap();
    hsm.open(&config).await.unwrap();
    (
        hsm,
        SealConfig::from_json(&config.to_json().unwrap()).unwrap(),
    )
}

async fn opened(seals: Vec<NamedSeal>, config: &SealConfig) -> Hsm {
    let hsm = Hsm::with_seals(seals, false).unwrap();
    hsm.open(config).await.unwrap();
    hsm
}

#[tokio::test]
async fn a_seal_that_is_away_is_left_out_and_fetched_later() {
    let server = Arc::<Server>::default();
    let (_, config) = founded(vec![remote(&server), in_file(1)], b"glass").await;
    let only_remote = opened(vec![remote(&server)], &config).await;
    server.0.store(true, Ordering::SeqCst);
    // Its key is in memory, and would not be after a restart.
    let refused = only_remote.prove_any_seal(&config).await;
    assert!(
        matches!(
            refused,
            Err(HsmError::Timeout | HsmError::Unavailable { .. })
        ),
        "{refused:?}"
    );

    let hsm = opened(vec![remote(&server), in_file(1)], &config).await;
    assert_eq!(hsm.unavailable_seals(&config), ["transit"]);
    hsm.prove_any_seal(&config).await.unwrap();
    let refused = hsm.wrap_core("p", b"value").await;
    assert!(
        matches!(refused, Err(HsmError::Unavailable { .. })),
        "{refused:?}"
    );
    let partial = hsm
        .wrap_core_with_available_seals("p", b"value")
        .await
        .unwrap();
    assert!(is_partial(&partial));
    // Not "damaged": nobody may give it up.
    assert_ne!(
        only_remote.unwrap_core("p", &partial).await.unwrap_err(),
        HsmError::Rejected
    );

    server.0.store(false, Ordering::SeqCst);
    hsm.open_missing_parts().await;
    let whole = hsm.wrap_core("p", b"value").await.unwrap();
    assert!(!is_partial(&whole));
    assert_eq!(
        &*only_remote.unwrap_core("p", &whole).await.unwrap(),
        b"value"
    );
}

#[tokio::test]
async fn a_spare_data_key_is_complete_and_valid_only_for_the_keys_that_wrapped_it() {
    let server = Arc::<Server>::default();
    let (hsm, config) = founded(vec![remote(&server), in_file(1)], b"glass").await;
    let is_valid = async |spare| hsm.unwrap_spare_dek(spare).await.unwrap().is_some();
    assert!(is_valid(hsm.wrap_spare_dek().await.unwrap()).await);

    let spare = hsm.wrap_spare_dek().await.unwrap();
    hsm.set_failed_unseal_trial(&config, Some("it failed".to_owned()));
    assert!(!is_valid(spare).await);
    hsm.set_failed_unseal_trial(&config, None);

    let spare = hsm.wrap_spare_dek().await.unwrap();
    hsm.set_opened(None);
    hsm.open(&config).await.unwrap();
    assert!(!is_valid(spare).await);

    server.0.store(true, Ordering::SeqCst);
    let without_remote = opened(vec![remote(&server), in_file(1)], &config).await;
    assert!(without_remote.wrap_spare_dek().await.is_none());
}

#[tokio::test]
async fn a_seal_that_hangs_holds_nobody_up() {
    let hangs = || std::future::pending().boxed();
    let answers = || std::future::ready(Ok(1)).boxed();
    assert_eq!(
        race::first_success(vec![("a", hangs()), ("b", answers())]).await,
        Ok(1)
    );
    let all =
        race::collect_outcomes(vec![hangs(), answers()], GraceStart::AfterSuccess, |_| true).await;
    assert_eq!(all, [Err(HsmError::Timeout), Ok(1)]);
}

#[tokio::test]
async fn no_damage_makes_another_value() {
    let (hsm, config) = founded(vec![in_file(1), remote(&Arc::default())], b"glass").await;
    let broken = Hsm::with_seals(vec![in_file(2)], true).unwrap();
    broken.unlock(&config, b"glass").unwrap();
    broken.open(&config).await.unwrap();
    let whole = hsm.wrap_core("p", b"value").await.unwrap();
    let envelope = SealWrapper::new(hsm.clone())
        .wrap("p", b"value")
        .await
        .unwrap();
    for hsm in [hsm, broken] {
        let reader = SealWrapper::new(hsm);
        assert_eq!(reader.unwrap("p", &envelope).await.unwrap(), "value");
        assert_eq!(reader.hsm_open("p", &whole).await.unwrap(), "value");
        for (path, one, other) in [("q", &envelope, &whole), ("p", &whole, &envelope)] {
            assert_eq!(reader.unwrap(path, one).await, Err(HsmError::Rejected));
            assert_eq!(reader.hsm_open(path, other).await, Err(HsmError::Rejected));
        }
        let flipped = |blob: &[u8], at: usize| {
            let mut blob = blob.to_vec();
            blob[at] ^= 1 << (at % 8);
            blob
        };
        for at in 0..envelope.len() {
            assert_eq!(
                reader.unwrap("p", &envelope[..at]).await,
                Err(HsmError::Rejected),
                "{at}"
            );
            // A flip in the header may name another key.
            let refused = reader.unwrap("p", &flipped(&envelope, at)).await;
            assert!(
                matches!(
                    refused,
                    Err(HsmError::Rejected | HsmError::KeyUnknown { .. })
                ),
                "{at}: {refused:?}"
            );
        }
        for at in 0..whole.len() {
            assert_eq!(
                reader.hsm_open("p", &whole[..at]).await,
                Err(HsmError::Rejected),
                "{at}"
            );
            // Another slot may be whole.
            let read = reader.hsm_open("p", &flipped(&whole, at)).await;
            assert!(read.ok().is_none_or(|read| read == "value"), "{at}");
        }
    }
}

#[tokio::test]
async fn the_break_glass_key_is_neither_replaced_on_disk_nor_taken_unasked() {
    let (hsm, config) = founded(vec![in_file(1)], b"glass").await;
    assert_eq!(hsm.unlock(&config, b"glass"), Err(HsmError::Rejected));
    let (_, thiefs) = founded(vec![in_file(2)], b"his own").await;
    let forged = config.with_break_glass(BreakGlass::clone(thiefs.break_glass().unwrap()));
    assert_eq!(hsm.open(&forged).await, Err(HsmError::Rejected));

    let asks = Hsm::with_seals(vec![in_file(1)], true).unwrap();
    assert_eq!(asks.unlock(&config, b"his own"), Err(HsmError::Rejected));
    asks.unlock(&forged, b"his own").unwrap();
    asks.open(&forged).await.unwrap();
    // The real seal is there, and opens nothing for him.
    let blob = hsm.wrap_core("p", b"value").await.unwrap();
    assert_eq!(
        asks.unwrap_core("p", &blob).await.unwrap_err(),
        HsmError::Rejected
    );
    assert_eq!(asks.open(&config).await, Err(HsmError::Locked));
}

#[tokio::test]
async fn verification_uses_every_seal_that_has_a_slot() {
    let server = Arc::<Server>::default();
    let (hsm, config) = founded(vec![remote(&server), in_file(1)], b"glass").await;
    let envelope = SealWrapper::new(hsm.clone()).wrap("a", b"value").await;
    let whole = hsm.wrap_core("a", b"value").await.unwrap();
    for stored in [&envelope.unwrap(), &whole] {
        assert_eq!(&*hsm.verify("a", stored).await.unwrap().unwrap(), b"value");
    }

    // A read is content with the first slot.
    let slots = crate::slots::parse(&whole).unwrap();
    let end_of_second_slot = whole.len() - slots.break_glass.len() - 4;
    let mut damaged = whole.clone();
    damaged[end_of_second_slot - 1] ^= 1;
    hsm.unwrap_core("a", &damaged).await.unwrap();
    let failure = hsm.verify("a", &damaged).await.unwrap().unwrap_err();
    assert!(failure.to_string().contains("`static` does not decrypt"));

    server.0.store(true, Ordering::SeqCst);
    let one_away = opened(vec![remote(&server), in_file(1)], &config).await;
    let in_a_task = tokio::spawn(async move {
        let part = config.active().unwrap();
        one_away.inspect_key(&config, part).await.unwrap_err();
        one_away.verify("a", &whole).await.unwrap_err();
    });
    in_a_task.await.unwrap();
}
