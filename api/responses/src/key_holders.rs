//! The holders of recovery keys and unseal keys.
