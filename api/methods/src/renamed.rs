//! The older names of token settings.

/// For settings whose `token_*` fields had other names once: see [`PartialUpdate::renamed`](strongroom_kit::PartialUpdate::renamed).
macro_rules! renamed {
    ($change:ident, $settings:ident: $($old:ident $new:ident),+) => {
        $($change.sync_renamed_field((stringify!($old), &mut $settings.$old), (stringify!($new), &mut $settings.$new));)+
    };
}
