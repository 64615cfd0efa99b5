//! The older names of token settings.

/// For settings whose `token_*` fields had other names once: see [`Change::renamed`](strongroom_kit::Change::renamed).
macro_rules! renamed {
    ($change:ident, $settings:ident: $($old:ident $new:ident),+) => {
        $($change.renamed((stringify!($old), &mut $settings.$old), (stringify!($new), &mut $settings.$new));)+
    };
}
