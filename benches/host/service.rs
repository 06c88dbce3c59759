//! The costs of the service: the undo store beside an agent without it, a scrape, and a pause.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::agent::BenchAgent;
use crate::drift::{Damage, row, row_of, time_repair};
use crate::tools::{BenchRun, NO_LIMIT_LINE, NOT_DURABLE_LINE, graph, scratch};

fn start_service(directory: &Path, files: usize, more: &str, settings: &str) -> BenchAgent {
    fs::create_dir_all(directory.join("files")).expect("space");
    fs::write(directory.join("graph.yaml"), graph(&directory.join("files"), 0..files, more)).expect("space");
    fs::write(directory.join("agent.yaml"), format!("graph: graph.yaml\n{settings}")).expect("space");
    BenchAgent::start_with(&["agent", "--config"], &directory.join("agent.yaml"), std::process::Stdio::null())
}

pub(crate) fn undo(bench: &mut BenchRun) {
    let (scratch, count) = (scratch(), bench.size_for(1000, 40));
    let agents = [("with", ""), ("without", "undo: {versions: 0}")].map(|(name, settings)| {
        let directory = scratch.path().join(name);
        (start_service(&directory, 1000, NO_LIMIT_LINE, settings), directory.join("files"))
    });
    let mut visible = [Vec::new(), Vec::new()];
    for number in 0..count {
        for ((_, files), times) in agents.iter().zip(&mut visible) {
            times.push(time_repair(&files.join(format!("f{number:06}")), number, Damage::Overwrite));
        }
    }
    for (what, [with, without]) in
        [("content back", visible), ("stable storage", agents.map(|(agent, _)| agent.repairs(count)))]
    {
        bench.add_row(row_of(
            format!("undo, overwrite to {what} (floor: undo off)"),
            row(&with, &without, Duration::ZERO),
            "≤ 1.1 × floor",
        ));
    }
    bench.keep_until_end(scratch);
}

pub(crate) fn requests(bench: &mut BenchRun) {
    let (scratch, files) = (scratch(), bench.size_for(10_000, 1000));
    let address = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
    let agent = start_service(scratch.path(), files, NOT_DURABLE_LINE, &format!("metrics: {{listen: '{address}'}}"));
    let (scrapes, floors): (Vec<_>, Vec<_>) =
        (0..200).map(|_| (time_get(address, "metrics"), time_get(address, "healthz"))).unzip();
    bench.add_row(row_of(
        format!("scrape, {files} resources (floor: /healthz)"),
        row(&scrapes, &floors, Duration::ZERO),
        "≤ 10 ms",
    ));
    let time_verb = |words: &[&str]| {
        let start = Instant::now();
        agent.output(&[words, &["--prefix"]].concat()).expect("the verb succeeds");
        start.elapsed()
    };
    let path = scratch.path().join("files/f000000").display().to_string();
    let (pauses, floors): (Vec<_>, Vec<_>) =
        (0..20).map(|_| (time_verb(&["pause", &path]), time_verb(&["status"]))).unzip();
    bench.add_row(row_of(
        format!("the verb pause, {files} resources (floor: status)"),
        row(&pauses, &floors, Duration::ZERO),
        "in force at its end",
    ));
    bench.keep_until_end(scratch);
}

fn time_get(address: SocketAddr, path: &str) -> Duration {
    let (start, mut answer) = (Instant::now(), String::new());
    let mut stream = TcpStream::connect(address).expect("the agent listens");
    stream
        .write_all(format!("GET /{path} HTTP/1.1\r\n\r\n").as_bytes())
        .and_then(|()| stream.read_to_string(&mut answer))
        .expect("it answers");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    start.elapsed()
}
