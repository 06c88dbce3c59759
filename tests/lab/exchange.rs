//! Exports and collects between hosts in separate network namespaces.
//!
//! Each host has a directory with two files of its own and the exports of all hosts.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mgmt_testkit::host_process::{HostProcess, HostRecipe};
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_within};
use serde_json::Value;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements;
use crate::tools::slots::LIGHT;
use crate::tools::test_mesh::TestMesh;

/// The number of a host's own files, and of its exports.
pub(crate) const FILES_PER_HOST: usize = 2;

/// The variable parts of a host's graph file.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExchangeGraph {
    /// Its exports: for each name, the parameters other than name and path.
    pub(crate) exports: BTreeMap<String, String>,
    /// Whether its directory is purged.
    pub(crate) purge: bool,
    /// More fields of its `collect` item.
    pub(crate) collects: String,
    /// More lines of the file.
    pub(crate) more_lines: String,
}

impl ExchangeGraph {
    /// Exports a file with this content.
    pub(crate) fn export(&mut self, name: &str, content: &str) {
        self.exports.insert(name.to_owned(), format!("state: exists, content: {content:?}"));
    }
}

/// Hosts that exchange files.
pub(crate) struct ExchangeHosts {
    pub(crate) field: TestMesh,
    pub(crate) graphs: BTreeMap<usize, ExchangeGraph>,
    /// The founder of the mesh, and a token for the other hosts.
    founder: Option<(usize, String)>,
}

/// The name of an export.
pub(crate) fn export_name(host: usize, number: usize) -> String {
    format!("p{host}-{number}")
}

impl ExchangeHosts {
    /// This many hosts, with their graph files. None runs yet.
    pub(crate) fn new(hosts: usize) -> Self {
        Self::on(TestMesh::hosts(hosts), hosts)
    }

    pub(crate) fn on(field: TestMesh, hosts: usize) -> Self {
        let mut exchange = Self { field, graphs: BTreeMap::new(), founder: None };
        for host in 1..=hosts {
            let mut graph = ExchangeGraph::default();
            for number in 1..=FILES_PER_HOST {
                graph.export(&export_name(host, number), "first\n");
            }
            exchange.graphs.insert(host, graph);
            fs::create_dir(exchange.directory(host)).unwrap();
            exchange.write(host);
        }
        exchange
    }

    pub(crate) fn directory(&self, host: usize) -> PathBuf {
        self.field.scratch.path(&format!("files{host}"))
    }

    fn file(&self, host: usize) -> String {
        format!("p{host}.yaml")
    }

    /// Writes the graph file of a host.
    pub(crate) fn write(&self, host: usize) {
        let (graph, directory) = (&self.graphs[&host], self.directory(host));
        let directory = directory.display();
        let mut text = format!("graph: p{host}\nresources:\n  file:\n");
        for number in 1..=FILES_PER_HOST {
            let own = format!("{directory}/own{number}");
            writeln!(text, "  - {{name: own{number}, path: {own}, content: own, state: exists}}").unwrap();
        }
        if graph.purge {
            writeln!(text, "  - {{name: all, path: {directory}/, state: exists, recurse: true, purge: true}}").unwrap();
        }
        for (name, rest) in &graph.exports {
            writeln!(text, "  - {{name: '@@{name}', path: /exported/{name}, {rest}}}").unwrap();
        }
        write!(text, "{}collect:\n- {{kind: file, pattern: {directory}/{}}}\n", graph.more_lines, graph.collects)
            .unwrap();
        self.field.scratch.replace(&self.file(host), &text);
    }

    /// Changes the content of an export.
    pub(crate) fn export(&mut self, host: usize, number: usize, content: &str) {
        self.graphs.get_mut(&host).unwrap().export(&export_name(host, number), content);
        self.write(host);
    }

    /// Removes an export from a host's graph.
    pub(crate) fn withdraw(&mut self, host: usize, number: usize) {
        self.graphs.get_mut(&host).unwrap().exports.remove(&export_name(host, number));
        self.write(host);
    }

