//! Decides whether operations with a key run inline or on the CPU pool.

use strongroom_kit::{
    Failure, Response,
    cpu_pool::{MAX_INLINE_BYTES, map_on_cpu_pool, run_on_cpu_pool, run_on_cpu_pool_if},
};

use super::{
    TransitBatchItems, TransitItemResponse, key_type::TransitKeyType, named_key::LoadedTransitKey,
};

/// A request item whose size determines where it is processed.
pub(super) trait TransitItemSize: Send + 'static {
    /// Returns the size of the item's input, in bytes.
    fn input_len(&self) -> usize;
}

impl TransitKeyType {
    /// Whether this many operations with a key of this type justify switching to another thread.
    pub(super) fn needs_cpu_pool(self, operations: usize) -> bool {
        let max_inline = match self {
            Self::Aes128 | Self::Aes256 | Self::ChaCha20 | Self::XChaCha20 | Self::Hmac => 64,
            Self::Ed25519 | Self::P256 | Self::MlKem512 | Self::MlKem768 | Self::MlKem1024 => 8,
            Self::P384 => 1,
            Self::P521
            | Self::Rsa2048
            | Self::Rsa3072
            | Self::Rsa4096
            | Self::MlDsa44
            | Self::MlDsa65
            | Self::MlDsa87 => 0,
        };
        operations > max_inline
    }
}

impl LoadedTransitKey {
    /// Runs one operation, on the CPU pool if the key type is slow.
    pub(super) async fn run_operation<T: Send + 'static>(
        self,
        operation: impl FnOnce(&Self) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        run_on_cpu_pool_if(self.metadata.kind.needs_cpu_pool(1), move || {
            operation(&self)
        })
        .await?
    }

    /// Runs `operation` for each of `versions`, which must be loaded.
    pub(super) async fn map_versions<T: Send + 'static>(
        &self,
        versions: Vec<u32>,
        operation: impl Fn(&Self, u32) -> Result<T, Failure> + Send + 'static,
    ) -> Result<Vec<(u32, T)>, Failure> {
        let loaded_key = self.clone();
        let operation = move |version| Ok((version, operation(&loaded_key, version)?));
        if self.metadata.kind.needs_cpu_pool(versions.len()) {
            Box::pin(map_on_cpu_pool(versions, operation)).await
        } else {
            versions.into_iter().map(operation).collect()
        }
    }

    /// Like [`TransitBatchItems::process`], but moves expensive work to the CPU pool.
    pub(super) async fn process_items<
        I: TransitItemSize,
        T: TransitItemResponse + Send + 'static,
    >(
        self,
        items: TransitBatchItems<I>,
        partial_failure_status: Option<u16>,
        operation: impl Fn(&Self, I) -> Result<T, Failure> + Send + 'static,
    ) -> Result<Response, Failure> {
        let needs_cpu_pool = self.metadata.kind.needs_cpu_pool(items.len())
            || items.iter().map(TransitItemSize::input_len).sum::<usize>() > MAX_INLINE_BYTES;
        let operation = move |item| operation(&self, item);
        if !needs_cpu_pool {
            items.process(partial_failure_status, operation)
        } else if items.len() == 1 {
            // The CPU pool has a separate queue for single operations, so they do not wait behind
            // batches.
            Box::pin(run_on_cpu_pool(move || {
                items.process(partial_failure_status, operation)
            }))
            .await?
        } else {
            Box::pin(process_in_time_slices(
                items,
                partial_failure_status,
                operation,
            ))
            .await
        }
    }
}

/// Processes a batch on the CPU pool a few milliseconds at a time, so that other work runs in
/// between.
async fn process_in_time_slices<I: TransitItemSize, T: TransitItemResponse + Send + 'static>(
    TransitBatchItems { items, is_batch }: TransitBatchItems<I>,
    partial_failure_status: Option<u16>,
    operation: impl Fn(I) -> Result<T, Failure> + Send + 'static,
) -> Result<Response, Failure> {
    let items = map_on_cpu_pool(items, move |(item, reference)| match operation(item) {
        result @ (Ok(_) | Err(Failure::BadRequest(_))) => Ok((result, reference)),
        Err(other) => Err(other),
    });
    let items = items.await?;
    run_on_cpu_pool(move || {
        TransitBatchItems { items, is_batch }.process(partial_failure_status, |result| result)
    })
    .await?
}
