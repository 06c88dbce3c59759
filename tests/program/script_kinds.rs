//! A site adds a kind as a script.

use mgmt_testkit::process::MGMT;
use mgmt_testkit::repository_path;

use crate::site::{SiteDirectory, assert_has, site};

#[test]
fn the_kind_of_the_how_to_is_explained_planned_repaired_and_paused() {
    let page = std::fs::read_to_string(repository_path("docs/how-to/write-a-kind.md")).unwrap();
    let block = |start: &str| page.split(start).nth(1).unwrap().split("```").next().unwrap();
    let (manifest, script) = (block("# kinds/git_setting/kind.yaml\n"), block("```sh\n"));
    assert!(manifest.lines().count() + script.lines().count() < 30);
    let site = site(block("# graph.yaml\n"));
    site.ok("kind new git_setting");
    site.write("kinds/git_setting/kind.yaml", manifest);
    // A script gets the real home of its user.
    site.write("kinds/git_setting/run", script.replacen("\n", "\nexport HOME=/nonexistent GIT_CONFIG_NOSYSTEM=1\n", 1));
    assert_has(&site.ok("explain git_setting"), &["keeps one setting of git"]);
    assert_has(&site.ok("schema"), &["git_setting"]);
    assert_has(
        &site.ok("kind test git_setting name=a.b file=try value=1 --state value=2 --spelling name=A.B -y"),
        &[block("--yes\n").trim()],
    );
    site.write("gitconfig", "[core]\neditor = a\neditor = b\n");
    site.ends(1, "apply .").expect_text("has several values");
    site.write("gitconfig", "[core]\n\teditor = nano\n");
    assert_has(&site.ok("plan ."), &["value is nano, wanted vim"]);
    assert_has(&site.ok("plan . --no-guards"), &["1 unknown"]);
    assert_has(&site.ends(1, "kind test git_setting name=core.editor file=gitconfig value=1 -y").err, &["exists"]);

    let (_agent, right) = (site.start("."), "[core]\n\teditor = vim\n");
    site.replace("gitconfig", "[core]\n\teditor = ed\n");
    site.wait_for_file("gitconfig", right);
    site.ok("pause git_setting[core.editor]");
    site.replace("gitconfig", "[core]\n\teditor = joe\n");
    site.wait_for_output("events --since 1h", "value is joe");
    assert_has(&site.read("gitconfig"), &["joe"]);
    site.ok("resume git_setting[core.editor] --yes");
    site.wait_for_file("gitconfig", right);
}

#[test]
fn a_bad_script_fails_its_resource_alone() {
    for (script, limit, mode, message) in [
        ("sleep 1000", 1, "755", "ran longer than 1 s"),
        ("yes", 60, "755", "printed more than 1 MiB"),
        ("echo state=absent", 60, "755", "reported success, but state is absent, wanted exists"),
        ("true", 60, "755", "did not report text"),
        ("echo state=Exists; echo text=hello", 60, "755", "run get: reported state as Exists: it has to print"),
        ("echo state=present; echo text=hello", 60, "755", "The type of state allows only exists, absent"),
        ("true", 60, "644", "chmod +x kinds/bad/run"),
    ] {
        let site = site("resources:\n  bad: [{path: a}]\n  good: [{path: b}]");
        site.ok("kind new bad");
        site.ok("kind new good");
        site.write("kinds/bad/run", format!("#!/bin/sh\n{script}\n"));
        site.shell(&format!("chmod {mode} kinds/bad/run; echo 'timeout: {{get: {limit}}}' >>kinds/bad/kind.yaml"));
        assert_has(&site.ends(1, "apply .").out, &[message]);
        assert_eq!(site.read("b"), "hello\n");
    }
}

#[test]
fn a_kind_of_the_site_wins_over_the_library_and_stays_on_its_host() {
    let site = site("resources:\n  timezone: [{name: a, path: a}]");
    site.ends(64, "kind new file");
    site.ok("kind new timezone");
    assert_has(&site.ends(0, "plan .").err, &["is used in place of the kind that mgmt ships"]);
    site.edit("graph.yaml", "name: a", "name: '@@a'");
    assert_has(&site.ends(65, "plan .").err, &["cannot be exported"]);
}

