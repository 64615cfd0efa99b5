//! Authorization of the endpoints that stream.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_kit::{Operation, Rights};

use super::{authenticate::caller, commit::count};
use crate::{
    message::error::ApiError,
    ports::RequestId,
    state::{core::Core, namespaces, token::Remembered},
    storage::Batch,
};

/// For counting a use of a token besides what it is used for.
const USE: Duration = Duration::from_secs(10);

/// For endpoints with a pipeline of their own: whether the holder of `token` may do `operation` at `path` of the root namespace.
pub(crate) async fn authorise(
    core: &Core,
    token: Option<&str>,
    known: Option<&Remembered>,
    (operation, path): (Operation, &str),
    address: IpAddr,
    now_ms: u64,
) -> Result<(), ApiError> {
    let caller = caller(core, token.ok_or(ApiError::Denied)?, known, address, now_ms).await?;
    if caller.known.entry.num_uses > 0 {
        let (mut batch, anywhere) = (Batch::default(), core.storage().guarded(Arc::default()));
        count(&anywhere, &caller, None, &mut batch).await?;
        let deadline = Instant::now() + USE;
        anywhere
            .commit(batch, &RequestId::random(), deadline)
            .await?;
    }
    if caller.has(
        &namespaces::ROOT,
        path,
        operation,
        Rights::for_operation(operation),
    ) {
        Ok(())
    } else {
        Err(ApiError::not_allowed())
    }
}
