//! `mgmt deploy list`, `show` and `diff`: the versions that the mesh has.

use std::collections::BTreeMap;

use mgmt_agent::deploy::files::bundle::{BundleEntry, BundleList};
use mgmt_agent::deploy::records::Rollout;
use mgmt_agent::deploy::records::RolloutState;
use mgmt_agent::deploy::signed::manifest::{DeployManifest, LimitedCheck};
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_base::diagnostic::Printable;
use mgmt_base::diff::format_redacted_diff;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_base::time::{rfc3339_of_ms, rough_duration};
use mgmt_engine::resource::ContentChange;
use mgmt_fleet::deploy::history::{both_lists, read_content, sensitive_lines};
use mgmt_fleet::deploy::progress::is_verified;
use mgmt_fleet::deploy::session::SiteSession;
use mgmt_site::assemble::expand::SensitiveLines;
use serde::Serialize;

use crate::cli::args::{OperatorArgs, SiteQueryArgs};
use crate::cli::operate::dialog::{print_diff, print_line};
use crate::cli::print::{self, ResultStyle};

/// What `list --json` prints.
#[derive(Serialize)]
struct VersionListRecord<'a> {
    versions: Vec<ListedVersion<'a>>,
}

#[derive(Serialize)]
struct ListedVersion<'a> {
    manifest: &'a DeployManifest,
    /// `None` if its signatures do not count.
    by: Option<String>,
    state: &'static str,
    /// The number of hosts that run it.
    hosts: usize,
}

/// What `show --json` prints.
#[derive(Serialize)]
struct VersionRecord<'a> {
    manifest: &'a DeployManifest,
    by: &'a str,
    signed: &'a Signed<DeployManifest>,
    files: &'a BTreeMap<String, BundleEntry>,
}

fn source(manifest: &DeployManifest) -> String {
    format!("{}{}", manifest.source, if manifest.dirty { " (edited)" } else { "" })
}

/// How the deploy of a version ended.
#[derive(Clone, Copy)]
enum VersionState {
    Done,
    /// Its deploy completed, and so did a later one.
    Previous,
    Stopped,
    Replaced,
    InProgress,
    Unknown,
}

impl VersionState {
    fn of(number: u64, rollout: &Rollout) -> Self {
        match rollout.state {
            _ if rollout.done == Some(number) => Self::Done,
            _ if rollout.number != number => match rollout.earlier.get(&number) {
                Some(RolloutState::Done) => Self::Previous,
                Some(RolloutState::Stopped) => Self::Stopped,
                Some(RolloutState::InProgress | RolloutState::Halted) => Self::Replaced,
                None => Self::Unknown,
            },
            RolloutState::Stopped => Self::Stopped,
            _ => Self::InProgress,
        }
    }

    /// The value in JSON.
    const fn word(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Previous => "was done",
            Self::Stopped => "stopped",
            Self::Replaced => "replaced",
            Self::InProgress => "under way",
            Self::Unknown => "",
        }
    }

    const fn label(self) -> &'static str {
        match self {
            Self::Previous => "previous",
            _ => self.word(),
        }
    }
}

pub(super) fn list(query: &SiteQueryArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let session = SiteSession::open(&query.operator, None)?;
    let (snapshot, out) = (&session.snapshot, &mut std::io::stdout());
    let hosts = |manifest: &Signed<DeployManifest>| {
        let running = snapshot.hosts.values().filter(|host| host.report.runs_version(manifest));
        running.filter(|host| is_verified(host, manifest.number)).count()
    };
    let state = |number| VersionState::of(number, &snapshot.rollout);
    if query.output.is_data() {
        let versions = snapshot.manifests.iter().map(|manifest| ListedVersion {
            manifest,
            by: session.author(manifest),
            state: state(manifest.number).word(),
            hosts: hosts(manifest),
        });
        let record = VersionListRecord { versions: versions.collect() };
        return query.output.print(&print::versioned(record), out).map(|()| Exit::Done);
    }
    let row = |manifest: &Signed<DeployManifest>| {
        let (time, by) = (
            format!("{:.16}Z", rfc3339_of_ms(manifest.time_ms)),
            session.author(manifest).unwrap_or_else(|| "NOT SIGNED".to_owned()),
        );
        let cells = [
            manifest.number.to_string(),
            time,
            by,
            state(manifest.number).label().to_owned(),
            hosts(manifest).to_string(),
            source(manifest),
            manifest.message.clone(),
        ];
        cells.map(|cell| Printable(&cell).to_string()).to_vec()
    };
    let header = ["version", "time", "by", "state", "hosts", "source", "message"].map(str::to_owned).to_vec();
    let table = style.table([header].into_iter().chain(snapshot.manifests.iter().map(row)).collect(), &["source"]);
    table.lines().try_for_each(|line| print::text(&style.fold(line), out)).map(|()| Exit::Done)
}

fn limited_check(check: &LimitedCheck) -> String {
    format!("{} (on {}{})", check.cmd, check.hosts, if check.before { "" } else { ", only after the change" })
}

