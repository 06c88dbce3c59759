//! The costs of the service: the undo store beside an agent without it, a scrape, a pause, and an apply.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Instant;

use crate::agent::BenchAgent;
use crate::drift::{Damage, PROBE_INTERVAL, time_repair};
use crate::figure::{Figure, FigureTarget, FigureUnit};
use crate::tools::{
    BenchRun, FileSite, MgmtBinary, NO_LIMIT_LINE, NOT_DURABLE_LINE, free_addresses, median, millis_since, text_of,
    time_command,
};

fn start_service<'a>(binary: &'a MgmtBinary, site: &FileSite, settings: &str) -> BenchAgent<'a> {
    let file = site.graph.with_file_name("agent.yaml");
    fs::write(&file, format!("graph: graph.yaml\n{settings}")).expect("space");
    BenchAgent::start_with(binary, &["agent", "--config"], &file)
}

pub(crate) fn undo(bench: &BenchRun) -> Vec<Figure> {
    let count = bench.size_for(300, 15);
    let mut services = ["", "undo: {versions: 0}"].map(|settings| {
        let start = |binary| {
            let site = FileSite::new(bench, count, NO_LIMIT_LINE);
            (start_service(binary, &site, settings), site, 0..count)
        };
        bench.binaries.iter().map(start).collect::<Vec<_>>()
    });
    let visible = bench.two_cases(count, |binary, case| {
        let (_, site, numbers) = &mut services[case][binary];
        let number = numbers.next().expect("a file for each round");
        time_repair(&site.file(number), number, Damage::Overwrite)
    });
    std::thread::sleep(PROBE_INTERVAL);
    let durable = services.map(|case| case.iter().map(|(agent, ..)| median(&agent.repair_times(count))).collect());
    let figures = [("restored", visible), ("restored and on disk", durable)].map(|(what, [with, without])| {
        Figure::new(format!("overwritten file {what}, with the undo store"), FigureUnit::Millis, &with)
            .beside_each("undo off", &without)
            .target(FigureTarget::RatioAtMost(1.1))
    });
    figures.into()
}

pub(crate) fn requests(bench: &BenchRun) -> Vec<Figure> {
    let (files, addresses) = (bench.size_for(10_000, 500), free_addresses(bench.binaries.len()));
    let services = bench.binaries.iter().zip(&addresses).map(|(binary, address)| {
        let site = FileSite::new(bench, files, NOT_DURABLE_LINE);
        (start_service(binary, &site, &format!("metrics: {{listen: '{address}'}}")), site.file(0))
    });
    let services: Vec<_> = services.collect();
    let [scrape, health] = bench.two_cases(200, |at, case| time_get(&addresses[at], ["metrics", "healthz"][case]));
    let [pause, status] = bench.two_cases(bench.size_for(20, 5), |at, case| {
        let (agent, path) = &services[at];
        time_command(if case == 0 { agent.command(&["pause", text_of(path)]) } else { agent.command(&["status"]) })
    });
    vec![
        Figure::new(format!("scrape, {files} resources"), FigureUnit::Millis, &scrape)
            .beside_each("`/healthz`", &health)
            .target(FigureTarget::AtMost(10.0)),
        Figure::new(format!("`mgmt pause PATH`, {files} resources"), FigureUnit::Millis, &pause)
            .beside_each("`mgmt status`", &status)
            .target(FigureTarget::RatioAtMost(2.0)),
    ]
}

/// The whole command, from copying the site to the end of its verification.
pub(crate) fn applied_file(bench: &BenchRun) -> Vec<Figure> {
    const FILES: usize = 30;
    let start = |binary| {
        let directory = bench.new_directory();
        let work = directory.join("work");
        let settings = directory.join("etc/agent.yaml");
        let resource = |number: usize| {
            let contents = if number == 0 { "source: edited, meta: {limit: 1000, burst: 1000}" } else { "content: x" };
            format!("  - {{path: '{}/{number}', {contents}}}\n", text_of(&directory))
        };
        let graph = format!("resources:\n  file:\n{}", (0..FILES).map(resource).collect::<String>());
        [&work, &directory.join("etc/graph.d")].iter().try_for_each(fs::create_dir_all).expect("space");
        fs::write(work.join("graph.yaml"), graph).and_then(|()| fs::write(&settings, "")).expect("space");
        (BenchAgent::start_with(binary, &["agent", "--config"], &settings), work)
    };
    let agents: Vec<_> = bench.binaries.iter().map(start).collect();
    let mut edits = 0;
    let [applied, planned] = bench.two_cases(bench.size_for(40, 5), |at, case| {
        let (agent, work) = &agents[at];
        edits += 1;
        fs::write(work.join("edited"), format!("{edits}\n")).expect("space");
        let verb: &[&str] = if case == 0 { &["apply", "--agent", "--yes"] } else { &["plan"] };
        time_command(agent.command(&[verb, &[text_of(work)]].concat()))
    });
    let what = format!("`apply --agent` that changes one of {FILES} files");
    vec![Figure::new(what, FigureUnit::Millis, &applied).beside_each("`mgmt plan`", &planned)]
}

fn time_get(address: &str, path: &str) -> f64 {
    let (began, mut answer) = (Instant::now(), String::new());
    let mut stream = TcpStream::connect(address).expect("the agent listens");
    stream
        .write_all(format!("GET /{path} HTTP/1.1\r\n\r\n").as_bytes())
        .and_then(|()| stream.read_to_string(&mut answer))
        .expect("it answers");
    let time = millis_since(began);
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    time
}
