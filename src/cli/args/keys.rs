//! Arguments of the commands on shared keys and locks.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as ArgGroup, Subcommand};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_fleet::options::ReachArgs;
use mgmt_mesh::control::key_watch::CUT_OFF_AFTER;
use mgmt_mesh::control::pipe::line::ID_BYTES_MAX;
use mgmt_mesh::control::pipe::{PIPE_REQUEST_TIMEOUT, REQUESTS_MAX, WATCHES_MAX};

use crate::cli::args::values::parse_seconds;
use crate::cli::print::OutputArgs;

/// `mgmt kv`
#[derive(Debug, Subcommand)]
pub enum KvCommand {
    /// Print the value of a key
    Get(KvGetArgs),
    /// Write a key
    Put(KvPutArgs),
    /// Delete a key, or all keys that start with a prefix
    Delete(KvDeleteArgs),
    /// Restore keys from a snapshot into the running mesh
    Restore(KvRestoreArgs),
    /// List keys and their values
    List(KvListArgs),
    /// Print key changes until ^C
    Watch(KvWatchArgs),
    /// Serve requests from a program over standard input and output, one per line
    Pipe(KvPipeArgs),
}

/// How recent the result of a read must be.
#[derive(Debug, Clone, Copy, ArgGroup)]
pub struct FreshnessArgs {
    /// Linearizable read: see every completed write; needs a quorum
    #[arg(long)]
    pub latest: bool,
    /// With --latest: give up after SECONDS
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "5")]
    pub timeout: Duration,
}

/// `mgmt kv get`
#[derive(Debug, ArgGroup)]
#[command(
    after_help = "Without --latest, the answer comes from this host's copy, even without a quorum. If the copy may be \
    out of date, its age is printed on standard error. The exit code is 1 if the key does not exist."
)]
pub struct KvGetArgs {
    /// The key
    pub key: String,
    /// How recent the value must be.
    #[command(flatten)]
    pub freshness: FreshnessArgs,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt kv put`
#[derive(Debug, ArgGroup)]
pub struct KvPutArgs {
    /// The key: a string without control characters, at most 4,094 bytes
    pub key: String,
    /// The value, at most 1.5 MiB (`-`: read it from standard input)
    #[arg(allow_hyphen_values = true)]
    pub value: OsString,
    /// Delete the key automatically after SECONDS
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub lease: Option<Duration>,
    /// Give up after SECONDS
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "5")]
    pub timeout: Duration,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt kv delete`
#[derive(Debug, ArgGroup)]
pub struct KvDeleteArgs {
    /// The key
    #[arg(required_unless_present = "starting_with", conflicts_with = "starting_with")]
    pub key: Option<String>,
    /// Delete all keys that start with PREFIX; an empty prefix requires --yes
    #[arg(long, value_name = "PREFIX")]
    pub starting_with: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Give up after SECONDS
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "5")]
    pub timeout: Duration,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt kv restore`
#[derive(Debug, ArgGroup)]
#[command(after_help = "Restores the keys that are missing from the mesh, and never deletes a key. Keys that \
    now have a different value are listed, but are replaced only with --overwrite.\n\n\
    Examples:\n  \
    mgmt snapshot inspect mesh.snapshot --keys\n  \
    mgmt kv restore mesh.snapshot --starting-with app/")]
pub struct KvRestoreArgs {
    /// A local file written by `mgmt snapshot save`
    pub file: PathBuf,
    /// Restore the keys that start with PREFIX; an empty prefix requires --yes
    #[arg(long, value_name = "PREFIX")]
    pub starting_with: String,
    /// Also replace existing keys that have a different value or a lease
    #[arg(long)]
    pub overwrite: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Give up if one request takes more than SECONDS
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "30")]
    pub timeout: Duration,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt kv list`
