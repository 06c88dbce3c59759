//! What plans, runs, the status and `mgmt prune` say about remnants.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use indexmap::IndexMap;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::plural::counted;
use mgmt_base::time::{time_after, unix_ms};
use mgmt_engine::Id;
use mgmt_host::HostServices;
use mgmt_host::shell::quoted_if_needed;
use mgmt_host::system::paths::RealPaths;
use mgmt_host::system::paths::remote_mounts;
use mgmt_host::system::paths::resolver::{self, UntrustedLink};
use mgmt_resources::objects::{Evidence, ManagedObject, PruneRule, Remedy, is_default};
use mgmt_resources::remnants::access::{grants_access, primary_sudo_group};
use mgmt_resources::remnants::{line_number, process_count};
use serde::{Deserialize, Serialize};

use super::advice::{Advisor, exact_name, stored_reason};
use super::decide::{GapCause, KeepReason, PackageOwner, Postponement, Remnant, SearchGap, Verdict};
use super::host_view::is_public_now;
use super::ledger::{ConfirmationReason, Entry, GraphNumber, Origin};

/// The remnants that a plan, a run or the status lists. `mgmt prune` lists all.
const LINES_MAX: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RemnantState {
    /// Its removal is in the graph.
    Pruning,
    /// It may have left by accident. That is a warning.
    #[serde(rename = "doubtful")]
    NeedsConfirmation,
    /// The agent waits for a second save, or for a complete and valid site.
    Waiting,
    /// `mgmt prune` removes it.
    Prunable,
    #[serde(rename = "stays")]
    Kept,
}

/// One remnant, also in `--json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemnantRecord {
    /// The resource that has described it last.
    pub resource: String,
    #[serde(rename = "thing")]
    pub object: String,
    pub standing: RemnantState,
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
    /// Whether `text` gives a `mgmt prune` command.
    #[serde(skip)]
    pub has_command: bool,
}

impl fmt::Display for RemnantRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.resource, self.text)
    }
}

/// What a sentence calls the thing that is shown as `name`, after the id of its resource.
pub(super) fn title(object: &ManagedObject, name: &str, resource: &Id) -> String {
    let is_said = *resource.name == *name || resource.to_string() == name;
    match (&object.evidence, is_said) {
        (Evidence::Key { comment, .. }, true) if !comment.is_empty() => format!("the SSH key {comment}"),
        (Evidence::Key { comment, .. }, false) if !comment.is_empty() => format!("{name} ({comment})"),
        (_, true) => "it".to_owned(),
        (_, false) => name.to_owned(),
    }
}

fn confirmation_text(confirmation_reason: ConfirmationReason, remnant: &Remnant) -> &'static str {
    let is_shared_login = remnant.entry.departure(remnant.graph).is_some_and(|it| it.is_shared_login);
    match confirmation_reason {
        ConfirmationReason::LastAccess if is_shared_login => {
            "the account existed before mgmt managed it, and expiring it would also block its other keys or password"
        }
        ConfirmationReason::NoPruneKey => "its graph had no `prune:` key, or a different `prune:` name",
        ConfirmationReason::Incomplete => "the graph is incomplete (waiting for a value, or only partly applied)",
        ConfirmationReason::EmptyGraph => "the graph is now empty",
        ConfirmationReason::TooMany => "more resources were removed from the graph than the `removals` limit allows",
        ConfirmationReason::NoEdit => {
            "it was dropped by a changed host name, fact, host file or mesh value, not by an edit"
        }
        ConfirmationReason::OtherOptions => "it was dropped in a run with different labels or --set values",
        ConfirmationReason::OtherCheckout => {
            "a site at another path uses the same `prune:` name but lacks most of the resources"
        }
        ConfirmationReason::OwnAccess => "removing it could lock you out",
        ConfirmationReason::LastAccess => "removing it could leave nobody who can log in and become root",
    }
}

