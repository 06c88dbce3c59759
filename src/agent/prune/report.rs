//! What plans, runs, the status and `mgmt prune` say about remnants.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::plural::counted;
use mgmt_base::time::{time_after, unix_ms};
use mgmt_engine::Id;
use mgmt_host::HostServices;
use mgmt_host::shell::quoted_if_needed;
use mgmt_resources::remnants::access::{grants_access, primary_sudo_group};
use mgmt_resources::remnants::process_count;
use mgmt_resources::things::{PruneRule, Sign, Thing, is_default};
use serde::{Deserialize, Serialize};

use super::decide::{Postponement, Remnant, Stay, Verdict};
use super::ledger::{Doubt, Entry, GraphNumber};

/// The remnants that a plan, a run or the status lists. `mgmt prune` lists all.
const LINES_MAX: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RemnantStanding {
    /// Its removal is in the graph.
    Pruning,
    /// It may have left by accident. That is a warning.
    Doubtful,
    /// The agent waits for a second save, or for a complete and valid site.
    Waiting,
    /// `mgmt prune` removes it.
    Prunable,
    Stays,
}

/// One remnant, also in `--json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemnantRecord {
    /// The resource that has described it last.
    pub resource: String,
    pub thing: String,
    pub standing: RemnantStanding,
    /// The thing and the reason, for people.
    pub text: String,
    /// Whether it stays under `prune:`, and still lets somebody in. That is a warning.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grants_access: bool,
    /// Whether `mgmt prune --keep` skips it, because it grants access and the request lacks its exact name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub needs_exact_name: bool,
    #[serde(skip)]
    pub graph: GraphNumber,
}

impl fmt::Display for RemnantRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.resource, self.text)
    }
}

/// What a sentence calls a thing, after the id of its resource.
pub(super) fn title(thing: &Thing, resource: &Id) -> String {
    let is_said = *resource.name == thing.name || resource.to_string() == thing.name;
    match (&thing.sign, is_said) {
        (Sign::Key { comment, .. }, true) if !comment.is_empty() => format!("the SSH key {comment}"),
        (Sign::Key { comment, .. }, false) if !comment.is_empty() => format!("{} ({comment})", thing.name),
        (_, true) => "it".to_owned(),
        (_, false) => thing.shown_name().to_owned(),
    }
}

fn doubt_text(doubt: Doubt, remnant: &Remnant) -> &'static str {
    let is_shared_login = remnant.entry.departure(remnant.graph).is_some_and(|it| it.is_shared_login);
    match doubt {
        Doubt::LastAccess if is_shared_login => {
            "the account existed before mgmt managed it, and expiring it would also block its other keys or password"
        }
        Doubt::NoSwitch => "its graph had no `prune:` key, or a different `prune:` name",
        Doubt::Incomplete => "the graph is incomplete (waiting for a value, or only partly applied)",
        Doubt::EmptyGraph => "the graph is now empty",
        Doubt::TooMany => "more resources were removed from the graph than the `removals` limit allows",
        Doubt::NoEdit => "it was dropped by a changed host name, fact, host file or mesh value, not by an edit",
        Doubt::OtherOptions => "it was dropped in a run with different labels or --set values",
        Doubt::OtherCheckout => "a site at another path uses the same `prune:` name but lacks most of the resources",
        Doubt::OwnAccess => "removing it could lock you out",
        Doubt::LastAccess => "removing it could leave nobody who can log in and become root",
    }
}

/// The ledger stores and compares remedies, so they keep the wording of earlier releases there.
fn remedy_text(stored: &str) -> String {
    stored
        .replace("describe it", "declare it")
        .replace("take it back by hand", "revert it manually")
        .replace(", or give the resource `starts`", ". With `starts`, a line replaces its earlier values")
}

/// The shortest name by which `mgmt prune` finds exactly this remnant.
fn exact_name(Entry { thing, resource, .. }: &Entry) -> String {
    let is_named_by_resource = thing.removal.is_some() && thing.path().is_none() || thing.sign == Sign::Unseen;
    quoted_if_needed(&if is_named_by_resource { resource.0.to_string() } else { thing.shown_name().to_owned() })
        .to_string()
}