#[derive(Debug, ArgGroup)]
pub struct KvListArgs {
    /// List only keys that start with PREFIX [default: all]
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
    pub start: String,
    /// Print only the keys, without values
    #[arg(long)]
    pub keys: bool,
    /// How recent the values must be.
    #[command(flatten)]
    pub freshness: FreshnessArgs,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `mgmt kv watch`
#[derive(Debug, ArgGroup)]
pub struct KvWatchArgs {
    /// Watch only keys that start with PREFIX [default: all]
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
    pub start: String,
    /// Start with the changes of REVISION [default: only new changes]
    #[arg(long, value_name = "REVISION")]
    pub from: Option<u64>,
    /// Exit with 75 if this host loses quorum [default: warn and keep waiting]
    #[arg(long)]
    pub latest: bool,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// Print one JSON object per line
    #[arg(long)]
    pub json: bool,
}

/// `mgmt kv pipe`
#[derive(Debug, ArgGroup)]
#[command(after_help = pipe_protocol())]
pub struct KvPipeArgs {
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
}

/// The protocol of `mgmt kv pipe`, with the limits of its server.
fn pipe_protocol() -> String {
    format!(
        "\
Each input line is a request. It starts with an ID of your choice: 1 to {ID_BYTES_MAX}
printable ASCII characters. Answers carry the ID of their request. They come as
soon as they are ready, in any order.

Requests and their answers:
  ID PUT KEY VALUE            ID OK REVISION
  ID GET KEY                  ID OK VALUE     linearizable; needs a quorum
  ID LOCAL KEY                ID OK VALUE     from this host's copy, maybe older
  ID CAS KEY OLD NEW          ID OK REVISION  if the value was OLD (-: no key)
  ID DELETE KEY               ID OK REVISION
  ID LIST PREFIX              ID OK REVISION  after an EV or ODD for each key;
                                              linearizable; later requests wait
  ID WATCH PREFIX [REVISION]  ID OK REVISION  then all changes after REVISION
  ID FOLLOW PREFIX [REVISION] ID OK REVISION  the same, with MARK and CUT
  ID UNWATCH ID2              ID OK           ends the watch ID2
  ID AGE                      ID OK REVISION MS  this host's copy, and its age in
                                              milliseconds; -1: not known
  ID LEADER                   ID OK N         the leader's position in the sorted
                                              list of members, from 0; -1: none

Changes that a watch reports:
  ID EV KEY VALUE  the key was written
  ID ODD KEY       the key was written, but has spaces, or a value that does not
                   fit in a line
  ID DEL KEY       the key was deleted

Only FOLLOW reports these too. To resume, on any host, use the last REVISION:
  ID MARK REVISION  all changes up to REVISION were reported
  ID CUT REVISION   the same, but this host has had no quorum for {cut_off} s, and
                    may miss changes until the next MARK

Errors are ID ERR WORD TEXT. WORD is for programs, TEXT for people:
  usage        the line is not a valid request (ID is ? if it has none)
  missing      there is no such key or watch
  other        CAS: the key has a different value
  refused      not allowed, too large, or the store is full
  unavailable  not done: no leader within {timeout} s, or too many watches; try again
  unknown      the change may have been made, at most once
  compacted    the watch ends: older changes are gone; LIST, then watch again
  odd          the value does not fit in a line: use `mgmt kv get`

Keys and values have no spaces. Values are UTF-8 without control characters;
`mgmt kv put` accepts any value.

A connection runs {REQUESTS_MAX} requests concurrently; the rest wait. It can have {WATCHES_MAX}
watches. While a client does not read its answers, no more of its requests are
read. At the end of the input, all requests are answered before the command
exits.",
        timeout = PIPE_REQUEST_TIMEOUT.as_secs(),
        cut_off = CUT_OFF_AFTER.as_secs()
    )
}

/// `mgmt lock`
#[derive(Debug, ArgGroup)]
#[command(after_help = "MGMT_FENCE in the command's environment is a fencing token: a number that increases \
    with each new holder, so that storage can reject writes from an earlier holder. If the lock is lost, all \
    of the command's processes receive TERM, and then KILL before the next holder can start.\n\n\
    mgmt exits with the command's exit code, or 75 if the lock was not acquired or was lost.\n\n\
    Examples:\n  \
    mgmt lock backup -- tar -cf /srv/backup.tar /srv/data\n  \
    mgmt lock --count 2 --wait 10m reindex -- rebuild-indexes  # two at a time")]
pub struct LockArgs {
    /// The lock name, or a graph's semaphore: cluster/NAME or cluster/NAME:COUNT
    pub name: String,
    /// Allow up to N concurrent holders
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub count: u32,
    /// Wait up to SECONDS for the lock [default: do not wait]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub wait: Option<Duration>,
    /// Release the lock SECONDS after the mesh last heard from this host; less than 5 counts as 5
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "15")]
    pub ttl: Duration,
    /// The agent to ask.
    #[command(flatten)]
    pub host_dir: HostDirArgs,
    /// The command to run while the lock is held
    #[arg(last = true, required = true, num_args = 1.., value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// `mgmt locks`
#[derive(Debug, ArgGroup)]
#[command(after_help = "The list includes `cluster/` semaphores, without that prefix.\n\n\
    With --break, mgmt tells the holder to stop its command, and waits for the command to exit. The next \
    waiter then gets the lock. Only an admin can break another host's lock.\n\n\
    Examples:\n  \
    mgmt locks\n  \
    mgmt locks --break backup\n  \
    mgmt locks --break reindex --holder web3 --force  # web3 is switched off")]
pub struct LocksArgs {
    /// Break the lock NAME, stopping its holders' commands
    #[arg(long = "break", value_name = "NAME")]
    pub break_lock: Option<String>,
    /// With --break: break only the lock held by HOST
    #[arg(long, value_name = "HOST", requires = "break_lock")]
    pub holder: Option<String>,
    /// With --break: release the lock immediately, even if its command is still running
    #[arg(long, requires = "break_lock")]
    pub force: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// The agent to ask.
    #[command(flatten)]
    pub agent: ReachArgs,
    /// The form of the output.
    #[command(flatten)]
    pub output: OutputArgs,
}