/// Why a remnant counts as pre-existing.
fn origin_text(object: &ManagedObject) -> &'static str {
    match object.evidence {
        Evidence::Line(_) | Evidence::Block(_) => "it was pre-existing, or replaced another line",
        Evidence::CheckOnly => "it may be pre-existing, since its kind never reported it as absent",
        _ => "it existed before mgmt managed it",
    }
}

fn owner_text(owner: &PackageOwner) -> Option<String> {
    match owner {
        PackageOwner::Unknown => Some("it may belong to a package".to_owned()),
        PackageOwner::None => None,
        PackageOwner::Package(name) => Some(format!("it belongs to the package {name}")),
    }
}

fn gap_text(SearchGap { path, cause }: &SearchGap) -> String {
    let problem = match cause {
        GapCause::TooLarge => "is too large to search",
        GapCause::Remote => "is on a network file system",
        GapCause::Unmounted => "is on a disk that is not mounted",
        GapCause::Unreadable => "cannot be read",
    };
    format!("it may be in use, because {} {problem}", path.display())
}

/// What `mgmt prune` has to say about a removal before it asks.
fn risks(remnant: &Remnant) -> Vec<String> {
    let Entry { object, origin, .. } = &remnant.entry;
    let is_found = remnant.is_named()
        && *origin != Origin::Created
        && matches!(object.rule, PruneRule::IfCreated | PruneRule::ByName(_));
    let origin =
        (is_found && (object.path().is_some() || object.rule == PruneRule::IfCreated)).then(|| origin_text(object));
    let owner = object.path().and_then(|_| owner_text(&remnant.owner));
    let lockout = stored_reason(remnant)
        .filter(|it| matches!(it, ConfirmationReason::OwnAccess | ConfirmationReason::LastAccess));
    let lockout = lockout.map(|it| confirmation_text(it, remnant).to_owned());
    [origin.map(str::to_owned), owner, lockout].into_iter().flatten().collect()
}

/// What a report says about a remnant, after its name.
struct Explanation {
    text: String,
    /// Whether `text` gives a `mgmt prune` command.
    has_command: bool,
}

impl Explanation {
    fn plain(text: impl Into<String>) -> Self {
        Self { text: text.into(), has_command: false }
    }

    const fn with_command(text: String) -> Self {
        Self { text, has_command: true }
    }
}

/// For an object that `mgmt prune` never removes.
fn never_pruned_text(remedy: &Remedy, remnant: &Remnant, advisor: &Advisor<'_>) -> Explanation {
    let Entry { object, origin, .. } = &remnant.entry;
    let may_be_pre_existing =
        object.evidence == Evidence::CheckOnly && object.removal.is_some() && *origin != Origin::Created;
    if remnant.entry.is_lost_notification() {
        Explanation::with_command(format!("{remedy}, then run `mgmt prune --keep {}`", exact_name(remnant)))
    } else if matches!(&object.evidence, Evidence::User(name) if name == "root") {
        Explanation::plain("revert them manually")
    } else if object.path().is_some() {
        // The ledger does not know who created such a path.
        Explanation::with_command(format!("it may be pre-existing or contain data. {}", advisor.keep(remnant)))
    } else if may_be_pre_existing && !object.grants_access {
        Explanation::with_command(format!("{}. {}", origin_text(object), advisor.keep(remnant)))
    } else {
        Explanation::plain(format!("to remove it, {remedy}"))
    }
}

fn refused_link(file: &Path) -> Option<Box<UntrustedLink>> {
    resolver::check(file.parent().filter(|directory| !remote_mounts::is_remote(directory))?).err()
}

