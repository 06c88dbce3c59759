//! Many files: the first convergence, and a check without any drift.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::figure::{Figure, FigureTarget, FigureUnit, GROWTH_TARGET};
use crate::tools::{BenchRun, Contender, FileSite, MgmtBinary, floor_command, text_of, time_command};

fn file_count(bench: &BenchRun) -> usize {
    bench.size_for(5_000, 200)
}

pub(crate) fn first_converge(bench: &BenchRun) -> Vec<Figure> {
    vec![race_first_converge(bench, bench.size_for(9, 3), "", || ())]
}

/// The same while another program's data waits to be written. A `syncfs` has to write that, too.
pub(crate) fn first_converge_on_busy_disk(bench: &BenchRun) -> Vec<Figure> {
    let (megabytes, path) = (bench.size_for(300, 10), bench.new_directory().join("dirty"));
    let condition = format!(", with {megabytes} MB of other dirty data");
    vec![race_first_converge(bench, bench.size_for(5, 1), &condition, || write_without_sync(&path, megabytes))]
}

fn race_first_converge(bench: &BenchRun, rounds: usize, condition: &str, prepare: impl Fn()) -> Figure {
    let count = file_count(bench);
    let (ours, name, floor) = bench.race(rounds, &["one `syncfs`"], |contender| {
        let site = FileSite::new(bench, count, "");
        rustix::fs::sync();
        prepare();
        let time = time_command(match contender {
            Contender::Binary(at) => bench.binaries[at].converge_command(&site.graph),
            Contender::Floor(_) => floor_command(&["durable", text_of(&site.directory), &count.to_string()]),
        });
        site.verify();
        time
    });
    let figure = Figure::new(format!("{count} files, first converge, durable{condition}"), FigureUnit::Millis, &ours);
    figure.beside(name, floor).target(FigureTarget::RatioAtMost(1.2))
}

/// Overwrites in place: freeing the old blocks would be further work for the disk.
fn write_without_sync(path: &Path, megabytes: usize) {
    let mut file = File::options().write(true).create(true).truncate(false).open(path).expect("a file");
    let megabyte = vec![b'x'; 1_000_000];
    (0..megabytes).for_each(|_| file.write_all(&megabyte).expect("space"));
}

pub(crate) fn recheck(bench: &BenchRun) -> Vec<Figure> {
    let count = file_count(bench);
    let sites = bench.for_each_binary(|binary| FileSite::converged(bench, binary, count));
    let (ours, name, floor) = bench.race(bench.size_for(31, 9), &["one thread"], |contender| match contender {
        Contender::Binary(at) => time_recheck(&bench.binaries[at], &sites[at]),
        Contender::Floor(_) => {
            time_command(floor_command(&["check", text_of(&sites[0].directory), &count.to_string()]))
        }
    });
    // The timed command really reads the files: it finds a change that keeps the size.
    for (binary, site) in bench.binaries.iter().zip(&sites) {
        fs::write(site.file(count / 2), [b'?'; 100]).expect("space");
        time_command(binary.converge_command(&site.graph));
        site.verify();
    }
    let figure = Figure::new(format!("{count} files, checked again, whole process"), FigureUnit::Millis, &ours);
    vec![figure.beside(name, floor).target(FigureTarget::RatioAtMost(2.0))]
}

fn time_recheck(binary: &MgmtBinary, site: &FileSite) -> f64 {
    let last_change = || fs::metadata(&site.directory).map(|it| (it.mtime(), it.mtime_nsec())).expect("it exists");
    let before = last_change();
    let time = time_command(binary.converge_command(&site.graph));
    assert_eq!(last_change(), before, "a check without drift has replaced a file");
    time
}

pub(crate) fn growth(bench: &BenchRun) -> Vec<Figure> {
    let counts = [file_count(bench), 10 * file_count(bench)];
    let mut sites = std::collections::BTreeMap::new();
    let first = bench.two_cases(bench.size_for(3, 1), |binary, case| {
        let site = FileSite::new(bench, counts[case], "");
        rustix::fs::sync();
        let time = time_command(bench.binaries[binary].converge_command(&site.graph));
        site.verify();
        sites.insert((binary, case), site);
        time * 1e3 / counts[case] as f64
    });
    let again = bench.two_cases(bench.size_for(5, 3), |binary, case| {
        time_recheck(&bench.binaries[binary], &sites[&(binary, case)]) * 1e3 / counts[case] as f64
    });
    let figures = [("first converge", first), ("checked again", again)].map(|(what, [few, many])| {
        Figure::new(format!("{} files, {what}, for each 1000", counts[1]), FigureUnit::Millis, &many)
            .beside_each(&format!("{} files", counts[0]), &few)
            .target(GROWTH_TARGET)
    });
    figures.into()
}
