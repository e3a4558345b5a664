//! Limits that bound the memory and time which a corrupt file can cost.

/// The largest accepted logical page, which is a page with its overflow pages. It must fit four
/// values of the primary's maximum request size, 1.5 MiB by default.
pub const PAGE_BYTES_MAX: u64 = 512 << 20;

/// Deeper than any real tree, since bbolt gives every branch page at least two children.
pub(super) const DEPTH_MAX: usize = 32;
