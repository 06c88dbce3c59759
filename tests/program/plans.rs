//! Checks `mgmt plan` with random graphs on random hosts: `apply` must do what the plan predicted, and the plan itself
//! must write nothing.
//!
//! A failure prints the graph, the host, and the command that replays it. `MGMT_PAIR` selects one pair of graph and
//! host, `MGMT_PAIRS` sets their number.

mod file_tree;
mod generate;
mod unknown_and_hidden;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mgmt_agent::kinds::KINDS;
use mgmt_agent::plan::{PlanInput, PlannedResult, plan_graph};
use mgmt_engine::report::{Report, ReportKind, VertexDetails, VertexState};
use mgmt_engine::runner::core::EngineState;
use mgmt_engine::runner::{Config, Engine, Observer, PendingRefreshStore};
use mgmt_engine::schedule::ScheduleOptions as EngineOptions;
use mgmt_engine::{Graph, Id};
use mgmt_host::HostServices;
use mgmt_host::system::saved_state::SavedState;
use mgmt_site::assemble::{self, AssembleOptions, KnownExports};
use mgmt_testkit::is_slow_run;
use mgmt_testkit::process::{MGMT, ProgramOutput, clean_command};
use mgmt_testkit::random::Random;
use mgmt_testkit::wait::WAIT_MAX;

use generate::HostAndGraph;

/// Pairs of graph and host in an ordinary run, and with `MGMT_SLOW=1`.
const PAIRS: u64 = 300;
const PAIRS_SLOW: u64 = 2200;
/// The largest share of `unknown` answers, in percent.
const UNKNOWN_MAX: usize = 35;
/// The smallest share of each other answer, in percent. With less, the test would prove too little.
const SHARE_MIN: usize = 8;
/// Pairs that are checked in parallel.
const THREADS: usize = 2;

#[test]
fn plans_predict_what_apply_does() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let wanted = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let one = wanted("MGMT_PAIR");
    let pairs = wanted("MGMT_PAIRS").unwrap_or(if is_slow_run() { PAIRS_SLOW } else { PAIRS });
    let seeds = one.map_or(0..pairs, |seed| seed..seed + 1);
    let next = AtomicU64::new(seeds.start);
    let counts = Mutex::new([0_usize; 4]);
    let wrong = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    match runtime
                        .block_on(async { tokio::time::timeout(WAIT_MAX, check_pair(seed, one.is_some())).await })
                    {
                        Ok(Ok(counted)) => {
                            let mut counts = counts.lock().unwrap();
                            counts.iter_mut().zip(counted).for_each(|(sum, more)| *sum += more);
                        }
                        Ok(Err(text)) => wrong.lock().unwrap().push((seed, text)),
                        Err(_) => wrong.lock().unwrap().push((seed, "it hangs".to_owned())),
                    }
                }
            });
        }
    });
    let (wrong, counts) = (wrong.into_inner().unwrap(), counts.into_inner().unwrap());
    for (seed, text) in wrong.iter().take(5) {
        eprintln!("{text}\nreplay: MGMT_PAIR={seed} cargo test --test program plans_predict -- --nocapture\n");
    }
    let seeds: Vec<_> = wrong.iter().map(|(seed, _)| seed).collect();
    assert!(wrong.is_empty(), "the plans of {} pairs were wrong: {seeds:?}", wrong.len());
    if one.is_some() {
        return;
    }
    let all: usize = counts.iter().sum();
    let shares = counts.map(|count| count * 100 / all);
    let [ok, change, fail, unknown] = shares;
    eprintln!("{all} answers: {ok} % ok, {change} % would change, {fail} % would fail, {unknown} % unknown");
    assert!(unknown <= UNKNOWN_MAX, "too much is unknown: {unknown} %");
    assert!(ok.min(change).min(fail) >= SHARE_MIN, "an answer is too rare: {shares:?}");
}

