//! The reader of databases: on files that real members once wrote, on files made here in many shapes,
//! and on damaged ones.

pub(crate) mod build;
mod compare;
mod damage;
mod dump;
mod fixtures;
pub(crate) mod history;
pub(crate) mod judge;
mod seed;
pub(crate) mod shapes;
