//! The task that reloads `--archive-key-file`, and reports at once if its keys do not match the
//! archive. IO.

use std::time::Duration;

use etcd_syncer_base::text::message;
use tokio::time::sleep;

use super::inventory::Inventory;
use super::status::{Concern, Task};

pub(super) const CHECK_KEYS_EVERY: Duration = Duration::from_secs(2);

pub(super) async fn run(inventory: &Inventory) {
    let Inventory { store, catalog, status, .. } = inventory;
    let mut catalog = catalog.subscribe();
    catalog.mark_changed();
    let mut missing_key = None;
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
        let have_keys_changed = status
            .send_if_modified(|status| std::mem::replace(&mut status.keys, keys) != status.keys);
        {
            // The check visits every object, so it runs only if the keys or the catalog have
            // changed.
            let catalog = catalog.borrow_and_update();
            if have_keys_changed || catalog.has_changed() {
                let checked = store.check_has_all_keys(&catalog);
                missing_key = checked.err().map(|error| error.message);
            }
        }
        let disagreement = store.check_agreement().err().map(|error| error.message);
        let error = disagreement.or_else(|| missing_key.clone());
        Task::Keys.report(status, error.map_or(Ok(()), Err));
        sleep(CHECK_KEYS_EVERY).await;
    }
}
