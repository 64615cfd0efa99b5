//! Internal. The role of a site in DR replication, as a state machine without I/O.
