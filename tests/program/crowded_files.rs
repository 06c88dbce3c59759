//! A file with hundreds of `line` resources, which share its reader and its writer.

use std::fs;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::proc_folder::number_after;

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
        agent.wait_for_log(&format!("line[h{number}]: line "), 2);
        agent.wait_until("the line is repaired", is_right);
    }
    // Each part would read it at least twice for each damage.
    let reads = (bytes_read() - before) / right.len() as u64;
    assert!(reads < (damaged.len() * COUNT) as u64, "the file was read {reads} times");
    assert_eq!(
        agent.log_count("line added") + agent.log_count("line set"),
        COUNT + damaged.len(),
        "{}",
        agent.log_tail()
    );
}
