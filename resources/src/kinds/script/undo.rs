//! Takes back the changes of script kinds when a deploy goes back, by the answer from before the first change.
//!
//! The restore point gets a folder with one record for each thing, and a copy of each kind. So the rescue needs no graph.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::redaction::add_secret;
use mgmt_engine::resource::PlannedEffects;
use mgmt_engine::resource::{ApplyContext, Cause, Fault};
use mgmt_host::Machine;
use mgmt_host::gates::links;
use mgmt_host::safety::change::{Keep, PathChange, UndoCopies};
use mgmt_host::safety::restore_point::{self, RestoreOutcome};
use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::files::privacy::OTHERS_READ;
use mgmt_host::system::files::state::{Damage, StateFile};
use mgmt_host::system::watches::FileWatches;
use mgmt_host::{HostRef, HostServices};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::answer::{Answer, Argument};
use super::manifest::{CallRules, Comparison, ValueType};
use super::program::{ScriptCall, ScriptFolder, SeenResources};

/// Its number is that of the format.
const RECORDS_FOLDER: &str = "scripts-1";
const RECORD_ENDING: &str = "earlier";
/// Earlier releases pass over these records.
const REFRESH_ENDING: &str = "refreshed";

/// Tells by its `kind[name]` and its paths whether an operator has paused a resource.
pub type PauseTest<'a> = &'a (dyn Fn(&str, &[PathBuf]) -> bool + Sync);

#[derive(Serialize, Deserialize)]
struct EarlierAnswer {
    /// Later changes have higher ones.
    number: usize,
    id: String,
    /// The name of the file with the kind.
    folder: String,
    rules: CallRules,
    arguments: Vec<Argument>,
    /// The parameters that have changed, and whose earlier values the script does not report.
    unknown: Vec<String>,
    paths: Vec<PathBuf>,
    is_sensitive: bool,
    /// An answer with data for `run undo`. The arguments are then those of the change, and not the earlier values.
    #[serde(default)]
    answer: Option<Answer>,
    #[serde(default)]
    losses: Vec<String>,
    #[serde(default)]
    seen: SeenResources,
    /// The thing has read files of the deploy, and has to read the old ones when they are back.
    #[serde(default)]
    is_refresh: bool,
}

const ON_DAMAGE: Damage = Damage::Refuse("Undo the change by hand");

fn write_once<T: Serialize + DeserializeOwned>(path: &Path, value: &T) -> io::Result<()> {
    if path.exists() { Ok(()) } else { Ok(StateFile::bare(path.to_owned(), ON_DAMAGE).save(value)?) }
}

fn read<T: Serialize + DeserializeOwned>(path: &Path) -> Result<T, Fault> {
    let value = StateFile::bare(path.to_owned(), ON_DAMAGE).load().map_err(|error| Fault::new(error.to_string()))?;
    value.ok_or_else(|| Fault::path("read", path, "it is missing"))
}

/// Does nothing unless a deploy is on trial. Without an answer, it records a refresh.
pub(super) fn record(
    call: ScriptCall<'_>,
    answer: Option<&Answer>,
    losses: &[String],
    paths: Vec<PathBuf>,
) -> Result<(), Fault> {
    call.host.safety.restore_point.keep_beside(|top| {
        let (directory, folder) = (top.join(RECORDS_FOLDER), call.folder.digest());
        write_once(&directory.join(&folder), call.folder)?;
        let keys = call.arguments.iter().filter(|argument| argument.comparison == Comparison::Key);
        let object = short_digest(format!("{} {:?}", call.folder.name, keys.map(|key| &key.value).collect::<Vec<_>>()));
        let (arguments, unknown) = match answer {
            Some(answer) if !answer.has_undo_data() => answer.as_wanted(call.arguments),
            _ => (call.arguments.to_vec(), Vec::new()),
        };
        let earlier = EarlierAnswer {
            number: paths_in(&directory)?.len(),
            id: call.id.to_owned(),
            folder,
            rules: call.rules,
            arguments,
            unknown,
            paths,
            is_sensitive: call.is_sensitive,
            answer: answer.filter(|it| it.has_undo_data()).cloned(),
            is_refresh: answer.is_none(),
            losses: losses.iter().map(|loss| if call.is_sensitive { "data" } else { loss }.to_owned()).collect(),
            seen: call.seen.clone(),
        };
        let ending = if earlier.is_refresh { REFRESH_ENDING } else { RECORD_ENDING };
        write_once(&directory.join(object).with_extension(ending), &earlier)
    })
}

/// Records the files and links among `paths`, and runs `set`. A directory may hold a whole database, and is left out.
/// Only a kind with `undo` is recorded `for_deploy`: of any other, the files would go back without the rest of the thing.
pub(super) async fn recording<T>(
    call: ScriptCall<'_>,
    mut paths: Vec<PathBuf>,
    context: &ApplyContext,
    for_deploy: bool,
    set: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    paths.retain(|path| path.is_symlink() || !path.is_dir());
    // A script may make secrets of its own, such as a password or a key.
    let is_private = call.arguments.iter().any(|argument| argument.value_type == ValueType::Secret)
        || paths.iter().any(|path| path.symlink_metadata().is_ok_and(|file| file.mode() & OTHERS_READ == 0));
    let for_undo = if is_private && !call.is_sensitive {
        UndoCopies::Private
    } else {
        UndoCopies::by_sensitivity(call.is_sensitive)
    };
    let held_as = if call.arguments.iter().any(Argument::wants_absence) { None } else { context.id.as_ref() };
    let paths: Vec<_> = paths.into_iter().map(|path| (path, PathChange::ByProgram)).collect();
    let keep = Keep { for_undo, for_deploy, held_as };
    let mut change = call.host.safety.change(&paths, context.cause, keep).map_err(Fault::untouched)?;
    change.sync(&call.host.fsync).await;
    let result = set.await;
    change.done(None);
    result
}

