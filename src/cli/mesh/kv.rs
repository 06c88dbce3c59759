//! `mgmt kv`: keys that all hosts share.

mod by_prefix;
mod pipe;

use std::io::{IsTerminal as _, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use serde::Serialize;

use mgmt_base::control::keys::{KeyPage, KeyReading, KeyRecord, KeyWritten, KeysDeleted, ReadPosition, WatchLine};
use mgmt_base::control::mesh::{JsonBytes, MeshControlRequest};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_base::json::Verbatim;
use mgmt_store::model::limits::LevelLimits;

use crate::cli::args::keys;
use crate::cli::print;

/// Data from this host's copy is reported as old above this age.
const FRESH_AGE_MS_MAX: u64 = 1_500;

/// Runs a `mgmt kv` command.
///
/// # Errors
/// There is no agent or mesh, the request failed, or output cannot be written.
pub fn run(verb: &keys::KvCommand, out: &mut dyn Write) -> Result<Exit, Failure> {
    match verb {
        keys::KvCommand::Get(args) => get(args, out),
        keys::KvCommand::Put(args) => put(args, out),
        keys::KvCommand::Delete(args) => delete(args, out),
        keys::KvCommand::Restore(args) => {
            print_result(args.output, by_prefix::restore(args, millis(args.timeout))?, out)
        }
        keys::KvCommand::List(args) => list(args, out),
        keys::KvCommand::Watch(args) => watch(args, out),
        keys::KvCommand::Pipe(args) => pipe::run(args),
    }
}

/// A time in whole milliseconds.
pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn latest_timeout_ms(freshness: keys::FreshnessArgs) -> Option<u64> {
    freshness.latest.then(|| millis(freshness.timeout))
}

fn get(args: &keys::KvGetArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let request = MeshControlRequest::Get { key: args.key.clone(), latest_ms: latest_timeout_ms(args.freshness) };
    let answer: Verbatim<KeyReading> = args.agent.connect()?.request_mesh(request)?;
    print_age(&answer.position);
    let value = answer.record.bytes();
    if args.output.is_data() {
        args.output.print(&print::versioned(answer), out)?;
    } else if let Some(bytes) = &value {
        let failure = |e| Failure::output(&e);
        out.write_all(bytes).map_err(failure)?;
        if std::io::stdout().is_terminal() && !bytes.ends_with(b"\n") {
            out.write_all(b"\n").map_err(failure)?;
        }
        out.flush().map_err(failure)?;
    }
    match value {
        Some(_) => Ok(Exit::Done),
        None => Err(Failure::new(Exit::Failed, format!("there is no key {}", Escaped(&args.key)))),
    }
}

/// The value of an entry, escaped for a line of text.
fn value_text(entry: &KeyRecord) -> String {
    entry.bytes().map(|bytes| Escaped(&String::from_utf8_lossy(&bytes)).to_string()).unwrap_or_default()
}

/// Reports on standard error that data read without a quorum may be old. Standard output stays pure data.
pub(super) fn print_age(position: &ReadPosition) {
    let revision = position.revision;
    match position.age_ms {
        Some(age) if age <= FRESH_AGE_MS_MAX => {}
        Some(age) => {
            let seconds = Duration::from_millis(age).as_secs_f64();
            print_message(format_args!(
                "mgmt: no leader is reachable: showing revision {revision}, which is {seconds:.1} s old\n"
            ));
        }
        None => print_message(format_args!(
            "mgmt: no leader was reached yet: showing revision {revision} from this host's disk\n"
        )),
    }
}

fn put(args: &keys::KvPutArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let bytes = if args.value == "-" { read_value()? } else { args.value.as_bytes().to_vec() };
    let lease_s = args.lease.map(whole_seconds).transpose()?;
    let request = MeshControlRequest::Put {
        key: args.key.clone(),
        value: JsonBytes::encode(&bytes),
        lease_s,
        limit_ms: millis(args.timeout),
    };
    let answer: Verbatim<KeyWritten> = args.agent.connect()?.request_mesh(request)?;
    print_result(args.output, answer, out)
}

/// A time in whole seconds, rounded up.
pub(super) fn whole_seconds(time: Duration) -> Result<u32, Failure> {
    let seconds = time.as_secs() + u64::from(time.subsec_nanos() > 0);
    u32::try_from(seconds).map_err(|_| Failure::new(Exit::Usage, "the duration is too long"))
}

fn read_value() -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let limit = LevelLimits::LATEST.value_bytes as u64 + 1;
    let result = std::io::stdin().take(limit).read_to_end(&mut bytes);
    result.map_err(|e| Failure::new(Exit::Disk, format!("cannot read standard input: {e}")))?;
    Ok(bytes)
}