    /// Makes all hosts purge their directories.
    pub(crate) fn purge(mut self) -> Self {
        self.graphs.values_mut().for_each(|graph| graph.purge = true);
        self.graphs.keys().for_each(|host| self.write(*host));
        self
    }

    fn recipe(&self, host: usize) -> HostRecipe {
        let mut recipe = self.field.remote(host);
        recipe.args[0] = self.field.scratch.path(&self.file(host)).to_str().unwrap().to_owned();
        recipe.with_args(&["--listen", &self.field.listen(host)])
    }

    /// Starts a host. The first one founds the mesh, the others join it.
    pub(crate) fn start(&mut self, host: usize, options: &[&str]) {
        let mut recipe = self.recipe(host).with_args(options);
        if let Some((founder, token)) = &self.founder {
            recipe = recipe.with_args(&["--seeds", &self.field.listen(*founder), "--token", token]);
        }
        self.field.peers.start(recipe);
        if self.founder.is_none() {
            self.field.peers.wait_until_formed(1, 0);
            let token = self.field.token(&["--role", "master", "--uses", "100"]);
            self.founder = Some((host, token));
        }
    }

    /// Starts all hosts at the same time, which found the mesh together.
    pub(crate) fn start_together(&mut self, options: impl Fn(usize) -> &'static [&'static str]) {
        let hosts: Vec<usize> = self.graphs.keys().copied().collect();
        let secret = self.field.scratch.path("secret");
        fs::write(&secret, "a secret that all founders share\n").unwrap();
        let seeds: Vec<_> = hosts.iter().map(|host| self.field.listen(*host)).collect();
        for host in &hosts {
            let recipe = self.recipe(*host).with_args(options(*host)).with_args(&["--seeds", &seeds.join(",")]);
            let recipe = recipe.with_args(&["--expect", &hosts.len().to_string()]);
            self.field.peers.start(recipe.with_args(&["--token-file", secret.to_str().unwrap()]));
        }
    }

    /// A mesh of all hosts with this many masters, in which all exports have arrived.
    pub(crate) fn started(hosts: usize, masters: usize) -> Self {
        let mut exchange = Self::new(hosts).purge();
        (1..=hosts).for_each(|host| exchange.start(host, &[]));
        exchange.field.peers.wait_until_formed(masters, hosts - masters);
        exchange.wait_for_all_files("everything is exchanged");
        exchange
    }

    pub(crate) fn peer(&mut self, host: usize) -> &mut HostProcess {
        self.field.peers.get(&format!("p{host}"))
    }

    pub(crate) fn status(&self, host: usize) -> Option<Value> {
        self.field.peers.0[&format!("p{host}")].recipe.status()
    }

    /// A number from the status of a host, by JSON pointer.
    #[track_caller]
    pub(crate) fn status_number(&self, host: usize, of: &str) -> u64 {
        let mut status = None;
        let answers = wait_within(WAIT_MAX, || {
            status = self.status(host);
            status.is_some()
        });
        assert!(answers.is_some(), "p{host} does not answer");
        let status = status.expect("it has answered");
        status.pointer(of).and_then(Value::as_u64).unwrap_or_else(|| panic!("p{host} has no {of}: {status:#}"))
    }

    /// The files in a host's directory, with their contents.
    pub(crate) fn files(&self, host: usize) -> BTreeMap<String, String> {
        contents(&self.directory(host))
    }

    /// The files that a host must have if these hosts export theirs.
    pub(crate) fn wanted(&self, exporters: &[usize]) -> BTreeMap<String, String> {
        let own = (1..=FILES_PER_HOST).map(|number| (format!("own{number}"), "own".to_owned()));
        let exports = exporters.iter().flat_map(|host| &self.graphs[host].exports);
        let exports = exports.filter_map(|(name, rest)| {
            let content = match (rest.split_once("content: "), rest.split_once("source: ")) {
                (Some((_, content)), _) => serde_json::from_str(content).unwrap(),
                (None, Some((_, source))) => fs::read_to_string(source).unwrap(),
                (None, None) => return None,
            };
            Some((name.clone(), content))
        });
        own.chain(exports).collect()
    }

    /// Waits until the collectors have exactly the files of these exporters, and returns the time.
    #[track_caller]
    pub(crate) fn wait_for_files(&mut self, what: &str, collectors: &[usize], exporters: &[usize]) -> Duration {
        let wanted = self.wanted(exporters);
        let start = Instant::now();
        let there = wait_within(WAIT_MAX, || collectors.iter().all(|host| self.files(*host) == wanted));
        if there.is_none() {
            let files: Vec<_> = collectors.iter().map(|host| self.files(*host)).collect();
            panic!("waited in vain: {what}: {files:#?} are not all {wanted:#?}\n{}", self.field.peers.describe());
        }
        start.elapsed()
    }

    #[track_caller]
    pub(crate) fn wait_for_all_files(&mut self, what: &str) -> Duration {
        let all: Vec<usize> = self.graphs.keys().copied().collect();
        self.wait_for_files(what, &all, &all)
    }

    #[track_caller]
    pub(crate) fn wait_for_log(&mut self, host: usize, text: &str) {
        let peer = self.peer(host);
        let logged = wait_within(WAIT_MAX, || peer.log().contains(text));
        assert!(logged.is_some(), "'{text}' was not logged:\n{}", peer.log_tail());
    }

    /// The number of files in all directories.
    fn count(&self) -> usize {
        self.graphs.keys().map(|host| self.files(*host).len()).sum()
    }

    /// Checks that a run with `--converged-timeout=5` ends, and not before that time.
    fn check_end_time(&mut self, host: usize, since: Instant) {
        assert_eq!(self.peer(host).wait_for_exit(), 0, "{}", self.peer(host).log_tail());
        let took = since.elapsed().as_secs_f64();
        requirements::print_result(&format!("p{host} with --converged-timeout=5 ends after {took:.2} s"));
        assert!(took >= 5.0, "{}", self.peer(host).log_tail());
    }
}

