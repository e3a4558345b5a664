//! Formats the roles of both sites as a table. Pure.

use etcd_syncer_status::SitePage;

pub fn site_table(sites: &[SitePage]) -> String {
    let width = sites.iter().map(|site| site.name.len()).fold(10, usize::max);
    let mut lines = vec![format!("{:width$}  role       state           revision", "site")];
    for SitePage { name, role, state, revision, .. } in sites {
        let state = match state.as_str() {
            "has_checkpoint" => "has a copy".to_owned(),
            other => other.replace('_', " "),
        };
        let revision = revision.map_or("-".to_owned(), |revision| revision.to_string());
        lines.push(format!("{name:width$}  {role:9}  {state:14}  {revision}"));
    }
    lines.join("\n")
}
