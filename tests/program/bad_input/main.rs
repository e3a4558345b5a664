//! Tests how the binary handles wrong input that needs no cluster. `real/e2e/bad_input` has the
//! other cases.

mod config_values;
mod secrets;
mod sites;
mod usage;
