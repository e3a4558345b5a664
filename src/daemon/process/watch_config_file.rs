//! Reports that the configuration file has changed, because an instance reads it only at start-up.
//! IO.

use std::path::Path;
use std::time::Duration;

use etcd_syncer_base::text::{Message, message};
use etcd_syncer_config::File;
use tokio::sync::watch;

const READ_EVERY: Duration = Duration::from_secs(2);

/// Starts a thread, because the file may be on a mount that hangs. `options` has every option that
/// a file may set.
pub(crate) fn start(used: File, options: clap::Command, warning: watch::Sender<Option<Message>>) {
    // A pipe cannot be read twice.
    let Some(path) = used.absolute_path().filter(|path| path.is_file()) else {
        return;
    };
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(READ_EVERY);
            warning.send_replace(compare(&used, &path, &options));
        }
    });
}

fn compare(used: &File, path: &Path, options: &clap::Command) -> Option<Message> {
    let current = match File::read(path, options) {
        Ok(current) => current,
        Err(error) => return Some(message!["this instance could not restart: ", error]),
    };
    let keys = used.keys_differing_from(&current).join(", ");
    let path = path.display();
    let warning = message![
        "this instance runs with other settings than {path} now has: {keys}",
        hint = "restart the instance to apply them"
    ];
    (!keys.is_empty()).then(|| warning.with_id("settings-changed"))
}
