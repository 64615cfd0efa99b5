//! Which work with a key runs inline, and which in the CPU pool.

use strongroom_kit::{
    Answer, Failure,
    aside::{INLINE_BYTES, aside, aside_if, each},
};

use super::{ItemResult, Items, kind::Kind, ring::Ring};

/// An item of a request.
pub(super) trait Payload: Send + 'static {
    /// Bytes of input.
    fn size(&self) -> usize;
}

impl Kind {
    /// Whether so many operations with such a key are worth the switch to another thread.
    pub(super) fn is_heavy(self, operations: usize) -> bool {
        let inline = match self {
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
        operations > inline
    }
}

impl Ring {
    /// Runs one operation.
    pub(super) async fn once<T: Send + 'static>(
        self,
        work: impl FnOnce(&Self) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        aside_if(self.key.kind.is_heavy(1), move || work(&self)).await?
    }

    /// Runs `work` for each of these versions, which must be loaded.
    pub(super) async fn each_version<T: Send + 'static>(
        &self,
        numbers: Vec<u32>,
        work: impl Fn(&Self, u32) -> Result<T, Failure> + Send + 'static,
    ) -> Result<Vec<(u32, T)>, Failure> {
        let ring = self.clone();
        let work = move |number| Ok((number, work(&ring, number)?));
        if self.key.kind.is_heavy(numbers.len()) {
            Box::pin(each(numbers, work)).await
        } else {
            numbers.into_iter().map(work).collect()
        }
    }

    /// As [`Items::answer`]. A heavy batch takes turns with other work.
    pub(super) async fn answer<I: Payload, T: ItemResult + Send + 'static>(
        self,
        items: Items<I>,
        partly: Option<u16>,
        work: impl Fn(&Self, I) -> Result<T, Failure> + Send + 'static,
    ) -> Result<Answer, Failure> {
        let is_heavy = self.key.kind.is_heavy(items.len())
            || items.iter().map(Payload::size).sum::<usize>() > INLINE_BYTES;
        let work = move |item| work(&self, item);
        if !is_heavy {
            items.answer(partly, work)
        } else if items.len() == 1 {
            // In a queue of its own, which batches do not lengthen.
            Box::pin(aside(move || items.answer(partly, work))).await?
        } else {
            Box::pin(in_slices(items, partly, work)).await
        }
    }
}

async fn in_slices<I: Payload, T: ItemResult + Send + 'static>(
    Items { items, is_batch }: Items<I>,
    partly: Option<u16>,
    work: impl Fn(I) -> Result<T, Failure> + Send + 'static,
) -> Result<Answer, Failure> {
    let items = each(items, move |(item, reference)| match work(item) {
        done @ (Ok(_) | Err(Failure::BadRequest(_))) => Ok((done, reference)),
        Err(other) => Err(other),
    });
    let items = items.await?;
    aside(move || Items { items, is_batch }.answer(partly, |done| done)).await?
}
