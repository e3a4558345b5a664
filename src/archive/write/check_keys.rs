//! The task that reloads the key file, and reports at once if its keys do not fit the archive. IO.

use std::time::Duration;

use etcd_syncer_base::text::message;
use tokio::time::sleep;

use super::inventory::Inventory;
use super::status::{Concern, Task};

pub(super) const CHECK_KEYS_EVERY: Duration = Duration::from_secs(2);

pub(super) async fn run(inventory: &Inventory) {
    let Inventory {
        store,
        catalog,
        status,
        ..
    } = inventory;
    loop {
        let unusable = store.key_file().and_then(|file| file.reload().err());
        let warning = unusable.map(|why| {
            let text = message![
                "the instance keeps its earlier keys, but could not restart with the present \
                 --archive-key-file: ",
                why
            ];
            text.with_id("archive-key-file-unusable")
        });
        Concern::KeyFile.report(status, warning);
        let keys = store.key_ids();
        status.send_if_modified(|status| std::mem::replace(&mut status.keys, keys) != status.keys);
        let checked = store
            .check_agreement()
            .and_then(|()| store.check_has_all_keys(&catalog.borrow()));
        Task::Keys.report(status, checked);
        sleep(CHECK_KEYS_EVERY).await;
    }
}
