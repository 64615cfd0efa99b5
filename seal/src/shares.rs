//! Recovery shares: Shamir's scheme in Vault's layout and field.
//!
//! In: a secret, or shares. Out: shares `y… | x` (one byte longer than the secret), or the secret.
//! With one share and a threshold of one, the share is the secret itself, as in Vault.
//!
//! The arithmetic is `blahaj`'s, which works in GF(2^8) modulo 0x11d; Vault works modulo 0x11b. The
//! two fields are isomorphic, so secrets and shares are mapped between them: the map sends 2 (a
//! generator of `blahaj`'s field) to 3 (a generator of Vault's).
//!
//! Invariants
//! - If there are several shares, each has its own random x, never 0 (a share at 0 would be the
//!   secret).
//! - A wrong set of shares is not detected here. The caller must verify the recovered key, by its
//!   stored record or by decrypting the seal key with it.

use blahaj::{Share, Sharks};
use rand::seq::SliceRandom;
use zeroize::Zeroizing;

use crate::secret::SecretBytes;

/// Why a secret could not be split, or shares could not be combined.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShareError {
    /// The parameters violate `1 ≤ threshold ≤ shares ≤ 255`, or the threshold is 1 with more than
    /// one share.
    #[error("the threshold must be between 2 and the number of shares, or both 1")]
    Threshold,
    /// The secret to split is empty.
    #[error("the secret is empty")]
    EmptySecret,
    /// Combining needs exactly the threshold of shares.
    #[error("{needed} shares are needed, {given} were given")]
    Count {
        /// The threshold.
        needed: u8,
        /// The number of shares provided.
        given: usize,
    },
    /// A share is too short, differs in length from the others, or has x = 0.
    #[error("a share is malformed")]
    Malformed,
    /// Two shares have the same x.
    #[error("a share was given twice")]
    Duplicate,
}

/// Splits `secret` into `shares` shares, any `threshold` of which reconstruct it.
///
/// # Errors
/// `Threshold` or `EmptySecret` for invalid parameters.
pub fn split(
    secret: &[u8],
    shares: u8,
    threshold: u8,
) -> Result<Vec<Zeroizing<Vec<u8>>>, ShareError> {
    check_threshold(shares, threshold)?;
    if secret.is_empty() {
        return Err(ShareError::EmptySecret);
    }
    if shares == 1 {
        return Ok(vec![Zeroizing::new(secret.to_vec())]);
    }

    let field = FieldIsomorphism::new();
    let mapped = Zeroizing::new(
        secret
            .iter()
            .map(|y| field.to_library_field(*y))
            .collect::<Vec<_>>(),
    );

    // All 255 points are computed and a random subset is kept, so that x is random as in Vault.
    let mut rng = crate::primitives::rng();
    let mut points: Vec<Share> = Sharks(threshold).dealer_rng(&mapped, &mut rng).collect();
    let (chosen, _) = points.partial_shuffle(&mut rng, usize::from(shares));
    Ok(chosen
        .iter()
        .map(|share| {
            let mut bytes = Zeroizing::new(Vec::<u8>::from(share));
            for byte in bytes.iter_mut() {
                *byte = field.to_vault_field(*byte);
            }
            // blahaj puts x first, Vault last.
            bytes.rotate_left(1);
            bytes
        })
        .collect())
}

