//! Tests of dynamic roles.