/// Checks one pair. Returns the counts of its answers (ok, would change, would fail, unknown), or the differences.
async fn check_pair(seed: u64, loud: bool) -> Result<[usize; 4], String> {
    let directory = temporary();
    let root = directory.path().canonicalize().unwrap();
    generate::create_unmanaged_files(&root);
    let pair = first_usable_pair(seed, &root);
    if loud {
        eprint!("{pair}");
    }
    generate::create_host_files(&root, &pair.host);
    let before = file_tree::record_tree(&root);
    let graph = assemble_pair(&pair, &root).expect("only usable pairs are returned");
    let answers = plan_graph(&graph, &PlanInput { guards: true, ..PlanInput::default() }).await.results;
    let after = file_tree::record_tree(&root);
    let mut text = String::new();
    for path in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        if before.get(path) != after.get(path) {
            let (before, after) = (before.get(path), after.get(path));
            writeln!(text, "the plan has changed {}: {before:?} -> {after:?}", path.display()).unwrap();
        }
    }
    // A new graph, as in another process: nothing of the plan's resources is reused.
    let (stands, reports) = apply(assemble_pair(&pair, &root).expect("only usable pairs are returned")).await;
    let mut counted = [0; 4];
    for (vertex, (answer, stand)) in graph.vertices().iter().zip(answers.iter().zip(&stands)) {
        let count = match answer {
            PlannedResult::Ok => 0,
            PlannedResult::WouldChange { .. } => 1,
            PlannedResult::WouldFail { .. } => 2,
            PlannedResult::Unknown { .. } | PlannedResult::Deferred(_) => 3,
        };
        counted[count] += 1;
        let own: Vec<_> = reports.iter().filter(|report| report.id == vertex.id).map(|report| &report.kind).collect();
        if !matches_prediction(answer, stand, &own) {
            let fault = &stand.fault;
            writeln!(text, "{}: planned {answer:?}\n  but is {:?} {fault:?} after {own:?}", vertex.id, stand.state)
                .unwrap();
        }
    }
    make_writable(&root);
    if loud {
        let told: String = graph.vertices().iter().zip(&answers).map(|(v, a)| format!("  {}: {a:?}\n", v.id)).collect();
        eprintln!("answers:\n{told}{reports:#?}");
    }
    if text.is_empty() { Ok(counted) } else { Err(format!("seed {seed}:\n{pair}{text}")) }
}

/// Whether the result matches the planned answer.
fn matches_prediction(answer: &PlannedResult, stand: &VertexDetails, own: &[&ReportKind]) -> bool {
    let changed = own.iter().any(|what| matches!(what, ReportKind::Changed { .. } | ReportKind::Refreshed { .. }));
    let failed = own.iter().any(|what| matches!(what, ReportKind::Failed { .. }));
    // A late event of the last change may make a vertex, and those after it, check once more after convergence.
    let stands = |wanted| stand.state == wanted || matches!(stand.state, VertexState::Busy | VertexState::Waiting);
    match answer {
        PlannedResult::Unknown { .. } | PlannedResult::Deferred(_) => true,
        PlannedResult::Ok => stands(VertexState::Clean) && !changed && !failed,
        PlannedResult::WouldChange { noop: false, .. } => stands(VertexState::Changed) && changed && !failed,
        PlannedResult::WouldChange { noop: true, .. } => stands(VertexState::WouldChange) && !changed && !failed,
        PlannedResult::WouldFail { .. } => stands(VertexState::Failed) && failed && !changed,
    }
}

/// The first pair of this seed without a contradiction in its graph. A graph that cannot converge cannot be checked.
fn first_usable_pair(seed: u64, root: &Path) -> HostAndGraph {
    (0..100)
        .find_map(|attempt| {
            let pair = generate::pair(&mut Random::new(seed * 100 + attempt), root);
            assemble_pair(&pair, root).map(|_| pair)
        })
        .expect("most pairs are usable")
}

fn assemble_pair(pair: &HostAndGraph, root: &Path) -> Option<Graph> {
    let host =
        Arc::new(HostServices { saved_state: SavedState::new(root.join("memory")), ..HostServices::for_tests() });
    let options = AssembleOptions {
        file: "random".into(),
        directory: root.into(),
        hostname: "h".into(),
        ..AssembleOptions::default()
    };
    let assembled = assemble::parse_and_assemble(
        pair.graph.to_string().as_bytes(),
        &options,
        &KnownExports::default(),
        KINDS,
        &host,
    );
    let contradicts = assembled.problems.to_string().contains("does not wait for") || has_contradiction(&pair.graph);
    assembled.graph.filter(|_| !contradicts)
}

/// Whether one resource undoes what another one does. Such a graph cannot converge.
fn has_contradiction(graph: &serde_json::Value) -> bool {
    let files = graph["resources"]["file"].as_array().unwrap();
    let below = |one: &serde_json::Value, other: &serde_json::Value| {
        let path = |file: &serde_json::Value| Path::new(file["path"].as_str().unwrap()).to_owned();
        path(other).strip_prefix(path(one)).ok().filter(|rest| !rest.as_os_str().is_empty()).map(Path::to_owned)
    };
    let undoes = |one: &serde_json::Value, other: &serde_json::Value| {
        let Some(rest) = below(one, other) else { return false };
        let copies = |file: &serde_json::Value| file["recurse"] == true && file["source"].is_string();
        let makes = other["recurse"] == true && other["state"] == "exists";
        // One resource removes the directory, or does not create it, but the other one creates it.
        (makes && (one["state"] != "exists" || one["meta"]["noop"] == true))
            // A purge removes the files of a nested copy.
            || (one["purge"] == true && copies(other))
            // A purge cannot read a directory without read permission, unless it runs as root.
            || (one["purge"] == true && other["mode"].is_string() && !rustix::process::geteuid().is_root())
            // The source of the copy has a file with this name.
            || (copies(one) && rest.starts_with("x"))
    };
    files.iter().any(|one| files.iter().any(|other| undoes(one, other)))
}

#[derive(Clone, Default)]
struct ReportRecorder(Arc<Mutex<Vec<Report>>>);

