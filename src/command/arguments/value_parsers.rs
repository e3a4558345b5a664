//! Parses the values of options that several subcommands have. Pure.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::version::Version;

pub fn version(text: &str) -> Result<Version, String> {
    Version::parse(text).ok_or_else(|| "expected an etcd version, such as 3.5.33".to_owned())
}

pub fn cluster(text: &str) -> Result<ClusterId, String> {
    ClusterId::parse_hex(text).ok_or_else(|| "expected a hexadecimal number".to_owned())
}
