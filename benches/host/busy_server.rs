//! What a start, a plan and an edit cost beside many descriptors of other processes, against none.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use crate::agent::BenchAgent;
use crate::figure::{Figure, FigureUnit, GROWTH_TARGET};
use crate::process::{command_cpu_millis, cpu_millis, start_floor};
use crate::tools::{
    BenchRun, FileSite, MgmtBinary, entry, floor_command, has_contents, in_turn, median, text_of, wait_until,
};

const DESCRIPTORS_PER_PROCESS: usize = 200;
const EDITED_FILES: usize = 5;
/// The agent checks a file again after its repair. That belongs to the cost.
const SETTLING_TIME: Duration = Duration::from_millis(100);
const TASKS: [&str; 4] = ["a start", "a plan", "an edit of the graph", "a line in each of five files just written"];

pub(crate) fn costs(bench: &BenchRun) -> Vec<Figure> {
    let processes = bench.size_for(300, 30);
    let mut hosts: Vec<_> = bench.binaries.iter().map(|binary| MeasuredHost::start(bench, binary)).collect();
    let start_bystander = |_| {
        let mut command = floor_command(&["hold", &DESCRIPTORS_PER_PROCESS.to_string()]);
        command.stdin(Stdio::piped());
        start_floor(command)
    };
    let cases = in_turn(bench.size_for(4, 1), 2, |case| {
        let _bystanders: Vec<_> = (0..case * processes).map(start_bystander).collect();
        in_turn(bench.size_for(4, 2), hosts.len(), |at| hosts[at].measure_tasks())
    });
    let figures = TASKS.iter().enumerate().map(|(task, what)| {
        let [alone, beside] = [0, 1].map(|case| {
            let costs = |at: usize| cases[case].iter().flat_map(move |round| &round[at]).map(|costs| costs[task]);
            (0..hosts.len()).map(|at| median(&costs(at).collect::<Vec<_>>())).collect::<Vec<_>>()
        });
        let what = format!("CPU for {what}, beside {} descriptors", processes * DESCRIPTORS_PER_PROCESS);
        Figure::new(what, FigureUnit::Millis, &beside).beside_each("beside none", &alone).target(GROWTH_TARGET)
    });
    figures.collect()
}

/// A site for single runs, and an agent that edits the files in a directory.
struct MeasuredHost<'a> {
    binary: &'a MgmtBinary,
    site: FileSite,
    agent: BenchAgent<'a>,
    edited: EditedSite,
}

struct EditedSite {
    graph: PathBuf,
    directory: PathBuf,
    version: usize,
}

impl EditedSite {
    fn files(&self) -> impl Iterator<Item = PathBuf> {
        (0..EDITED_FILES).map(|number| entry(&self.directory, number))
    }

    fn write_files(&self) {
        self.files().for_each(|file| fs::write(file, "other\n").expect("space"));
    }

    fn write_graph(&self) {
        let line = |file: PathBuf| {
            format!("  - {{name: {0}, path: {0}, line: ours, meta: {{limit: 1000, burst: 1000}}}}\n", file.display())
        };
        let file = format!("{{path: {}/version, content: '{}'}}", self.directory.display(), self.version);
        let lines: String = self.files().map(line).collect();
        fs::write(&self.graph, format!("resources:\n  file: [{file}]\n  line:\n{lines}")).expect("space");
    }

    fn is_right(&self) -> bool {
        has_contents(&self.directory.join("version"), &self.version.to_string())
            && self.files().all(|file| has_contents(&file, "other\nours\n"))
    }
}

impl<'a> MeasuredHost<'a> {
    fn start(bench: &BenchRun, binary: &'a MgmtBinary) -> Self {
        let graph = bench.new_directory().join("graph.yaml");
        let edited = EditedSite { graph, directory: bench.new_directory(), version: 0 };
        edited.write_files();
        edited.write_graph();
        let agent = BenchAgent::start(binary, &edited.graph);
        Self { binary, site: FileSite::converged(bench, binary, 1), agent, edited }
    }

    /// The milliseconds of CPU for each of [`TASKS`].
    fn measure_tasks(&mut self) -> [f64; 4] {
        self.edited.version += 1;
        let graph = &self.site.graph;
        let plan = ["plan", "--detailed-exitcode", text_of(graph)];
        [
            command_cpu_millis(self.binary.converge_command(graph)),
            command_cpu_millis(self.binary.command_for(&plan, "bench", &graph.with_file_name("state"))),
            self.cost_of(EditedSite::write_graph),
            self.cost_of(EditedSite::write_files),
        ]
    }

    fn cost_of(&self, edit: fn(&EditedSite)) -> f64 {
        let before = cpu_millis(&self.agent.process);
        edit(&self.edited);
        wait_until("the agent follows the edit", Duration::from_millis(5), || self.edited.is_right());
        std::thread::sleep(SETTLING_TIME);
        cpu_millis(&self.agent.process) - before
    }
}
