//! What a stream with a partial scope must know about the others in its standby. The replica and
//! the commands use it to change only the stream's own users and roles. The directory also contains
//! the stored options, and the reading and writing of the record of owners.

mod options;
mod other_tenants;
mod owners;
mod recent_keys;

pub use self::options::StoredOptions;
pub(super) use self::other_tenants::may_enable_auth;
pub use self::other_tenants::{Tenancy, TenantShare};
pub use self::owners::{StoredOwners, update_owners};
