//! Tests of roles and credentials.
