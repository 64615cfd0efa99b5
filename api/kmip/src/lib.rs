//! Internal: the KMIP secrets engine.
