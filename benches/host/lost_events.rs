//! Many fast edits of many files. The agent must not miss any.

use std::fs;
use std::time::Duration;

use mgmt_testkit::random::Random;

use crate::agent::BenchAgent;
use crate::figure::{Figure, FigureTarget, FigureUnit};
use crate::tools::{BenchRun, FileSite, NO_LIMIT_LINE, NOT_DURABLE_LINE};

pub(crate) fn edits(bench: &BenchRun) -> Vec<Figure> {
    let (edits, count) = (bench.size_for(100_000, 2_000), bench.size_for(1_000, 200));
    let lost = bench.for_each_binary(|binary| {
        let site = FileSite::new(bench, count, &format!("{NOT_DURABLE_LINE}{NO_LIMIT_LINE}"));
        let agent = BenchAgent::start(binary, &site.graph);
        let mut random = Random::new(1);
        // Deleting a file that is already deleted fails, and does not count as an edit.
        let attempts = std::iter::repeat_with(|| {
            let path = site.file(random.below(count));
            if random.below(2) == 0 { fs::remove_file(path) } else { fs::write(path, b"DRIFT") }
        });
        assert_eq!(attempts.take(10 * edits).flatten().take(edits).count(), edits, "the files cannot be edited");
        std::thread::sleep(Duration::from_millis(bench.size_for(1_000, 300)));
        agent.wait_until_converged();
        site.count_wrong_files() as f64
    });
    let figure = Figure::new(format!("{edits} edits of {count} files: files left wrong"), FigureUnit::Count, &lost);
    vec![figure.target(FigureTarget::AtMost(0.0)).resolution(0.0)]
}
