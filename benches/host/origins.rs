//! What recording the origin of a drift adds to its repair.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::agent::BenchAgent;
use crate::drift::{Damage, RealTimePriority, time_repair};
use crate::figure::{Figure, FigureUnit};
use crate::tools::{BenchRun, FileSite, NO_LIMIT_LINE, in_turn, json_output, medians};

/// Each binary records origins. The reference is the first binary with origins turned off.
pub(crate) fn cost(bench: &BenchRun) -> Vec<Figure> {
    let recording = bench.binaries.iter().map(|binary| (binary, "origins: record"));
    let start = |(binary, settings)| {
        let site = FileSite::new(bench, 1, NO_LIMIT_LINE);
        (BenchAgent::start_with_settings(binary, &site.graph, settings), site)
    };
    let hosts: Vec<_> = recording.chain([(&bench.binaries[0], "origins: off")]).map(start).collect();
    let (agents, sites): (Vec<_>, Vec<_>) = hosts.iter().map(|(agent, site)| (agent, site)).unzip();
    let status = json_output(agents[0].command(&["status", "--json"])).expect("it runs");
    if let Some(limitation) = status["watches"]["origins_limitation"].as_str() {
        println!("origins is not measured: {limitation}");
        return Vec::new();
    }
    let measure = |machine: &str| {
        let times =
            in_turn(bench.size_for(400, 15), sites.len(), |at| time_repair(&sites[at].file(0), 0, Damage::Delete));
        let times = medians(&times);
        let (off, recorded) = times.split_last().expect("there is an agent without origins");
        Figure::new(format!("deleted file restored, {machine}"), FigureUnit::Millis, recorded)
            .beside("origins: off", *off)
    };
    let cores = mgmt_engine::runner::cores();
    let mut figures = vec![
        measure("idle machine"),
        // The worst case: the lookup and the repair take turns on the same core.
        beside_busy_cores(cores - 1, || measure("one free core")),
        beside_busy_cores(cores, || measure("all cores busy")),
    ];
    let priority = RealTimePriority::set(agents.iter().map(|agent| &agent.process));
    figures.extend(priority.as_ref().map(|_| measure("real-time priority, as in `drift`")));
    figures
}

fn beside_busy_cores<T>(count: usize, work: impl FnOnce() -> T) -> T {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..count {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_done.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