fn keep_text(why: &KeepReason, remnant: &Remnant, grants_access: bool, advisor: &Advisor<'_>) -> Explanation {
    let object = &remnant.entry.object;
    let by_name =
        |why: &str| Explanation::with_command(format!("{why}. {}", advisor.remove_or_keep(remnant, grants_access)));
    let keep = |why: &str| Explanation::with_command(format!("{why}. {}", advisor.keep(remnant)));
    match (why, &object.rule) {
        (KeepReason::Rule, PruneRule::ByName(why)) => by_name(&why.to_string()),
        (KeepReason::Rule, PruneRule::Never(remedy)) => never_pruned_text(remedy, remnant, advisor),
        (KeepReason::Changed, _) if object.path().is_some_and(|path| !RealPaths::default().has_real_parent(path)) => {
            keep("a directory above it has become a symbolic link, so the path may lead to another file")
        }
        (KeepReason::Changed, _) if object.evidence.edited_file().is_some() => Explanation::plain(
            "it was edited or duplicated, or the file cannot be edited safely. Correct the file by hand",
        ),
        (KeepReason::Changed, _) if let Evidence::Key { user, .. } = &object.evidence => Explanation::plain(format!(
            "~{user}/.ssh/authorized_keys2 also lists the key. Remove it from that file by hand"
        )),
        (KeepReason::Rule | KeepReason::PreExisting, _) => by_name(origin_text(object)),
        (KeepReason::Changed, _) => by_name("it has changed since mgmt wrote it"),
        (KeepReason::Shipped, _) => by_name(&owner_text(&remnant.owner).unwrap_or_default()),
        (KeepReason::Shared(graph), _) => keep(&format!("the graph {graph} also declares it")),
        (KeepReason::Together(other), _) => keep(&format!("{other} is kept and may need it")),
        (KeepReason::Referenced(file), _) => keep(&format!("{} uses it", file.display())),
        (KeepReason::Unsearched(gap), _) => keep(&gap_text(gap)),
        (KeepReason::BeforeUpgrade, _) => by_name("it was removed from the graph before mgmt was upgraded"),
        (KeepReason::Sensitive, _) => by_name("it is sensitive"),
        (KeepReason::Unreadable, _) if let Some(link) = object.file().and_then(refused_link) => {
            keep(&link.description())
        }
        (KeepReason::Unreadable, _) => Explanation::plain("it cannot be read, or is on a remote or unmounted disk"),
        (KeepReason::Needed(user), _) => Explanation::plain(format!("{user} uses it")),
        (KeepReason::Linked(link), _) => Explanation::plain(format!("the link {link} uses it")),
        (KeepReason::NotEmpty, _) => Explanation::plain("it is not empty"),
        (KeepReason::ForeignUnit, _) => Explanation::plain(
            "its unit file is not being removed. To stop the unit, declare it with `state: stopped` and \
             `startup: disabled`",
        ),
        (KeepReason::Dropped, _)
            if object.evidence == Evidence::Directory && object.path().is_some_and(|it| it.is_symlink()) =>
        {
            Explanation::plain("to get a real directory, remove the link by hand")
        }
        (KeepReason::Dropped, _) => Explanation::plain("declare the value that you want"),
        (KeepReason::NoRemoval(why), _) => Explanation::plain(why),
    }
}

fn state_text(why: &KeepReason, entry: &Entry, grants_access: bool, host: &HostServices) -> String {
    match (&entry.object.evidence, why) {
        (_, KeepReason::Dropped) => format!("keeps its {}, which the graph no longer sets", entry.dropped.join(", ")),
        _ if entry.is_lost_notification() => "was not delivered".to_owned(),
        (Evidence::User(name), _) if name == "root" => "keeps its settings".to_owned(),
        (Evidence::User(name), _) if let Some(count) = process_count(name, host) => {
            format!("is kept with its home directory and running processes ({count}; stop them with `pkill -u {name}`)")
        }
        (Evidence::User(_), _) => "is kept with its home directory".to_owned(),
        _ if grants_access => "still grants access".to_owned(),
        _ => "is kept".to_owned(),
    }
}

