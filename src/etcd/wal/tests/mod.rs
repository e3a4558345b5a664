//! Tests of the WAL reader: on logs built record by record, on bytes that real members wrote, and
//! on a legacy capture file.

mod build;
mod ends;
mod former;
mod logs;
mod vectors;
