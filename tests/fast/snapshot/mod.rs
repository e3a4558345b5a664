//! Tests of the database reader, `seed` and `dump`: on fixtures that bbolt wrote, on generated
//! files with many layouts, and on corrupt files. The directory also contains a file builder and
//! a history generator.

pub(crate) mod build;
mod corruption;
mod dump;
mod fixtures;
pub(crate) mod history;
pub(crate) mod layouts;
mod seed;