fn state_and_text(
    remnant: &Remnant,
    grants_access: bool,
    advisor: &Advisor<'_>,
) -> Option<(RemnantState, Explanation)> {
    let (Remnant { entry, verdict, .. }, host) = (remnant, advisor.host);
    let time = |due_ms: &u64| time_after(Duration::from_millis(due_ms.saturating_sub(unix_ms())));
    Some(match verdict {
        Verdict::Silent => return None,
        Verdict::Prune => {
            let risks = risks(remnant);
            let risk = if risks.is_empty() { String::new() } else { format!(", but {}", risks.join(", and ")) };
            (RemnantState::Pruning, Explanation::plain(format!("is no longer declared{risk}")))
        }
        Verdict::Wait(due_ms) => (
            RemnantState::Waiting,
            Explanation::plain(format!("will be pruned at {}, unless you declare it again", time(due_ms))),
        ),
        Verdict::Postponed(Postponement::Changing { due_ms, .. }) => (
            RemnantState::Waiting,
            Explanation::plain(format!("will be pruned at {} if the site's files stop changing", time(due_ms))),
        ),
        Verdict::Postponed(Postponement::Invalid) => {
            (RemnantState::Waiting, Explanation::plain("is kept until the site on disk is valid and loaded"))
        }
        Verdict::NeedsConfirmation(reason)
            if let Some(resource) = remnant.covered_by().filter(|_| remnant.risks_lockout()) =>
        {
            let (resource, risk) = (&resource.0, confirmation_text(*reason, remnant));
            let text =
                format!("is removed by {resource} without confirmation, although {risk}. To keep it, edit {resource}");
            (RemnantState::NeedsConfirmation, Explanation::plain(text))
        }
        Verdict::NeedsConfirmation(reason) => {
            // The source of a tree may be a directory that a program keeps changing.
            let is_usual = *reason == ConfirmationReason::NoPruneKey
                || (*reason == ConfirmationReason::NoEdit && entry.object.tree().is_some());
            let state = if grants_access { "still grants access" } else { "is kept" };
            let other_remedy = match reason {
                ConfirmationReason::OtherOptions => ". If you forgot them, apply the site again with them instead",
                _ => "",
            };
            let text = format!(
                "{state} until you confirm its removal with `mgmt confirm`, because {}{other_remedy}",
                confirmation_text(*reason, remnant)
            );
            (
                if is_usual { RemnantState::Prunable } else { RemnantState::NeedsConfirmation },
                Explanation::with_command(text),
            )
        }
        Verdict::Keep(_) if let Some((user, group)) = remnant.sudo_group(host) => {
            let text = format!(
                "still has sudo through its primary group {group}: declare another `group`, or run \
                 `usermod -g GROUP {}`",
                quoted_if_needed(user)
            );
            (RemnantState::Kept, Explanation::plain(text))
        }
        Verdict::Keep(why) => {
            let is_needed_login = entry.object.evidence.account().is_some()
                && matches!(why, KeepReason::Needed(_))
                && stored_reason(remnant).is_none();
            let state = state_text(why, entry, grants_access, host);
            let reason = keep_text(why, remnant, grants_access, advisor);
            let explanation = Explanation { text: format!("{state}: {}", reason.text), ..reason };
            (if is_needed_login { RemnantState::NeedsConfirmation } else { RemnantState::Kept }, explanation)
        }
    })
}

impl Remnant {
    /// Whether it is under `prune:` and lets somebody in, whatever its verdict. May block briefly.
    pub(super) fn grants_access(&self, host: &Arc<HostServices>) -> bool {
        (self.is_under_prune && grants_access(&self.entry.object, host)) || self.sudo_group(host).is_some()
    }

    /// The user and the primary group through which the user keeps sudo.
    fn sudo_group(&self, host: &HostServices) -> Option<(&str, String)> {
        match &self.entry.object.evidence {
            Evidence::User(user) if self.leaves_primary_group => Some((user, primary_sudo_group(user, host)?)),
            _ => None,
        }
    }

    /// Whether it is an SSH key that remains only in `authorized_keys2`, which mgmt never edits.
    fn is_key_with_copy(&self) -> bool {
        matches!(
            (&self.entry.object.evidence, &self.verdict),
            (Evidence::Key { .. }, Verdict::Keep(KeepReason::Changed))
        )
    }
}