#[test]
fn a_secret_that_a_script_prints_is_blanked() {
    let site = site("resources:\n  leak: [{path: a, pin: Hunter2=xyzzy}]");
    site.ok("kind new leak");
    site.edit("kinds/leak/kind.yaml", "parameters:\n", "parameters:\n  pin: {type: secret}\n");
    site.write("kinds/leak/run", "#!/bin/sh\ncat \"$p_pin\"\n");
    assert_has(&site.ends(1, "apply .").out, &["reported (secret), which"]);
    assert!(!site.ok("expand .").contains("Hunter2"));
}

#[test]
fn a_mistyped_name_gets_a_suggestion() {
    for (mistake, code, hint) in [
        ("sed -i s/banner/baner/ graph.yaml", 65, "did you mean 'banner'?"),
        ("sed -i s/banner/docker/ graph.yaml", 65, "use `docker_container`"),
        ("sed -i s/p_path/p_ptah/ kinds/banner/kind.yaml", 65, "did you mean $p_path?"),
        ("sed -i s/p_text/p_txet/ kinds/banner/run", 0, "has no such parameter (did you mean 'text'?)"),
        (": >kinds/banner/kind.yaml", 65, "`mgmt explain kinds` lists its keys"),
        ("mv kinds/banner/kind.yaml kinds/banner/kind.yml", 65, "rename its kind.yml"),
    ] {
        let site = site("resources:\n  banner: [{path: a}]");
        site.ok("kind new banner");
        site.shell(mistake);
        site.ends(code, "plan .").expect_text(hint);
    }
}

#[test]
fn the_status_tells_of_a_broken_or_missing_kind() {
    let site = site("resources:\n  banner: [{path: a}]");
    site.ok("kind new banner");
    let _agent = site.start(".");
    site.shell("mv kinds away");
    site.wait_for_output("status", "is not a valid graph");
    site.edit("away/banner/kind.yaml", "undo:", "unod:");
    site.shell("mv away kinds");
    site.wait_for_output("status", "kinds/banner/kind.yaml:");
}

#[mgmt_testkit::needs("strace")]
#[test]
fn only_a_graph_with_a_script_kind_starts_a_process() {
    let site = site("resources:\n  file: [{path: a, content: a}]\n  line: [{name: b, path: b, line: b}]\n== b");
    site.ok("kind new banner");
    let count_programs = |verb: &str| {
        site.shell(&format!("strace -f -o trace -e trace=execve,execveat {} {verb} .", &MGMT[..]));
        site.read("trace").matches(" execve").count()
    };
    assert_eq!(["validate", "plan", "apply"].map(count_programs), [1; 3]);
    site.edit("graph.yaml", "  file:", "  banner: [{path: c}]\n  file:");
    assert_eq!(count_programs("validate"), 1);
    assert!(count_programs("plan") > 1);
}

const NOTIFYING_BANNER: &str = "resources:
  banner: [{name: a, path: a, notify: ['exec[told]']}]
  exec: [{name: told, cmd: mkdir told, cwd: ., refreshonly: true}]
  file: [{path: later, content: x, after: ['banner[a]']}]";

#[test]
fn a_thing_that_is_left_alone_blocks_nothing() {
    for (line, code, is_set) in [
        ("echo '!error=by hand'", 1, false),
        ("echo '!warning=by hand'; exit", 0, false),
        ("echo '!warning_if_differs=by hand'", 0, false),
        ("[ ! -e \"$p_path\" ] || echo '!error=by hand'", 1, true),
    ] {
        let site = site(NOTIFYING_BANNER);
        site.ok("kind new banner");
        site.edit("kinds/banner/run", "set -eu", line);
        site.shell("chmod +x kinds/banner/run");
        for _ in 0..2 {
            site.ends(code, "apply .").expect_text("by hand");
        }
        assert_eq!(["a", "told", "later"].map(|name| site.path(name).exists()), [is_set, is_set, true], "{line}");
        site.ends(1, "kind test banner path=a -y").expect_text("does not allow a repair");
    }
}

