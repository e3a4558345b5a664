//! Defines which of the primary's keys are replicated, and their names on the standby. The planner,
//! the resolver and the comparisons all map keys through a `Scope`, which is in
//! `filter_and_rewrite`. `prefixes` and `prefix_syntax` parse the options, and `validate_prefixes`
//! validates them. Pure.
//!
//! The keys in scope are divided into parts. A part is a range of primary keys with a common
//! prefix, which is either kept or replaced on the standby. Keys keep their order within a part, so
//! a range on the primary maps to a few ranges on the standby.
//!
//! ```text
//! include a/, c/   exclude a/tmp/   rewrite c/=b/
//!
//! primary   [ a/ .. a/tmp/ )  [ a/tmp0 .. a0 )  [ c/ .. c0 )     the rest: not replicated
//!                 |                 |                |
//! standby   [ a/ .. a/tmp/ )  [ a/tmp0 .. a0 )  [ b/ .. b0 )     the rest: not touched
//! ```
//!
//! - Prefixes are rejected if they would map two keys to the same name, or a key to a reserved
//!   name.
//! - etcd-syncer's own keys ([`super::reserved`]) are never in scope, on either side.
//! - If several rewrites match, the longest prefix wins. An exclude overrides an include.
//! - The primary state, in memory and in the ledger, covers all keys, because an entry may compare
//!   keys that are out of scope.

mod filter_and_rewrite;
mod prefix_syntax;
mod prefixes;
#[cfg(test)]
mod tests;
mod validate_prefixes;

pub use filter_and_rewrite::Scope;
pub use prefix_syntax::parse_key;
pub use prefixes::{ForeignPrimary, Mode, ModeTraits, Prefixes, Rewrite, parse};
