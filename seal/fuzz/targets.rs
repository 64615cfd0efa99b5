//! Fuzz targets: what must hold for any bytes in the place of an envelope, of shares, or of the
//! seal configuration.
//!
//! Seal keys are new in each process, so an input that fails only after it has authenticated does
//! not fail in the next one.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a panic is how a target reports"
)]
#![allow(clippy::disallowed_methods, reason = "tests of the ciphers")]

use std::sync::Arc;

use strongroom_seal::{
    config::{SealConfig, ShareConfig},
    hsm::{Hsm, NamedSeal, Seal, StaticKey},
    inspect, shares,
    wrap::{SealWrapper, is_partial},
};
use tokio::runtime::{Builder, Runtime};

const VALUE: &[u8] = b"value";
const SHARING: ShareConfig = ShareConfig {
    shares: 3,
    threshold: 2,
};

type Check = dyn Fn(&[u8]) + Send + Sync;

pub(crate) struct Target {
    /// Valid inputs.
    pub(crate) seeds: Vec<Vec<u8>>,
    pub(crate) check: Box<Check>,
}

pub(crate) fn named(name: &str) -> Target {
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    match name {
        "envelopes" => envelopes(runtime),
        "shares" => shares(),
        "configuration" => configuration(runtime),
        _ => panic!("there is no target {name}"),
    }
}

fn node(seals: u8) -> Hsm {
    let seal = |at: u8| NamedSeal {
        name: Some(at.to_string()),
        seal: Seal::Static(vec![Arc::new(StaticKey::new(
            "a".to_owned(),
            [at; 32].into(),
        ))]),
        disabled: false,
    };
    Hsm::with_seals((0..seals).map(seal).collect(), false).unwrap()
}

/// With several seals, it has a break-glass key too.
async fn cluster(seals: u8) -> (Hsm, SealConfig) {
    let hsm = node(seals);
    let key = hsm
        .establish_key(&hsm.plan_key().await.unwrap())
        .await
        .unwrap();
    let mut config = SealConfig::new(SHARING, vec![key]);
    hsm.open(&config).await.unwrap();
    if seals > 1 {
        config = hsm
            .with_break_glass(&config, b"glass", SHARING)
            .await
            .unwrap();
        hsm.open(&config).await.unwrap();
    }
    (hsm, config)
}

/// No envelope opens but the one that was made, and nothing opens to another value.
fn envelopes(runtime: Runtime) -> Target {
    let (mut seeds, mut readers) = (Vec::new(), Vec::new());
    for seals in [1, 2] {
        runtime.block_on(async {
            let wrapper = SealWrapper::new(cluster(seals).await.0);
            let envelope = wrapper.wrap("p", VALUE).await.unwrap();
            seeds.extend([
                envelope.clone(),
                wrapper.hsm_seal("p", VALUE).await.unwrap(),
            ]);
            readers.push((wrapper, envelope));
        });
    }
    let check = Box::new(move |input: &[u8]| {
        let _ = (inspect::describe(input), is_partial(input));
        for (reader, envelope) in &readers {
            assert_eq!(
                runtime.block_on(reader.unwrap("p", input)).is_ok(),
                input == envelope
            );
            // Of several slots, one that is whole is enough.
            let whole = runtime.block_on(reader.hsm_open("p", input));
            assert!(whole.ok().is_none_or(|value| value == VALUE));
        }
    });
    Target { seeds, check }
}

/// Input: `threshold | length of a share | shares`. Their order makes no difference, and what they
/// add up to can be shared again.
fn shares() -> Target {
    let mut seed = vec![2, 6];
    seed.extend(
        shares::split(VALUE, 2, 2)
            .unwrap()
            .iter()
            .flat_map(|share| share.iter()),
    );
    let check = Box::new(|input: &[u8]| {
        let [threshold, length @ 1..=u8::MAX, rest @ ..] = input else {
            return;
        };
        let mut given: Vec<_> = rest.chunks(usize::from(*length)).collect();
        let Ok(secret) = shares::combine(&given, *threshold) else {
            return;
        };
        given.reverse();
        assert_eq!(*shares::combine(&given, *threshold).unwrap(), *secret);
        let again = shares::split(&secret, *threshold, *threshold).unwrap();
        assert_eq!(*shares::combine(&again, *threshold).unwrap(), *secret);
    });
    Target {
        seeds: vec![seed],
        check,
    }
}

/// What parses can be stored and parsed again, and opens only by a key of the cluster's.
fn configuration(runtime: Runtime) -> Target {
    let real = [1, 2].map(|seals| runtime.block_on(cluster(seals)).1);
    let seeds = real
        .iter()
        .map(|config| config.to_json().unwrap())
        .collect();
    let check = Box::new(move |input: &[u8]| {
        let Ok(config) = SealConfig::from_json(input) else {
            return;
        };
        assert_eq!(
            SealConfig::from_json(&config.to_json().unwrap()).unwrap(),
            config
        );
        if runtime.block_on(node(2).open(&config)).is_ok() {
            let mut known = real.iter().flat_map(SealConfig::parts);
            assert!(known.any(|key| config.active_parts().any(|part| part.canary == key.canary)));
        }
    });
    Target { seeds, check }
}

#[test]
fn the_targets_hold_for_their_seeds() {
    for target in ["envelopes", "shares", "configuration"].map(named) {
        target.seeds.iter().for_each(|seed| (target.check)(seed));
    }
}
