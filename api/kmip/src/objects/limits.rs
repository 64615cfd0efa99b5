//! The Usage Limits attribute: how much more a key may encrypt.

use crate::{
    error::{Refusal, optional, required},
    spec::tag,
    ttlv::{Item, Value},
};

const BYTES: u32 = 1;
const OBJECTS: u32 = 2;

#[derive(Clone, Copy)]
pub(crate) struct UsageLimits {
    pub(crate) total: i64,
    /// What remains of `total`.
    pub(crate) count: i64,
    pub(crate) unit: u32,
}

impl UsageLimits {
    pub(crate) fn parse(value: &Value) -> Result<Self, Refusal> {
        let total = required(value, tag::USAGE_LIMITS_TOTAL, Value::as_long_integer)?;
        let count = optional(value, tag::USAGE_LIMITS_COUNT, Value::as_long_integer)?;
        let unit = required(value, tag::USAGE_LIMITS_UNIT, Value::as_enumeration)?;
        let count = count.unwrap_or(total);
        if !(0..=total).contains(&count) || !matches!(unit, BYTES | OBJECTS) {
            return Err(Refusal::invalid("the value of Usage Limits is malformed"));
        }
        Ok(Self { total, count, unit })
    }

    pub(crate) fn to_value(self) -> Value {
        Value::Structure(vec![
            Item::new(tag::USAGE_LIMITS_TOTAL, Value::LongInteger(self.total)),
            Item::new(tag::USAGE_LIMITS_COUNT, Value::LongInteger(self.count)),
            Item::enumeration(tag::USAGE_LIMITS_UNIT, self.unit),
        ])
    }

    /// The limits after one object of `len` bytes has been encrypted.
    pub(crate) fn after_use(self, len: usize) -> Result<Self, Refusal> {
        let used = if self.unit == BYTES {
            i64::try_from(len).unwrap_or(i64::MAX)
        } else {
            1
        };
        if used > self.count {
            return Err(Refusal::denied("the key has reached its Usage Limits"));
        }
        Ok(Self {
            count: self.count - used,
            ..self
        })
    }
}
