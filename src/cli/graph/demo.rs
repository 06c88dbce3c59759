//! `mgmt demo`: runs some hosts on this machine that exchange files, in a temporary directory.

use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use mgmt_agent::run::signals::ProcessSignals;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::cli::{args, print};

const HOST_NAMES: [&str; 9] = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
/// Longest time for one step of the demonstration.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between two checks of the files.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Time between TERM and KILL for a host that does not stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const HOST_GRAPH: &str = include_str!("demo/host.yaml");

/// Runs `mgmt demo`.
///
/// # Errors
/// The hosts cannot be started, the expected result does not appear, or output cannot be written.
pub fn run(args: &args::DemoArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let names = HOST_NAMES.get(..args.hosts).filter(|names| !names.is_empty()).ok_or_else(|| {
        Failure::new(Exit::Usage, format!("the demo runs 1 to {} hosts, not {}", HOST_NAMES.len(), args.hosts))
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Failure::new(Exit::Unavailable, format!("cannot start a runtime: {e}")))?;
    runtime.block_on(async {
        let mut signals = ProcessSignals::listen()
            .map_err(|e| Failure::new(Exit::Unavailable, format!("cannot listen for signals: {e}")))?;
        let mut hosts = DemoHosts::new()?;
        let result = tokio::select! {
            biased;
            _ = signals.next() => Ok(()),
            result = run_steps(&mut hosts, names, args.keep, out) => result,
        };
        let cleanup = hosts.stop_and_remove().await;
        result?;
        cleanup?;
        print::text("Demo finished. All temporary files were removed.\n", out)?;
        Ok(Exit::Done)
    })
}

async fn run_steps(hosts: &mut DemoHosts, names: &[&str], keep: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let directory = hosts.directory.display().to_string();
    print::text(
        &format!(
            "Simulating {} in {directory}.\n\
             Each host manages 2 files of its own, and shares 2 more with every host.\n",
            counted(names.len() as u64, "host")
        ),
        out,
    )?;
    for (number, name) in names.iter().enumerate() {
        let start = Instant::now();
        hosts.start_host(name)?;
        let (started, file_count) = (&names[..=number], 2 + 2 * (number + 1));
        hosts
            .wait_until("all files exist", || {
                started.iter().all(|name| count_files(&hosts.host_directory(name)) == file_count)
            })
            .await?;
        // Exports travel only through the mesh, so their arrival shows that the host is a member.
        let step = match started {
            [_] => format!("started and created its {file_count} files"),
            [first, _] => format!("formed a mesh (cluster) with host {first}: each has {file_count} files"),
            _ => format!("joined the mesh: each host now has {file_count} files"),
        };
        print::text(&format!("{}  host {name} {step}\n", elapsed_text(start)), out)?;
    }
    let first = names[0];
    let copies: Vec<_> = names.iter().map(|name| hosts.host_directory(name).join(format!("f3{first}"))).collect();
    let text = "i am new\n";
    let start = Instant::now();
    hosts.write_graph(first, |graph| graph.replace(&format!("i am f3{first}, exported by {first}"), "i am new"))?;
    hosts.wait_until("all copies are updated", || copies.iter().all(|copy| file_contains(copy, text))).await?;
    let message =
        format!("{}  changed a shared file in host {first}'s graph: every copy was updated\n", elapsed_text(start));
    print::text(&message, out)?;
    let start = Instant::now();
    let last = copies.last().expect("there is a host");
    std::fs::write(last, "damage")
        .map_err(|e| Failure::new(Exit::Disk, format!("cannot write {}: {e}", last.display())))?;
    hosts.wait_until("a damaged copy is repaired", || file_contains(last, text)).await?;
    print::text(
        &format!("{}  overwrote one copy by hand: mgmt repaired it automatically\n", elapsed_text(start)),
        out,
    )?;
    if names.len() > 1 {
        hosts.stop_host(first).await;
        let start = Instant::now();
        std::fs::remove_file(last)
            .map_err(|e| Failure::new(Exit::Disk, format!("cannot remove {}: {e}", last.display())))?;
        hosts.wait_until("a deleted copy from a stopped host is restored", || file_contains(last, text)).await?;
        let message = format!(
            "{}  stopped host {first}, deleted a copy of its file: mgmt still restored it\n",
            elapsed_text(start)
        );
        print::text(&message, out)?;
    }
    if keep {
        let host = names.last().expect("there is a host");
        let message = format!(
            "The hosts keep running until ^C. Logs: {directory}/*.log\n\
             Try: mgmt status --prefix {directory}/state --hostname {host}\n"
        );
        print::text(&message, out)?;
        std::future::pending::<()>().await;
    }
    Ok(())
}

fn elapsed_text(start: Instant) -> String {
    format!("{:>8.1} ms", start.elapsed().as_secs_f64() * 1e3)
}

fn file_contains(path: &Path, text: &str) -> bool {
    std::fs::read_to_string(path).is_ok_and(|contents| contents == text)
}

/// Counts the files of a directory, without temporary ones, whose names start with a dot.
fn count_files(directory: &Path) -> usize {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.')).count()
}

/// The running hosts and their directory.
struct DemoHosts {
    directory: PathBuf,
    processes: Vec<(String, Child)>,
}

impl DemoHosts {
    fn new() -> Result<Self, Failure> {
        let directory = std::env::temp_dir().join(format!("mgmt-demo-{}", std::process::id()));
        let result = DirBuilder::new().mode(0o700).create(&directory);
        result.map_err(|e| Failure::new(Exit::CannotCreate, format!("cannot create {}: {e}", directory.display())))?;
        Ok(Self { directory, processes: Vec::new() })
    }

    fn host_directory(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn graph_path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.yaml"))
    }

    fn write_graph(&self, name: &str, edit: impl Fn(String) -> String) -> Result<(), Failure> {
        let text = HOST_GRAPH.replace("PLACE", &self.directory.display().to_string()).replace("HOST", name);
        let path = self.graph_path(name);
        let failure = |e| Failure::new(Exit::Disk, format!("cannot write {}: {e}", path.display()));
        std::fs::write(&path, edit(text)).map_err(failure)
    }

    fn start_host(&mut self, name: &str) -> Result<(), Failure> {
        self.write_graph(name, |graph| graph)?;
        let failure = |e: std::io::Error| Failure::new(Exit::Unavailable, format!("cannot start a host: {e}"));
        let log = File::create(self.directory.join(format!("{name}.log"))).map_err(failure)?;
        let mut command = Command::new(std::env::current_exe().map_err(failure)?);
        command
            .arg("run")
            .arg(self.graph_path(name))
            .args(["--hostname", name])
            .arg("--prefix")
            .arg(self.directory.join("state"));
        // A separate process group: ^C in the terminal reaches only the demo, which then stops the hosts.
        command.process_group(0).kill_on_drop(true).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.processes.push((name.to_owned(), command.spawn().map_err(failure)?));
        Ok(())
    }

    /// Waits until a condition holds.
    async fn wait_until(&self, condition: &str, is_reached: impl Fn() -> bool) -> Result<(), Failure> {
        let polling = tokio::time::timeout(STEP_TIMEOUT, async {
            while !is_reached() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        polling.await.map_err(|_| {
            let logs: String = self.processes.iter().map(|(name, _)| self.prefixed_log(name)).collect();
            let seconds = STEP_TIMEOUT.as_secs();
            Failure::new(
                Exit::Failed,
                format!("timed out after {seconds} s waiting until {condition}; host logs:\n{logs}"),
            )
        })
    }

    fn prefixed_log(&self, name: &str) -> String {
        let log = std::fs::read_to_string(self.directory.join(format!("{name}.log"))).unwrap_or_default();
        log.lines().map(|line| format!("{name}: {line}\n")).collect()
    }

    /// Stops a host: with TERM first, with KILL if that takes too long.
    async fn stop_host(&mut self, name: &str) {
        let Some(index) = self.processes.iter().position(|(other, _)| other == name) else { return };
        let (_, mut child) = self.processes.remove(index);
        send_term(&child);
        if tokio::time::timeout(STOP_TIMEOUT, child.wait()).await.is_err()
            && let Err(error) = child.kill().await
        {
            tracing::warn!("cannot kill {name}: {error}");
        }
    }

    /// Stops all hosts and removes the directory.
    async fn stop_and_remove(&mut self) -> Result<(), Failure> {
        self.processes.iter().for_each(|(_, child)| send_term(child));
        while let Some((name, _)) = self.processes.last() {
            self.stop_host(&name.clone()).await;
        }
        let directory = &self.directory;
        let result = std::fs::remove_dir_all(directory);
        result.map_err(|e| Failure::new(Exit::Disk, format!("cannot remove {}: {e}", directory.display())))
    }
}

fn send_term(child: &Child) {
    let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    // The process has not been waited for yet, so its number cannot belong to another process.
    if let Some(Err(error)) = pid.map(|pid| kill_process(pid, Signal::TERM)) {
        tracing::debug!("cannot signal a host: {error}");
    }
}
