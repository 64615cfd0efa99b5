//! Reads when the source's credentials expire, whether or not they can be imported.

use serde::Serialize;

use crate::{ImportError, SourceSnapshot, error::ConversionError, source::json_record::JsonRecord};

/// The expiry times of a source's credentials. Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub struct SourceExpiries {
    tokens: Vec<u64>,
    wrapping_tokens: Vec<u64>,
    leases: Vec<u64>,
    secret_ids: Vec<u64>,
    last_change_ms: u64,
}

/// The numbers of credentials that expire in some period.
#[derive(Clone, Copy, Debug, Serialize)]
#[non_exhaustive]
pub struct ExpiringCredentials {
    /// Service tokens, other than wrapping tokens.
    pub tokens: usize,
    /// Response-wrapping tokens.
    pub wrapping_tokens: usize,
    /// Leases of secrets.
    pub leases: usize,
    /// AppRole secret IDs.
    pub secret_ids: usize,
}

impl SourceExpiries {
    /// Reads the leases and secret IDs of all namespaces.
    pub fn read(source: &SourceSnapshot) -> Result<Self, ImportError> {
        let mut expiries = Self::default();
        let records = source.folder("");
        for path in records.relative_paths("") {
            let segments: Vec<_> = path.splitn(6, '/').collect();
            let (["namespaces", _, local @ ..] | local) = segments.as_slice();
            let add = match local {
                ["sys", "expire", "id", ..] => Self::add_lease,
                ["auth", _, "secret_id" | "secret_id_local", ..] => Self::add_secret_id,
                _ => continue,
            };
            let value = records.get(path)?.unwrap_or_default();
            match JsonRecord::parse(&value).and_then(|record| add(&mut expiries, record)) {
                // The conversion reports a malformed record.
                Ok(()) | Err(ConversionError::Skipped(_)) => {}
                Err(ConversionError::Fatal(error)) => return Err(error),
            }
        }
        Ok(expiries)
    }

    fn add_lease(&mut self, mut lease: JsonRecord) -> Result<(), ConversionError> {
        for field in ["issue_time", "last_renewal_time"] {
            self.last_change_ms = self.last_change_ms.max(lease.take_unix_ms(field)?);
        }
        let policies: Vec<String> = lease.take_object("auth")?.take("policies")?;
        let times = if lease.peek("secret").is_some() {
            &mut self.leases
        } else if policies == ["response-wrapping"] {
            &mut self.wrapping_tokens
        } else {
            &mut self.tokens
        };
        times.push(lease.take_unix_ms("expire_time")?);
        Ok(())
    }

    fn add_secret_id(&mut self, mut record: JsonRecord) -> Result<(), ConversionError> {
        let updated_ms = record.take_unix_ms("last_updated_time")?;
        self.last_change_ms = self.last_change_ms.max(updated_ms);
        self.secret_ids
            .push(record.take_unix_ms("expiration_time")?);
        Ok(())
    }

    /// When a credential was last issued or renewed, or 0. The source ran at least until then.
    #[must_use]
    pub fn last_change_ms(&self) -> u64 {
        self.last_change_ms
    }

    /// Counts the credentials that are valid at `start_ms`, and have expired at `end_ms`.
    #[must_use]
    pub fn between(&self, start_ms: u64, end_ms: u64) -> ExpiringCredentials {
        let is_within = |ms: &&u64| start_ms < **ms && **ms <= end_ms;
        let count = |times: &[u64]| times.iter().filter(is_within).count();
        ExpiringCredentials {
            tokens: count(&self.tokens),
            wrapping_tokens: count(&self.wrapping_tokens),
            leases: count(&self.leases),
            secret_ids: count(&self.secret_ids),
        }
    }
}
