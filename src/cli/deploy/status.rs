//! `mgmt deploy status`: the newest deploy, and the version of each host.

use std::collections::BTreeMap;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};
use mgmt_fleet::console::Console as _;
use mgmt_fleet::deploy::findings::AccessFindings;
use mgmt_fleet::deploy::progress::{
    NO_QUORUM, deploy_record, exit_for_all, follow, is_in_headline, remark, runs, show_missing, site_headline,
};
use mgmt_fleet::deploy::session::SiteSession;

use crate::cli::args::SiteQueryArgs;
use crate::cli::console::StandardStreams;
use crate::cli::operate::dialog::print_line;
use crate::cli::print::ResultStyle;

pub(super) fn run(
    query: &SiteQueryArgs,
    follows: bool,
    requires_all: bool,
    style: ResultStyle,
) -> Result<Exit, Failure> {
    let console = &StandardStreams { output: query.output, style };
    let mut session = SiteSession::open(&query.operator, None)?;
    let (snapshot, number) = (&session.snapshot, session.snapshot.rollout.number);
    let exit = if requires_all { exit_for_all(snapshot) } else { Exit::Done };
    if follows {
        return follow(&mut session, number, requires_all, console);
    } else if query.output.is_data() {
        return console.record(deploy_record(&session)).map(|()| exit);
    }
    console.status(&site_headline(&session))?;
    snapshot.is_unconfirmed.then_some(NO_QUORUM).into_iter().try_for_each(print_line)?;
    let mut versions = BTreeMap::<_, Vec<_>>::new();
    snapshot.hosts.iter().for_each(|(name, host)| versions.entry(runs(host)).or_default().push(name));
    for (version, hosts) in versions.into_iter().rev() {
        print_line(format!(
            "{}: {} ({})",
            version.map_or_else(|| "no version".to_owned(), |number| format!("version {number}")),
            counted(hosts.len() as u64, "host"),
            some_of(hosts)
        ))?;
    }
    for (name, host) in &snapshot.hosts {
        let stored = |number| snapshot.manifests.iter().find(|manifest| manifest.number == number);
        let twin =
            host.report.runs.filter(|(number, hash)| stored(*number).is_some_and(|manifest| manifest.hash() != *hash));
        let twin = twin.map(|(number, _)| {
            format!("runs a version {number} that differs from the mesh's copy: a master or a key may be compromised")
        });
        let keys = (host.report.keys < session.trust.list().version)
            .then(|| format!("still trusts the old key list {}", host.report.keys));
        [remark(host).filter(|_| !is_in_headline(snapshot, name)), twin, keys]
            .into_iter()
            .flatten()
            .try_for_each(|text| console.line(&format!("{name} {text}")))?;
    }
    console.marked_lines(AccessFindings::of(snapshot).lines())?;
    show_missing(snapshot, console).map(|()| exit)
}