fn stay_text(why: &Stay, entry: &Entry) -> String {
    let thing = &entry.thing;
    // Such a removal may only disable a login.
    let verb = if thing.grants_access { "revoke" } else { "remove" };
    let by_name = |why: &str| format!("{why}. To {verb} it, run `mgmt prune {}`", exact_name(entry));
    match (why, &thing.rule) {
        (Stay::Rule, PruneRule::ByName(why)) => by_name(why),
        (Stay::Rule, PruneRule::Never(remedy)) if entry.is_lost_notification() => {
            format!("{remedy}, then run `mgmt prune --keep {}`", exact_name(entry))
        }
        (Stay::Rule, _) if matches!(&thing.sign, Sign::User(name) if name == "root") => {
            "revert them manually".to_owned()
        }
        (Stay::Rule, PruneRule::Never(remedy)) => format!("to remove it, {}", remedy_text(remedy)),
        (Stay::Found, _) if thing.sign.edited_file().is_some() => {
            by_name("it was pre-existing, or replaced another line")
        }
        (Stay::Changed, _) if thing.sign.edited_file().is_some() => {
            "it was edited or duplicated. Correct the file by hand".to_owned()
        }
        (Stay::Changed, _) if let Sign::Key { user, .. } = &thing.sign => {
            format!("~{user}/.ssh/authorized_keys2 also lists the key. Remove it from that file by hand")
        }
        (Stay::Found, _) if thing.sign == Sign::Unseen => by_name(
            "it may be pre-existing, since its kind never \
             reported it as absent",
        ),
        (Stay::Found, _) if thing.sign == Sign::Directory => "it existed before mgmt managed it".to_owned(),
        (Stay::Rule | Stay::Found, _) => by_name("it existed before mgmt managed it"),
        (Stay::Changed, _) => by_name("it has changed since mgmt wrote it"),
        (Stay::Shipped, _) => by_name("it belongs to a package"),
        (Stay::Shared(graph), _) => by_name(&format!("the graph {graph} also declares it")),
        (Stay::Together(other), _) => by_name(&format!("{other} is kept and may need it")),
        (Stay::Referenced(file), _) => by_name(&format!("{} uses it", file.display())),
        (Stay::Unsearched(_), _) => by_name("the host could not be searched for files that use it"),
        (Stay::BeforeUpgrade, _) => by_name("it was removed from the graph before mgmt was upgraded"),
        (Stay::Sensitive, _) => by_name("it is sensitive"),
        (Stay::Unreadable, _) => "it cannot be read, or is on a remote or unmounted disk".to_owned(),
        (Stay::Needed(user), _) => format!("{user} uses it"),
        (Stay::Linked(link), _) => format!("the link {link} uses it"),
        (Stay::NotEmpty, _) => "it is not empty".to_owned(),
        (Stay::ForeignUnit, _) => {
            "its unit file is not being removed. To stop the unit, declare it with `state: stopped` and \
             `startup: disabled`"
                .to_owned()
        }
        (Stay::Dropped, _) if thing.sign == Sign::Directory && thing.path().is_some_and(|it| it.is_symlink()) => {
            "to get a real directory, remove the link by hand".to_owned()
        }
        (Stay::Dropped, _) => "declare the value that you want".to_owned(),
        (Stay::NoRemoval(why), _) => why.clone(),
    }
}

fn state_text(why: &Stay, entry: &Entry, grants_access: bool, host: &HostServices) -> String {
    match (&entry.thing.sign, why) {
        (_, Stay::Dropped) => format!("keeps its {}, which the graph no longer sets", entry.dropped.join(", ")),
        _ if entry.is_lost_notification() => "was not delivered".to_owned(),
        (Sign::User(name), _) if name == "root" => "keeps its settings".to_owned(),
        (Sign::User(name), _) if let Some(count) = process_count(name, host) => {
            format!("is kept with its home directory and running processes ({count}; stop them with `pkill -u {name}`)")
        }
        (Sign::User(_), _) => "is kept with its home directory".to_owned(),
        _ if grants_access => "still grants access".to_owned(),
        _ => "is kept".to_owned(),
    }
}

