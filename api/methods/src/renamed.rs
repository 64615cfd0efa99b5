//! Supports the deprecated names of token settings.

/// Keeps each deprecated field in sync with its replacement, given as `old => new` pairs. See
/// [`PartialUpdate::sync_renamed_field`](strongroom_kit::PartialUpdate::sync_renamed_field).
macro_rules! sync_deprecated_fields {
    ($change:ident, $settings:ident: $($old:ident => $new:ident),+) => {
        $($change.sync_renamed_field(
            (stringify!($old), &mut $settings.$old),
            (stringify!($new), &mut $settings.$new),
        );)+
    };
}
