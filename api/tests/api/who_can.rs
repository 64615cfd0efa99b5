//! `sys/policies/who-can`.
