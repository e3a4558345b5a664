//! Finds the files in which instances and commands have saved stray writes.
//!
//! A command chooses a random name in the temporary directory, and runs with the same seed choose
//! the same one. So each process has its own directory, and one run at a time reads it.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use etcd_syncer_replica::stray_file_in;
use serde_json::Value;

use crate::world::World;

static READER: Mutex<()> = Mutex::new(());

/// Makes a directory in `target` the temporary one.
pub(crate) fn redirect() {
    let name = format!("moves/{}", std::process::id());
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::create_dir_all(&directory).unwrap();
    let _is_first = tempfile::env::override_temp_dir(&directory);
}

/// Deletes the files of earlier runs, and keeps other runs with stray writes waiting.
pub(crate) fn reserve() -> MutexGuard<'static, ()> {
    let reserved = READER.lock().unwrap_or_else(PoisonError::into_inner);
    of_commands().for_each(|path| std::fs::remove_file(path).unwrap());
    reserved
}

/// The lines of all files.
pub(crate) fn read_all(world: &World) -> Vec<Value> {
    let of_instances = entries(&world.directory).map(|data_dir| stray_file_in(&data_dir));
    let files = of_instances.filter(|path| path.exists()).chain(of_commands());
    let text: String = files.map(|path| std::fs::read_to_string(path).unwrap()).collect();
    // A thread may still be appending the last line.
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

fn of_commands() -> impl Iterator<Item = PathBuf> {
    let is_saved = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "jsonl");
    entries(&tempfile::env::temp_dir()).filter(is_saved)
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}
