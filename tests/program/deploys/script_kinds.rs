//! A kind of the site travels in a version.

use std::fs;

use mgmt_testkit::process::{MGMT, ProgramOutput, clean_command};

use super::local_fleet::LocalFleet;

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_script_runs_only_once_it_is_deployed_and_its_changes_go_back() {
    let fleet = LocalFleet::start(&[]);
    fleet.write_site("  flag:\n  - {name: a, path: 'HERE/a'}\n");
    let mut new = clean_command([&MGMT[..], "kind", "new", "flag"]);
    ProgramOutput::run(new.current_dir(fleet.anna.home.join("site"))).expect_code(0);
    fleet.anna.run("deploy site --plan").shows(0, &["`run get` was not run"]);
    fleet.anna.run("deploy site").shows(0, &["Deploy complete"]);
    assert_eq!(fleet.read("lb1", "a").unwrap(), "hello\n");

    // The script alone would bring it back with a line break.
    fs::write(fleet.path("lb1", "b"), "by hand").unwrap();
    fleet.write_site(
        "  flag:\n  - {name: a, path: 'HERE/a'}\n  - {name: b, path: 'HERE/b'}\n  - {name: c, path: 'HERE/c'}\n  \
         exec:\n  - {name: broken, cmd: 'cat HERE/b HERE/c >HERE/seen; false', shell: /bin/sh, after: ['flag[b]', 'flag[c]']}\n",
    );
    fleet.anna.run("deploy site").shows(5, &["text is by hand, wanted hello", "rolled back to version 1"]);
    assert_eq!(fleet.read("lb1", "seen").unwrap(), "hello\nhello\n");
    assert_eq!((fleet.read("lb1", "b").unwrap(), fleet.read("lb1", "c")), ("by hand".to_owned(), None));
    assert!(!fleet.anna.run("deploy status").out.contains("changed outside mgmt"));
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_refresh_is_repeated_when_the_old_files_are_back() {
    let fleet = LocalFleet::start(&[]);
    let graph = |text: &str| {
        format!(
            "  flag: [{{name: a, path: 'HERE/a'}}]\n  file: [{{path: 'HERE/a.conf', content: {text}, notify: ['flag[a]']}}]\n"
        )
    };
    fleet.write_site(&graph("old"));
    let script = r#""$0" kind new flag; cd kinds/flag; echo 'refresh: true' >>kind.yaml
        echo '[ $1 != refresh ] || cat "$p_path.conf" >>"$p_path.loaded"' >>run"#;
    let mut new = clean_command(["sh", "-ec", script, &MGMT[..]]);
    ProgramOutput::run(new.current_dir(fleet.anna.home.join("site"))).expect_code(0);
    fleet.anna.run("deploy site").shows(0, &["Deploy complete"]);
    fleet.write_site(&(graph("new") + "  exec: [{name: broken, cmd: 'false', after: ['flag[a]']}]\n"));
    fleet.anna.run("deploy site").shows(5, &["rolled back to version 1"]);
    assert_eq!(fleet.read("lb1", "a.loaded").unwrap(), "oldnewold");
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_deploy_shows_and_keeps_the_warning_about_lost_data() {
    let fleet = LocalFleet::start(&[]);
    let graph = |text: &str| {
        format!("  flag: [{{name: db, path: 'HERE/db'}}]\n  file: [{{path: 'HERE/motd', content: {text}}}]\n")
    };
    fleet.write_site(&graph("one"));
    let script = r#""$0" kind new flag; echo 'holds_data: true' >>kinds/flag/kind.yaml"#;
    let mut new = clean_command(["sh", "-ec", script, &MGMT[..]]);
    ProgramOutput::run(new.current_dir(fleet.anna.home.join("site"))).expect_code(0);
    fleet.anna.run("deploy site").shows(0, &["Deploy complete"]);
    let health = || fleet.recipe("lb1").run_command(["status", "--check"]).code;
    fs::remove_file(fleet.path("lb1", "db")).unwrap();
    fleet.wait_until("the host warns", || fleet.read("lb1", "db").is_some() && health() == 1);

    fleet.write_site(&graph("two"));
    fleet.anna.run("deploy site").shows(0, &["recreated empty", "Deploy complete"]);
    assert_eq!(health(), 1);
    fleet.anna.run("on lb1 -- resume flag[db] --accept").shows(0, &["accepted: flag[db]"]);
    fleet.wait_until("the host is healthy", || health() == 0);
}
