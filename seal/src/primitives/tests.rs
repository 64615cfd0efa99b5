//! Known answers, for both backends.

use super::{HmacSha256, hkdf_sha256};

fn bytes<const N: usize>(text: &str) -> [u8; N] {
    hex::decode(text).unwrap().try_into().unwrap()
}

macro_rules! known_answers {
    ($backend:ident, $other:ident) => {
        mod $backend {
            use rand::Rng as _;

            use super::bytes;
            use crate::primitives::{$backend::*, $other as other};

            /// Test case 16 of McGrew and Viega, "The Galois/Counter Mode of Operation".
            #[test]
            fn aes_256_gcm() {
                let key = bytes(&"feffe9928665731c6d6a8f9467308308".repeat(2));
                let nonce = bytes("cafebabefacedbaddecaf888");
                let aad: [u8; 20] = bytes("feedfacedeadbeeffeedfacedeadbeefabaddad2");
                let plaintext: [u8; 60] = bytes(
                    "d9313225f88406e5a55909c5aff5269a86a7a9531534f7da2e4c303d8a318a72\
                     1c3c0c95956809532fcf0e2449a6b525b16aedf5aa0de657ba637b39",
                );
                let ciphertext: [u8; 60] = bytes(
                    "522dc1f099567d07f47f37a32a84427d643a8cdcbfe5c0c97598a2bd2555d1aa\
                     8cb08e48590dbb3da7b08b1056828838c5f61e6393ba7a0abcc9f662",
                );
                let tag = bytes("76fc6ece0f4e1768cddf8853bb2d551b");
                let cipher = Aes256Gcm::new(&key);
                let opened = cipher.decrypt(&nonce, &aad, &ciphertext, &tag);
                assert_eq!(*opened.unwrap(), plaintext);
                assert!(cipher.decrypt(&nonce, b"", &ciphertext, &tag).is_none());
                assert!(cipher.decrypt(&nonce, &aad, &plaintext, &tag).is_none());
                assert_eq!(
                    Aes256Gcm::encrypt_once(&key, b"head", &nonce, &aad, &plaintext).unwrap(),
                    [&b"head"[..], &nonce, &ciphertext, &tag].concat()
                );
            }

            #[test]
            fn the_other_backend_decrypts() {
                let key = [7; 32];
                for len in [0, 1, 16, 1000] {
                    let plaintext = vec![9; len];
                    let sealed = Aes256Gcm::new(&key).encrypt(b"h", || [3; 12], b"a", &plaintext);
                    let sealed = sealed.unwrap();
                    let rest = sealed.strip_prefix(b"h").unwrap();
                    let (nonce, rest) = rest.split_first_chunk().unwrap();
                    let (ciphertext, tag) = rest.split_last_chunk().unwrap();
                    let opened = other::Aes256Gcm::new(&key).decrypt(nonce, b"a", ciphertext, tag);
                    assert_eq!(*opened.unwrap(), plaintext);
                }
            }

            #[test]
            fn random_numbers_differ() {
                let [mut first, mut second] = [[0; 32]; 2];
                fill_random(&mut first).unwrap();
                fill_random(&mut second).unwrap();
                assert_ne!(first, second);
                assert_ne!(rng().next_u64(), rng().next_u64());
            }
        }
    };
}

known_answers!(aws_lc, rust_crypto);
known_answers!(rust_crypto, aws_lc);

/// RFC 4231, test case 2.
#[test]
fn hmac() {
    let mut mac = HmacSha256::new(b"Jefe");
    mac.update(b"what do ya want ");
    let mut copy = mac.clone();
    mac.update(b"else");
    copy.update(b"for nothing?");
    assert_eq!(
        hex::encode(copy.finalize()),
        "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
    );
}

/// RFC 5869, test case 1.
#[test]
fn hkdf() {
    let salt: [u8; 13] = bytes("000102030405060708090a0b0c");
    let info: [u8; 10] = bytes("f0f1f2f3f4f5f6f7f8f9");
    let key = hkdf_sha256(&salt, &[0x0b; 22], &[&info[..3], &info[3..]]);
    assert_eq!(
        hex::encode(*key.unwrap()),
        "3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf"
    );
}