#[test]
fn a_failed_set_is_not_repeated_at_its_own_event() {
    let site = site(NOTIFYING_BANNER);
    site.ok("kind new banner");
    site.edit("kinds/banner/run", "set -eu", "[ $1 = get ] || { echo slip >>\"$p_path\"; exit; }");
    site.shell("chmod +x kinds/banner/run");
    let began = std::time::Instant::now();
    site.ends(1, "apply .").expect_text("reported success, but");
    // On a busy machine, the checks may outlast the delay before the next repair, which doubles from one second.
    let delays_passed = (began.elapsed().as_secs() + 1).ilog2() as usize;
    let written = site.read("a");
    assert!((1..=1 + delays_passed).any(|repairs| written == "slip\n".repeat(repairs)), "{written}");
    assert!(!site.path("later").exists());
}

/// A site with the kind `flag`, whose things are files. Its script runs in the site's directory, with the prelude.
pub(crate) fn site_with_flags(graph: &str, manifest: &str, script: &str) -> SiteDirectory {
    let site = site(graph);
    site.ok("kind new flag");
    let parameters =
        "{name: {key: true}, pin: {type: secret, compare: never}, state: {type: [exists, absent], default: exists}}";
    let here = |text: String| text.replace("HERE", site.path("").to_str().unwrap().trim_end_matches('/'));
    site.write(
        "kinds/flag/kind.yaml",
        here(format!("protocol: 1\nparameters: {parameters}\nread_only: false\n{manifest}")),
    );
    let start = r#"#!/bin/sh
        set -eu; . "$MGMT_PRELUDE"; cd HERE
        report() { if [ -e "$p_name" ]; then echo state=exists; else echo state=absent; fi; }
        change() { if [ "$p_state" = exists ]; then touch "$p_name"; else rm "$p_name"; fi; }"#;
    site.write("kinds/flag/run", here(format!("{start}\n{script}\n")));
    site.shell("chmod +x kinds/flag/run");
    site
}

#[test]
fn a_resource_of_a_batch_fails_alone() {
    let site = site_with_flags(
        "resources:\n  flag: [{name: \"it's $a\", pin: Hunter2xyzzy}, {name: bad}, {name: odd}, {name: z}]",
        "batch: true",
        r#"one() { echo "at $p_name" >&2; case $p_name in bad) fail broken ;; odd) leave_alone 'by hand' ;; esac; report; }
        env | cat - "$MGMT_RESOURCES" >>inputs
        case $1 in get) each_resource one ;; set) change ;; esac"#,
    );
    assert_has(&site.ends(1, "apply .").out, &["exit status 1: at bad | broken", "by hand", "2 changed"]);
    assert!(site.path("it's $a").exists());
    assert!(!site.read("inputs").contains("Hunter2"));
}

#[test]
fn one_watcher_and_one_get_serve_even_a_chain() {
    let site = site_with_flags(
        "resources:\n  flag: [{name: a}, {name: b, after: ['flag[a]']}, {name: c, after: ['flag[b]']}]\n== events",
        "batch: true\nwatch: {shared: true, command: 'echo started >>HERE/watchers; exec tail -f HERE/events'}",
        r#"count() { count=$((${count:-0} + 1)); }
        case $1 in get) each_resource report; each_due count; [ $count = 1 ] || echo $count >count ;; set) change ;; esac"#,
    );
    let _agent = site.start(".");
    site.wait_for_file("c", "");
    site.wait_for_file("watchers", "started\n");
    site.shell("for try in $(seq 30); do echo >>events; sleep 1; if grep -qsx 3 count; then exit 0; fi; done; exit 1");
    // The resource that has started the watcher leaves.
    site.replace("graph.yaml", "resources:\n  flag: [{name: b}, {name: c}]");
    site.wait_for_file("watchers", "started\nstarted\n");
    site.shell("rm c; echo >>events");
    site.wait_for_file("c", "");
}

