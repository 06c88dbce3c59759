//! What plans, runs, the status and `mgmt prune` say about remnants.

use std::fmt;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::plural::counted;
use mgmt_base::time::{time_after, unix_ms};
use mgmt_engine::Id;
use mgmt_host::HostServices;
use mgmt_host::shell::quoted_if_needed;
use mgmt_resources::remnants::process_count;
use mgmt_resources::things::{PruneRule, Sign, Thing};
use serde::{Deserialize, Serialize};

use super::decide::{Remnant, Stay, Verdict};
use super::ledger::{Doubt, GraphNumber};

/// The remnants that a plan, a run or the status lists. `mgmt prune` lists all.
const LINES_MAX: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RemnantStanding {
    /// Its removal is in the graph.
    Pruning,
    /// It may have left by accident. That is a warning.
    Doubtful,
    /// The agent waits for a second save.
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

const fn doubt_text(doubt: Doubt) -> &'static str {
    match doubt {
        Doubt::NoSwitch => "its graph had no `prune:` key, or a different `prune:` name",
        Doubt::Incomplete => "the graph is incomplete (waiting for a value, or only partly applied)",
        Doubt::EmptyGraph => "the graph is now empty",
        Doubt::TooMany => "more resources were removed from the graph than the `removals` limit allows",
        Doubt::NoEdit => "it was dropped by a changed fact, host file or mesh value, not by an edit",
        Doubt::OtherOptions => "it was dropped in a run with different labels or --set values",
        Doubt::OtherCheckout => "a site at another path uses the same `prune:` name but lacks most of the resources",
        Doubt::OwnAccess => "removing it could lock you out",
        Doubt::LastAccess => "the graph had no other SSH key or sudo rule to replace it",
    }
}

/// The ledger stores and compares remedies, so they keep the wording of earlier releases there.
fn remedy_text(stored: &str) -> String {
    stored.replace("describe it", "declare it").replace("take it back by hand", "revert it manually")
}

fn stay_text(why: &Stay, thing: &Thing) -> String {
    let by_name = |why: &str| format!("{why}. To remove it: mgmt prune {}", quoted_if_needed(&thing.name));
    match (why, &thing.rule) {
        (Stay::Rule, PruneRule::ByName(why)) => by_name(why),
        (Stay::Rule, PruneRule::Never(remedy)) => format!("to remove it, {}", remedy_text(remedy)),
        (Stay::Found | Stay::Changed, _) if thing.sign.edited_file().is_some() => {
            "it was pre-existing, replaced another line, or was edited. Correct the file by hand".to_owned()
        }
        (Stay::Found, _) if thing.sign == Sign::Unseen => by_name(
            "it may be pre-existing, since its kind never \
             reported it as absent",
        ),
        (Stay::Rule | Stay::Found, _) => by_name("it existed before mgmt managed it"),
        (Stay::Changed, _) => by_name("it has changed since mgmt wrote it"),
        (Stay::Shipped, _) => by_name("it belongs to a package"),
        (Stay::Shared(graph), _) => by_name(&format!("the graph {graph} also declares it")),
        (Stay::Together(other), _) => by_name(&format!("{other} is kept and may need it")),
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

impl RemnantRecord {
    pub(super) fn new(Remnant { graph, entry, verdict }: &Remnant, host: &HostServices) -> Option<Self> {
        let thing = &entry.thing;
        let (standing, rest) = match verdict {
            Verdict::Silent => return None,
            Verdict::Prune => {
                // `mgmt prune` has to say that before it asks.
                let doubt = entry
                    .departure(*graph)
                    .and_then(|it| it.doubt)
                    .filter(|it| matches!(it, Doubt::OwnAccess | Doubt::LastAccess));
                let risk = doubt.map_or_else(String::new, |it| format!(", but {}", doubt_text(it)));
                (RemnantStanding::Pruning, format!("is no longer declared{risk}"))
            }
            Verdict::Wait(due_ms) => {
                let time = time_after(Duration::from_millis(due_ms.saturating_sub(unix_ms())));
                (RemnantStanding::Waiting, format!("will be pruned at {time}, unless you declare it again"))
            }
            Verdict::Doubtful(doubt) => {
                let standing =
                    if *doubt == Doubt::NoSwitch { RemnantStanding::Prunable } else { RemnantStanding::Doubtful };
                (standing, format!("is kept until you confirm its removal, because {}", doubt_text(*doubt)))
            }
            Verdict::Stay(why) => {
                let state = match (&thing.sign, why) {
                    (_, Stay::Dropped) => {
                        format!("keeps its {}, which the graph no longer sets", entry.dropped.join(", "))
                    }
                    (Sign::User(name), _) if let Some(count) = process_count(name, host) => {
                        format!(
                            "is kept with its home directory and running processes ({count}; stop them \
                             with `pkill -u {name}`)"
                        )
                    }
                    (Sign::User(_), _) => "is kept with its home directory".to_owned(),
                    _ => "is kept".to_owned(),
                };
                // Access that stays open is worth a warning.
                let is_open = thing.sign.account().is_some()
                    && matches!(why, Stay::Needed(_))
                    && entry.departure(*graph).is_some_and(|it| it.doubt.is_none());
                (
                    if is_open { RemnantStanding::Doubtful } else { RemnantStanding::Stays },
                    format!("{state}: {}", stay_text(why, thing)),
                )
            }
        };
        let text = format!("{} {rest}", title(thing, &entry.resource.0));
        Some(Self {
            resource: entry.resource.0.to_string(),
            thing: thing.shown_name().to_owned(),
            standing,
            text,
            graph: *graph,
        })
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
    pub(super) fn new<'r>(remnants: impl Iterator<Item = &'r Remnant>, host: &HostServices) -> Self {
        let mut records: Vec<_> = remnants.filter_map(|remnant| RemnantRecord::new(remnant, host)).collect();
        records.sort_by(|a, b| (a.standing, &a.resource).cmp(&(b.standing, &b.resource)));
        Self { records, ..Self::default() }
    }

    /// Those without a removal in the graph.
    pub fn left(&self) -> impl Iterator<Item = &RemnantRecord> {
        self.records.iter().filter(|record| record.standing != RemnantStanding::Pruning)
    }

    fn lines(&self, are_doubtful: bool) -> Vec<String> {
        let mut chosen = self.left().filter(|it| (it.standing == RemnantStanding::Doubtful) == are_doubtful);
        let mut lines: Vec<_> = chosen.by_ref().take(LINES_MAX).map(|record| format!("remnant {record}")).collect();
        if let more @ 1.. = chosen.count() {
            lines.push(format!("and {}", counted(more as u64, "more remnant")));
        }
        lines
    }

    /// Logs the lines that are new.
    pub(crate) fn log_since(&self, before: &Self) {
        let known = [before.warnings(), before.notes()].concat();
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
