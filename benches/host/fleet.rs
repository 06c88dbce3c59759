//! Masters with attached hosts, each a process with its own address on loopback: whether costs follow the change.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::figure::{Figure, FigureUnit, GROWTH_TARGET};
use crate::priorities::MeshPriorities;
use crate::process::{cpu_millis, memory_mib, start_floor, written_bytes};
use crate::supervisor::BenchProcess;
use crate::tools::{
    BenchRun, Contender, MgmtBinary, floor_command, free_addresses, has_contents, in_turn, json_output, medians,
    millis_since, text_of, wait_until,
};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Delayed work for a change, such as saving the known exports, is done after this time.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(4);
pub(crate) const MASTERS: usize = 3;
pub(crate) const EXPORTERS: usize = 3;
/// In `crowd`, this many hosts collect the exports of each other.
const ROLE_HOSTS: usize = 10;
/// Longest time for a thousand hosts to get all keys.
const THOUSAND_TIME_MAX: Duration = Duration::from_secs(1800);

/// The hosts are killed when it is dropped.
pub(crate) struct BenchFleet<'a> {
    /// The masters come first.
    pub(crate) hosts: Vec<BenchProcess>,
    binary: &'a MgmtBinary,
    pub(crate) seed: String,
    pub(crate) token: String,
    root: TempDir,
}

impl<'a> BenchFleet<'a> {
    pub(crate) fn new(bench: &BenchRun, binary: &'a MgmtBinary) -> Self {
        Self::with_graph(bench, binary, "collect: [{kind: noop}]\n")
    }

    /// The same with this graph on the masters.
    pub(crate) fn with_graph(bench: &BenchRun, binary: &'a MgmtBinary, graph: &str) -> Self {
        Self::in_directory(bench.short_lived_directory(), binary, graph)
    }

    fn in_directory(root: TempDir, binary: &'a MgmtBinary, graph: &str) -> Self {
        let seed = free_addresses(1).remove(0);
        let mut fleet = Self { hosts: Vec::new(), binary, seed, token: String::new(), root };
        fleet.start(graph);
        fleet.create_token(&["--role", "admin", "--uses", "2"]);
        (1..MASTERS).for_each(|_| fleet.start(graph));
        wait_until("the mesh has its masters", Duration::from_millis(100), || {
            let status = json_output(fleet.command(0, &["status", "--json"]));
            status.is_some_and(|status| status["mesh"]["masters"].as_array().is_some_and(|all| all.len() == MASTERS))
        });
        fleet.create_token(&["--uses", "10000"]);
        fleet
    }

    pub(crate) fn command(&self, host: usize, words: &[&str]) -> std::process::Command {
        self.binary.command_for(words, &format!("h{host}"), &self.path(host, "state"))
    }

    fn create_token(&mut self, terms: &[&str]) {
        wait_until("a token is created", Duration::from_millis(100), || {
            let mut command = self.command(0, &[&["token", "create"], terms].concat());
            let output = command.stdout(Stdio::piped()).output().expect("it can be started");
            self.token = String::from_utf8_lossy(&output.stdout).trim().to_owned();
            output.status.success()
        });
    }

    pub(crate) fn path(&self, host: usize, name: &str) -> PathBuf {
        self.root.path().join(format!("h{host}/{name}"))
    }

    /// Writes a file for a host that has not started yet.
    pub(crate) fn write_site_file(&self, host: usize, name: &str, text: &str) {
        let path = self.path(host, "graph").join(name);
        fs::create_dir_all(self.path(host, "graph")).and_then(|()| fs::write(&path, text)).expect("space");
    }

    /// Starts the next host. With an empty text it has no graph file, and so takes deploys.
    pub(crate) fn start(&mut self, graph: &str) {
        let host = self.hosts.len();
        fs::create_dir_all(self.path(host, "files")).expect("space");
        if !graph.is_empty() {
            self.write_site_file(host, "g.yaml", graph);
        }
        self.hosts.push(self.spawn(host));
    }

    /// Starts the process of a host that has its files.
    pub(crate) fn spawn(&self, host: usize) -> BenchProcess {
        // Masters limit the handshakes from one address.
        let address = if host == 0 { self.seed.clone() } else { format!("127.1.{}.{}:0", host / 250, host % 250 + 1) };
        let file = self.path(host, "graph/g.yaml");
        let graph = if file.exists() { text_of(&file) } else { "empty" };
        let mut command = self.command(host, &["run", graph, "--listen", &address]);
        if host > 0 {
            command.args(["--seeds", &self.seed, "--token", &self.token]);
        }
        BenchProcess::spawn(&mut command)
    }

    pub(crate) fn edit(&self, host: usize, graph: &str) {
        replace(&self.path(host, "graph/g.yaml"), graph);
    }

    /// The CPU time in milliseconds and the written bytes of the last host, from now until a step has settled.
    fn cost_of(&mut self, step: impl FnOnce(&mut Self)) -> [f64; 2] {
        let host = self.hosts.len() - 1;
        let (before, written) = (cpu_millis(&self.hosts[host]), written_bytes(&self.hosts[host]));
        step(self);
        sleep(SETTLE_TIME);
        let host = &self.hosts[host];
        [cpu_millis(host) - before, written_bytes(host) - written]
    }
}