impl RemnantRecord {
    pub(super) fn new(remnant: &Remnant, advisor: &Advisor<'_>) -> Option<Self> {
        // The file may have become private since the decision.
        if remnant.is_public_part && !remnant.entry.object.evidence.edited_file().is_some_and(is_public_now) {
            return Self::new(&Remnant { is_public_part: false, ..remnant.clone() }, advisor);
        }
        let (name, host) = (remnant.shown_name(), advisor.host);
        let Remnant { graph, entry: Entry { object, resource, .. }, verdict, .. } = remnant;
        let remains = match verdict {
            Verdict::Keep(KeepReason::NoRemoval(_)) => true,
            _ if remnant.is_key_with_copy() => true,
            // A resource that is about to remove it reports its own failure.
            Verdict::NeedsConfirmation(_) | Verdict::Keep(_) => remnant.covered_by().is_none(),
            _ => false,
        };
        let grants_access = remains && remnant.grants_access(host);
        let (standing, explanation) = state_and_text(remnant, grants_access, advisor)?;
        let is_said = object.evidence == Evidence::CheckOnly
            && object.grants_access
            && !remnant.entry.is_lost_notification()
            && !object.is_list_entry();
        let mut title = if is_said { "it".to_owned() } else { title(object, &name, &resource.0) };
        if remnant.has_siblings
            && !remnant.is_public_part
            && let Some(number) = line_number(object, host)
        {
            title += &format!(", at line {number},");
        }
        Some(Self {
            resource: resource.0.to_string(),
            object: name,
            standing,
            text: format!("{title} {}", explanation.text),
            has_command: explanation.has_command,
            grants_access,
            needs_exact_name: false,
            graph: *graph,
        })
    }

    /// Its resource, and its object if the text names that.
    fn label(&self) -> String {
        match self.text.starts_with(&format!("{} ", self.object)) {
            true => format!("{} ({})", self.resource, self.object),
            false => self.resource.clone(),
        }
    }

    /// The text without its own names, which is the same for all remnants with this reason.
    fn general_text(&self) -> String {
        let rest = self.text.strip_prefix("it ").or_else(|| self.text.strip_prefix(&format!("{} ", self.object)));
        let Some(rest) = rest else { return self.text.clone() };
        let name = Id::parse(&self.resource).map(|id| id.name.to_string()).unwrap_or_default();
        let placeholders = [(self.resource.as_str(), "RESOURCE"), (self.object.as_str(), "NAME"), (&name, "NAME")];
        // The odd parts are commands, which contain the names.
        let generalize = |(number, part): (usize, &str)| match number % 2 {
            0 => part.to_owned(),
            _ => {
                let general = |word: &str| {
                    let own = placeholders.iter().find(|(own, _)| word.trim_matches('\'') == *own);
                    own.map_or(word, |(_, placeholder)| placeholder).to_owned()
                };
                part.split(' ').map(general).collect::<Vec<_>>().join(" ")
            }
        };
        format!("each {}", rest.split('`').enumerate().map(generalize).collect::<Vec<_>>().join("`"))
    }

    fn is_warning(&self) -> bool {
        self.standing == RemnantState::NeedsConfirmation || self.grants_access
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
    pub(super) fn new<'r>(remnants: impl Iterator<Item = &'r Remnant> + Clone, host: &'r Arc<HostServices>) -> Self {
        let advisor = Advisor::new(host, remnants.clone());
        Self::of_records(remnants.filter_map(|remnant| RemnantRecord::new(remnant, &advisor)).collect())
    }

    pub(super) fn of_records(mut records: Vec<RemnantRecord>) -> Self {
        records.sort_by(|a, b| (a.standing, &a.resource).cmp(&(b.standing, &b.resource)));
        Self { records, ..Self::default() }
    }

    /// Those without a removal in the graph.
    pub fn left(&self) -> impl Iterator<Item = &RemnantRecord> {
        self.records.iter().filter(|record| record.standing != RemnantState::Pruning)
    }

    /// One line for each remnant with a warning, up to a limit.
    fn lines(&self) -> Vec<Explanation> {
        let mut chosen = self.left().filter(|record| record.is_warning());
        let line =
            |record: &RemnantRecord| Explanation { text: format!("remnant {record}"), has_command: record.has_command };
        let mut lines: Vec<_> = chosen.by_ref().take(LINES_MAX).map(line).collect();
        if let more @ 1.. = chosen.count() {
            lines.push(Explanation::plain(format!("and {}", counted(more as u64, "more remnant"))));
        }
        lines
    }

