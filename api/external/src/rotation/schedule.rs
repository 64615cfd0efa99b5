//! `rotation_period`, `rotation_schedule` and `rotation_window`. Times are seconds since the Unix
//! epoch.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Seconds};

use super::cron::CronSchedule;

/// The shortest `rotation_period`, as in Vault.
const MIN_PERIOD_SECONDS: u64 = 5;
/// The shortest `rotation_window`, as in Vault.
const MIN_WINDOW_SECONDS: u64 = 3600;

/// When a credential is rotated. The default is never.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RotationSchedule {
    /// `rotation_period`, or 0.
    pub period: Seconds,
    /// `rotation_schedule`, or empty.
    pub cron: String,
    /// `rotation_window`, or 0 for no limit.
    pub window: Seconds,
    /// `disable_automated_rotation`.
    pub is_disabled: bool,
}

/// The fields of a [`RotationSchedule`] that a request has sent.
#[derive(Default)]
pub struct ScheduleUpdate {
    /// `rotation_period`.
    pub period: Option<Seconds>,
    /// `rotation_schedule`.
    pub cron: Option<String>,
    /// `rotation_window`.
    pub window: Option<Seconds>,
}

impl RotationSchedule {
    /// A schedule with only a period.
    #[must_use]
    pub fn every(period: Seconds) -> Self {
        Self {
            period,
            ..Self::default()
        }
    }

    /// Applies and checks an update. Setting a period removes the cron schedule, and the reverse.
    pub fn updated(&self, update: ScheduleUpdate) -> Result<Self, Failure> {
        let sets_period = update.period.is_some_and(|period| period.0 > 0);
        let sets_cron = update.cron.as_ref().is_some_and(|cron| !cron.is_empty());
        let mut new = self.clone();
        if sets_period {
            new.cron.clear();
        }
        if sets_cron {
            new.period = Seconds(0);
        }
        new.period = update.period.unwrap_or(new.period);
        new.cron = update.cron.unwrap_or(new.cron);
        if new.cron.is_empty() {
            new.window = Seconds(0);
        }
        new.window = update.window.unwrap_or(new.window);

        let reason = match (new.cron.is_empty(), new.period.0, new.window.0) {
            (false, 1.., _) => {
                "rotation_period and rotation_schedule are mutually exclusive".to_owned()
            }
            (true, 1..MIN_PERIOD_SECONDS, _) => {
                format!("rotation_period must be {MIN_PERIOD_SECONDS} seconds or more")
            }
            (true, 0, 1..) => "rotation_window requires rotation_schedule".to_owned(),
            (true, _, 1..) => "rotation_window is invalid with use of rotation_period".to_owned(),
            (false, _, 1..MIN_WINDOW_SECONDS) => {
                format!("rotation_window must be {MIN_WINDOW_SECONDS} seconds or more")
            }
            _ => return Ok(new),
        };
        Err(Failure::BadRequest(reason))
    }

    /// Like [`RotationSchedule::updated`], for a static role, which must have a schedule.
    pub fn updated_for_role(&self, update: ScheduleUpdate) -> Result<Self, Failure> {
        let new = self.updated(update)?;
        if !new.is_set() {
            return Err(Failure::bad_request(
                "a static role needs rotation_period or rotation_schedule",
            ));
        }
        Ok(new)
    }

    /// Whether there is a period or a cron schedule.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.period.0 > 0 || !self.cron.is_empty()
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_set() && !self.is_disabled
    }

    /// When the rotation after one at `time` is due.
    pub fn next_after(&self, time: u64) -> Result<Option<u64>, Failure> {
        match (self.cron.as_str(), self.period.0) {
            _ if !self.is_active() => Ok(None),
            ("", period) => Ok(Some(time.saturating_add(period))),
            (cron, _) => CronSchedule::parse(cron)?.next_after(time).map(Some),
        }
    }

    /// Whether the window allows an automatic rotation at `time`.
    pub(super) fn is_in_window(&self, time: u64) -> Result<bool, Failure> {
        if self.window.0 == 0 {
            return Ok(true);
        }
        let opens_at = self.next_after(time.saturating_sub(self.window.0))?;
        Ok(opens_at.is_some_and(|opens_at| opens_at <= time))
    }
}