/// The files in a directory, with their contents.
pub(crate) fn contents(directory: &Path) -> BTreeMap<String, String> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    // Skip temporary files of writes in progress.
    let entries = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with(".mgmt~"));
    let text = |path: PathBuf| fs::read_to_string(path).ok();
    entries.filter_map(|entry| Some((entry.file_name().into_string().unwrap(), text(entry.path())?))).collect()
}

/// Runs `act` while another thread checks these files every 2 ms. None of them may be missing at any check.
#[track_caller]
pub(crate) fn assert_never_removed<T>(files: &[PathBuf], act: impl FnOnce() -> T) -> T {
    let (stop, looks) = (AtomicBool::new(false), std::sync::atomic::AtomicUsize::new(0));
    let look = || {
        while !stop.load(Ordering::Acquire) {
            if let Some(gone) = files.iter().find(|file| fs::symlink_metadata(file).is_err()) {
                return Some(gone.clone());
            }
            looks.fetch_add(1, Ordering::Relaxed);
            delay_for(Duration::from_millis(2));
        }
        None
    };
    std::thread::scope(|scope| {
        let looking = scope.spawn(look);
        // A panic must not keep the checking thread running, because the scope waits for it.
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(act));
        stop.store(true, Ordering::Release);
        let gone = looking.join().unwrap();
        assert_eq!(gone, None, "a file was removed");
        match done {
            Ok(done) => done,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}

#[test]
fn three_hosts_exchange_files_in_both_start_orders() {
    needs!(LIGHT, NETWORK_NEEDS);
    for [first, second, third] in [[1, 2, 3], [3, 2, 1]] {
        let mut exchange = ExchangeHosts::new(3);
        exchange.start(first, &[]);
        exchange.wait_for_files("the first host has its own exports", &[first], &[first]);
        assert_eq!(exchange.count(), 4);
        exchange.start(second, &[]);
        exchange.wait_for_files("two hosts have each other's exports", &[first, second], &[first, second]);
        assert_eq!(exchange.count(), 12);
        let start = Instant::now();
        exchange.start(third, &["--converged-timeout=5"]);
        let took = exchange.wait_for_all_files("three hosts have each other's exports");
        requirements::print_result(&format!(
            "p{third} third: 24 files {:.0} ms after its start",
            took.as_secs_f64() * 1e3
        ));
        exchange.check_end_time(third, start);
        exchange.wait_for_all_files("exports stay after the run of their host");
        assert_eq!(exchange.count(), 24);
    }
}

#[test]
fn three_hosts_started_together_exchange_files() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut exchange = ExchangeHosts::new(3);
    let start = Instant::now();
    exchange.start_together(|host| if host == 3 { &["--converged-timeout=5"] } else { &[] });
    exchange.wait_for_all_files("three hosts have each other's exports");
    requirements::print_result(&format!("three at once: 24 files after {:.0} ms", start.elapsed().as_secs_f64() * 1e3));
    exchange.check_end_time(3, start);
    exchange.wait_for_all_files("exports stay after the run of their host");
    assert_eq!(exchange.count(), 24);
}

#[test]
fn copies_follow_changed_and_withdrawn_exports() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut exchange = ExchangeHosts::new(3);
    (1..=3).for_each(|host| exchange.start(host, &[]));
    exchange.wait_for_all_files("everything is exchanged");
    // A change of an export while all run.
    exchange.export(1, 1, "second\n");
    let took = exchange.wait_for_all_files("the copies follow");
    requirements::print_result(&format!(
        "an edit of the exporter's graph is in all copies after {:.0} ms",
        took.as_secs_f64() * 1e3
    ));
    // A host is killed meanwhile, and gets the changes after its restart.
    exchange.peer(2).kill();
    exchange.export(1, 1, "third\n");
    exchange.export(3, 2, "third\n");
    exchange.wait_for_files("the other hosts continue", &[1, 3], &[1, 2, 3]);
    exchange.export(2, 1, "edited while it was away\n");
    exchange.peer(2).restart();
    exchange.wait_for_all_files("the killed host has caught up");
    // A withdrawn export stays as a file, except where the directory is purged.
    exchange.graphs.get_mut(&2).unwrap().purge = true;
    exchange.write(2);
    exchange.wait_for_log(2, "graph replaced");
    exchange.withdraw(3, 1);
    exchange.wait_for_files("the copy is purged", &[2], &[1, 2, 3]);
    for host in [1, 3] {
        if host != 3 {
            exchange.wait_for_log(host, "file[p3-1@p3]: no longer exported by p3, so no longer managed here");
        }
        let left = exchange.directory(host).join("p3-1");
        fs::write(&left, "not managed\n").unwrap();
        exchange.export(1, 2, &format!("changed for p{host}\n"));
        let (files, content) = (exchange.directory(host), format!("changed for p{host}\n"));
        let follows = wait_within(WAIT_MAX, || fs::read_to_string(files.join("p1-2")).is_ok_and(|is| is == content));
        assert!(follows.is_some(), "{}", exchange.peer(host).log_tail());
        assert_eq!(fs::read_to_string(&left).unwrap(), "not managed\n");
        fs::remove_file(left).unwrap();
    }
    exchange.wait_for_all_files("everything else is exchanged");
    // Only an export with `state: absent` removes the file on all hosts.
    exchange.graphs.get_mut(&1).unwrap().exports.insert(export_name(1, 1), "state: absent".to_owned());
    exchange.write(1);
    exchange.wait_for_all_files("the file is removed on all hosts");
    for host in 1..=3 {
        assert_eq!(exchange.status_number(host, "/failures"), 0, "{}", exchange.peer(host).log_tail());
    }
}
