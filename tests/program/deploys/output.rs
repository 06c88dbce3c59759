//! Deploy progress on a terminal and in a pipe, and what plans say about shared data.

use std::process::Stdio;

use mgmt_testkit::process::{TestProcess, clean_command};

use super::local_fleet::LocalFleet;

#[mgmt_testkit::needs("ssh-keygen", "script")]
#[test]
fn a_terminal_shows_live_lines_and_respects_no_color() {
    let fleet = LocalFleet::start(&[]);
    fleet.write_site("  wait: [{name: gate, path: 'HERE/go', timeout: 3600}]\n");
    let deploy = fleet.anna.command("deploy site --yes");
    let words = [deploy.get_program()].into_iter().chain(deploy.get_args());
    let line: String = words.map(|word| format!(" '{}'", word.display())).collect();
    let mut script = clean_command(["script", "-qec", &format!("exec{line}"), "/dev/null"]);
    script.env("HOME", &fleet.anna.home).env("TERM", "xterm").env("NO_COLOR", "1").current_dir(&fleet.anna.home);
    let mut terminal = TestProcess::spawn_logged_to(script.stdin(Stdio::piped()), &fleet.scratch.path().join("screen"));
    // Live lines are drawn with line wrapping turned off.
    terminal.wait_until("a live line is shown", || terminal.log().contains("\x1b[?7l  lb1  "));
    std::fs::write(fleet.path("lb1", "go"), "").unwrap();
    assert_eq!(terminal.wait_for_exit(), 0, "{}", terminal.log());
    // Colour codes would interrupt both strings.
    crate::site::assert_has(&terminal.log(), &["  lb1  updated (1 of 1 host)", "Deploy complete: 1 updated."]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn piped_progress_is_plain_unless_colour_is_requested() {
    let fleet = LocalFleet::start(&[]);
    fleet.write_motd(&fleet.anna, "one");
    let plain = fleet.anna.run("deploy site").shows(0, &["  lb1  updated (1 of 1 host)\n"]).out;
    assert!(!plain.contains('\x1b'), "{plain:?}");
    fleet.anna.run("deploy status --follow --color always").shows(0, &["\x1b[32mDeploy complete\x1b[0m"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_label_plan_warns_that_collectors_change_too() {
    let fleet = LocalFleet::start(&[("web1", "")]);
    fleet.write_site("  noop: [{name: a}]\n  file: [{name: '@@key', path: /x/key, content: k, hosts: [role=web]}]\n");
    fleet.anna.run("deploy site --require-all").expect_code(0);
    let warning = "collected data 'file' changes on any host that collects it, without a staged rollout";
    fleet.anna.run("label web1 role=web --plan").shows(0, &[warning]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn deploy_diff_hides_sensitive_resources_and_their_files() {
    let fleet = LocalFleet::start(&[]);
    for version in ["one", "two"] {
        fleet.write_site(&format!(
            "  file:\n  - path: 'HERE/literal'\n    content: hunter-{version}\n    sensitive: true\n  \
             - {{path: 'HERE/copy', source: files/key, sensitive: true}}\n  \
             - {{path: 'HERE/motd', content: public-{version}}}\n"
        ));
        fleet.anna.write("site/files/key", format!("hunter-{version}"));
        fleet.anna.run("deploy site").expect_code(0);
        let diff = fleet.anna.run("deploy diff").shows(0, &["files/key", "/literal", &format!("public-{version}")]);
        assert!(!diff.out.contains("hunter"), "{}", diff.out);
    }
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn who_lists_the_rollback_of_a_file() {
    let fleet = LocalFleet::start(&[]);
    let files =
        "  file:\n  - {name: other, path: 'HERE/other', content: same}\n  - {name: conf, path: 'HERE/conf', content:";
    fleet.write_site(&format!("{files} good}}\n"));
    fleet.anna.run("deploy site").expect_code(0);
    fleet.write_site(&format!("{files} bad}}\n  exec: [{{name: broken, cmd: 'false', after: 'file[conf]'}}]\n"));
    fleet.anna.run("deploy site").shows(5, &["rolled back to version 1"]);
    let who = |target: &str| fleet.recipe("lb1").run_command(["who", target]);
    for target in ["file[conf]", fleet.path("lb1", "conf").to_str().unwrap()] {
        who(target).shows(0, &["restored: rollback from version 2"]);
    }
    assert!(!who("file[other]").expect_code(0).out.contains("rollback"));
}
