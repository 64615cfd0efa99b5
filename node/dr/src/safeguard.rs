//! Lets a test turn off one safeguard, to show that the model checker notices. Other builds have no
//! such switch.

/// A rule whose absence violates an invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Safeguard {
    AwaitLastWritesOfPrimary,
    StaySupersededUntilCopied,
    DemotionEndsPromotionReports,
    RefusalDoesNotConfirmDemotion,
    FenceAtStartup,
    FenceIfSecondaryAhead,
}

#[cfg(test)]
thread_local! {
    pub(crate) static DISABLED: std::cell::Cell<Option<Safeguard>> =
        const { std::cell::Cell::new(None) };
}

impl Safeguard {
    #[cfg(not(test))]
    pub(crate) const fn is_enabled(self) -> bool {
        true
    }

    #[cfg(test)]
    pub(crate) fn is_enabled(self) -> bool {
        DISABLED.get() != Some(self)
    }
}