    /// The warnings or the notes, up to a limit. Remnants that stay for the same reason share a line.
    fn grouped_lines(&self, are_warnings: bool) -> Vec<String> {
        let mut groups = IndexMap::<_, Vec<_>>::new();
        for record in self.left().filter(|record| record.is_warning() == are_warnings) {
            groups.entry(record.general_text()).or_default().push(record);
        }
        let line = |(text, records): (&String, &Vec<&RemnantRecord>)| match records[..] {
            [only] => format!("remnant {only}"),
            _ => {
                let mut names: Vec<_> = records.iter().take(LINES_MAX).map(|record| record.label()).collect();
                names.extend((records.len() > LINES_MAX).then(|| format!("and {} more", records.len() - LINES_MAX)));
                format!("remnants {}: {text}", names.join(", "))
            }
        };
        let mut lines: Vec<_> = groups.iter().take(LINES_MAX).map(line).collect();
        if let more @ 1.. = groups.values().skip(LINES_MAX).map(Vec::len).sum::<usize>() {
            lines.push(format!("and {}", counted(more as u64, "more remnant")));
        }
        lines
    }

    /// The warnings for a person to read, with one line for each reason.
    pub fn grouped_warnings(&self) -> Vec<String> {
        self.problem.iter().cloned().chain(self.grouped_lines(true)).collect()
    }

    /// Removes what the same command has already printed.
    pub fn remove_listed(&mut self, listed: &Self) {
        let texts: BTreeSet<_> = listed.records.iter().map(ToString::to_string).collect();
        self.records.retain(|record| !texts.contains(&record.to_string()));
        self.problem.take_if(|problem| listed.problem.as_ref() == Some(problem));
        self.is_name_taken &= !listed.is_name_taken;
    }

    /// Logs the lines that are new.
    pub(crate) fn log_since(&self, before: &Self) {
        let mut new = self.clone();
        new.remove_listed(before);
        // Only the time of a removal that still waits has changed.
        let is_waiting = |record: &&RemnantRecord| record.standing == RemnantState::Waiting;
        let has_waited = |it: &RemnantRecord| before.left().filter(is_waiting).any(|old| old.object == it.object);
        new.records.retain(|record| !(is_waiting(&record) && has_waited(record)));
        new.grouped_warnings().iter().for_each(|it| tracing::warn!("{}", Escaped(it)));
        new.notes().iter().for_each(|it| tracing::info!("{}", Escaped(it)));
    }

    fn warning_lines(&self) -> impl Iterator<Item = Explanation> {
        self.problem.iter().map(Explanation::plain).chain(self.lines())
    }

    pub fn warnings(&self) -> Vec<String> {
        self.warning_lines().map(|line| line.text).collect()
    }

    /// The warnings for `mgmt status`, where each one must lead to a command.
    pub(crate) fn warnings_with_command(&self) -> Vec<String> {
        let with_command =
            |line: Explanation| if line.has_command { line.text } else { line.text + ". See `mgmt prune`" };
        self.warning_lines().map(with_command).collect()
    }

    pub fn notes(&self) -> Vec<String> {
        let can_prune =
            |it: &RemnantRecord| matches!(it.standing, RemnantState::Prunable | RemnantState::NeedsConfirmation);
        let remedy = if self.left().any(can_prune) {
            "remnants are orphaned resources: `mgmt confirm` removes those that await your confirmation, and \
             `mgmt prune --keep` stops tracking them"
        } else {
            "remnants are orphaned resources: `mgmt prune --keep` leaves them in place and stops tracking them"
        };
        let taken = "this run prunes nothing, because the agent's graph has the same `prune:` name";
        let more = self.left().next().map(|_| remedy).into_iter().chain(self.is_name_taken.then_some(taken));
        self.grouped_lines(false).into_iter().chain(more.map(str::to_owned)).collect()
    }
}
