//! Tests what `exec` needs from the whole process: the verb `__as` to run as another user, and the reaper for orphans.
//! Like `mgmt`, this process handles `__as` before anything else, and is a child subreaper.

#![allow(clippy::unwrap_used, clippy::print_stderr, clippy::print_stdout, reason = "a test, run without the harness")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::resource::{ApplyContext, Cause, CheckContext, CheckResult};
use mgmt_host::HostServices;
use mgmt_host::Machine;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::bus::{Bus, BusAddress};
use mgmt_host::system::reaper;
use mgmt_host::system::saved_state::SavedState;
use mgmt_host::system::system_info::SystemInfo;
use mgmt_host::system::systemd::Systemd;
use mgmt_host::system::watches::FileWatches;
use mgmt_resources::kind::{BuildContext, ParamValue, Params};
use mgmt_resources::kinds::exec::declaration::INFO;
use mgmt_resources::kinds::exec::identity;
use mgmt_testkit::wait::WAIT_MAX;
use rustix::process::{Pid, Signal, Uid, geteuid, kill_process};

fn main() {
    let args: Vec<_> = std::env::args_os().collect();
    if args.get(1).is_some_and(|verb| verb == identity::RUN_AS_VERB) {
        eprintln!("{}", identity::become_and_exec(&args[2..]).unwrap_err());
        std::process::exit(126);
    }
    reaper::become_subreaper().unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        case("only_root_may_choose_a_user", only_root_may_choose_a_user()).await;
        if geteuid().is_root() {
            case("another_user", another_user()).await;
            case("another_group", another_group()).await;
        } else {
            println!("test another_user ... ignored, needs root");
            println!("test another_group ... ignored, needs root");
        }
        case("another_umask", another_umask()).await;
        case("apart_without_systemd", apart_without_systemd()).await;
        case("orphans_are_reaped", orphans_are_reaped()).await;
        case("everything_is_killed_at_once", everything_is_killed_at_once()).await;
        reaper::wait_for_stopping_groups().await;
    });
}

/// Runs a case, and reports it as the usual harness does.
async fn case(name: &str, test: impl Future<Output = ()>) {
    test.await;
    println!("test {name} ... ok");
}

