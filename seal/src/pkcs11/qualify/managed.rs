//! Generates and uses a managed key of each type, with the operations of a node's helper process.

use cryptoki::session::Session;

use super::{
    scratch::ScratchKeys,
    token::{StepError, Token},
};
use crate::{
    constant_time_eq,
    error::{HsmFault, misconfigured_fault},
    pkcs11::keys::{
        conn::HsmConnection,
        managed::{
            aes,
            key::{HsmKeyType, ManagedKeyLabel, ManagedPublicKey},
            operation::ManagedKeyOperation,
        },
    },
};

const SAMPLE: [u8; 32] = [0x5a; 32];

/// The outcome for one type of key.
pub(super) struct ManagedKeyTest {
    /// Whether the token generated the key.
    pub(super) was_generated: bool,
    /// What works, or why nothing does.
    pub(super) outcome: Result<String, StepError>,
}

pub(super) async fn test(
    token: &Token,
    scratch: &mut ScratchKeys,
    key_type: HsmKeyType,
) -> ManagedKeyTest {
    let generated = generate(token, scratch, key_type).await;
    ManagedKeyTest {
        was_generated: match &generated {
            Ok(_) => true,
            Err(error) => !error.diagnosis().is_failed_generation,
        },
        outcome: match generated {
            Ok(key) => use_key(token, key).await,
            Err(error) => Err(error),
        },
    }
}

async fn generate(
    token: &Token,
    scratch: &mut ScratchKeys,
    key_type: HsmKeyType,
) -> Result<(ManagedKeyLabel, ManagedPublicKey), StepError> {
    let (label, id) = scratch.reserve()?;
    let name = ManagedKeyLabel { label, id };
    let find = ManagedKeyOperation::Find {
        name: name.clone(),
        key_type,
        generate: true,
    };
    let public = token.step(move |conn, session| {
        serde_json::from_slice(&find.run(conn, session, &[])?)
            .map_err(|error| misconfigured_fault(error.to_string()))
    });
    let public = public.await;
    let public = public.map_err(|error| scratch.note_if_invisible(error))?;
    scratch.confirm(&name.label);
    Ok((name, public))
}

async fn use_key(
    token: &Token,
    (name, public): (ManagedKeyLabel, ManagedPublicKey),
) -> Result<String, StepError> {
    let sign = |pss| {
        let operation = ManagedKeyOperation::Sign {
            name: name.clone(),
            public: public.clone(),
            digest: SAMPLE.to_vec(),
            pss,
        };
        token.step(move |conn, session| operation.run(conn, session, &[]).map(drop))
    };

    match public.key_type {
        HsmKeyType::Aes => {
            let step = token.step(move |conn, session| round_trip(conn, session, &name, &public));
            step.await?;
            Ok("an AES-256 key encrypts and decrypts".to_owned())
        }
        HsmKeyType::Ec(bits) => {
            sign(false).await?;
            Ok(format!("a P-{bits} key signs"))
        }
        HsmKeyType::Rsa(bits) => {
            let paddings = match (sign(false).await, sign(true).await) {
                (Ok(()), Ok(())) => "PKCS#1 v1.5 and PSS".to_owned(),
                (Ok(()), Err(error @ StepError::Unsupported(..))) => {
                    format!("PKCS#1 v1.5, but not PSS ({})", error.reason())
                }
                (Err(error @ StepError::Unsupported(..)), Ok(())) => {
                    format!("PSS, but not PKCS#1 v1.5 ({})", error.reason())
                }
                (Ok(()) | Err(StepError::Unsupported(..)), Err(error)) | (Err(error), _) => {
                    return Err(error);
                }
            };
            Ok(format!("a key of {bits} bits signs with {paddings}"))
        }
    }
}

fn round_trip(
    conn: &HsmConnection,
    session: &Session,
    name: &ManagedKeyLabel,
    public: &ManagedPublicKey,
) -> Result<(), HsmFault> {
    let encrypt = ManagedKeyOperation::Encrypt {
        name: name.clone(),
        public: public.clone(),
        aad: aes::associated_data(&[]),
    };
    let decrypt = ManagedKeyOperation::Decrypt {
        name: name.clone(),
        public: public.clone(),
        aad: aes::associated_data(&[]),
    };
    let decrypted = decrypt.run(conn, session, &encrypt.run(conn, session, &SAMPLE)?)?;
    if !constant_time_eq(&decrypted, &SAMPLE) {
        return Err(misconfigured_fault(
            "the HSM's decryption does not return the data that it encrypted".to_owned(),
        ));
    }
    Ok(())
}