impl EarlierAnswer {
    async fn take_back(&self, call: ScriptCall<'_>) -> Result<(), Fault> {
        // Otherwise, what the script writes now would be kept as the work of another program.
        let recorded =
            self.paths.iter().filter(|path| call.host.safety.restore_point.has_path(path)).cloned().collect();
        let context = ApplyContext::for_cause(Cause::Reload);
        if self.is_refresh {
            // The present values keep the refresh from starting what going back has stopped or removed.
            let (present, _) = call.get_when_ready().await?.0.as_wanted(call.arguments);
            if !present.iter().any(Argument::wants_absence) {
                Box::pin(ScriptCall { arguments: &present, ..call }.change("refresh", &[], &context)).await?;
            }
            return Ok(());
        } else if let Some(answer) = &self.answer {
            return recording(call, recorded, &context, true, Box::pin(call.undo(answer, &context))).await;
        }
        let rest = match call.get_when_ready().await?.1 {
            rest if rest.is_empty() || rest.reported_only.is_some() => rest,
            found => recording(call, recorded, &context, true, Box::pin(call.set(&found.names, &context))).await?,
        };
        rest.require_wanted_values()
    }

    async fn restore(&self, directory: &Path, host: &HostRef) -> Result<(), Fault> {
        let Self { id, rules, arguments, seen, is_sensitive, .. } = self;
        if !arguments.iter().any(Argument::is_compared) {
            return Ok(());
        }
        let mut paths = arguments.iter().flat_map(Argument::paths).chain(self.paths.iter().cloned());
        let reachable = paths.try_for_each(|path| links::check_path(&path, &PlannedEffects::none()));
        let secrets = arguments.iter().filter(|argument| argument.value_type == ValueType::Secret);
        secrets.filter_map(|argument| argument.value.as_deref()).for_each(add_secret);
        let folder: ScriptFolder = read(&directory.join(&self.folder))?;
        let call =
            ScriptCall { folder: &folder, rules: *rules, arguments, seen, id, is_sensitive: *is_sensitive, host };
        let result = if reachable.is_ok() { self.take_back(call).await } else { reachable };
        result.map_err(|fault| Fault::new(if *is_sensitive { id.clone() } else { format!("{id}: {fault}") }))
    }
}

/// The records, the latest first, and a host to call their scripts on.
fn open_records(directory: &Path, problems: &mut Vec<Fault>) -> io::Result<(Vec<EarlierAnswer>, HostRef)> {
    let mut records: Vec<EarlierAnswer> = Vec::new();
    for path in paths_in(directory)?
        .iter()
        .filter(|path| path.extension().is_some_and(|it| it == RECORD_ENDING || it == REFRESH_ENDING))
    {
        records.extend(read(path).map_err(|fault| problems.push(fault)));
    }
    records.sort_by_key(|record| std::cmp::Reverse(record.number));
    Ok((records, HostRef(Arc::new(HostServices::new(Machine::of_process(), FileWatches::start()?)))))
}

/// Restores all of a restore point. Scripts go first, while the files and daemons that they have worked with are there.
/// One that fails gets a second try when the old ones are back. Refreshes come last.
pub async fn restore(top: &Path, paused: &[PathBuf], is_paused: PauseTest<'_>) -> RestoreOutcome {
    let (directory, mut problems, mut failed) = (top.join(RECORDS_FOLDER), Vec::new(), Vec::new());
    match directory.exists().then(|| open_records(&directory, &mut problems)) {
        None => {}
        Some(Err(error)) => problems.push(Fault::path("read", &directory, error)),
        Some(Ok((records, host))) => {
            // If it is damaged, restoring its files says so.
            host.safety.restore_point.open(top).ok();
            for record in records {
                let has_paused_path = record.paths.iter().any(|path| paused.iter().any(|top| path.starts_with(top)));
                if has_paused_path || is_paused(&record.id, &record.paths) {
                    problems.push(Fault::new(format!("{} is paused", record.id)));
                    continue;
                }
                problems.extend(
                    record
                        .unknown
                        .iter()
                        .map(|name| Fault::new(format!("{name} of {}, unless the earlier version sets it", record.id))),
                );
                problems.extend(record.losses.iter().map(|loss| Fault::new(format!("{} has lost {loss}", record.id))));
                if record.is_refresh || Box::pin(record.restore(&directory, &host)).await.is_err() {
                    failed.push((record, host.clone()));
                }
            }
        }
    }
    let mut outcome = Box::pin(restore_point::restore(top, paused)).await;
    failed.sort_by_key(|(record, _)| record.is_refresh);
    for (record, host) in failed {
        host.safety.restore_point.close();
        problems.extend(Box::pin(record.restore(&directory, &host)).await.err());
    }
    outcome.problems.append(&mut problems);
    outcome
}
