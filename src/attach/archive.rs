//! The checks of `attach` that the archive can be written, and belongs to this primary. IO.

use std::io;
use std::path::Path;

use etcd_syncer_archive::{Access, Catalog, CredentialsSource, Head, Policy, Store};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_config::Config;
use etcd_syncer_net::client::Cluster;
use etcd_syncer_net::service_files::ServiceUser;

use super::checklist::Checklist;

/// With a directory on each host, each instance would keep an archive of its own.
pub(super) fn check_is_shared(config: &Config, instances: usize, report: &mut Checklist<'_>) {
    let location = config.archive.as_ref().map(|archive| &archive.store.location);
    if let Some(url) = location.filter(|url| url.is_directory() && instances > 1) {
        let found = format!("{url} is a directory, and several instances write to it");
        let remedy = "mount the same directory on each host, or use a bucket. Otherwise each host \
                      has only a part of the backup";
        report.warning("archive", found, Some(remedy.into()));
    }
}

pub(super) async fn check(config: &Config, primary: Option<&Cluster>, report: &mut Checklist<'_>) {
    let Some(archive) = &config.archive else {
        return;
    };
    let Access { catalog, refused_deletion } = match archive.store.check_access().await {
        Ok(access) => access,
        Err(error) => return report.error("archive", error, None),
    };
    let url = &archive.store.location;
    let bases = pluralize(catalog.bases.len(), "base");
    if let Err(error) = archive.store.check_has_any_key(&catalog) {
        return report.error("archive", error, None);
    }
    let missing_key = archive.store.check_has_all_keys(&catalog).err();
    let missing_key = missing_key.map(|error| error.message);
    for warning in missing_key.into_iter().chain(catalog.plain_warning()) {
        report.warning("archive", warning, None);
    }
    check_key_is_readable(&archive.store, &config.data_dir, report);
    match denial_for_service(&archive.store, &config.data_dir) {
        Ok(None) => {
            let found = format!("{url} is writable, and has {bases}");
            report.ok("archive", found);
        }
        // Not an error, because the service may run as root too, or have access through an ACL.
        Ok(Some(denial)) => {
            let remedy = if archive.store.credentials_source().is_some() {
                "put the credentials into a file that the service's user can read, and append \
                 credentials-file=FILE to the URL"
            } else {
                "create the archive's directory, and give it to the user that runs etcd-syncer"
            };
            report.warning("archive", denial, Some(remedy.into()));
        }
        Err(error) => {
            let found = format!("cannot check the service's access to {url}: {error}");
            report.warning("archive", found, None);
        }
    }
    let encryption = match archive.store.key_ids().first() {
        Some(key) => format!("encryption key {key}"),
        None => "not encrypted".to_owned(),
    };
    let retention = archive.policy.describe();
    report.ok("archive", format!("{retention}; {encryption}"));
    if let Some(refusal) = refused_deletion.filter(|_| archive.policy.period != Policy::OFF) {
        let found = format!("old objects may never expire: {}", refusal.message.cause());
        let remedy = "ignore this if the bucket's lock is shorter than --archive-retention. If the \
                      bucket deletes old objects itself, set --archive-retention=off";
        report.warning("archive", found, Some(remedy.into()));
    }
    if let Some(primary) = primary {
        check_history(&catalog, primary, report).await;
    }
}

fn check_key_is_readable(store: &Store, data_dir: &Path, report: &mut Checklist<'_>) {
    let Some(file) = store.key_file() else {
        return;
    };
    let denial = ServiceUser::of(data_dir).and_then(|user| match user {
        Some(user) => user.reading_denied_by(&file.path),
        None => Ok(None),
    });
    let found = match denial {
        Ok(None) => return,
        Ok(Some(path)) => format!(
            "the permissions of {} keep the owner of --data-dir from reading the key",
            path.display()
        ),
        Err(error) => format!("cannot check the service's access to the key: {error}"),
    };
    let remedy = "give --archive-key-file to the user that runs etcd-syncer";
    report.warning("archive", found, Some(remedy.into()));
}

/// Root can write anywhere, which says nothing about the service's user.
fn denial_for_service(store: &Store, data_dir: &Path) -> io::Result<Option<String>> {
    let Some(user) = ServiceUser::of(data_dir)? else {
        return Ok(None);
    };
    for directory in store.directories() {
        if let Some(denying) = user.denied_by(&directory)? {
            return Ok(Some(format!(
                "the permissions of {} keep user {}, who owns --data-dir, from writing to {}",
                denying.display(),
                user.uid,
                store.location
            )));
        }
    }
    let uid = user.uid;
    Ok(match store.credentials_source() {
        Some(CredentialsSource::FileInUrl(file)) => user.reading_denied_by(&file)?.map(|path| {
            format!(
                "the permissions of {} keep user {uid}, who owns --data-dir, from reading the \
                 credentials",
                path.display()
            )
        }),
        Some(CredentialsSource::OwnFile(file)) => Some(format!(
            "this command has the credentials from {}, which the service of user {uid} may not use",
            file.display()
        )),
        Some(CredentialsSource::Variables) => Some(format!(
            "this command has the credentials from its own variables, which the service of user \
             {uid} may not have"
        )),
        Some(CredentialsSource::Role) | None => None,
    })
}

/// Warns of a timeline that the primary may not continue. This check uses only the archive's
/// listing; the instance later compares the keys.
async fn check_history(catalog: &Catalog, primary: &Cluster, report: &mut Checklist<'_>) {
    let ranges = catalog.ranges();
    for end in catalog.ends(&ranges) {
        let head = match Head::read(primary).await {
            Ok(head) => head,
            Err(error) => return report.warning("archive", error, None),
        };
        let timeline = end.timeline();
        // A restore raises the revision above the archive's, and above the number of entries.
        let is_restored = head.revision.0 > end.revision_bound().0.max(head.index.0.cast_signed());
        let is_as_far = if timeline.is_watch() {
            head.revision >= end.revision_bound()
        } else {
            head.index >= end.last
        };
        let continues = is_restored || head.cluster == timeline.cluster && is_as_far;
        if !continues {
            let found = format!(
                "the archive has timeline {timeline} until {}, which this primary may not continue",
                end.until
            );
            let remedy = "if the primary has lost its data, restore it or fail over first; if the \
                          timeline is another cluster's, specify another --archive or --stream";
            report.warning("archive", found, Some(remedy.into()));
        }
    }
}
