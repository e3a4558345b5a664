//! Verifies certificate chains by Go's rules, so that etcd-syncer accepts the same certificates as
//! etcd; rustls's verifier applies the stricter rules of the web PKI. `chain` builds the chain,
//! and the other files cover extensions, name constraints, policies and signatures. Pure.
//!
//! `x509-parser` parses certificates; `ring` and RustCrypto check signatures. A table-driven test
//! compares the verdicts with those of a real etcd.
//!
//! # Source
//! Go 1.26 `crypto/x509/verify.go` Verify, buildChains, isValid, checkChainForKeyUsage; `x509.go`
//! CheckSignatureFrom.

mod chain;
mod name_constraints;
mod parsed;
mod policies;
pub(super) mod signature;
#[cfg(test)]
mod tests;

pub(super) use chain::{ChainRules, verify};
pub(super) use parsed::Parsed;
