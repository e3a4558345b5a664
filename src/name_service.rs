//! Keeps a statically linked glibc from loading the host's name service modules.
//!
//! Even a static glibc loads the modules that `/etc/nsswitch.conf` lists, and with them the host's
//! own libc. If the two versions differ, the process crashes. The services `files` and `dns` need
//! no module, because they are part of glibc since version 2.34.

use std::ffi::{CStr, c_char, c_int};

/// Every database in nsswitch.conf(5), because any dependency may query one.
const DATABASES: [&CStr; 14] = [
    c"aliases",
    c"ethers",
    c"group",
    c"gshadow",
    c"hosts",
    c"initgroups",
    c"netgroup",
    c"networks",
    c"passwd",
    c"protocols",
    c"publickey",
    c"rpc",
    c"services",
    c"shadow",
];

/// Overrides `/etc/nsswitch.conf` for this process. Call it before the first lookup. A dynamically
/// linked binary uses the host's libc, so it keeps the host's configuration.
#[expect(unsafe_code, reason = "this function of glibc has no safe wrapper")]
pub(crate) fn use_built_in_services() -> Result<(), String> {
    unsafe extern "C" {
        /// Declared in glibc's `nss.h`.
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }

    if !cfg!(target_feature = "crt-static") {
        return Ok(());
    }
    for database in DATABASES {
        let services = if database == c"hosts" { c"files dns" } else { c"files" };
        // SAFETY: both arguments are static, NUL-terminated strings, which glibc only reads.
        let status = unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        if status != 0 {
            return Err(format!("glibc cannot configure lookups of {database:?}"));
        }
    }
    Ok(())
}