impl Observer for ReportRecorder {
    fn report(&self, report: &Report) {
        self.0.lock().unwrap().push(report.clone());
    }

    fn converged(&self, _: bool) {}
}

/// Stores no pending refreshes: nothing interrupts these runs.
struct NullRefreshStore;

impl PendingRefreshStore for NullRefreshStore {
    fn persist(&self, _: &[Id], _: bool) -> std::io::Result<()> {
        Ok(())
    }

    fn persist_failed(&self, _: &std::io::Error) {}
}

/// Applies a graph as `mgmt apply` does, without its output.
async fn apply(graph: Graph) -> (Vec<VertexDetails>, Vec<Report>) {
    let heard = ReportRecorder::default();
    let options = EngineOptions { noop: false, recheck: false, converged: Duration::ZERO };
    let config = Config { options, workers: Some(2), clock: mgmt_engine::Clock::start() };
    let runtime = tokio::runtime::Handle::current();
    let engine = Engine::start(config, runtime, Box::new(heard.clone()), Box::new(NullRefreshStore)).unwrap();
    engine.replace(graph, &BTreeSet::new());
    engine.subscribe_state().wait_for(|state| *state == EngineState::Converged).await.unwrap();
    let stands = engine.snapshot().vertices;
    engine.drain(mgmt_engine::resource::Urgency::None);
    engine.subscribe_state().wait_for(|state| *state == EngineState::Drained).await.unwrap();
    engine.stop();
    let reports = heard.0.lock().unwrap().clone();
    (stands, reports)
}

/// A directory in memory, if possible. These tests need no disk, and other programs may keep it busy.
fn temporary() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// Makes all directories writable, so that an ordinary user can remove their contents.
fn make_writable(directory: &Path) {
    fs::set_permissions(directory, fs::Permissions::from_mode(0o700)).unwrap();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            make_writable(&entry.path());
        }
    }
}

/// System calls that write to a file system, whatever their arguments are.
const WRITING_SYSCALLS: &str = "?creat,?rename,renameat,renameat2,?unlink,unlinkat,?mkdir,mkdirat,?rmdir,?chmod,fchmod,fchmodat,\
    ?fchmodat2,?chown,?lchown,fchown,fchownat,?utime,?utimes,?futimesat,utimensat,?symlink,symlinkat,?link,linkat,\
    truncate,ftruncate,fallocate,setxattr,lsetxattr,fsetxattr,removexattr,lremovexattr,fremovexattr,?mknod,mknodat,\
    mount,sync,syncfs,fsync,fdatasync";

#[mgmt_testkit::needs("strace")]
#[test]
#[ignore = "slow: .ci/run"]
fn a_plan_makes_no_writing_system_call() {
    let mut lines = 0;
    for seed in 0..12 {
        let directory = temporary();
        let root = directory.path().canonicalize().unwrap();
        generate::create_unmanaged_files(&root);
        let pair = first_usable_pair(seed, &root);
        generate::create_host_files(&root, &pair.host);
        fs::write(root.join("graph.yaml"), pair.graph.to_string()).unwrap();
        let (trace, before) = (directory.path().with_extension("strace"), file_tree::record_tree(&root));
        let mut command = clean_command(["strace"]);
        let calls = format!("trace=?open,openat,?openat2,{WRITING_SYSCALLS}");
        command.args(["-f", "-qq", "-s", "256", "-e", &calls, "-o"]).arg(&trace);
        command.args([MGMT.as_str(), "plan", "graph.yaml", "--prefix"]).arg(root.join("state"));
        ProgramOutput::run(command.current_dir(&root)).expect_code(0);
        assert!(before == file_tree::record_tree(&root), "seed {seed}: the plan has changed files");
        let text = fs::read_to_string(&trace).unwrap();
        fs::remove_file(&trace).unwrap();
        lines += text.lines().count();
        let wrong: Vec<_> = text.lines().filter(|line| writes(line)).collect();
        assert!(wrong.is_empty(), "seed {seed}:\n{pair}{}", wrong.join("\n"));
        make_writable(&root);
    }
    assert!(lines > 100, "the traces are almost empty");
}

/// Whether a line of a trace is a call that writes outside of `/proc` and of the devices that discard data.
fn writes(line: &str) -> bool {
    let Some((_, call)) = line.split_once(' ') else { return false };
    let call = call.trim_start();
    // `???(` means that a thread ended before strace could read the call. It is ignored: a write would show in the
    // comparison of the files.
    let unread = call.starts_with("???(");
    if unread || !call.contains('(') || call.starts_with("<...") || call.starts_with("+++") || call.starts_with("---") {
        return false;
    }
    let opens = call.starts_with("open");
    let harmless = ["\"/proc/", "\"/dev/null\"", "\"/dev/tty\""].iter().any(|path| call.contains(path));
    let flags = ["O_WRONLY", "O_RDWR", "O_CREAT", "O_TRUNC", "O_TMPFILE"];
    !harmless && (!opens || flags.iter().any(|flag| call.contains(flag)))
}