pub(crate) fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).and_then(|()| fs::rename(&new, path)).expect("space");
}

pub(crate) fn wait_for_text(path: &Path, is_ready: impl Fn(&str) -> bool) {
    wait_until(text_of(path), POLL_INTERVAL, || fs::read_to_string(path).is_ok_and(|text| is_ready(&text)));
}

/// A text of the length of an SSH key.
pub(crate) fn key(number: usize, version: usize) -> String {
    format!("ssh-ed25519 {version:04}{number:064}")
}

fn file_export(name: &str, content: &str) -> String {
    format!("  - {{name: '@@{name}', path: /exported/{name}, content: '{content}'}}\n")
}

/// The graph of an exporter with its share of these exports. The first export is at `version`.
pub(crate) fn exporter_graph(
    kind: &str,
    (exporter, count): (usize, usize),
    export: impl Fn(usize, usize) -> String,
    version: usize,
) -> String {
    let exports =
        (exporter..count).step_by(EXPORTERS).map(|number| export(number, if number == 0 { version } else { 0 }));
    format!("resources:\n  {kind}:\n{}", String::from_iter(exports))
}

/// Three hosts export files, and a fourth one collects them.
pub(crate) fn one_changed_export(bench: &BenchRun) -> Vec<Figure> {
    let export = |number, version| file_export(&format!("k{number}"), &key(number, version));
    let (counts, collector) = (bench.size_for([100, 3_000], [10, 100]), MASTERS + EXPORTERS);
    let [few, many] = counts.map(|count| {
        bench.for_each_binary(|binary| {
            let mut fleet = BenchFleet::new(bench, binary);
            (0..EXPORTERS).for_each(|exporter| fleet.start(&exporter_graph("file", (exporter, count), export, 0)));
            let files = fleet.path(collector, "files");
            fleet.start(&format!("collect: [{{kind: file, pattern: {}/}}]\n", files.display()));
            (0..count).for_each(|number| wait_for_text(&files.join(format!("k{number}")), |_| true));
            sleep(SETTLE_TIME);
            let change = |version| {
                fleet.cost_of(|fleet| {
                    fleet.edit(MASTERS, &exporter_graph("file", (0, count), export, version));
                    wait_for_text(&files.join("k0"), |text| text == key(0, version));
                })
            };
            let (cpu, bytes): (Vec<_>, Vec<_>) = (1..=bench.size_for(5, 1)).map(change).map(<(_, _)>::from).unzip();
            medians(&[cpu, bytes])
        })
    });
    let figures =
        [(0, "CPU", FigureUnit::Millis), (1, "bytes written", FigureUnit::Count)].map(|(part, what, unit)| {
            let values = |costs: &[Vec<f64>]| Vec::from_iter(costs.iter().map(|cost| cost[part]));
            Figure::new(format!("one of {} collected files changes: {what}", counts[1]), unit, &values(&many))
                .beside_each(&format!("one of {}", counts[0]), &values(&few))
                .target(GROWTH_TARGET)
        });
    figures.into()
}

/// Starts hosts at once, and returns the milliseconds until all have their files. Each exports one file, and collects
/// those of its role and one that is for all.
fn grow_crowd(fleet: &mut BenchFleet<'_>, hosts: Range<usize>) -> f64 {
    let began = Instant::now();
    for host in hosts.clone() {
        let (role, files) = (host / ROLE_HOSTS, fleet.path(host, "files"));
        let collect = |name: &str| format!("- {{kind: file, pattern: {}/, name: '{name}'}}\n", files.display());
        let export = file_export(&format!("role{role}-{host}"), "first");
        let items = collect(&format!("role{role}-*")) + &collect("all");
        fleet.start(&format!("resources:\n  file:\n{export}collect:\n{items}"));
    }
    for host in MASTERS..hosts.end {
        let of_role = (MASTERS..hosts.end).filter(|other| other / ROLE_HOSTS == host / ROLE_HOSTS);
        for name in of_role.map(|other| format!("role{}-{other}", other / ROLE_HOSTS)).chain(["all".to_owned()]) {
            wait_for_text(&fleet.path(host, "files").join(name), |_| true);
        }
    }
    millis_since(began)
}

