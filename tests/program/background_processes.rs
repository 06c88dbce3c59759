//! A script that exits with 0 has succeeded wherever it runs, even if a child of it still holds its pipes.

use crate::site::{assert_has, site};

/// Its child lives as long as the script's file, so a runner that waits for the pipes never sees a success.
pub(crate) const LEAVES_CHILD: &str = "(while [ -e $0 ]; do sleep 0.2; done) &\necho $1 >>$0.ran\n";

#[test]
fn no_resource_waits_for_the_child_of_its_script() {
    let site = site("resources: {}");
    let start = format!("sh {}/start", site.root.display());
    site.write("start", LEAVES_CHILD);
    site.ok("kind new flag");
    site.write("kinds/flag/run", site.read("kinds/flag/run").replacen('\n', &format!("\n{start} $1\n"), 1));
    let graph = "resources:
  exec: [{name: e, cmd: START exec, ifcmd: START guard}]
  wait: [{name: w, command: START wait, timeout: 0, attempt_timeout: 60}]
  file: [{path: f, content: x, check: 'START check %'}]
  flag: [{path: a}]";
    site.write("graph.yaml", graph.replace("START", &start));
    site.ok("apply .");
    assert_has(&site.read("start.ran"), &["exec", "guard", "wait", "check", "set"]);
}

/// Only a failure of a hook is reported, so this one exits with 7.
#[test]
fn a_hook_ends_with_its_script() {
    let site = site("resources: {exec: [{name: e, cmd: 'false'}]}");
    site.write("start", format!("{LEAVES_CHILD}exit 7\n"));
    site.write("agent.yaml", format!("on_failure: {{command: [/bin/sh, {}/start]}}", site.root.display()));
    site.service().wait_for_log("exit status: 7", 1);
}
