//! Signals: they finish, cancel or kill running resources, and reload the graph.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mgmt_testkit::proc_folder::any_process_with;
use mgmt_testkit::wait::delay_for;
use rustix::process::Signal;

use crate::tools::agent::LabAgent;
use crate::tools::directory::{LabDirectory, file};
use crate::tools::slots::IDLE;

/// Two commands in a chain. The first waits for the file `go`, and handles SIGTERM as `trap` says.
fn chain_graph(scratch: &LabDirectory, trap: &str) -> String {
    let path = |name: &str| scratch.path(name).display().to_string();
    let script = format!(
        "{trap}\ntouch {started}\nuntil [ -e {go} ]; do sleep 0.02; done\ntouch {first}\n",
        started = path("started"),
        go = path("go"),
        first = path("first")
    );
    fs::write(scratch.path("script"), script).unwrap();
    format!(
        "graph: lab\nresources:\n  exec:\n  - {{name: one, cmd: \"/bin/sh {}\"}}\n  - {{name: two, cmd: \"touch {}\"}}\n\
         edges:\n- {{name: e, from: {{kind: exec, name: one}}, to: {{kind: exec, name: two}}}}\n",
        path("script"),
        path("second")
    )
}

fn start_chain(scratch: &LabDirectory, trap: &str) -> LabAgent {
    let agent = LabAgent::start(scratch, &scratch.graph(&chain_graph(scratch, trap)));
    agent.wait_until("its command runs", || scratch.path("started").exists());
    agent
}

#[test]
fn the_first_interrupt_finishes_running_resources() {
    needs!(IDLE);
    let scratch = LabDirectory::new();
    let mut agent = start_chain(&scratch, ":");
    agent.signal(Signal::INT);
    agent.wait_for_log("^C: letting running resources finish, starting no others; repeat to cancel them", 1);
    fs::write(scratch.path("go"), "").unwrap();
    assert_eq!(agent.wait_for_exit(), 0);
    assert!(scratch.path("first").exists(), "the running command was not finished");
    assert!(!scratch.path("second").exists(), "another command was started");
}

#[test]
fn the_second_interrupt_cancels_and_the_third_one_kills() {
    needs!(IDLE);
    let scratch = LabDirectory::new();
    let told = scratch.path("told");
    // The command notices SIGTERM and ignores it.
    let mut agent = start_chain(&scratch, &format!("trap 'touch {}' TERM", told.display()));
    agent.signal(Signal::INT);
    agent.wait_for_log("^C: letting running resources finish", 1);
    agent.signal(Signal::INT);
    agent.wait_for_log("^C: cancelling running resources; repeat to kill them", 1);
    agent.wait_until("its command has got a TERM", || told.exists());
    let script = scratch.path("script").display().to_string();
    assert!(any_process_with(&format!("/bin/sh\0{script}")), "SIGTERM has ended the command");
    agent.signal(Signal::INT);
    agent.wait_for_log("^C: killing all running commands", 1);
    agent.wait_for_exit();
    assert!(!any_process_with(&script), "a command is still running");
    assert!(!scratch.path("second").exists(), "another command was started");
}

#[test]
fn sighup_reloads_the_graph() {
    needs!(IDLE);
    let scratch = LabDirectory::new();
    let (one, two) = (scratch.path("one"), scratch.path("two"));
    let graph = scratch.graph(&file(&one, "one\n"));
    let mut command = scratch.graph_command("run", &graph);
    command.arg("--no-watch");
    let agent = LabAgent::start_as(&scratch, command, &scratch.prefix());
    agent.wait_until_converged();
    scratch.graph(&file(&two, "two\n"));
    agent.signal(Signal::HUP);
    agent.wait_until("the new graph runs", || two.exists());
    agent.wait_for_log("HUP: reloading the graph file", 1);
    scratch.graph("graph: lab\nresources: [");
    agent.signal(Signal::HUP);
    agent.wait_for_log("the previous graph keeps running", 1);
    fs::remove_file(&two).unwrap();
    agent.wait_until("the old graph still repairs drift", || two.exists());
    assert_eq!(agent.stop(), 0);
}

#[test]
fn a_graph_file_that_changes_all_the_time_is_still_reloaded() {
    needs!(IDLE);
    let scratch = LabDirectory::new();
    let (path, over) = (scratch.path("a"), AtomicBool::new(false));
    let graph = |number: usize| scratch.graph(&file(&path, &number.to_string()));
    let mut agent = LabAgent::start_converged(&scratch, &graph(0));
    let code = std::thread::scope(|threads| {
        threads.spawn(|| {
            for number in 1.. {
                if over.load(Ordering::Relaxed) {
                    break;
                }
                graph(number);
                delay_for(Duration::from_millis(10));
            }
        });
        let code = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            agent.wait_until("a new graph runs", || fs::read_to_string(&path).is_ok_and(|is| is != "0"));
            agent.signal(Signal::TERM);
            agent.wait_for_exit()
        }));
        over.store(true, Ordering::Relaxed);
        code
    });
    assert_eq!(code.unwrap(), 0);
}