/// Prints the result of a change only as JSON. Otherwise the exit code says that it succeeded.
fn print_result(output: print::OutputArgs, answer: impl Serialize, out: &mut dyn Write) -> Result<Exit, Failure> {
    if output.is_data() {
        output.print(&print::versioned(answer), out)?;
    }
    Ok(Exit::Done)
}

fn delete(args: &keys::KvDeleteArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let Some(key) = &args.key else {
        return print_result(args.output, by_prefix::delete(args, millis(args.timeout))?, out);
    };
    let request = MeshControlRequest::Delete { key: key.clone(), all: false, limit_ms: millis(args.timeout) };
    let answer: Verbatim<KeysDeleted> = args.agent.connect()?.request_mesh(request)?;
    let is_missing = answer.deleted == 0;
    print_result(args.output, answer, out)?;
    if is_missing {
        return Err(Failure::new(Exit::Failed, format!("there is no key {}", Escaped(key))));
    }
    Ok(Exit::Done)
}

fn list(args: &keys::KvListArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let request = MeshControlRequest::List {
        start: args.start.clone(),
        latest_ms: latest_timeout_ms(args.freshness),
        values: !args.keys,
    };
    let mut stream = args.agent.connect()?.open_mesh_stream(request)?;
    if args.output.is_data() {
        let mut all = KeyPage { position: None, keys: Vec::new() };
        while let Some(page) = stream.next::<KeyPage<Verbatim<KeyRecord>>>()? {
            all.position = page.position;
            all.keys.extend(page.keys);
        }
        return print_result(args.output, all, out);
    }
    let mut is_first = true;
    while let Some(page) = stream.next::<KeyPage<KeyRecord>>()? {
        if std::mem::take(&mut is_first) {
            print_age(&page.position.unwrap_or_default());
        }
        for entry in page.keys {
            let key = Escaped(&entry.key);
            let line = if args.keys { format!("{key}\n") } else { format!("{key} {}\n", value_text(&entry)) };
            print::text(&line, out)?;
        }
    }
    Ok(Exit::Done)
}

fn watch(args: &keys::KvWatchArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let after = args.from.map(|from| from.saturating_sub(1));
    let mut stream =
        args.agent.connect()?.open_mesh_stream(MeshControlRequest::Watch { start: args.start.clone(), after })?;
    let mut was_cut_off = false;
    while let Some(event) = stream.next::<Verbatim<WatchLine>>()? {
        if args.json {
            print::text(&format!("{}\n", print::versioned(&event)), out)?;
        }
        match &*event {
            WatchLine::Mark { revision, cut_off } if *cut_off != was_cut_off => {
                was_cut_off = *cut_off;
                let state = if was_cut_off { "lost quorum" } else { "regained quorum" };
                let message = format!("this host {state}; the watch has all changes up to revision {revision}");
                if args.latest {
                    return Err(Failure::new(
                        Exit::TryAgain,
                        format!("{message}. Resume with --from {}", revision + 1),
                    ));
                }
                print_message(format_args!("mgmt: {message}\n"));
            }
            _ if args.json => {}
            WatchLine::Put { revision, record } => {
                print::text(&format!("{revision} put {} {}\n", Escaped(&record.key), value_text(record)), out)?;
            }
            WatchLine::Delete { revision, key } => print::text(&format!("{revision} delete {}\n", Escaped(key)), out)?,
            // Progress marks are only for programs.
            WatchLine::Mark { .. } | WatchLine::Unknown => {}
        }
    }
    Err(Failure::new(Exit::Unavailable, "the agent has stopped"))
}
