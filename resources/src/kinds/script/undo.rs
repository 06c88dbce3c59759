//! Takes back the changes of script kinds when a deploy goes back: `set` with the answer from before the first change.
//!
//! The restore point gets a folder with one record for each thing, and a copy of each kind. So the rescue needs no graph.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::redaction::add_secret;
use mgmt_engine::resource::{ApplyContext, Cause, Fault};
use mgmt_host::Machine;
use mgmt_host::safety::change::{Keep, PathChange};
use mgmt_host::safety::restore_point::{self, RestoreOutcome};
use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::files::state::{Damage, StateFile};
use mgmt_host::system::watches::FileWatches;
use mgmt_host::{HostRef, HostServices};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::answer::{Answer, Argument, Differences};
use super::manifest::{CallRules, Comparison, ValueType};
use super::program::{ScriptCall, ScriptFolder};

/// Its number is that of the format.
const RECORDS_FOLDER: &str = "scripts-1";
const RECORD_ENDING: &str = "earlier";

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
}

const ON_DAMAGE: Damage = Damage::Refuse("Take the change back by hand");

fn write_once<T: Serialize + DeserializeOwned>(path: &Path, value: &T) -> io::Result<()> {
    if path.exists() { Ok(()) } else { Ok(StateFile::bare(path.to_owned(), ON_DAMAGE).save(value)?) }
}

fn read<T: Serialize + DeserializeOwned>(path: &Path) -> Result<T, Fault> {
    let value = StateFile::bare(path.to_owned(), ON_DAMAGE).load().map_err(|error| Fault::new(error.to_string()))?;
    value.ok_or_else(|| Fault::path("read", path, "it is missing"))
}

/// Does nothing unless a deploy is on trial.
pub(super) fn record(call: ScriptCall<'_>, answer: &Answer, paths: Vec<PathBuf>) -> Result<(), Fault> {
    call.host.safety.restore_point.keep_beside(|top| {
        let (directory, folder) = (top.join(RECORDS_FOLDER), call.folder.digest());
        write_once(&directory.join(&folder), call.folder)?;
        let keys = call.arguments.iter().filter(|argument| argument.comparison == Comparison::Key);
        let thing = short_digest(format!("{} {:?}", call.folder.name, keys.map(|key| &key.value).collect::<Vec<_>>()));
        let ((arguments, unknown), number) = (answer.as_wanted(call.arguments), paths_in(&directory)?.len());
        let ScriptCall { id, rules, is_sensitive, .. } = call;
        let earlier =
            EarlierAnswer { number, id: id.to_owned(), folder, rules, arguments, unknown, paths, is_sensitive };
        write_once(&directory.join(thing).with_extension(RECORD_ENDING), &earlier)
    })
}

/// Records the files and links among `paths`, and runs `set`. A directory may hold a whole database, and is left out.
/// Only a kind with `undo` is recorded `for_deploy`: of any other, the files would go back without the rest of the thing.
pub(super) async fn recording(
    call: ScriptCall<'_>,
    mut paths: Vec<PathBuf>,
    cause: Cause,
    for_deploy: bool,
    set: impl Future<Output = Result<Differences, Fault>>,
) -> Result<Differences, Fault> {
    paths.retain(|path| path.is_symlink() || !path.is_dir());
    // A script may make secrets of its own, such as a password or a key.
    let has_secret = call.is_sensitive
        || call.arguments.iter().any(|argument| argument.value_type == ValueType::Secret)
        || paths.iter().any(|path| path.symlink_metadata().is_ok_and(|file| file.mode() & 0o004 == 0));
    let paths: Vec<_> = paths.into_iter().map(|path| (path, PathChange::ByProgram)).collect();
    let keep = Keep { for_undo: !has_secret, for_deploy };
    let mut change = call.host.safety.change(&paths, cause, keep).map_err(Fault::untouched)?;
    change.sync(&call.host.fsync).await;
    let result = set.await;
    change.done(None);
    result
}

impl EarlierAnswer {
    async fn restore(&self, directory: &Path, host: &HostRef) -> Result<(), Fault> {
        let Self { id, rules, arguments, is_sensitive, .. } = self;
        if !arguments.iter().any(Argument::is_compared) {
            return Ok(());
        }
        let secrets = arguments.iter().filter(|argument| argument.value_type == ValueType::Secret);
        secrets.filter_map(|argument| argument.value.as_deref()).for_each(add_secret);
        let folder: ScriptFolder = read(&directory.join(&self.folder))?;
        let call = ScriptCall { folder: &folder, rules: *rules, arguments, id, is_sensitive: *is_sensitive, host };
        let result = match call.get_when_ready().await {
            Ok((_, differences)) if differences.is_empty() || differences.left_alone.is_some() => Ok(differences),
            Ok((_, differences)) => {
                // Otherwise, what the script writes now would be kept as the work of another program.
                let recorded =
                    self.paths.iter().filter(|path| host.safety.restore_point.has_path(path)).cloned().collect();
                let context = ApplyContext::for_cause(Cause::Reload);
                recording(call, recorded, context.cause, true, Box::pin(call.set(&differences.names, &context))).await
            }
            Err(fault) => Err(fault),
        };
        let result = result.and_then(|rest| rest.require_wanted_values());
        result.map_err(|fault| Fault::new(if *is_sensitive { id.clone() } else { format!("{id}: {fault}") }))
    }
}

/// The records, the latest first, and a host to call their scripts on.
fn open_records(directory: &Path, problems: &mut Vec<Fault>) -> io::Result<(Vec<EarlierAnswer>, HostRef)> {
    let mut records: Vec<EarlierAnswer> = Vec::new();
    for path in paths_in(directory)?.iter().filter(|path| path.extension().is_some_and(|it| it == RECORD_ENDING)) {
        records.extend(read(path).map_err(|fault| problems.push(fault)));
    }
    records.sort_by_key(|record| std::cmp::Reverse(record.number));
    Ok((records, HostRef(Arc::new(HostServices::new(Machine::of_process(), FileWatches::start()?)))))
}

/// Restores all of a restore point. Scripts go first, while the files and daemons that they have worked with are there.
/// One that fails gets a second try when the old ones are back.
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
                if Box::pin(record.restore(&directory, &host)).await.is_err() {
                    failed.push((record, host.clone()));
                }
            }
        }
    }
    let mut outcome = Box::pin(restore_point::restore(top, paused)).await;
    for (record, host) in failed {
        host.safety.restore_point.close();
        problems.extend(Box::pin(record.restore(&directory, &host)).await.err());
    }
    outcome.problems.append(&mut problems);
    outcome
}
