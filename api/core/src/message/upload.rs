//! A request body that is streamed instead of decoded.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::ports::BodyStream;

/// The body, until a handler takes it. Clones share it.
#[derive(Clone)]
pub(crate) struct UploadBody(Arc<Mutex<Option<BodyStream>>>);

impl UploadBody {
    pub(crate) fn new(body: BodyStream) -> Self {
        Self(Arc::new(Mutex::new(Some(body))))
    }

    /// Takes the body. Later calls return an empty one.
    pub(crate) fn take(&self) -> BodyStream {
        let mut body = self.0.lock();
        body.take().unwrap_or_else(BodyStream::empty)
    }
}