/// Reconstructs the secret from exactly `threshold` shares.
///
/// # Errors
/// A [`ShareError`] if the set of shares is unusable. Shares of another secret are not detected.
pub fn combine<S: AsRef<[u8]>>(shares: &[S], threshold: u8) -> Result<SecretBytes, ShareError> {
    if threshold == 0 {
        return Err(ShareError::Threshold);
    }
    if shares.len() != usize::from(threshold) {
        return Err(ShareError::Count {
            needed: threshold,
            given: shares.len(),
        });
    }
    let len = shares.first().map_or(0, |share| share.as_ref().len());
    if len == 0 || shares.iter().any(|share| share.as_ref().len() != len) {
        return Err(ShareError::Malformed);
    }
    if let [only] = shares {
        return Ok(only.as_ref().to_vec().into());
    }

    let field = FieldIsomorphism::new();
    let mut seen = [false; 256];
    let mut points = Vec::with_capacity(shares.len());
    for share in shares {
        let Some((&x, y)) = share.as_ref().split_last() else {
            return Err(ShareError::Malformed);
        };
        if y.is_empty() || x == 0 {
            return Err(ShareError::Malformed);
        }
        match seen.get_mut(usize::from(x)) {
            Some(seen) if !*seen => *seen = true,
            _ => return Err(ShareError::Duplicate),
        }
        let mut point = Zeroizing::new(Vec::with_capacity(len));
        point.push(field.to_library_field(x));
        point.extend(y.iter().map(|y| field.to_library_field(*y)));
        points.push(Share::try_from(point.as_slice()).map_err(|_| ShareError::Malformed)?);
    }

    let mut secret = Sharks(threshold)
        .recover(&points)
        .map(Zeroizing::new)
        .map_err(|_| ShareError::Malformed)?;
    for byte in secret.iter_mut() {
        *byte = field.to_vault_field(*byte);
    }
    Ok(secret.into())
}

/// Derives the share at every coordinate from `shares`, a threshold of them. The result includes
/// all other shares of their split.
///
/// # Errors
/// As [`combine`].
pub fn derive_all<S: AsRef<[u8]>>(shares: &[S]) -> Result<Vec<Zeroizing<Vec<u8>>>, ShareError> {
    let threshold = u8::try_from(shares.len()).map_err(|_| ShareError::Threshold)?;
    let secret = combine(shares, threshold)?;
    if threshold == 1 {
        return Ok(vec![secret.into_zeroizing()]);
    }
    let share_at = |x: u8| {
        let given = shares.iter().map(AsRef::as_ref);
        if let Some(share) = given.clone().find(|share| share.last() == Some(&x)) {
            return Ok(Zeroizing::new(share.to_vec()));
        }
        // `combine` evaluates the polynomial at 0, so move `x` there. Subtraction is XOR.
        let mut moved = Vec::new();
        for share in given {
            let (own_x, y) = share.split_last().ok_or(ShareError::Malformed)?;
            moved.push(Zeroizing::new([y, &[own_x ^ x]].concat()));
        }
        let y = combine(&moved, threshold)?;
        Ok(Zeroizing::new([&y[..], &[x]].concat()))
    };
    (1..=u8::MAX).map(share_at).collect()
}

fn check_threshold(shares: u8, threshold: u8) -> Result<(), ShareError> {
    match (shares, threshold) {
        (1, 1) => Ok(()),
        (shares, 2..) if threshold <= shares => Ok(()),
        _ => Err(ShareError::Threshold),
    }
}

/// The isomorphism between the two fields, as tables.
struct FieldIsomorphism {
    to_vault: [u8; 256],
    from_vault: [u8; 256],
}

impl FieldIsomorphism {
    fn new() -> Self {
        let mut field = Self {
            to_vault: [0; 256],
            from_vault: [0; 256],
        };
        let mut library_element = 1_u8;
        let mut vault_element = 1_u8;
        for _ in 0..255 {
            field.insert_pair(library_element, vault_element);
            library_element = double(library_element, 0x1d);
            // Multiply by 3: doubling, plus the element itself.
            vault_element ^= double(vault_element, 0x1b);
        }
        field
    }

    fn insert_pair(&mut self, library_element: u8, vault_element: u8) {
        if let (Some(to), Some(from)) = (
            self.to_vault.get_mut(usize::from(library_element)),
            self.from_vault.get_mut(usize::from(vault_element)),
        ) {
            *to = vault_element;
            *from = library_element;
        }
    }

    #[expect(clippy::indexing_slicing, reason = "a u8 indexes 256 entries")]
    fn to_vault_field(&self, byte: u8) -> u8 {
        self.to_vault[usize::from(byte)]
    }

    #[expect(clippy::indexing_slicing, reason = "a u8 indexes 256 entries")]
    fn to_library_field(&self, byte: u8) -> u8 {
        self.from_vault[usize::from(byte)]
    }
}

