//! The names of version 0.2.0 that have changed, as deprecated aliases for outside programs.
//!
//! Each module here is re-exported by the module of the same path, and `root` by the crate.

pub(crate) mod root {
    strongroom_kit::deprecated_aliases! {
        pub type Counts = crate::ImportRecordCounts; "use `ImportRecordCounts`"
        pub use crate::FindingEffect as Effect; "use `FindingEffect`"
        pub use crate::ImportError as Error; "use `ImportError`"
        pub type Finding = crate::ImportFinding; "use `ImportFinding`"
        pub use crate::ImportItem as Item; "use `ImportItem`"
        pub type Options = crate::ConversionOptions; "use `ConversionOptions`"
        pub use crate::SourceProduct as Product; "use `SourceProduct`"
        pub type Report = crate::ConversionReport; "use `ConversionReport`"
        pub use crate::ImportSink as Sink; "use `ImportSink`"
        pub type Source = crate::SourceSnapshot; "use `SourceSnapshot`"
    }
}

pub(crate) mod snapshot {
    strongroom_kit::deprecated_aliases! {
        pub use crate::snapshot::SourceSealKey as Key; "use `SourceSealKey`"
        pub use crate::snapshot::SourceSeal as Seal; "use `SourceSeal`"
        pub type Snapshot = crate::snapshot::EncryptedSourceSnapshot; "use `EncryptedSourceSnapshot`"
    }
}
