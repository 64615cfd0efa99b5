//! The KMIP messages of the seal, on one connection.
//!
//! Invariants
//! - No additional data is sent, because KMIP has a field for it only since 1.4.
//! - A ciphertext has one form, whichever version produced it: it ends with the tag. So it stays
//!   readable when the server is upgraded.

use strongroom_kmip::{
    protocol_version,
    spec::{algorithm, mode, operation, reason, state, status, tag},
    ttlv::{self, Item, Tag, Value},
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use zeroize::Zeroizing;

use super::error::KmipSealError;

const MAX_RESPONSE_BYTES: usize = 64 << 10;
const GCM_TAG_LEN: u8 = 16;
/// The minor versions of KMIP 1 that have Encrypt and Decrypt, in order of preference.
const MINORS: [i32; 3] = [4, 3, 2];
/// The first minor version with Discover Versions.
const DISCOVERY_MINOR: i32 = 1;
/// The first minor version in which the GCM tag has a field of its own.
const TAG_FIELD_MINOR: i32 = 4;

/// The result of an AES-GCM encryption.
#[derive(Debug, PartialEq)]
pub(super) struct GcmCiphertext {
    pub(super) iv: Vec<u8>,
    /// Ends with the tag.
    pub(super) data: Vec<u8>,
}

/// A connection whose protocol version is agreed. The caller limits the time.
pub(super) struct Session<S> {
    stream: S,
    minor: i32,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Session<S> {
    /// Selects the newest version that both sides have.
    pub(super) async fn start(stream: S) -> Result<Self, KmipSealError> {
        let mut session = Self {
            stream,
            minor: DISCOVERY_MINOR,
        };
        let offered = MINORS.map(protocol_version).into();
        session.minor = match session.call(operation::DISCOVER_VERSIONS, offered).await {
            Ok(payload) => {
                let is_listed =
                    |minor: &i32| payload.children().contains(&protocol_version(*minor));
                MINORS
                    .into_iter()
                    .find(is_listed)
                    .ok_or(KmipSealError::NoCommonVersion)?
            }
            // A server that can encrypt at all has 1.2.
            Err(KmipSealError::Refused {
                reason: reason::OPERATION_NOT_SUPPORTED,
            }) => 2,
            Err(error) => return Err(error),
        };
        Ok(session)
    }

    pub(super) async fn encrypt(
        &mut self,
        key_id: &str,
        iv: &[u8],
        plaintext: &[u8],
    ) -> Result<GcmCiphertext, KmipSealError> {
        let request = gcm_request(key_id, iv, plaintext);
        let payload = self.use_key(operation::ENCRYPT, key_id, request).await?;
        let data = bytes(&payload, tag::DATA).ok_or(KmipSealError::MissingField("Data"))?;
        // Without this field, the tag is already appended.
        let gcm_tag = bytes(&payload, tag::AUTHENTICATED_ENCRYPTION_TAG).unwrap_or_default();
        let has_tag = data.len() + gcm_tag.len() == plaintext.len() + usize::from(GCM_TAG_LEN);
        if !has_tag || data.starts_with(plaintext) {
            return Err(KmipSealError::NotGcm);
        }
        // A server may insist on generating the IV.
        let returned_iv = bytes(&payload, tag::IV_COUNTER_NONCE).filter(|iv| !iv.is_empty());
        Ok(GcmCiphertext {
            iv: returned_iv.unwrap_or(iv).to_vec(),
            data: [data, gcm_tag].concat(),
        })
    }

    pub(super) async fn decrypt(
        &mut self,
        key_id: &str,
        ciphertext: &GcmCiphertext,
    ) -> Result<Zeroizing<Vec<u8>>, KmipSealError> {
        let GcmCiphertext { iv, data } = ciphertext;
        let request = match data.split_last_chunk::<{ GCM_TAG_LEN as usize }>() {
            Some((data, gcm_tag)) if self.minor >= TAG_FIELD_MINOR => {
                let mut request = gcm_request(key_id, iv, data);
                request.push(Item::bytes(tag::AUTHENTICATED_ENCRYPTION_TAG, gcm_tag));
                request
            }
            Some(_) | None => gcm_request(key_id, iv, data),
        };
        let payload = self.use_key(operation::DECRYPT, key_id, request).await?;
        let plaintext = bytes(&payload, tag::DATA).ok_or(KmipSealError::MissingField("Data"))?;
        Ok(Zeroizing::new(plaintext.to_vec()))
    }

    /// Servers log a connection that ends without TLS's closing message as an error.
    pub(super) async fn close(mut self) {
        let _ = self.stream.shutdown().await;
    }

    /// Like [`Self::call`], but finds out whether the key's state is the cause of a refusal. KMIP 1
    /// has no result reason for that.
    async fn use_key(
        &mut self,
        operation: u32,
        key_id: &str,
        request: Vec<Item>,
    ) -> Result<Value, KmipSealError> {
        let outcome = self.call(operation, request).await;
        if let Err(KmipSealError::Refused {
            reason: reason::PERMISSION_DENIED | reason::ILLEGAL_OPERATION,
        }) = outcome
            && let Some(state) = self.key_state(key_id).await
            && state != state::ACTIVE
        {
            return Err(KmipSealError::NotActive { state });
        }
        outcome
    }

    /// Returns `None` after any failure: the client needs no permission to read attributes.
    async fn key_state(&mut self, key_id: &str) -> Option<u32> {
        let name = Item::text(tag::ATTRIBUTE_NAME, "State");
        let request = vec![Item::text(tag::UNIQUE_IDENTIFIER, key_id), name.clone()];
        let payload = self.call(operation::GET_ATTRIBUTES, request).await.ok()?;
        let mut attributes = payload.all(tag::ATTRIBUTE);
        let attribute = attributes.find(|attribute| attribute.children().contains(&name))?;
        attribute.get(tag::ATTRIBUTE_VALUE)?.as_enumeration()
    }

    /// Executes one operation, and returns the payload of its response.
    async fn call(&mut self, operation: u32, payload: Vec<Item>) -> Result<Value, KmipSealError> {
        let header = [
            protocol_version(self.minor),
            Item::integer(tag::BATCH_COUNT, 1),
        ];
        let batch_item = [
            Item::enumeration(tag::OPERATION, operation),
            Item::structure(tag::REQUEST_PAYLOAD, payload),
        ];
        let message = [
            Item::structure(tag::REQUEST_HEADER, header),
            Item::structure(tag::BATCH_ITEM, batch_item),
        ];
        let request = ttlv::encode(&Item::structure(tag::REQUEST_MESSAGE, message));
        self.stream.write_all(&request).await?;
        self.stream.flush().await?;
        response_payload(&self.read_response().await?.value)
    }

    async fn read_response(&mut self) -> Result<Item, KmipSealError> {
        let mut header = [0; ttlv::HEADER_LEN];
        self.stream.read_exact(&mut header).await?;
        let (message_tag, _, len) = ttlv::parse_header(header);
        if message_tag != tag::RESPONSE_MESSAGE || len > MAX_RESPONSE_BYTES {
            return Err(KmipSealError::NotKmip);
        }
        let mut message = Zeroizing::new(vec![0; header.len() + len]);
        let (start, rest) = message.split_at_mut(header.len());
        start.copy_from_slice(&header);
        self.stream.read_exact(rest).await?;
        Ok(ttlv::decode(&message)?)
    }
}

/// The fields that Encrypt and Decrypt share. IV Length is omitted, because the IV is given and
/// servers disagree on whether it counts bits or bytes.
fn gcm_request(key_id: &str, iv: &[u8], data: &[u8]) -> Vec<Item> {
    let parameters = [
        Item::enumeration(tag::BLOCK_CIPHER_MODE, mode::GCM),
        Item::enumeration(tag::CRYPTOGRAPHIC_ALGORITHM, algorithm::AES),
        Item::integer(tag::TAG_LENGTH, GCM_TAG_LEN.into()),
    ];
    vec![
        Item::text(tag::UNIQUE_IDENTIFIER, key_id),
        Item::structure(tag::CRYPTOGRAPHIC_PARAMETERS, parameters),
        Item::bytes(tag::DATA, data),
        Item::bytes(tag::IV_COUNTER_NONCE, iv),
    ]
}

fn response_payload(message: &Value) -> Result<Value, KmipSealError> {
    let item = message.get(tag::BATCH_ITEM);
    let item = item.ok_or(KmipSealError::MissingField("Batch Item"))?;
    let number = |tag| item.get(tag).and_then(Value::as_enumeration);
    match number(tag::RESULT_STATUS) {
        Some(status::SUCCESS) => {
            let payload = item.get(tag::RESPONSE_PAYLOAD).cloned();
            Ok(payload.unwrap_or(Value::Structure(Vec::new())))
        }
        Some(_) => Err(KmipSealError::Refused {
            reason: number(tag::RESULT_REASON).unwrap_or(reason::GENERAL_FAILURE),
        }),
        None => Err(KmipSealError::MissingField("Result Status")),
    }
}

fn bytes(payload: &Value, tag: Tag) -> Option<&[u8]> {
    payload.get(tag)?.as_bytes()
}

#[cfg(test)]
mod tests {
    use tokio::io::DuplexStream;

    use super::*;

    fn response(fields: Vec<Item>) -> Vec<u8> {
        let item = Item::structure(tag::BATCH_ITEM, fields);
        ttlv::encode(&Item::structure(tag::RESPONSE_MESSAGE, [item])).to_vec()
    }

    fn success(payload: impl IntoIterator<Item = Item>) -> Vec<u8> {
        response(vec![
            Item::enumeration(tag::RESULT_STATUS, status::SUCCESS),
            Item::structure(tag::RESPONSE_PAYLOAD, payload),
        ])
    }

    fn failure(reason: u32) -> Vec<u8> {
        response(vec![
            Item::enumeration(tag::RESULT_STATUS, status::OPERATION_FAILED),
            Item::enumeration(tag::RESULT_REASON, reason),
            Item::text(tag::RESULT_MESSAGE, "a quoted secret"),
        ])
    }

    fn versions(minors: &[i32]) -> Vec<u8> {
        success(minors.iter().copied().map(protocol_version))
    }

    /// Returns the session, and the end of a server that has sent `responses` in advance.
    async fn start(
        responses: &[Vec<u8>],
    ) -> (Result<Session<DuplexStream>, KmipSealError>, DuplexStream) {
        let (client, mut server) = tokio::io::duplex(1 << 16);
        server.write_all(&responses.concat()).await.unwrap();
        server.shutdown().await.unwrap();
        (Session::start(client).await, server)
    }

    async fn next_payload(server: &mut DuplexStream) -> Value {
        let mut header = [0; ttlv::HEADER_LEN];
        server.read_exact(&mut header).await.unwrap();
        let mut rest = vec![0; ttlv::parse_header(header).2];
        server.read_exact(&mut rest).await.unwrap();
        let message = ttlv::decode(&[&header[..], &rest].concat()).unwrap().value;
        let item = message.get(tag::BATCH_ITEM).unwrap();
        item.get(tag::REQUEST_PAYLOAD).unwrap().clone()
    }

    async fn encrypt(responses: &[Vec<u8>]) -> Result<GcmCiphertext, KmipSealError> {
        let (session, _server) = start(&[versions(&[4]), responses.concat()]).await;
        session?.encrypt("7", &[1; 12], &[2; 32]).await
    }

    #[tokio::test]
    async fn the_newest_common_version_is_selected() {
        for (response, expected) in [
            (versions(&[2, 4, 3]), Some(4)),
            (versions(&[9, 3, 0]), Some(3)),
            (versions(&[1, 0]), None),
            (versions(&[]), None),
            (failure(reason::OPERATION_NOT_SUPPORTED), Some(2)),
            (failure(reason::AUTHENTICATION_NOT_SUCCESSFUL), None),
        ] {
            let (session, _server) = start(&[response]).await;
            assert_eq!(session.ok().map(|session| session.minor), expected);
        }
    }

    #[tokio::test]
    async fn a_ciphertext_ends_with_the_tag_wherever_the_server_returns_it() {
        let data = [&[3; 32][..], &[4; 16]].concat();
        let appended = encrypt(&[success([Item::bytes(tag::DATA, &data)])])
            .await
            .unwrap();
        assert_eq!(
            appended,
            GcmCiphertext {
                iv: vec![1; 12],
                data: data.clone()
            }
        );
        let separate = success([
            Item::bytes(tag::DATA, &[3; 32]),
            Item::bytes(tag::IV_COUNTER_NONCE, &[5; 16]),
            Item::bytes(tag::AUTHENTICATED_ENCRYPTION_TAG, &[4; 16]),
        ]);
        assert_eq!(
            encrypt(&[separate]).await.unwrap(),
            GcmCiphertext {
                iv: vec![5; 16],
                data
            }
        );
    }

    #[tokio::test]
    async fn the_tag_is_sent_in_its_own_field_only_since_1_4() {
        let ciphertext = GcmCiphertext {
            iv: vec![1; 12],
            data: vec![3; 48],
        };
        for (minor, data_len, tag_len) in [(2, 48, None), (3, 48, None), (4, 32, Some(16))] {
            let plaintext = success([Item::bytes(tag::DATA, b"key")]);
            let (session, mut server) = start(&[versions(&[minor]), plaintext]).await;
            assert_eq!(
                *session.unwrap().decrypt("7", &ciphertext).await.unwrap(),
                b"key"
            );
            next_payload(&mut server).await;
            let request = next_payload(&mut server).await;
            let len = |tag| bytes(&request, tag).map(<[u8]>::len);
            assert_eq!(len(tag::DATA), Some(data_len));
            assert_eq!(len(tag::AUTHENTICATED_ENCRYPTION_TAG), tag_len);
        }
    }

    #[tokio::test]
    async fn a_bad_response_is_an_error_that_names_the_cause() {
        let data = |bytes: &[u8]| success([Item::bytes(tag::DATA, bytes)]);
        let denied = || failure(reason::PERMISSION_DENIED);
        let attribute = [
            Item::text(tag::ATTRIBUTE_NAME, "State"),
            Item::enumeration(tag::ATTRIBUTE_VALUE, state::PRE_ACTIVE),
        ];
        let pre_active = success([Item::structure(tag::ATTRIBUTE, attribute)]);
        for (responses, expected) in [
            (vec![data(&[3; 32])], "with a tag of 16 bytes"),
            (vec![data(&[2; 48])], "did not return an AES-GCM ciphertext"),
            (vec![success([])], "no valid Data"),
            (vec![response(Vec::new())], "no valid Result Status"),
            (vec![failure(reason::ITEM_NOT_FOUND)], "no key with this ID"),
            (vec![denied(), pre_active], "its state is Pre-Active"),
            (vec![denied(), denied()], "not permitted"),
            (
                vec![b"HTTP/1.1 400 Bad Request".to_vec()],
                "not a KMIP response",
            ),
            (
                vec![vec![0x42, 0, 0x7b, 1, 0xff, 0xff, 0xff, 0xf8]],
                "at most 64 KiB",
            ),
            (vec![data(&[3; 48])[..20].to_vec()], "closed the connection"),
        ] {
            let error = encrypt(&responses).await.unwrap_err().to_string();
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