fn exec(directory: &Path, set: &[(&'static str, &str)]) -> AnyResource {
    exec_with(directory, set, |_| {})
}

fn exec_with(directory: &Path, set: &[(&'static str, &str)], more: impl FnOnce(&mut Params)) -> AnyResource {
    let watches = FileWatches::start().unwrap();
    let systemd = Systemd::new(Arc::new(Bus::new(BusAddress::System)), &watches, &SystemInfo::default());
    let host = Arc::new(HostServices {
        saved_state: SavedState::new(directory.join("memory")),
        systemd,
        ..HostServices::new(Machine::empty(), watches)
    });
    let mut params = Params::default();
    more(&mut params);
    set.iter().for_each(|(field, value)| params.set(field, ParamValue::Text((*value).to_owned())));
    params
        .set("env", ParamValue::Map(BTreeMap::from([("OUT".to_owned(), directory.join("out").display().to_string())])));
    let context = BuildContext::new(&host, "test");
    (INFO.build)(&mut params, &context).unwrap().resource
}

async fn run(directory: &Path, set: &[(&'static str, &str)]) -> Result<String, String> {
    ran(exec(directory, set), directory).await
}

async fn ran(resource: AnyResource, directory: &Path) -> Result<String, String> {
    let look = CheckContext::for_cause(Cause::First);
    let CheckResult::Drifted(fix): CheckResult<Box<dyn PendingRepair>> =
        resource.check(look).await.map_err(|fault| fault.to_string())?
    else {
        panic!("an exec without guards drifts");
    };
    fix.apply(ApplyContext::for_cause(Cause::First)).await.map_err(|fault| fault.to_string())?;
    Ok(std::fs::read_to_string(directory.join("out")).unwrap_or_default())
}

/// A directory that every user may write to.
fn open_directory() -> tempfile::TempDir {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = tempfile::tempdir().unwrap();
    std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o777)).unwrap();
    directory
}

/// Without systemd there is no scope. The command runs anyway, with the properties that do not need one.
async fn apart_without_systemd() {
    let directory = open_directory();
    let unit = BTreeMap::from([("Nice", "7"), ("OOMScoreAdjust", "500"), ("MemoryMax", "1G")]);
    let unit = unit.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let set = [("cmd", "echo $(nice) $(cat /proc/self/oom_score_adj) $(cat) > \"$OUT\""), ("shell", "sh")];
    let resource = exec_with(directory.path(), &set, |params| {
        params.set("isolate", ParamValue::Bool(true));
        params.set("unit", ParamValue::Map(unit));
    });
    assert_eq!(ran(resource, directory.path()).await.unwrap(), "7 500\n");
}

const WHO: &str = "echo $(id -u) $(id -g) $(id -G) $HOME $USER > \"$OUT\"";

async fn only_root_may_choose_a_user() {
    let directory = open_directory();
    let resource = exec(directory.path(), &[("cmd", "true"), ("user", "root")]);
    // A thread has its own user, so the rest of the process stays as it is.
    let as_ordinary_user = std::thread::spawn(move || {
        if geteuid().is_root() {
            let nobody = Uid::from_raw(Accounts::default().uid("nobody").unwrap());
            rustix::thread::set_thread_res_uid(nobody, nobody, nobody).unwrap();
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        (runtime.block_on(ran(resource, directory.path())), directory)
    });
    let fault = as_ordinary_user.join().unwrap().0.unwrap_err();
    assert!(fault.contains("needs root"), "{fault}");
}

async fn another_user() {
    let directory = open_directory();
    let as_nobody = run(directory.path(), &[("cmd", WHO), ("shell", "sh"), ("user", "nobody")]).await;
    let nobody = Accounts::default().user("nobody").unwrap();
    let groups: Vec<String> = nobody.groups.iter().map(u32::to_string).collect();
    let expected = format!("{} {} {} {} nobody\n", nobody.uid, nobody.gid, groups.join(" "), nobody.home.display());
    assert_eq!(as_nobody.unwrap(), expected);
    let failed = run(directory.path(), &[("cmd", "exit 3"), ("shell", "sh"), ("user", "nobody")]).await;
    assert_eq!(failed.unwrap_err(), "exit status 3");
    let ourselves = run(open_directory().path(), &[("cmd", WHO), ("shell", "sh"), ("user", "root")]).await.unwrap();
    assert!(ourselves.starts_with("0 0 ") && ourselves.ends_with(" root\n"), "{ourselves}");
}

async fn another_group() {
    let gid = Accounts::default().gid("daemon").unwrap();
    let directory = open_directory();
    let out = run(directory.path(), &[("cmd", WHO), ("shell", "sh"), ("group", "daemon")]).await.unwrap();
    assert!(out.starts_with(&format!("0 {gid} ")), "{out}");
}

async fn another_umask() {
    let directory = open_directory();
    let guard = ("ifcmd", "sh -c 'umask > \"$OUT\"'");
    let set = [("cmd", "umask >> \"$OUT\""), ("shell", "sh"), guard, ("umask", "057")];
    assert_eq!(run(directory.path(), &set).await.unwrap(), "0057\n0057\n");
}

/// The command leaves a background process, which ends after it. That becomes our child, then a zombie.
async fn orphans_are_reaped() {
    let directory = open_directory();
    let script = "(setsid sleep 300 & echo $! > \"$OUT\") >/dev/null 2>&1";
    let pid = run(directory.path(), &[("cmd", script), ("shell", "sh")]).await.unwrap();
    let stat = || std::fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
    let parent = stat().unwrap().rsplit(')').next().unwrap().split_whitespace().nth(1).unwrap().to_owned();
    assert_eq!(parent, std::process::id().to_string(), "the orphan is now our child");
    kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), Signal::TERM).unwrap();
    let buried = async {
        while stat().is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, buried).await.expect("the orphan is reaped");
}

async fn everything_is_killed_at_once() {
    let directory = open_directory();
    let script = "trap '' TERM; sleep 60 & echo $! > \"$OUT\"; while :; do sleep 60; done";
    let set = [("cmd", script), ("shell", "sh")];
    let out = directory.path().join("out");
    let kill = async {
        while std::fs::read(&out).unwrap_or_default().last() != Some(&b'\n') {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        reaper::kill_all_commands();
    };
    let (end, ()) = tokio::join!(run(directory.path(), &set), kill);
    assert_eq!(end.unwrap_err(), "killed by signal 9 (KILL)");
    let child = std::fs::read_to_string(&out).unwrap();
    let gone = async {
        while std::fs::read_to_string(format!("/proc/{}/stat", child.trim())).is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, gone).await.expect("the whole process group is killed and reaped");
}
