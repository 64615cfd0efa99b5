//! Name, type and public part of a managed key, and the search for its objects.

use std::time::{Duration, Instant};

use cryptoki::{
    object::{Attribute, ObjectClass, ObjectHandle},
    session::Session,
};
use serde::{Deserialize, Serialize};

use crate::{
    error::{HsmError, HsmFault, misconfigured},
    pkcs11::{
        busy,
        keys::{conn::HsmConnection, generate::NewKey, wait::retry_until},
    },
    secret::random_array,
};

/// Further objects that match a search are not counted.
const MAX_SEARCH_RESULTS: usize = 16;
/// How long a generated key may take to become usable.
const NEW_KEY_WAIT: Duration = Duration::from_secs(20);

/// The label and ID that identify a managed key, or both halves of a key pair.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ManagedKeyLabel {
    /// `CKA_LABEL`.
    pub label: String,
    /// `CKA_ID`. An empty ID matches any key.
    pub id: Vec<u8>,
}

/// The type and size of a key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum HsmKeyType {
    /// RSA with 2048, 3072 or 4096 bits.
    Rsa(u32),
    /// The NIST curve with 256, 384 or 521 bits.
    Ec(u32),
    /// AES-256.
    Aes,
}

/// The public data that identifies a registered key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ManagedPublicKey {
    /// The key's type and size.
    pub key_type: HsmKeyType,
    /// The DER `SubjectPublicKeyInfo`, or the fingerprint of an AES key.
    pub der: Vec<u8>,
}

impl ManagedKeyLabel {
    /// Returns the label and ID attributes for a new key. Fails if any object already has either.
    pub(super) fn unused_name_attributes(
        &self,
        session: &Session,
    ) -> Result<[Attribute; 2], HsmFault> {
        let id = if self.id.is_empty() {
            random_array::<16>()?.to_vec()
        } else {
            self.id.clone()
        };
        let attributes = [
            Attribute::Label(self.label.clone().into_bytes()),
            Attribute::Id(id),
        ];
        // Some tokens overwrite an object that has the same ID.
        for attribute in attributes.chunks(1) {
            if !find_objects(session, attribute)?.is_empty() {
                return Err(unusable_key(
                    "another object on the token has this key_label or key_id; choose different \
                     values",
                ));
            }
        }
        Ok(attributes)
    }

    pub(super) fn warn_if_unrestricted(&self, new_key: &NewKey) {
        if !new_key.is_restricted {
            tracing::warn!(
                "the managed key labeled `{}` may permit more than it needs, because the token \
                 rejects a template that denies the other uses",
                self.label
            );
        }
    }

    pub(super) fn find_all(
        &self,
        session: &Session,
        class: ObjectClass,
    ) -> Result<Vec<ObjectHandle>, HsmFault> {
        self.find_matching(session, vec![Attribute::Class(class)])
    }

    pub(super) fn find_matching(
        &self,
        session: &Session,
        mut template: Vec<Attribute>,
    ) -> Result<Vec<ObjectHandle>, HsmFault> {
        template.push(Attribute::Label(self.label.clone().into_bytes()));
        if !self.id.is_empty() {
            template.push(Attribute::Id(self.id.clone()));
        }
        find_objects(session, &template)
    }

    pub(super) fn find_one(
        &self,
        session: &Session,
        class: ObjectClass,
    ) -> Result<ObjectHandle, HsmFault> {
        let label = self.label.clone();
        match self.find_all(session, class)?.as_slice() {
            [handle] => Ok(*handle),
            [] => {
                let hint = format!(
                    " of class {class}; every node's HSM needs the key, or set allow_generate_key \
                     to generate a new one"
                );
                Err(HsmError::KeyMissing { label, hint }.into())
            }
            duplicates => Err(HsmError::KeyDuplicate {
                label,
                count: duplicates.len(),
            }
            .into()),
        }
    }
}

pub(crate) fn find_objects(
    session: &Session,
    template: &[Attribute],
) -> Result<Vec<ObjectHandle>, HsmFault> {
    Ok(busy::find(session, template, MAX_SEARCH_RESULTS)?)
}

/// Repeats `test` until a key that was just generated passes it. Gives up early on a fault that
/// `is_final`, or that is about the key's properties.
pub(super) fn await_new_key<T>(
    conn: &HsmConnection,
    session: &Session,
    is_final: impl Fn(&HsmFault) -> bool,
    test: impl FnMut() -> Result<T, HsmFault>,
) -> Result<T, HsmFault> {
    let is_final = |fault: &HsmFault| match fault {
        HsmFault::Classified(error) => !matches!(error, HsmError::KeyMissing { .. }),
        HsmFault::Module(_) => is_final(fault),
    };
    retry_until(conn, session, Instant::now() + NEW_KEY_WAIT, is_final, test)?
}

pub(super) fn unusable_key(reason: &str) -> HsmFault {
    misconfigured(reason).into()
}