/// Most hosts start at once, and then the export for all is edited. The fleets of two binaries run one after the other.
///
/// The times have no targets: all hosts share the cores of one machine, so they mostly measure that machine.
pub(crate) fn crowd(bench: &BenchRun) -> Vec<Figure> {
    let [before, all] = bench.size_for([100, 300], [5, 15]).map(|count| MASTERS + count);
    let for_all = |content: &str| format!("resources:\n  file:\n{}", file_export("all", content));
    let times = bench.for_each_binary(|binary| {
        let mut fleet = BenchFleet::new(bench, binary);
        fleet.edit(0, &for_all("first"));
        grow_crowd(&mut fleet, MASTERS..before);
        sleep(SETTLE_TIME);
        let start = grow_crowd(&mut fleet, before..all);
        let source = bench.new_directory().join("all");
        let copies: Vec<_> = (MASTERS..all).map(|_| bench.new_directory().join("all")).collect();
        let start_copier = |copy: &PathBuf| start_floor(floor_command(&["copy", text_of(&source), text_of(copy)])).0;
        let (_floors, mut changes) = (Vec::from_iter(copies.iter().map(start_copier)), 0);
        let files: Vec<_> = (MASTERS..all).map(|host| fleet.path(host, "files/all")).collect();
        let mut time_edit = |contender| {
            sleep(SETTLE_TIME);
            changes += 1;
            let (content, began) = (format!("change {changes}"), Instant::now());
            match contender {
                Contender::Binary(_) => fleet.edit(0, &for_all(&content)),
                Contender::Floor(_) => replace(&source, &content),
            }
            for file in if matches!(contender, Contender::Binary(_)) { &files } else { &copies } {
                wait_until(text_of(file), POLL_INTERVAL, || has_contents(file, &content));
            }
            millis_since(began)
        };
        let contenders = [Contender::Binary(0), Contender::Floor(0)];
        let edits = medians(&in_turn(bench.size_for(5, 1), 2, |at| time_edit(contenders[at])));
        [start, edits[0], edits[1]]
    });
    let [start, edit, floor] = [0, 1, 2].map(|part| Vec::from_iter(times.iter().map(|time| time[part])));
    vec![
        Figure::new(format!("{} agents start, until all have their files", all - before), FigureUnit::Millis, &start),
        Figure::new(format!("edit of an export, until {} hosts have it", all - MASTERS), FigureUnit::Millis, &edit)
            .beside_each("as many processes that write and sync a file", &floor),
    ]
}

/// All hosts start at once. Each announces its SSH key, and writes the keys of all into one file.
///
/// Real hosts share neither a disk nor their cores, and no handshake waits there until a thousand others have written
/// their files. So all state is in memory, and at full size the threads have [`MeshPriorities`].
pub(crate) fn thousand(bench: &BenchRun) -> Vec<Figure> {
    let count = bench.size_for(1_000, 15);
    let graph = |fleet: &BenchFleet<'_>, host: usize, version| {
        let (key, path) = (key(host, version), fleet.path(host, "files/known_hosts"));
        format!(
            "entries: {{keys: ''}}\ncollect: [{{map: keys, hosts: ['*']}}]\nresources:\n  \
             kv: [{{name: keys, mapped: true, value: '{key}'}}]\n  file: [{{path: {}, template: known_hosts.j2}}]\n",
            path.display()
        )
    };
    let results = bench.for_each_binary(|binary| {
        let root = TempDir::new_in("/dev/shm").expect("a directory in memory");
        let (mut fleet, hosts) = (BenchFleet::in_directory(root, binary, ""), MASTERS..MASTERS + count);
        let mut priorities = bench.size_for(true, false).then(|| MeshPriorities::with_masters(&fleet.hosts));
        let wait_for_all = |fleet: &BenchFleet<'_>, began: Instant, is_ready: &dyn Fn(&str) -> bool| {
            for path in hosts.clone().map(|host| fleet.path(host, "files/known_hosts")) {
                while !fs::read_to_string(&path).is_ok_and(|text| is_ready(&text)) {
                    assert!(began.elapsed() < THOUSAND_TIME_MAX, "timed out: {}", path.display());
                    sleep(Duration::from_millis(50));
                }
            }
            millis_since(began)
        };
        let template = "{% for key in keys %}\n{{ key.host }} {{ key.value }}\n{% endfor %}\n";
        hosts.clone().for_each(|host| fleet.write_site_file(host, "known_hosts.j2", template));
        let began = Instant::now();
        for host in hosts.clone() {
            fleet.start(&graph(&fleet, host, 0));
            priorities.iter_mut().for_each(|priorities| priorities.add_agent(&fleet.hosts[host]));
        }
        priorities.into_iter().for_each(MeshPriorities::finish);
        let start = wait_for_all(&fleet, began, &|text| text.lines().count() == count);
        sleep(bench.size_for(4, 1) * SETTLE_TIME);
        let began = Instant::now();
        fleet.edit(MASTERS, &graph(&fleet, MASTERS, 1));
        let change = wait_for_all(&fleet, began, &|text| text.contains(&key(MASTERS, 1)));
        [start, change, fleet.hosts[MASTERS..].iter().map(memory_mib).sum::<f64>() / count as f64]
    });
    let parts = [
        (0, "start, until each has the keys of all", FigureUnit::Millis),
        (1, "have one changed key", FigureUnit::Millis),
        (2, "have this much private memory each", FigureUnit::Mebibytes),
    ];
    let figure = |(part, what, unit): (usize, &str, _)| {
        Figure::new(format!("{count} agents {what}"), unit, &Vec::from_iter(results.iter().map(|result| result[part])))
    };
    parts.map(figure).into()
}
