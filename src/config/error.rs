//! The configuration errors that several groups of options report. Each names the option that is at
//! fault, so that its line in the file can be shown.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::ToMessage;

/// The identifier of the error for a command that was given no cluster, or no archive.
pub const NOTHING_SELECTED: &str = "nothing-selected";

/// `option` has no leading dashes. `why` has the reason, and the expected form.
pub(super) fn invalid(option: &str, value: &str, why: impl ToMessage) -> Fatal {
    fatal![Cause::Usage, "--{option} {value:?}: ", why].about_option(option)
}

/// `given` is an option with its dashes or a URL, and is incomplete without the option `needed`.
pub(super) fn needs(given: &str, needed: &str) -> Fatal {
    let at_fault = if given.starts_with("--") { given } else { needed };
    fatal![Cause::Usage, "{given} needs {needed} too"].about_option(at_fault)
}

pub(super) fn invalid_archive(why: impl ToMessage) -> Fatal {
    fatal![Cause::Usage, "--archive: ", why].about_option("archive")
}
