//! Kills a repair at each of its system calls, and checks what is left: the old version or the new one, complete. After
//! the next run, no temporary file may be left. Needs strace, which can kill a process at a chosen system call.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use mgmt_engine::resource::{ApplyContext, Cause, CheckContext, CheckResult};
use mgmt_host::HostServices;
use mgmt_resources::kind::{BuildContext, ParamType, ParamValue, Params};
use mgmt_resources::kinds::file;

/// Environment variables for the child process: the name of the scenario, and the directory to run it in.
const SCENARIO: &str = "MGMT_CRASH_SCENARIO";
const DIRECTORY: &str = "MGMT_CRASH_DIRECTORY";
const THIS_TEST: &str = "killed_repairs::a_killed_repair_leaves_a_whole_version";
/// The system calls of a repair that could leave something behind. strace counts calls for each thread, so each name is
/// tested in its own run: together, the calls of one thread would hide those of another.
const CALLS: &[&str] = &[
    "open",
    "openat",
    "openat2",
    "write",
    "fchown",
    "fchmod",
    "flock",
    "fsync",
    "fdatasync",
    "syncfs",
    "rename",
    "renameat",
    "linkat",
    "unlink",
    "unlinkat",
    "rmdir",
    "mkdir",
    "mkdirat",
    "symlinkat",
];
/// Calls that change no file, so that a kill at one leaves the same as a kill at the next. Only `MGMT_SLOW=1` tries them.
const HARMLESS_CALLS: &[&str] = &["llistxattr", "close"];
/// The limit for calls with one name. A repair makes fewer, so more of them mean an endless loop.
const CALLS_MAX: usize = 200;

/// One kind of repair.
struct Scenario {
    name: &'static str,
    parameters: &'static [(&'static str, &'static str)],
    /// The directory that confines the path.
    beneath: Option<&'static str>,
    /// Prepares an empty directory.
    before: fn(&Path),
    /// Whether the directory holds either the complete old state or the complete new one.
    whole: fn(&Path) -> bool,
}

const OLD: &str = "the old version\n";
const NEW: &str = "the new version, which is longer\n";

fn is(path: &Path, content: &str, mode: u32) -> bool {
    let bits = fs::symlink_metadata(path).map(|of| of.permissions().mode() & 0o7777);
    fs::read_to_string(path).is_ok_and(|is| is == content) && bits.is_ok_and(|bits| bits == mode)
}

fn write(path: &Path, content: &str, mode: u32) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn gone(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err()
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "create",
        parameters: &[("path", "a"), ("content", NEW), ("mode", "0640"), ("state", "exists")],
        beneath: None,
        before: |_| {},
        whole: |root| gone(&root.join("a")) || is(&root.join("a"), NEW, 0o640),
    },
    Scenario {
        name: "replace",
        parameters: &[("path", "a"), ("content", NEW), ("mode", "0640")],
        beneath: None,
        before: |root| write(&root.join("a"), OLD, 0o600),
        whole: |root| is(&root.join("a"), OLD, 0o600) || is(&root.join("a"), NEW, 0o640),
    },
    Scenario {
        name: "below",
        parameters: &[("path", "p/d/a"), ("content", NEW), ("mode", "0640"), ("state", "exists")],
        beneath: Some("p"),
        before: |root| write(&root.join("p/d/a"), OLD, 0o600),
        whole: |root| is(&root.join("p/d/a"), OLD, 0o600) || is(&root.join("p/d/a"), NEW, 0o640),
    },
    Scenario {
        name: "set",
        parameters: &[("path", "a"), ("mode", "0640")],
        beneath: None,
        before: |root| write(&root.join("a"), OLD, 0o600),
        whole: |root| is(&root.join("a"), OLD, 0o600) || is(&root.join("a"), OLD, 0o640),
    },
    Scenario {
        name: "link",
        parameters: &[("path", "a"), ("source", "/new"), ("symlink", "true")],
        beneath: None,
        before: |root| symlink("/old", root.join("a")).unwrap(),
        whole: |root| {
            let text = fs::read_link(root.join("a")).ok();
            text == Some(PathBuf::from("/old")) || text == Some(PathBuf::from("/new"))
        },
    },
    Scenario {
        name: "directory",
        parameters: &[("path", "a/b/"), ("recurse", "true"), ("state", "exists")],
        beneath: None,
        before: |_| {},
        whole: |_| true,
    },
    Scenario {
        name: "remove",
        parameters: &[("path", "a"), ("state", "absent")],
        beneath: None,
        before: |root| write(&root.join("a"), OLD, 0o600),
        whole: |root| gone(&root.join("a")) || is(&root.join("a"), OLD, 0o600),
    },
    Scenario {
        name: "tree",
        parameters: &[("path", "to/"), ("source", "from/"), ("recurse", "true"), ("purge", "true")],
        beneath: None,
        before: |root| {
            write(&root.join("from/a"), NEW, 0o644);
            write(&root.join("from/d/b"), NEW, 0o644);
            write(&root.join("to/a"), OLD, 0o644);
            write(&root.join("to/extra/x"), OLD, 0o644);
        },
        whole: |root| {
            let (a, b) = (root.join("to/a"), root.join("to/d/b"));
            (is(&a, OLD, 0o644) || is(&a, NEW, 0o644)) && (gone(&b) || is(&b, NEW, 0o644))
        },
    },
];

