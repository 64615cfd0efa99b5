//! A request body that is streamed instead of decoded.

use std::sync::{Arc, Mutex, PoisonError};

use crate::ports::Stream;

/// The body, until a handler takes it. Clones share it.
#[derive(Clone)]
pub(crate) struct Upload(Arc<Mutex<Option<Stream>>>);

impl Upload {
    pub(crate) fn new(body: Stream) -> Self {
        Self(Arc::new(Mutex::new(Some(body))))
    }

    /// Empty after the first call.
    pub(crate) fn take(&self) -> Stream {
        let mut body = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        body.take().unwrap_or_else(Stream::empty)
    }
}
