//! The counts of a seal report that decrypts every value.

use std::collections::BTreeMap;

use strongroom_responses::seal_report::{SealReportFinding, VerificationReport};

/// The number of values that do not decrypt, by reason.
pub(super) type FailureCounts = BTreeMap<String, u64>;

/// [`VerificationProgress`] in a cursor: verified, failed, skipped, and the folder's failures.
pub(super) type EncodedProgress = (u64, u64, u64, FailureCounts);

/// What has been verified since the first page.
#[derive(Default)]
pub(super) struct VerificationProgress {
    /// Counts the failures of a folder only once it is finished, together with their findings.
    pub(super) totals: VerificationReport,
    /// The failures in the folder that is being counted.
    pub(super) failures: FailureCounts,
}

impl VerificationProgress {
    /// Counts one value. `failure` is the reason if it does not decrypt.
    pub(super) fn record(&mut self, failure: Option<String>) {
        match failure {
            None => self.totals.verified += 1,
            Some(reason) => *self.failures.entry(reason).or_default() += 1,
        }
    }

    /// Turns the failures since the last call into findings about `subject`.
    pub(super) fn take_findings(&mut self, subject: &str) -> Vec<SealReportFinding> {
        self.totals.failed += self.failures.values().sum::<u64>();
        let failures = std::mem::take(&mut self.failures).into_iter();
        let findings = failures.map(|(reason, values)| SealReportFinding {
            code: "undecryptable".to_owned(),
            subject: subject.to_owned(),
            values: Some(values),
            message: format!("values do not decrypt: {reason}"),
        });
        findings.collect()
    }

    pub(super) fn to_tuple(&self) -> EncodedProgress {
        let VerificationReport {
            verified,
            failed,
            skipped,
        } = self.totals;
        (verified, failed, skipped, self.failures.clone())
    }

    pub(super) fn from_tuple((verified, failed, skipped, failures): EncodedProgress) -> Self {
        let totals = VerificationReport {
            verified,
            failed,
            skipped,
        };
        Self { totals, failures }
    }
}
