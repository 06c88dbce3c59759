//! The commands that read the history: `mgmt events --since`, `mgmt who` and `mgmt audit verify`.

use std::io::stdout;
use std::time::Duration;

use mgmt_agent::action::Permission;
use mgmt_agent::action::history::{self, HistoryQuery};
use mgmt_agent::service::history::entry::HistoryEntry;
use mgmt_agent::service::history::files::HistoryFiles;
use mgmt_agent::service::history::verify::verify_history;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_base::time::rfc3339;
use mgmt_fleet::actions::history::{FleetHistory, damage};
use mgmt_fleet::actions::hosts::RemoteHosts;
use mgmt_fleet::console::Console as _;
use mgmt_site::host_choice::HostSelector;
use serde::Serialize;

use crate::cli::args::{EventsArgs, OperatorArgs, ReachArgs, VerifyArgs, WhoArgs};
use crate::cli::console::StandardStreams;
use crate::cli::operate::dialog::print_line;
use crate::cli::operate::local::{OperatedHost, no_such_resource};
use crate::cli::print::{self, OutputArgs};

/// The default of `mgmt on --wait`.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// Whose history a command means.
enum HistoryOwner {
    ThisHost(OperatedHost),
    Others(RemoteHosts),
}

impl HistoryOwner {
    /// A machine that has a history means its own, unless `--via` or `--site` says otherwise.
    fn find(reach: &ReachArgs, is_one_host: bool) -> Result<Self, Failure> {
        let own = || reach.check_local_site().and_then(|()| OperatedHost::find(&reach.host_dir));
        let has_history = || own().is_ok_and(|host| host.directory.join("history").exists());
        match (reach.via.via.is_some(), is_one_host) {
            (true, true) => RemoteHosts::of_agent(reach.reach_named()?).map(Self::Others),
            (false, _) if is_one_host || !reach.may_mean_a_fleet() || has_history() => own().map(Self::ThisHost),
            _ => {
                let operator =
                    OperatorArgs { via: reach.via.clone(), identity: Vec::new(), host_dir: reach.host_dir.clone() };
                let all: HostSelector = "*".parse().expect("this is a pattern");
                RemoteHosts::in_mesh(&operator, &all, ANSWER_WAIT, Permission::Admin).map(Self::Others)
            }
        }
    }
}

fn warn_of_damage(lines: u64) {
    if let Some(warning) = damage(lines) {
        tracing::warn!("{warning}");
    }
}

pub(in crate::cli) fn events(args: &EventsArgs) -> Result<Exit, Failure> {
    let target = args.resource.clone().unwrap_or(ResourceSelector::Everything);
    let query = HistoryQuery { target, since: args.since.map(rfc3339), before: None, last: args.last };
    let host = match HistoryOwner::find(&args.agent, args.local)? {
        HistoryOwner::ThisHost(host) => host,
        HistoryOwner::Others(hosts) => return events_of_others(hosts, &query, args.json),
    };
    if !host.directory.exists() {
        return Err(Failure::new(
            Exit::Unavailable,
            format!("there is no history: mgmt has never run in {}", host.directory.display()),
        ));
    }
    let show = |entry: HistoryEntry| {
        let line =
            if args.json { print::versioned(entry).to_string() } else { Escaped(&entry.to_string()).to_string() };
        print::text(&(line + "\n"), &mut stdout())
    };
    warn_of_damage(match args.last {
        Some(_) => {
            let page = query.page(&host)?;
            page.entries.into_iter().try_for_each(show)?;
            page.damaged
        }
        None => query.for_each(&host.directory, &host.index()?, show)?,
    });
    Ok(Exit::Done)
}

/// One line of `events --since --json` from another host.
#[derive(Serialize)]
struct HostEntry<'a> {
    host: &'a str,
    #[serde(flatten)]
    entry: &'a HistoryEntry,
}

fn events_of_others(hosts: RemoteHosts, query: &HistoryQuery, json: bool) -> Result<Exit, Failure> {
    let console = StandardStreams::new(OutputArgs { json, format: None });
    let history = FleetHistory::read(hosts, query, &console)?;
    history.show(&console)?;
    console
        .host_records(history.lines().into_iter().map(|(host, entry)| to_json(HostEntry { host, entry })).collect())?;
    Ok(history.outcome().1)
}

pub(in crate::cli) fn who(args: &WhoArgs) -> Result<Exit, Failure> {
    let target = &args.target;
    let host = match HistoryOwner::find(&args.agent, args.local)? {
        HistoryOwner::ThisHost(host) => host,
        HistoryOwner::Others(hosts) => {
            let console = StandardStreams::new(args.output);
            let (answers, exit) = mgmt_fleet::actions::history::who(hosts, target, &console)?;
            return console.answer_records(&answers).map(|()| exit);
        }
    };
    let answer = history::who(&host, target)?;
    warn_of_damage(answer.damaged);
    if answer.is_empty() {
        return Err(no_such_resource(target, &host.index()?));
    } else if args.output.is_data() {
        return args.output.print(&print::versioned(answer), &mut stdout()).map(|()| Exit::Done);
    }
    answer.lines(target).into_iter().try_for_each(print_line)?;
    Ok(Exit::Done)
}

/// What `audit verify --json` prints. `whole` tells programs which of the two it is.
#[derive(Serialize)]
#[serde(untagged)]
enum VerifyRecord<'a> {
    Intact { whole: bool, compared: bool, first: u64, head: String, missed: u64 },
    Broken { whole: bool, why: &'a str },
}

pub(in crate::cli) fn verify(args: &VerifyArgs) -> Result<Exit, Failure> {
    let files = HistoryFiles::open(&OperatedHost::find(&args.host_dir)?.directory)?;
    let result = verify_history(&files, args.head.as_ref());
    if args.output.is_data() {
        let record = match &result {
            Ok(chain) => VerifyRecord::Intact {
                whole: true,
                compared: args.head.is_some(),
                first: *chain.lines.start(),
                head: chain.head.to_string(),
                missed: chain.missed,
            },
            Err(failure) => VerifyRecord::Broken { whole: false, why: &failure.to_string() },
        };
        args.output.print(&print::versioned(record), &mut stdout())?;
        return result.map(|_| Exit::Done);
    }
    let chain = result?;
    match &args.head {
        Some(outside) => {
            print_line(format!("the history is intact, and matches the given head up to entry {}", outside.seq))?;
        }
        None => print_line("the history is intact; use --head to also compare it with a head saved elsewhere")?,
    }
    chain.losses().into_iter().try_for_each(|losses| print_line(format!("but the history is incomplete: {losses}")))?;
    print_line(format!("entries {} to {}, head {}", chain.lines.start(), chain.lines.end(), chain.head))
        .map(|()| Exit::Done)
}
