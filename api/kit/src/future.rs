//! Boxes a large future without copying it.

use std::pin::Pin;

/// Like `Box::pin(create())`, for a future that most requests start.
///
/// `Box::pin` builds a future on the stack and copies all of it, though only its arguments are
/// initialized. Allocating first lets the compiler write just those, directly into the box.
#[inline(always)]
pub fn box_in_place<F: Future>(create: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), create()))
}
