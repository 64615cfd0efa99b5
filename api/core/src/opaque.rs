//! Hides a large type from the compiler's proofs of `Send` and `Sync`, to shorten the build.
//!
//! The compiler visits every type that a future can reach, and does not cache the result if the
//! type contains a lifetime or a trait object. It stops at a trait object.

use std::{ops::Deref, sync::Arc};

/// Dereferences to `T`. Clones share the value.
pub(crate) type Opaque<T> = Arc<dyn Deref<Target = T> + Send + Sync>;

pub(crate) fn opaque<T: Send + Sync + 'static>(value: T) -> Opaque<T> {
    Arc::new(Box::new(value))
}
