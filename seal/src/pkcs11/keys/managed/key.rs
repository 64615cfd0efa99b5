//! Name, type and public part of a managed key, and the search for its objects.

use cryptoki::{
    object::{Attribute, ObjectClass, ObjectHandle},
    session::Session,
};
use serde::{Deserialize, Serialize};

use crate::{
    error::{Fault, HsmError, misconfigured},
    secret::random_array,
};

/// Objects that are counted under one name.
const MAX_FOUND: usize = 16;

/// What both halves of a pair are found by.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeyName {
    /// `CKA_LABEL`.
    pub label: String,
    /// `CKA_ID`; empty: any.
    pub id: Vec<u8>,
}

/// Type and bits of a key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum KeyType {
    /// 2048, 3072 or 4096.
    Rsa(u32),
    /// NIST's curve of 256, 384 or 521.
    Ec(u32),
    /// AES-256.
    Aes,
}

/// What a key is recognised by.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PublicKey {
    /// Its type.
    pub key_type: KeyType,
    /// `SubjectPublicKeyInfo`; of an AES key, a fingerprint.
    pub der: Vec<u8>,
}

impl KeyName {
    /// Label and id for a new key.
    pub(super) fn unused(&self, session: &Session) -> Result<[Attribute; 2], Fault> {
        let id = if self.id.is_empty() {
            random_array::<16>()?.to_vec()
        } else {
            self.id.clone()
        };
        let names = [
            Attribute::Label(self.label.clone().into_bytes()),
            Attribute::Id(id),
        ];
        // Some tokens replace what has the same id.
        for name in names.chunks(1) {
            if !find(session, name)?.is_empty() {
                return Err(unfit(
                    "another object on the token has this key_label or key_id; choose different values",
                ));
            }
        }
        Ok(names)
    }

    pub(super) fn all(
        &self,
        session: &Session,
        class: ObjectClass,
    ) -> Result<Vec<ObjectHandle>, Fault> {
        let mut template = vec![
            Attribute::Class(class),
            Attribute::Label(self.label.clone().into_bytes()),
        ];
        template.extend((!self.id.is_empty()).then(|| Attribute::Id(self.id.clone())));
        find(session, &template)
    }

    pub(super) fn one(&self, session: &Session, class: ObjectClass) -> Result<ObjectHandle, Fault> {
        let label = self.label.clone();
        match self.all(session, class)?.as_slice() {
            [handle] => Ok(*handle),
            [] => {
                let hint = format!(
                    " of class {class}; every node's HSM needs the key, or set allow_generate_key to generate a new one"
                );
                Err(HsmError::KeyMissing { label, hint }.into())
            }
            many => Err(HsmError::KeyDuplicate {
                label,
                count: many.len(),
            }
            .into()),
        }
    }
}

fn find(session: &Session, template: &[Attribute]) -> Result<Vec<ObjectHandle>, Fault> {
    Ok(session
        .iter_objects(template)?
        .take(MAX_FOUND)
        .collect::<Result<_, _>>()?)
}

pub(super) fn unfit(why: &str) -> Fault {
    misconfigured(why).into()
}
