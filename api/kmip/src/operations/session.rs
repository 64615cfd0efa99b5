//! What the operations of one message share.

use zeroize::Zeroizing;

use super::formats;
use crate::{
    error::{Error, Refusal, optional},
    objects::{limits::UsageLimits, object::Object, rules::name, store::ObjectStore},
    spec::{algorithm, object_type, reason, state, tag, usage},
    ttlv::Value,
};

pub(super) struct Session<'a> {
    pub(super) objects: ObjectStore<'a>,
    /// The request's minor version.
    pub(super) minor: i32,
    /// KMIP's ID Placeholder: the object of operations that name none.
    pub(super) placeholder: Option<String>,
    /// The message has more than one operation.
    pub(super) is_batch: bool,
    pub(super) skips_bookkeeping: bool,
    /// An import or a restore awaits activation.
    pub(super) is_paused: bool,
}

impl Session<'_> {
    pub(super) fn now(&self) -> i64 {
        self.objects.now()
    }

    /// The object that a request payload is about.
    pub(super) async fn target(&mut self, payload: &Value) -> Result<Object, Error> {
        let named = optional(payload, tag::UNIQUE_IDENTIFIER, Value::as_text)?;
        let id = named.or(self.placeholder.as_deref()).ok_or_else(|| {
            let message = "the request has no Unique Identifier, and no earlier operation of the \
                           batch has selected exactly one object";
            Refusal::new(reason::ITEM_NOT_FOUND, message)
        })?;
        self.objects.load(id).await
    }

    /// The material of an AES key, if the key may be used for this bit of the usage mask now.
    pub(super) async fn aes_key(
        &self,
        key: &Object,
        purpose: i32,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let body = self.objects.body(key).await?;
        if key.enumeration(name::OBJECT_TYPE) != Some(object_type::SYMMETRIC_KEY)
            || key.enumeration(name::ALGORITHM) != Some(algorithm::AES)
        {
            return Err(Refusal::unsupported("the server encrypts only with AES keys").into());
        }
        check_use(key, purpose, self.now())?;
        let material = formats::material(&body.value).and_then(formats::plain_bytes);
        let material = material.ok_or_else(|| {
            Refusal::unsupported("the key was registered wrapped, so the server cannot use it")
        })?;
        key.check_length(material)?;
        Ok(Zeroizing::new(material.to_vec()))
    }

    /// Counts the encryption of `len` bytes against the key's limits, if it has any.
    pub(super) fn count_use(&mut self, mut key: Object, len: usize) -> Result<(), Refusal> {
        if let Some(limits) = key.get(name::USAGE_LIMITS) {
            let limits = UsageLimits::parse(limits)?.after_use(len)?;
            key.set(name::USAGE_LIMITS, limits.to_value());
            self.objects.update(key);
        }
        Ok(())
    }
}

fn check_use(key: &Object, purpose: i32, now: i64) -> Result<(), Refusal> {
    let mask = key.get(name::USAGE_MASK).and_then(Value::as_integer);
    let encrypts = purpose != usage::DECRYPT;
    let problem = if mask.is_some_and(|mask| mask & purpose == 0) {
        "the key's Cryptographic Usage Mask does not allow this"
    } else if key.state() == state::PRE_ACTIVE {
        "the key is not active yet"
    } else if encrypts && key.state() != state::ACTIVE {
        "the key is no longer active, so it can only decrypt"
    } else if encrypts && key.has_passed(name::PROTECT_STOP_DATE, now) {
        "the key's Protect Stop Date has passed"
    } else if !encrypts
        && key
            .date(name::PROCESS_START_DATE)
            .is_some_and(|date| date > now)
    {
        "the key's Process Start Date is in the future"
    } else {
        return Ok(());
    };
    Err(Refusal::denied(problem))
}