/// Multiplies `byte` by 2 in GF(2^8) modulo 0x100 + `polynomial`.
fn double(byte: u8, polynomial: u8) -> u8 {
    (byte << 1) ^ if byte & 0x80 == 0 { 0 } else { polynomial }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Made once with pyshamir 1.1.0, whose field and layout are Vault's; the secret is the bytes
    /// 100 to 131.
    const THREE_OF_FIVE: [&str; 5] = [
        "edd44875e5ac3114ae710a51ffba803a175d37d7e9efd3d8cbd87627836c0f8704",
        "0e8e62dbd8cd9124567cda24c481cf8b67cc54d12d0cc04e83a7ced08e7ab904df",
        "639e7ae919b4fedde008ffa56bcccd364d31e76f23075d61fcc1864a9c879199f1",
        "06806457f20aa9908382ec62070771f2a131bd66094d11465f21738d398a7fff99",
        "6725cbff3cbd9ee76c0c8594e9440fa8a8385e8ac4296e564c3d6c20b2bc13cdd2",
    ];
    const TWO_OF_THREE: [&str; 3] = [
        "6baa0a8ce11a47d668463c1b145b155a30b32cdc8783345ae13b68967afe8a3974",
        "245559420febb1e49838305ebc19f95c598bdb8b549cdea7122a0d20650471bf31",
        "5fbd086c5116cbabeb85223e0bfea0555bdf2fd4de3f8e48e89c1dbac66c976d51",
    ];
    const SEVEN_OF_SEVEN: [&str; 7] = [
        "3591724cada1728f232ccd15f14bcd3546a82b83548873ebbcaa97637f2ce47be5",
        "a379ac4642845419b9b47ac7ade12b6e011286023a8706aa4e855fd1f4ebcdbe31",
        "992159761dd01ddbb8330fcfb83ed63d0fc8e42e4bf9b4dab6ba668a7bf51049b9",
        "bcc64102a5bafcff909ec03a649dadc317e0daa1a55c0ef8c92610ac73c5d3f2d9",
        "ffab2e4ce86c64d40891b2a674cd44b5ecccc27bfbfbb0c057ae646f25831d46fd",
        "be78b6656d75da41ff29c9c9958b01fb8367364b3a9335a34ccb13bd2fb1be9b35",
        "001b63de83c49dcce73d91a0aa3ed88eb118909f1e8730085b15357b2e8ea261e3",
    ];

    fn decode(shares: &[&str]) -> Vec<Vec<u8>> {
        shares
            .iter()
            .map(|share| hex::decode(share).unwrap())
            .collect()
    }

    #[test]
    fn combines_vault_shares() {
        let secret: Vec<u8> = (100..132).collect();
        let five = decode(&THREE_OF_FIVE);
        for pick in [[0, 1, 2], [4, 2, 0], [3, 1, 4], [2, 3, 4]] {
            let chosen = pick.map(|at| &five[at]);
            assert_eq!(&*combine(&chosen, 3).unwrap(), &secret, "{pick:?}");
        }
        let three = decode(&TWO_OF_THREE);
        assert_eq!(&*combine(&three[1..], 2).unwrap(), &secret);
        assert_eq!(&*combine(&decode(&SEVEN_OF_SEVEN), 7).unwrap(), &secret);
        let mixed = [&five[0], &five[1], &three[0]];
        assert_ne!(&*combine(&mixed, 3).unwrap(), &secret);
    }

    #[test]
    fn a_threshold_of_shares_yields_all_others() {
        let issued = |shares, threshold| {
            let shares = split(&[7; 32], shares, threshold).unwrap();
            shares.iter().map(|share| share.to_vec()).collect()
        };
        for (shares, threshold, count) in [
            (decode(&THREE_OF_FIVE), 3, 255),
            (decode(&TWO_OF_THREE), 2, 255),
            (issued(255, 4), 4, 255),
            (issued(1, 1), 1, 1),
        ] {
            let all = derive_all(&shares[..threshold]).unwrap();
            assert_eq!(all.len(), count);
            assert!(shares.iter().all(|it| all.iter().any(|one| **one == *it)));
        }
        assert!(derive_all(&[[1, 2], [3, 2]]).is_err());
    }

    /// Multiplication modulo 0x100 + `reduce`, by shift and add.
    fn multiply(mut a: u8, mut b: u8, reduce: u8) -> u8 {
        let mut product = 0;
        while b > 0 {
            if b & 1 == 1 {
                product ^= a;
            }
            a = double(a, reduce);
            b >>= 1;
        }
        product
    }

    #[test]
    fn the_map_is_an_isomorphism() {
        let field = FieldIsomorphism::new();
        for a in 0..=255_u8 {
            assert_eq!(field.to_library_field(field.to_vault_field(a)), a);
            for b in 0..=255_u8 {
                let (fa, fb) = (field.to_vault_field(a), field.to_vault_field(b));
                assert_eq!(field.to_vault_field(a ^ b), fa ^ fb, "sum of {a} and {b}");
                let product = field.to_vault_field(multiply(a, b, 0x1d));
                assert_eq!(product, multiply(fa, fb, 0x1b), "product of {a} and {b}");
            }
        }
    }

    #[test]
    fn parameters_are_checked() {
        for (shares, threshold, ok) in [
            (1, 1, true),
            (2, 2, true),
            (5, 3, true),
            (255, 255, true),
            (255, 2, true),
            (2, 1, false),
            (0, 0, false),
            (1, 0, false),
            (1, 2, false),
            (3, 4, false),
        ] {
            assert_eq!(
                split(b"s", shares, threshold).is_ok(),
                ok,
                "{threshold} of {shares}"
            );
        }
        assert_eq!(split(b"", 3, 2).unwrap_err(), ShareError::EmptySecret);
        let one = split(b"abc", 1, 1).unwrap();
        assert_eq!(one[0].as_slice(), b"abc");
        assert_eq!(&*combine(&one, 1).unwrap(), b"abc");
    }

    #[test]
    fn unusable_shares_are_refused() {
        let shares = decode(&THREE_OF_FIVE);
        let zero = {
            let mut share = shares[0].clone();
            *share.last_mut().unwrap() = 0;
            share
        };
        let (a, b, c) = (&shares[0], &shares[1], &shares[2]);
        let short = &c[1..].to_vec();
        let empty = &Vec::new();
        let (one, two) = (&vec![1], &vec![2]);
        fn combine_error(given: &[&Vec<u8>], threshold: u8) -> ShareError {
            combine(given, threshold).map(|_| ()).unwrap_err()
        }
        assert_eq!(
            combine_error(&[a, b], 3),
            ShareError::Count {
                needed: 3,
                given: 2
            }
        );
        assert_eq!(
            combine_error(&[a, b, c], 2),
            ShareError::Count {
                needed: 2,
                given: 3
            }
        );
        assert_eq!(combine_error(&[a, b, a], 3), ShareError::Duplicate);
        assert_eq!(combine_error(&[a, b, &zero], 3), ShareError::Malformed);
        assert_eq!(combine_error(&[a, b, short], 3), ShareError::Malformed);
        assert_eq!(
            combine_error(&[empty, empty, empty], 3),
            ShareError::Malformed
        );
        assert_eq!(combine_error(&[one, two], 2), ShareError::Malformed);
        assert_eq!(combine_error(&[], 0), ShareError::Threshold);
    }

    #[test]
    fn x_is_random_and_never_zero() {
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..40 {
            for share in split(b"secret", 5, 3).unwrap() {
                assert_eq!(share.len(), 7);
                let x = *share.last().unwrap();
                assert_ne!(x, 0);
                seen.insert(x);
            }
        }
        assert!(
            seen.len() > 80,
            "only {} distinct x coordinates",
            seen.len()
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn arbitrary_shares_never_panic(
            shares in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..6), 0..6),
            threshold in 0_u8..7,
        ) {
            if let Ok(secret) = combine(&shares, threshold) {
                prop_assert_eq!(shares.len(), usize::from(threshold));
                prop_assert!(!secret.is_empty());
            }
        }

        #[test]
        fn any_threshold_of_shares_gives_the_secret(
            secret in proptest::collection::vec(any::<u8>(), 1..40),
            (n, k) in (2_u8..=10).prop_flat_map(|n| (Just(n), 2..=n)),
        ) {
            let shares = split(&secret, n, k).unwrap();
            let k_usize = usize::from(k);
            prop_assert_eq!(&*combine(&shares[..k_usize], k).unwrap(), &secret[..]);
            prop_assert_eq!(&*combine(&shares[shares.len() - k_usize..], k).unwrap(), &secret[..]);
        }
    }
}