fn standing_and_text(remnant: &Remnant, grants_access: bool, host: &HostServices) -> Option<(RemnantStanding, String)> {
    let Remnant { graph, entry, verdict, .. } = remnant;
    let stored_doubt = entry.departure(*graph).and_then(|it| it.doubt);
    let time = |due_ms: &u64| time_after(Duration::from_millis(due_ms.saturating_sub(unix_ms())));
    Some(match verdict {
        Verdict::Silent => return None,
        Verdict::Prune => {
            // `mgmt prune` has to say that before it asks.
            let doubt = stored_doubt.filter(|it| matches!(it, Doubt::OwnAccess | Doubt::LastAccess));
            let risk = doubt.map_or_else(String::new, |it| format!(", but {}", doubt_text(it, remnant)));
            (RemnantStanding::Pruning, format!("is no longer declared{risk}"))
        }
        Verdict::Wait(due_ms) => {
            (RemnantStanding::Waiting, format!("will be pruned at {}, unless you declare it again", time(due_ms)))
        }
        Verdict::Postponed(Postponement::Changing { due_ms, .. }) => {
            (RemnantStanding::Waiting, format!("will be pruned at {} if the site's files stop changing", time(due_ms)))
        }
        Verdict::Postponed(Postponement::Invalid) => {
            (RemnantStanding::Waiting, "is kept until the site on disk is valid and loaded".to_owned())
        }
        Verdict::Doubtful(doubt) if let Some(resource) = remnant.covered_by().filter(|_| remnant.risks_lockout()) => {
            let (resource, risk) = (&resource.0, doubt_text(*doubt, remnant));
            let text =
                format!("is removed by {resource} without confirmation, although {risk}. To keep it, edit {resource}");
            (RemnantStanding::Doubtful, text)
        }
        Verdict::Doubtful(doubt) => {
            // The source of a tree may be a directory that a program keeps changing.
            let is_usual = *doubt == Doubt::NoSwitch || (*doubt == Doubt::NoEdit && entry.thing.tree().is_some());
            let state = if grants_access { "still grants access" } else { "is kept" };
            let text = format!(
                "{state} until you confirm its removal with `mgmt prune`, because {}",
                doubt_text(*doubt, remnant)
            );
            (if is_usual { RemnantStanding::Prunable } else { RemnantStanding::Doubtful }, text)
        }
        Verdict::Stay(_) if let Some((user, group)) = remnant.sudo_group(host) => {
            let text = format!(
                "still has sudo through its primary group {group}: declare another `group`, or run \
                 `usermod -g GROUP {}`",
                quoted_if_needed(user)
            );
            (RemnantStanding::Stays, text)
        }
        Verdict::Stay(why) => {
            let is_needed_login =
                entry.thing.sign.account().is_some() && matches!(why, Stay::Needed(_)) && stored_doubt.is_none();
            let text = format!("{}: {}", state_text(why, entry, grants_access, host), stay_text(why, entry));
            (if is_needed_login { RemnantStanding::Doubtful } else { RemnantStanding::Stays }, text)
        }
    })
}

impl Remnant {
    /// Whether it is under `prune:` and lets somebody in, whatever its verdict. May block briefly.
    pub(super) fn grants_access(&self, host: &Arc<HostServices>) -> bool {
        (self.is_under_prune && grants_access(&self.entry.thing, host)) || self.sudo_group(host).is_some()
    }

    /// The user and the primary group through which the user keeps sudo.
    fn sudo_group(&self, host: &HostServices) -> Option<(&str, String)> {
        match &self.entry.thing.sign {
            Sign::User(user) if self.leaves_primary_group => Some((user, primary_sudo_group(user, host)?)),
            _ => None,
        }
    }

    /// Whether it is an SSH key that remains only in `authorized_keys2`, which mgmt never edits.
    fn is_key_with_copy(&self) -> bool {
        matches!((&self.entry.thing.sign, &self.verdict), (Sign::Key { .. }, Verdict::Stay(Stay::Changed)))
    }
}

