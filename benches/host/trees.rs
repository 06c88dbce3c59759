//! One change in a managed tree costs the same, however many members the tree has.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::agent::BenchAgent;
use crate::figure::{Figure, FigureTarget, FigureUnit};
use crate::process::cpu_millis;
use crate::tools::{BenchRun, MgmtBinary, contents, has_contents, wait_until};

/// An agent that uses no CPU for this long has also handled the events of its own repair.
const QUIET_TIME: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum TreeChange {
    /// A file with a wrong mode arrives in a tree with `mode`.
    Upload,
    /// A file is deleted from a tree with `source` and `purge`.
    Deletion,
}

/// An agent that manages one tree.
struct BenchTree<'a> {
    agent: BenchAgent<'a>,
    directory: PathBuf,
    changes: usize,
}

pub(crate) fn one_member(bench: &BenchRun) -> Vec<Figure> {
    let counts = [200, bench.size_for(10_000, 1_000)];
    let figures =
        [(TreeChange::Upload, "an upload"), (TreeChange::Deletion, "a restored file")].map(|(change, what)| {
            let start_all =
                |count| bench.binaries.iter().map(move |binary| BenchTree::start(bench, binary, change, count));
            let mut trees = counts.map(|count| start_all(count).collect::<Vec<_>>());
            let [few, many] =
                bench.two_cases(bench.size_for(15, 3), |binary, case| trees[case][binary].cost_of(change));
            Figure::new(format!("{what} in a tree of {} files, CPU", counts[1]), FigureUnit::Millis, &many)
                .beside_each(&format!("{} files", counts[0]), &few)
                .target(FigureTarget::RatioAtMost(3.0))
        });
    figures.into()
}

/// Even numbers share one directory, and odd ones are spread over many.
fn member(top: &Path, number: usize) -> PathBuf {
    top.join(if number.is_multiple_of(2) { format!("flat/{number}") } else { format!("{}/{number}", number / 100) })
}

impl<'a> BenchTree<'a> {
    fn start(bench: &BenchRun, binary: &'a MgmtBinary, change: TreeChange, count: usize) -> Self {
        let directory = bench.new_directory();
        let (filled, parameters) = match change {
            TreeChange::Upload => ("tree", "mode: 'u=rwX,go=rX'".to_owned()),
            TreeChange::Deletion => ("source", format!("source: {}/source/, purge: true", directory.display())),
        };
        for number in 0..count {
            let path = member(&directory.join(filled), number);
            fs::create_dir_all(path.parent().expect("it is in the tree")).expect("space");
            fs::write(path, contents(number)).expect("space");
        }
        let (graph, meta) = (bench.new_directory().join("graph.yaml"), "meta: {limit: 100000, burst: 100000}");
        let file = format!("{{path: {}/tree/, recurse: true, {parameters}, {meta}}}", directory.display());
        fs::write(&graph, format!("resources:\n  file: [{file}]\n")).expect("space");
        Self { agent: BenchAgent::start(binary, &graph), directory, changes: 0 }
    }

    fn cost_of(&mut self, change: TreeChange) -> f64 {
        self.changes += 1;
        let (path, wanted) = (member(&self.directory.join("tree"), 2 * self.changes), contents(2 * self.changes));
        let (before, delay) = (self.cpu_when_quiet(), Duration::from_millis(2));
        match change {
            TreeChange::Upload => {
                let (draft, path) = (self.directory.join("upload"), path.with_extension("new"));
                fs::write(&draft, wanted).expect("space");
                fs::set_permissions(&draft, Permissions::from_mode(0o600)).expect("it is ours");
                fs::rename(draft, &path).expect("space");
                let has_mode = || path.metadata().is_ok_and(|file| file.permissions().mode() & 0o777 == 0o644);
                wait_until("the upload gets its mode", delay, has_mode);
            }
            TreeChange::Deletion => {
                fs::remove_file(&path).expect("it was copied");
                wait_until("the file is back", delay, || has_contents(&path, &wanted));
            }
        }
        // The agent also waits for this, without using the CPU, before it checks again.
        rustix::fs::sync();
        self.cpu_when_quiet() - before
    }

    fn cpu_when_quiet(&self) -> f64 {
        let mut last = f64::MIN;
        wait_until("the agent is quiet", QUIET_TIME, || {
            let now = cpu_millis(&self.agent.process);
            now - std::mem::replace(&mut last, now) < 0.05
        });
        last
    }
}
