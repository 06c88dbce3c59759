//! A file with many parts, which share its watch, its reader and its writer.

use std::fs;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::proc_folder::number_after;

use super::helpers::{http, metrics_address};
use crate::site::site;

const COUNT: usize = 200;

#[test]
fn many_lines_are_written_together_and_each_is_repaired_and_reported_by_itself() {
    let bench = ProgramDirectory::new();
    let line = |number| format!("h{number} {}", "k".repeat(400));
    let resource =
        |number| format!("  - {{name: h{number}, path: keys, starts: 'h{number} ', line: {}}}\n", line(number));
    let resources: String = (0..COUNT).map(resource).collect();
    let placeless = "  - {name: placeless, path: keys, line: x, below: nowhere}\n";
    bench.write("g.yaml", format!("resources:\n  line:\n{resources}{placeless}"));
    bench.write("keys", "# own\n");
    let agent = bench.agent(["run", "g.yaml"]);
    let sorted = |text: &str| {
        let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
        lines.sort();
        lines
    };
    let wanted = sorted(&(0..COUNT).fold("# own\n".to_owned(), |text, number| text + &line(number) + "\n"));
    let is_right = || sorted(&bench.read("keys")) == wanted;
    agent.wait_for_log("line added", COUNT);
    agent.wait_for_log("line[placeless]: failed", 1);
    assert!(is_right(), "{}", bench.read("keys"));

    let bytes_read =
        || number_after(&fs::read_to_string(format!("/proc/{}/io", agent.pid())).unwrap(), "rchar:").unwrap();
    let (right, before) = (bench.read("keys"), bytes_read());
    // The same size, a second version, and a missing line.
    let damaged = [right.replace("h7 k", "h7 K"), format!("{right}h8 old\n"), right.replace(&(line(9) + "\n"), "")];
    for (number, text) in (7..).zip(&damaged) {
        bench.replace("keys", text);
        agent.wait_for_log(&format!("line[h{number}]: "), 2);
        agent.wait_until("the line is repaired", is_right);
    }
    // Each part would read it at least twice for each damage.
    let reads = (bytes_read() - before) / right.len() as u64;
    assert!(reads < (damaged.len() * COUNT) as u64, "the file was read {reads} times");
    assert_eq!(
        agent.log_count("line added") + agent.log_count("line set") + agent.log_count("matching lines removed"),
        COUNT + damaged.len(),
        "{}",
        agent.log_tail()
    );
}

#[test]
fn a_change_wakes_only_its_parts_and_a_lost_file_wakes_all() {
    const GROUPS: usize = 20;
    const ROUNDS: usize = 5;
    let each = |text: &str| String::from_iter((0..GROUPS).map(|number| text.replace('@', &number.to_string())));
    let lines = each(
        "  - {name: l@, path: f, match: '^#?l@ ', line: l@ on, above: end}\n  - {name: b@, path: f, block: same}\n  \
         - {name: a@, path: f, line: bad@, state: absent}\n  - {name: r@, path: f, match: 'old@$', replace: new@}\n",
    );
    let settings = each("  - {name: i@, path: f, section: s@, key: k, value: v}\n");
    let host = site(&format!("resources:\n  line:\n{lines}  ini:\n{settings}"));
    let right = each("[s@]\nk = v\nl@ on\nnew@\n# BEGIN mgmt b@\nsame\n# END mgmt b@\n") + "end\n";
    host.write("f", &right);
    let agent = host.start("graph.yaml --prometheus --prometheus-listen 127.0.0.1:0");
    let sum = |metric: &str| -> usize {
        let text = http(&metrics_address(&agent), "GET /metrics", "any");
        let series = text.lines().filter(|line| line.starts_with(metric));
        series.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
    };
    let wait_for_repair = || agent.wait_until("it is repaired", || host.read("f") == right);
    let damages = [
        ("l@ on", "#l@ x"),
        ("b@\nsame", "b@\nsame\nx"),
        ("new@\n", "new@\nbad@\n"),
        ("new@\n", "old@\n"),
        ("@]\nk = v", "@]\nk = w"),
    ];
    let damaged = |(old, new): (&str, &str), number: usize| {
        right.replacen(&old.replace('@', &number.to_string()), &new.replace('@', &number.to_string()), 1)
    };
    for damage in damages {
        let before = sum("mgmt_checkapply_total");
        for number in 0..ROUNDS {
            host.replace("f", damaged(damage, number));
            wait_for_repair();
        }
        let checks = sum("mgmt_checkapply_total") - before;
        assert!(checks < ROUNDS * GROUPS / 2, "{checks} checks for {damage:?}");
    }

    fs::rename(host.path("f"), host.path("away")).unwrap();
    agent.wait_until("all but the absent lines fail", || sum("mgmt_failures{") == 4 * GROUPS);
    std::os::unix::fs::symlink("away", host.path("f")).unwrap();
    agent.wait_until("all refuse the link", || sum("mgmt_failures{") == 5 * GROUPS);
    fs::rename(host.path("away"), host.path("f")).unwrap();
    agent.wait_until("the old text ends the failures", || sum("mgmt_failures{") == 0);

    // A write through another hard link raises no event.
    fs::hard_link(host.path("f"), host.path("link")).unwrap();
    let mut file = fs::File::options().append(true).open(host.path("link")).unwrap();
    std::io::Write::write_all(&mut file, b"bad7\n").unwrap();
    drop(file);
    host.ends(0, "recheck");
    wait_for_repair();
}
