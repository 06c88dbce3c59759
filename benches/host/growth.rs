//! Ordinary edits of large graphs: ten times the size may cost at most 15 times the CPU.

use std::fs;
use std::path::Path;

use crate::agent::BenchAgent;
use crate::figure::{Figure, FigureTarget, FigureUnit};
use crate::process::{command_cpu_millis, cpu_millis};
use crate::tools::{BenchRun, MgmtBinary, text_of};

const TARGET: FigureTarget = FigureTarget::RatioAtMost(15.0);

/// Writes a graph with `count` resources of a kind. In `fields`, `DIR` is the directory and `N` the resource's number.
fn write_graph(directory: &Path, (kind, fields): (&str, &str), count: usize) {
    let item = |number: usize| {
        format!("  - {{{}}}\n", fields.replace('N', &number.to_string()).replace("DIR", text_of(directory)))
    };
    let items: String = (0..count).map(item).collect();
    fs::create_dir_all(directory.join("site")).expect("space");
    fs::write(directory.join("site/graph.yaml"), format!("prune: bench-1\nresources:\n  {kind}:\n{items}"))
        .expect("space");
}

fn cpu_of(binary: &MgmtBinary, verb: &str, directory: &Path) -> f64 {
    command_cpu_millis(binary.command_for(&[verb, text_of(&directory.join("site"))], "bench", &directory.join("state")))
}

fn compare(bench: &BenchRun, what: &str, large: usize, cost: impl Fn(&MgmtBinary, &Path, usize) -> f64) -> Figure {
    let counts = [large / 10, large];
    let [few, many] = bench.two_cases(bench.size_for(3, 1), |binary, case| {
        cost(&bench.binaries[binary], bench.short_lived_directory().path(), counts[case])
    });
    Figure::new(format!("{large} {what}, CPU"), FigureUnit::Millis, &many)
        .beside_each(&format!("{} of them", counts[0]), &few)
        .target(TARGET)
}

pub(crate) fn removals(bench: &BenchRun) -> Vec<Figure> {
    let line = ("line", "name: kN, path: DIR/out/hosts, create: true, starts: 'kN ', line: 'kN value'");
    let ini = ("ini", "name: kN, path: DIR/out/app.ini, create: true, key: kN, value: value");
    let file = ("file", "path: DIR/out/kN, content: text, durable: false");
    let cases = [
        ("lines", 1_000, 10, line),
        ("lines", 1_000, 90, line),
        ("`ini` keys", 1_000, 10, ini),
        ("`ini` keys", 1_000, 90, ini),
        ("files", 10_000, 10, file),
    ];
    let figure = |(what, large, percent, (kind, fields)): (&str, usize, usize, (&str, &str))| {
        let fields = format!("{fields}, meta: {{removals: {large}}}");
        let what = format!("{what}, of which {percent} % are pruned");
        compare(bench, &what, bench.size_for(large, 100), |binary, directory, count| {
            let kept = count - count * percent / 100;
            fs::create_dir(directory.join("out")).expect("space");
            write_graph(directory, (kind, &fields), count);
            cpu_of(binary, "apply", directory);
            write_graph(directory, (kind, &fields), kept);
            let cpu = cpu_of(binary, "plan", directory) + cpu_of(binary, "apply", directory);
            assert_eq!(count_lines(&directory.join("out")), kept);
            cpu
        })
    };
    cases.map(figure).into()
}

/// The lines of all files in a directory.
fn count_lines(directory: &Path) -> usize {
    let files = fs::read_dir(directory).expect("it exists").map(|entry| entry.expect("it can be read").path());
    files.map(|file| fs::read_to_string(file).expect("it is text").lines().count()).sum()
}

pub(crate) fn planned_trees(bench: &BenchRun) -> Vec<Figure> {
    let tree = ("file", "path: DIR/tN/, source: DIR/source/, recurse: true, purge: true, durable: false");
    vec![compare(bench, "trees, planned", bench.size_for(1_000, 100), |binary, directory, count| {
        fs::create_dir(directory.join("source")).expect("space");
        fs::write(directory.join("source/member"), "text").expect("space");
        write_graph(directory, tree, count);
        cpu_of(binary, "apply", directory);
        cpu_of(binary, "plan", directory)
    })]
}

/// Counts the agent alone: `useradd` rewrites the account files for each user.
pub(crate) fn created_users(bench: &BenchRun) -> Vec<Figure> {
    if !rustix::process::geteuid().is_root() {
        println!("creating users needs root: not measured");
        return Vec::new();
    }
    vec![compare(bench, "users, created", bench.size_for(500, 30), |binary, directory, count| {
        write_graph(directory, ("user", "name: benchN, create_home: false"), count);
        let graph = directory.join("graph.yaml");
        fs::rename(directory.join("site/graph.yaml"), &graph).expect("a rename");
        let agent = BenchAgent::start_with_own_etc(binary, &graph);
        let passwd = fs::read_to_string(directory.join("etc/passwd")).expect("the copy exists");
        assert_eq!(passwd.lines().filter(|line| line.starts_with("bench")).count(), count);
        cpu_millis(&agent.process)
    })]
}
