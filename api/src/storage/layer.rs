//! How a value is protected at rest.

/// How a value is protected at rest. Whoever writes a path and whoever reads it name the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layer {
    /// By the barrier.
    Barrier,
    /// By the barrier, and on top of it by data keys that the HSM wraps. Many values share a data key, which is in the
    /// node's memory for a while.
    SealWrapped,
    /// By the barrier, and on top of it by the HSM itself: nothing in a node's memory is enough to make such a value. Costs
    /// a call of the HSM for each write.
    HsmSealed,
}
