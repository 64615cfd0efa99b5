//! Lets the application finish the work that a change of leader would interrupt, before each
//! leadership transfer that this node begins.

use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;

/// Keeps the application from beginning such work until it is dropped.
pub(crate) type Drained = Box<dyn Send>;
type Drain = Box<dyn Fn() -> BoxFuture<'static, Drained> + Send + Sync>;

/// The application's function, if it has set one. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct TransferDrain(Arc<OnceLock<Drain>>);

impl TransferDrain {
    /// Only the first call has an effect.
    pub(crate) fn set(&self, drain: Drain) {
        self.0.get_or_init(|| drain);
    }

    /// Waits for the application. The caller holds the result until the transfer has ended.
    pub(crate) async fn run(&self) -> Option<Drained> {
        Some(self.0.get()?().await)
    }
}