pub(super) fn show(number: Option<u64>, query: &SiteQueryArgs) -> Result<Exit, Failure> {
    let session = SiteSession::open(&query.operator, None)?;
    let (manifest, author) = session.version(number.unwrap_or(session.snapshot.rollout.number))?;
    let (list, old) = both_lists(&session, &manifest, manifest.previous)?;
    if query.output.is_data() {
        let version = VersionRecord { manifest: &manifest, by: &author, signed: &manifest, files: &list.entries };
        return query.output.print(&print::versioned(version), &mut std::io::stdout()).map(|()| Exit::Done);
    }
    let (policy, changes) = (&manifest.policy, list.changes_from(old.as_ref()));
    print_line(format!(
        "version {} by {author}, {}, previous version {}, from {}",
        manifest.number,
        rfc3339_of_ms(manifest.time_ms),
        manifest.previous,
        source(&manifest)
    ))?;
    let times = format!(
        "soak {}{}, limit {}, failures {}",
        rough_duration(policy.soak_ms),
        policy
            .later_soak_ms
            .map(|soak_ms| format!(" ({} on later hosts)", rough_duration(soak_ms)))
            .unwrap_or_default(),
        rough_duration(policy.limit_ms),
        policy.failures
    );
    let details = [
        ("message", manifest.message.clone()),
        ("rules", times),
        ("canary", some_of(&manifest.canary)),
        ("reach", some_of(&policy.reach)),
    ];
    let lists = [
        ("checks", some_of(policy.checks.iter().cloned().chain(policy.limited_checks.iter().map(limited_check)))),
        ("undo", some_of(&policy.undo)),
        ("accepted removals", some_of(&manifest.removals)),
    ];
    details
        .into_iter()
        .chain(lists)
        .filter(|(_, text)| !text.is_empty())
        .try_for_each(|(name, text)| print_line(format!("{name}: {text}")))?;
    let files = list
        .entries
        .iter()
        .filter(|(_, entry)| **entry != BundleEntry::Directory)
        .map(|(path, _)| (path.as_str(), ' '));
    let files: BTreeMap<_, _> = files.chain(changes).collect();
    files.into_iter().try_for_each(|(path, mark)| print_line(format!("{mark} {path}"))).map(|()| Exit::Done)
}

pub(super) fn diff(
    number: Option<u64>,
    from: Option<u64>,
    operator: &OperatorArgs,
    style: ResultStyle,
) -> Result<Exit, Failure> {
    let session = SiteSession::open(operator, None)?;
    let (manifest, _) = session.version(number.unwrap_or(session.snapshot.rollout.number))?;
    let from = from.unwrap_or(manifest.previous);
    if from > 0 {
        session.version(from)?;
    }
    let (new, old) = both_lists(&session, &manifest, from)?;
    let before = old.as_ref().map(|old| sensitive_lines(&session, old)).transpose()?.unwrap_or_default();
    let after = sensitive_lines(&session, &new)?;
    let changes = new.changes_from(old.as_ref());
    if changes.is_empty() {
        tracing::warn!("no file differs from version {from}. To compare with another version, add --from NUMBER");
    }
    for (path, mark) in changes {
        let content = |list: Option<&BundleList>| match list.and_then(|list| list.entries.get(path)) {
            Some(BundleEntry::File { hash, size, .. }) => read_content(&session, *hash, *size).map(Some),
            Some(BundleEntry::Link(target)) => Ok(Some(format!("a link to {target}\n").into_bytes())),
            Some(BundleEntry::Directory) | None => Ok(None),
        };
        let change = ContentChange { before: content(old.as_ref())?, after: content(Some(&new))?, hidden: false };
        print_line(format!("{mark} {path}"))?;
        print_diff(&file_diff(path, &change, &before, &after), style)?;
    }
    Ok(Exit::Done)
}

/// A diff of ciphertext says nothing, since every line changes. The other side may be the same secret in plain text.
fn file_diff(path: &str, change: &ContentChange, before: &SensitiveLines, after: &SensitiveLines) -> String {
    const AGE_HEADERS: [&[u8]; 2] = [b"-----BEGIN AGE ENCRYPTED FILE-----", b"age-encryption.org/"];
    let mut sides = change.before.iter().chain(&change.after);
    if sides.any(|bytes| AGE_HEADERS.iter().any(|header| bytes.starts_with(header))) {
        "(encrypted secret, content not shown)".to_owned()
    } else if before.has_file(path) || after.has_file(path) {
        "(contents hidden: a sensitive resource uses this file)".to_owned()
    } else {
        format_redacted_diff(change, usize::MAX, |line| before.has_line(path, line), |line| after.has_line(path, line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypting_a_file_shows_neither_side() {
        let none = SensitiveLines::default();
        let diff = |after: &str| {
            let change = ContentChange { before: Some("abc\n".into()), after: Some(after.into()), hidden: false };
            file_diff("values", &change, &none, &none)
        };
        assert_eq!(diff("-----BEGIN AGE ENCRYPTED FILE-----\nxyz\n"), "(encrypted secret, content not shown)");
        assert!(diff("xyz\n").contains("-abc\n+xyz"));
    }
}