impl RemnantRecord {
    pub(super) fn new(remnant: &Remnant, host: &Arc<HostServices>) -> Option<Self> {
        let Remnant { graph, entry: Entry { thing, resource, .. }, verdict, .. } = remnant;
        let remains = match verdict {
            Verdict::Stay(Stay::NoRemoval(_)) => true,
            _ if remnant.is_key_with_copy() => true,
            // A resource that is about to remove it reports its own failure.
            Verdict::Doubtful(_) | Verdict::Stay(_) => remnant.covered_by().is_none(),
            _ => false,
        };
        let grants_access = remains && remnant.grants_access(host);
        let (standing, rest) = standing_and_text(remnant, grants_access, host)?;
        let is_said = thing.sign == Sign::Unseen && thing.grants_access && !remnant.entry.is_lost_notification();
        let title = if is_said { "it".to_owned() } else { title(thing, &resource.0) };
        Some(Self {
            resource: resource.0.to_string(),
            thing: thing.shown_name().to_owned(),
            standing,
            text: format!("{title} {rest}"),
            grants_access,
            needs_exact_name: false,
            graph: *graph,
        })
    }

    fn is_warning(&self) -> bool {
        self.standing == RemnantStanding::Doubtful || self.grants_access
    }
}

/// The remnants of one graph.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemnantList {
    pub records: Vec<RemnantRecord>,
    pub(super) problem: Option<String>,
    pub(super) is_name_taken: bool,
}

impl RemnantList {
    pub(super) fn new<'r>(remnants: impl Iterator<Item = &'r Remnant>, host: &Arc<HostServices>) -> Self {
        Self::of_records(remnants.filter_map(|remnant| RemnantRecord::new(remnant, host)).collect())
    }

    pub(super) fn of_records(mut records: Vec<RemnantRecord>) -> Self {
        records.sort_by(|a, b| (a.standing, &a.resource).cmp(&(b.standing, &b.resource)));
        Self { records, ..Self::default() }
    }

    /// Those without a removal in the graph.
    pub fn left(&self) -> impl Iterator<Item = &RemnantRecord> {
        self.records.iter().filter(|record| record.standing != RemnantStanding::Pruning)
    }

    fn lines(&self, are_warnings: bool) -> Vec<String> {
        let mut chosen = self.left().filter(|it| it.is_warning() == are_warnings);
        let mut lines: Vec<_> = chosen.by_ref().take(LINES_MAX).map(|record| format!("remnant {record}")).collect();
        if let more @ 1.. = chosen.count() {
            lines.push(format!("and {}", counted(more as u64, "more remnant")));
        }
        lines
    }

    /// Logs the lines that are new.
    pub(crate) fn log_since(&self, before: &Self) {
        let mut known = [before.warnings(), before.notes()].concat();
        // Only the time of a removal that still waits has changed.
        let is_waiting = |record: &&RemnantRecord| record.standing == RemnantStanding::Waiting;
        let has_waited = |it: &&RemnantRecord| before.left().filter(is_waiting).any(|old| old.thing == it.thing);
        known.extend(self.left().filter(is_waiting).filter(has_waited).map(|record| format!("remnant {record}")));
        self.warnings().iter().filter(|it| !known.contains(it)).for_each(|it| tracing::warn!("{}", Escaped(it)));
        self.notes().iter().filter(|it| !known.contains(it)).for_each(|it| tracing::info!("{}", Escaped(it)));
    }

    pub fn warnings(&self) -> Vec<String> {
        self.problem.clone().into_iter().chain(self.lines(true)).collect()
    }

    pub fn notes(&self) -> Vec<String> {
        self.notes_for("mgmt prune")
    }

    /// For a reader who prunes with this command.
    pub fn notes_for(&self, command: &str) -> Vec<String> {
        let remedy = &*format!(
            "remnants are orphaned resources: review and remove them with `{command}`, or stop tracking \
             them with `{command} --keep`"
        );
        let taken = "this run prunes nothing, because the agent's graph has the same `prune:` name";
        let more = self.left().next().map(|_| remedy).into_iter().chain(self.is_name_taken.then_some(taken));
        self.lines(false).into_iter().chain(more.map(str::to_owned)).collect()
    }
}