/// Checks and repairs once, as mgmt does after a start.
fn converge(scenario: &Scenario, root: &Path) {
    let mut params = Params::default();
    for (name, value) in scenario.parameters {
        let field = file::INFO.fields.iter().find(|field| field.name == *name).unwrap();
        let value = match field.param_type {
            ParamType::Path if !value.starts_with('/') => ParamValue::Text(format!("{}/{value}", root.display())),
            ParamType::Bool => ParamValue::Bool(true),
            _ => ParamValue::Text((*value).to_owned()),
        };
        params.set(field.name, value);
    }
    let host = Arc::new(HostServices::for_tests());
    let beneath = scenario.beneath.map(|name| root.join(name));
    let context = BuildContext { confined_to: beneath.as_deref(), ..BuildContext::new(&host, "x") };
    let resource = (file::INFO.build)(&mut params, &context).unwrap().resource;
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        match Arc::clone(&resource).check(CheckContext::for_cause(Cause::First)).await.unwrap() {
            CheckResult::Drifted(fix) => drop(fix.apply(ApplyContext::for_cause(Cause::First)).await.unwrap()),
            other => drop(other),
        }
        let checked = resource.check(CheckContext::for_cause(Cause::First)).await.unwrap();
        assert_matches!(checked, CheckResult::Converged);
    });
}

/// Runs a scenario in a child process that is killed at one of its system calls. Returns whether it ran to its end.
fn survives(scenario: &Scenario, root: &Path, call: &str, number: usize) -> bool {
    // The question mark makes strace ignore calls that this machine does not have.
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null"]).arg(format!("-etrace=?{call}"));
    strace.arg(format!("-einject=?{call}:signal=KILL:when={number}")).arg(std::env::current_exe().unwrap());
    strace.args(["--exact", THIS_TEST, "--test-threads=1", "--quiet", "--color=never"]);
    strace.env(SCENARIO, scenario.name).env(DIRECTORY, root).stdout(Stdio::null()).stderr(Stdio::null());
    let status = strace.status().unwrap();
    assert!(status.success() || status.signal() == Some(libc::SIGKILL), "strace or the repair failed: {status}");
    status.success()
}

fn strays(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_string_lossy().starts_with(".mgmt~") {
            found.push(path.clone());
        }
        if fs::symlink_metadata(&path).unwrap().is_dir() {
            found.append(&mut strays(&path));
        }
    }
    found
}

/// In the child process, this test makes one repair instead. With one test thread, the harness runs it on the main
/// thread, so the few system calls of the harness hide none of the repair.
#[mgmt_testkit::needs("strace")]
#[test]
fn a_killed_repair_leaves_a_whole_version() {
    if let (Ok(name), Ok(directory)) = (std::env::var(SCENARIO), std::env::var(DIRECTORY)) {
        let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name).unwrap();
        return converge(scenario, Path::new(&directory));
    }
    let mut leftovers = 0;
    for scenario in SCENARIOS {
        for call in CALLS.iter().chain(HARMLESS_CALLS.iter().filter(|_| mgmt_testkit::is_slow_run())) {
            let mut number = 1;
            while let Some(strays) = crash(scenario, call, number) {
                leftovers += strays;
                number += 1;
                assert!(number < CALLS_MAX, "{} does not end", scenario.name);
            }
        }
    }
    assert!(leftovers > 0, "no kill came in the middle of a repair");
}

/// Kills the scenario once, and returns how many temporary files were left; `None` if the child ran to its end.
fn crash(scenario: &Scenario, call: &str, number: usize) -> Option<usize> {
    let root = tempfile::tempdir().unwrap();
    (scenario.before)(root.path());
    let survived = survives(scenario, root.path(), call, number);
    let at = format!("{} killed at its {call} number {number}", scenario.name);
    assert!((scenario.whole)(root.path()), "{at}: neither the old version nor the new one");
    let left = strays(root.path()).len();
    converge(scenario, root.path());
    assert_eq!(strays(root.path()), Vec::<PathBuf>::new(), "{at}: temporary files after the next run");
    (!survived).then_some(left)
}
