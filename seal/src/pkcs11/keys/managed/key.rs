//! Name, type and public part of a managed key, and the search for its objects.

use cryptoki::{
    object::{Attribute, ObjectClass, ObjectHandle},
    session::Session,
};
use serde::{Deserialize, Serialize};

use crate::{
    error::{HsmError, HsmFault, misconfigured},
    secret::random_array,
};

/// Objects that are counted under one name.
const MAX_SEARCH_RESULTS: usize = 16;

/// What both halves of a pair are found by.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ManagedKeyLabel {
    /// `CKA_LABEL`.
    pub label: String,
    /// `CKA_ID`; empty: any.
    pub id: Vec<u8>,
}

/// Type and bits of a key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum HsmKeyType {
    /// 2048, 3072 or 4096.
    Rsa(u32),
    /// NIST's curve of 256, 384 or 521.
    Ec(u32),
    /// AES-256.
    Aes,
}

/// What a key is recognised by.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ManagedPublicKey {
    /// Its type.
    pub key_type: HsmKeyType,
    /// `SubjectPublicKeyInfo`; of an AES key, a fingerprint.
    pub der: Vec<u8>,
}

impl ManagedKeyLabel {
    /// Label and id for a new key.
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
        // Some tokens replace what has the same id.
        for attribute in attributes.chunks(1) {
            if !find_objects(session, attribute)?.is_empty() {
                return Err(unusable_key(
                    "another object on the token has this key_label or key_id; choose different values",
                ));
            }
        }
        Ok(attributes)
    }

    pub(super) fn find_all(
        &self,
        session: &Session,
        class: ObjectClass,
    ) -> Result<Vec<ObjectHandle>, HsmFault> {
        let mut template = vec![
            Attribute::Class(class),
            Attribute::Label(self.label.clone().into_bytes()),
        ];
        template.extend((!self.id.is_empty()).then(|| Attribute::Id(self.id.clone())));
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
                    " of class {class}; every node's HSM needs the key, or set allow_generate_key to generate a new one"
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

fn find_objects(session: &Session, template: &[Attribute]) -> Result<Vec<ObjectHandle>, HsmFault> {
    Ok(session
        .iter_objects(template)?
        .take(MAX_SEARCH_RESULTS)
        .collect::<Result<_, _>>()?)
}

pub(super) fn unusable_key(reason: &str) -> HsmFault {
    misconfigured(reason).into()
}
