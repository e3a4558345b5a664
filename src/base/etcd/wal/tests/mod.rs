//! Tests of the WAL reader: on logs built record by record, on bytes that real members wrote, and
//! on a legacy capture file.

mod builder;
mod legacy_capture;
mod log_shape;
mod torn_writes;
mod vectors;