#[test]
fn a_notification_refreshes_or_is_a_warning() {
    let site = site_with_flags(
        "resources:\n  flag: [{name: a}]\n  file: [{name: f, path: f, content: x, notify: ['flag[a]']}]\n== a",
        "refresh: true",
        "case $1 in get) report ;; refresh) echo once >>refreshes ;; esac",
    );
    assert!(!site.ends(0, "validate .").err.contains("does not support refresh"));
    assert_has(&site.ok("plan ."), &["would be refreshed"]);
    site.ok("apply .");
    site.ok("apply .");
    assert_eq!(site.read("refreshes"), "once\n");
    site.edit("kinds/flag/kind.yaml", "refresh: true", "");
    site.ends(0, "validate .").expect_text("flag[a] does not support refresh");
    site.edit("graph.yaml", "['flag[a]']}", "['file[g]']}, {name: g, path: g, content: x}");
    site.ends(0, "apply .").expect_text("file[g] does not support refresh");
}

#[test]
fn removals_wait_for_consent_and_for_all_seen_resources() {
    let site = site_with_flags(
        "resources:\n  flag: [{name: a, meta: {removals: 1}}, {name: b}]\n== b",
        "sees: [flag]\nwrites: []",
        r#"list() { answer '!removes' "old $p_name"; }
        case $1 in get) each_seen flag list; report; printf '!among=5\n!loses=data\n!detail=-x\n!note=mind\n' ;; set) change ;; esac"#,
    );
    site.mgmt(["apply", "."]).expect_text("would remove 2 of 5 entries");
    site.edit("graph.yaml", "removals: 1", "removals: 2");
    site.ends(0, "plan .").shows(0, &["removes old a, old b; loses data", "-x", "mind"]);
    site.edit("graph.yaml", "{name: b}", "{name: b, state: \"{{ file('/nonexistent/state') }}\"}");
    site.mgmt(["apply", "."]).expect_text("until all resources of flag are known");
    assert!(!site.path("a").exists());
}

#[test]
fn the_test_of_a_kind_names_the_broken_law() {
    let owns = "owns: [HERE/$p_name]\nundo: true";
    for (manifest, script, law) in [
        ("writes: [HERE/log]", "echo >>log", "plan"),
        ("writes: [HERE/shared]", "[ $1 != set ] || : >shared", "others"),
        ("batch: true", "one() { echo ${first:=$(report)}; }; [ $1 != get ] || { each_resource one; exit; }", "others"),
        (owns, "[ ! -e a ] || touch a", "rest"),
        ("watch: {paths: [HERE/other]}", "", "damage"),
        (owns, "[ $1/$p_state != set/absent ] || exit 0", "absent"),
        (owns, "[ $1 != get ] || answer '!undo' \"$(report)\"", "rollback"),
        (
            "owns: [HERE/a, HERE/lock]",
            "[ $1/$p_state != set/exists ] || { mkdir lock; sleep 2; rmdir lock; }",
            "interruption",
        ),
    ] {
        let site = site_with_flags("", manifest, &format!("{script}\ncase $1 in get) report ;; set) change ;; esac"));
        site.write("shared", "theirs\n");
        site.ends(1, "kind test flag name=a -y").expect_text(&format!("FAILED  {law}:"));
    }
}

#[test]
fn a_get_that_wakes_its_own_watch_comes_to_rest() {
    for manifest in ["owns: [HERE/$p_name]", "owns: [HERE/$p_name]\nbatch: true"] {
        let graph = "resources:\n  flag: [{name: a}, {name: b}, {name: c, after: ['flag[b]']}]";
        site_with_flags(graph, manifest, "touch a b c; each_resource report").ok("apply .");
    }
}

#[test]
fn explain_prefers_a_script_kind_to_a_topic_of_the_same_name() {
    let site = site("resources: {}");
    assert_eq!(site.ok("explain handler"), site.ok("explain notify"));
    site.ok("kind new handler");
    let text = site.ok("explain handler");
    assert!(text.starts_with("handler: "), "{text}");
}
