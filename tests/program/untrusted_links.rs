//! Root follows another user's symbolic link only to that user's own files. `laws::links` tests each kind with its tools.

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use mgmt_testkit::wait::wait_until;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::site::{SiteDirectory, assert_has, site};

const REFUSAL: &str = "app/data is a symbolic link owned by nobody";
const PLANT_LINK: &str = "rm -rf app/data; ln -s ../victim app/data; chown -h nobody app/data";

/// The directory `app` belongs to the user `nobody`, and `victim` to root.
fn host_with(resources: &str) -> SiteDirectory {
    let host = site(resources);
    host.shell("mkdir -p app/data victim/sub; echo precious | tee victim/conf victim/sub/conf; chown -R nobody app");
    host
}

fn victim(host: &SiteDirectory) -> String {
    host.shell(r"find victim -printf '%p %i %C@\n' | sort >tmp/listing");
    host.read("tmp/listing")
}

#[test]
#[ignore = "needs root: .ci/run"]
fn each_way_to_name_a_path_refuses_the_link() {
    for resource in [
        "file: [{path: app/data/, owner: nobody}]",
        "file: [{path: app/data/, state: exists, force: true, recurse: true, purge: true}]",
        "file: [{path: app/data/conf, content: new}]",
        "file: [{path: app/data/conf, mode: '0666'}]",
        "file: [{path: app/data/conf, state: absent}]",
        "file: [{path: app/data/sub/, state: absent, recurse: true, force: true}]",
        "file: [{path: app/data/new/deep/conf, content: new, parents: true}]",
        "file: [{path: app/data/link, source: /etc, symlink: true}]",
        "file: [{path: copy, source: app/data/conf}]",
        "file: [{path: copy/, source: app/data/, recurse: true}]",
        "file: [{path: copy, fragments: [app/data/sub]}]",
        "file: [{path: copy, fragments: [app]}]",
        "file: [{path: copy, content: \"{{ file('ROOT/app/data/conf') }}\"}]",
        "line: [{name: a, path: app/data/conf, line: new}]",
        "ini: [{name: a, path: app/data/conf, key: a, value: b}]",
        "download: [{path: app/data/conf, url: 'https://localhost:1/a'}]",
        "archive: [{path: app/data/sub, source: a.tar, force: true}]",
        "archive: [{path: copy, source: app/data/conf}]",
        "git: [{path: app/data/clone, url: ROOT/repository}]",
        "exec: [{name: a, cmd: touch new, cwd: app/data}]",
        "exec: [{name: a, cmd: touch copy, cwd: ., ifcmd: touch new, ifcwd: app/data}]",
        "mount: [{path: app/data/sub, state: unmounted}]",
        "password: [{path: app/data/conf, owner: nobody}]",
        "certificate: [{path: copy, key: app/data/key, domains: [a.example]}]",
        "venv: [{path: app/data/venv}]",
        "postgresql_user: [{name: a, password_file: app/data/conf}]",
        "docker_container: [{name: web, image: b, volumes: ['ROOT/app/data:/data']}]",
        "ansible: [{name: a, module: lineinfile, args: {path: ROOT/app/data/conf, line: new}}]",
        "puppet: [{name: 'File[ROOT/app/data/conf]', parameters: {content: new}}]",
    ] {
        let host = host_with("resources: {}");
        host.write("graph.yaml", format!("resources:\n  {}", resource.replace("ROOT", host.root.to_str().unwrap())));
        host.shell(&format!("tar -cf a.tar graph.yaml; {PLANT_LINK}"));
        let before = victim(&host);
        for verb in ["plan", "apply"] {
            let output = host.mgmt([verb, "graph.yaml"]);
            let text = output.out + &output.err;
            assert!(text.contains(REFUSAL) && text.contains("chown -h root"), "{verb} of {resource}: {text}");
            assert!(!text.contains("precious") && (verb == "plan" || output.code == 1), "{verb} of {resource}: {text}");
        }
        assert_eq!((victim(&host), host.path("copy").exists()), (before, false), "{resource}");
    }
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_link_among_the_users_own_files_is_followed_by_repairs_and_undo() {
    let host = host_with(
        "
resources:
  file:
  - {path: app/current/, mode: '0750'}
  - {path: app/current/conf, content: new}
  - {path: app/shortcut, source: elsewhere, symlink: true}
  line: [{name: a, path: app/current/list, line: new}]
  exec: [{name: a, cmd: touch ran, cwd: app/current, creates: app/current/ran}]",
    );
    host.shell(
        "cd app; echo old | tee data/conf data/list; ln -s data current; ln -s /etc shortcut; chown -hR nobody .",
    );
    let _agent = host.service();
    assert_eq!([host.read("app/data/conf"), host.read("app/data/list")], ["new", "old\nnew\n"]);
    assert_eq!(
        (host.path("app/data").metadata().unwrap().mode() & 0o777, host.path("app/data/ran").exists()),
        (0o750, true)
    );
    host.ok("undo app/current/conf");
    host.ok("undo app/shortcut");
    assert_eq!(host.read("app/data/conf"), "old\n");
    let shortcut = host.path("app/shortcut");
    assert_eq!((shortcut.read_link().unwrap(), shortcut.symlink_metadata().unwrap().uid()), ("/etc".into(), 65_534));
    assert_eq!(host.count("app"), 3, "nothing temporary is left");
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_link_that_is_swapped_in_and_out_never_redirects_the_agent() {
    let host = host_with(
        "
resources:
  file:
  - {path: app/data/, owner: nobody, recurse: true, purge: true, meta: {retry: -1, delay: 1}}
  - {path: app/data/conf, content: new, meta: {retry: -1, delay: 1}}
  line: [{name: a, path: app/data/list, line: new, create: true, meta: {retry: -1, delay: 1}}]",
    );
    host.shell("ln -s ../victim app/link; chown -h nobody app/link");
    let (before, is_done) = (victim(&host), AtomicBool::new(false));
    let (data, link) = (host.path("app/data"), host.path("app/link"));
    let swap = || renameat_with(CWD, &data, CWD, &link, RenameFlags::EXCHANGE).unwrap();
    let directory = std::fs::File::open(&data).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                swap();
                swap();
            }
        });
        for _ in 0..20 {
            for name in ["conf", "list"] {
                // It is missing if the last run was refused.
                rustix::fs::unlinkat(&directory, name, rustix::fs::AtFlags::empty()).ok();
            }
            drop(host.mgmt(["apply", "graph.yaml", "--max-runtime", "2"]));
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert_eq!(victim(&host), before);

    let _agent = host.service();
    swap();
    host.wait_for_output("status", REFUSAL);
    host.ends(1, "status --check");
    swap();
    wait_until("the host recovers", || host.mgmt(["status", "--check"]).code == 0);
    assert_eq!(victim(&host), before);
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_users_link_is_never_given_to_root() {
    let host = host_with(
        "
resources:
  file:
  - {path: app/data/, owner: root, recurse: true}
  - {path: app/declared, source: ../victim, symlink: true, owner: root}",
    );
    host.shell(
        "ln -s /etc app/data/planted; ln -s ../victim app/declared; chown -h nobody app/data/planted app/declared",
    );
    host.ok("apply graph.yaml");
    let owner = |name| host.path(name).symlink_metadata().unwrap().uid();
    assert_eq!(["app/data", "app/data/planted", "app/declared"].map(owner), [0, 65_534, 0]);
    assert_has(&host.ok("plan graph.yaml"), &["2 ok; nothing was changed"]);
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_link_to_another_managed_path_fails_only_its_own_resource() {
    let host = host_with("resources: {file: [{path: app/data/conf, content: one}, {path: victim/conf, content: two}]}");
    host.shell(PLANT_LINK);
    assert_has(&host.ends(1, "apply graph.yaml").out, &[REFUSAL]);
    assert_eq!(host.read("victim/conf"), "two");
    assert_has(&host.ok("undo app/data --list"), &["no saved versions"]);
    host.ok("pause app/data");
    host.write("victim/conf", "edited");
    drop(host.mgmt(["apply", "graph.yaml"]));
    assert_eq!(host.read("victim/conf"), "two", "the link does not extend a pause");
}

#[test]
#[ignore = "needs root: .ci/run"]
fn undo_and_pruning_do_not_reach_through_the_link() {
    let graph =
        "prune: site-1\nresources: {file: [{path: kept, content: x}, {path: app/data/conf, content: \"precious\\n\"}]}";
    let host = host_with(graph);
    host.ok("apply graph.yaml");
    host.write("app/data/conf", "edited");
    host.ok("apply graph.yaml");
    host.shell(PLANT_LINK);
    let before = victim(&host);
    host.ends(1, "apply graph.yaml");
    let undo = host.mgmt(["undo", "app/data/conf", "--yes"]);
    assert!(undo.code == 1 && undo.err.contains(REFUSAL) && !undo.out.contains("precious"), "{}{}", undo.out, undo.err);
    host.write("graph.yaml", "prune: site-1\nresources: {file: [{path: kept, content: x}]}");
    let pruning = host.mgmt(["apply", "graph.yaml"]);
    assert!(!pruning.out.contains("victim/conf"), "{}", pruning.out);
    assert_has(&(pruning.out + &pruning.err), &[REFUSAL]);
    for path in ["app/data/conf", "victim/conf"] {
        drop(host.mgmt(["prune", host.path(path).to_str().unwrap(), "--yes"]));
    }
    drop(host.mgmt(["apply", "graph.yaml"]));
    host.shell("chown -h root app/data");
    let later = host.ends(0, "apply graph.yaml");
    assert_has(&(later.out + &later.err), &["may lead to another file. To keep it"]);
    assert_eq!(victim(&host), before);
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_file_is_tracked_once_although_its_link_was_refused_for_a_while() {
    let graph = |more: &str| format!("prune: site-1\nresources: {{file: [{{path: kept, content: x}}{more}]}}");
    let host = host_with(&graph(", {path: app/data/new, content: x}"));
    host.shell("rmdir app/data; ln -s ../victim app/data");
    host.ok("apply graph.yaml");
    host.shell("chown -h nobody app/data");
    host.ends(1, "apply graph.yaml");
    host.shell("test -e victim/new; chown -h root app/data");
    host.ok("apply graph.yaml");
    host.write("graph.yaml", graph(""));
    let pruning = host.ends(0, "apply graph.yaml");
    assert!(!host.path("victim/new").exists() && !(pruning.out + &pruning.err).contains("remnant"));
}
