//! The stories of `git` that have more steps than a case of `laws/kinds/git.yaml`. The real git is the judge.

use mgmt_testkit::process::ProgramOutput;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::Requirement;
use crate::tools::site_hosts::{SITE_NEEDS, SiteHosts};
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost};

const GIT_NEEDS: &[Requirement] = &[Requirement::Program("git", "git"), Requirement::Program("python3", "python3")];
/// `/srv/source` has the tags v1 and v2, and a third commit on main. v2 adds paths that v1 ignores or lacks.
const SOURCE: &str = "rm -rf /usr/local/bin/git* /etc/gitconfig ~/.gitconfig /var/lib/mgmt; useradd -m app
    git config --system user.name lab; git config --system user.email lab@localhost
    git init -qb main /srv/source; cd /srv/source
    echo 1 >version; echo '*.db' >.gitignore; git add .; git commit -qm 1; git tag -am 1 v1
    mkdir dir.db; echo 2 | tee version new seed.db dir.db/a; git add -f .; git commit -qm 2; git tag v2
    echo 3 >version; git commit -qam 3";

fn host_with_source() -> SystemdHost {
    let host = SystemdHost::boot();
    host.sh(SOURCE);
    host
}

fn graph(parameters: &str) -> String {
    let url = if parameters.contains("url:") { "" } else { "url: /srv/source, " };
    format!("resources:\n  git:\n  - {{path: /srv/app, {url}{parameters}}}\n")
}

fn mgmt(host: &SystemdHost, verb: &str, parameters: &str) -> ProgramOutput {
    host.write("/srv/graph.yaml", &graph(parameters));
    host.run_any(&["env", "no_proxy=*", "mgmt", verb, "/srv/graph.yaml"])
}

/// The first run changes the clone, and the second does not.
#[track_caller]
fn assert_changes(host: &SystemdHost, parameters: &str, version: &str) {
    mgmt(host, "apply", parameters).expect_code(0).expect_text("1 changed");
    assert_eq!(host.read("/srv/app/version").unwrap().trim(), version);
    assert_right(host, parameters);
}

#[track_caller]
fn assert_right(host: &SystemdHost, parameters: &str) {
    let out = mgmt(host, "apply", parameters).expect_code(0).out;
    assert!(!out.contains("+ git["), "{out}");
}

#[track_caller]
fn assert_refused(host: &SystemdHost, parameters: &str, reason: &str) {
    mgmt(host, "apply", parameters).expect_text("1 failed").expect_text(reason);
}

#[test]
fn tags_commits_and_branches_are_checked_out() {
    needs!(LIGHT, SYSTEMD_NEEDS, GIT_NEEDS);
    let host = host_with_source();
    let commit = format!("ref: '{}'", host.sh("git -C /srv/source rev-parse v2").trim());
    mgmt(&host, "plan", "ref: v1").expect_text("1 would change");
    assert!(!host.path("/srv/app").exists());
    assert_refused(&host, "ref: v9", "has no branch or tag v9");
    for (options, commits) in [("owner: app", "3\n"), ("owner: app, depth: 1", "1\n")] {
        for (reference, version) in [("ref: v1", "1"), (&commit, "2")] {
            assert_changes(&host, &format!("{options}, {reference}"), version);
            host.sh("mv /srv/source /srv/away");
            assert_right(&host, reference);
            assert_refused(&host, "ref: main", "ls-remote failed");
            host.sh("mv /srv/away /srv/source");
        }
        assert_changes(&host, options, "3");
        // The source drops the commit that the clone has. That does not make it local work.
        host.sh(&format!("git -C /srv/source commit -q --amend -m '{options}'"));
        assert_changes(&host, options, "3");
        let judge = "cd /srv/app; git status -s; git branch --show-current; git rev-list --count HEAD";
        assert_eq!(host.run(&["runuser", "app", "-c", judge]), format!("main\n{commits}"));
        assert_eq!(host.sh("find /srv/app ! -user app; rm -r /srv/app"), "");
    }
}

#[test]
fn local_work_is_lost_only_with_force() {
    needs!(LIGHT, SYSTEMD_NEEDS, GIT_NEEDS);
    let host = host_with_source();
    let state = || host.sh("cd /srv/app; git rev-parse HEAD main; git status -s --ignored; grep -r . *");
    for (work, reason) in [
        ("echo mine >version", "local changes in version"),
        ("echo mine >added; git add added", "local changes in added"),
        ("echo mine >new", "the untracked file new in the way"),
        ("echo mine >seed.db", "the untracked file seed.db in the way"),
        ("echo mine >dir.db", "the untracked file dir.db in the way"),
        ("mkdir new; echo mine >new/a.db", "the untracked file new/a.db in the way"),
        ("git commit -qm mine --allow-empty", "the local commit"),
        ("git checkout -q main; git commit -qm mine --allow-empty; git checkout -q v1", "the local commit"),
        ("git bisect start", "an unfinished bisect"),
    ] {
        host.sh(
            "rm -rf /srv/app; git clone -q /srv/source /srv/app; cd /srv/app; git checkout -q v1; touch own own.db",
        );
        host.sh(&format!("cd /srv/app; {work}"));
        let before = state();
        assert_refused(&host, "ref: main", reason);
        assert_eq!(state(), before, "{work}");
        assert_changes(&host, "ref: main, force: true", "3");
        host.sh("cd /srv/app; ls own own.db");
    }
    host.write("/srv/app/version", "mine");
    mgmt(&host, "apply", "ref: main").expect_code(0).expect_text("local changes in version are kept");
    assert_changes(&host, "ref: main, force: true", "3");
}

#[test]
fn existing_directories_are_adopted_or_refused() {
    needs!(LIGHT, SYSTEMD_NEEDS, GIT_NEEDS);
    let host = host_with_source();
    host.sh("mkdir /srv/app; mount -t tmpfs none /srv/app; echo mine | tee /srv/app/version /srv/app/own");
    assert_refused(&host, "ref: v1", "the directory is not empty and is not a git clone");
    assert_changes(&host, "ref: v1, force: true", "1");
    host.sh("cd /srv/app; ls own; git remote set-url origin https://anna:sesame@localhost/other");
    assert_refused(&host, "ref: v1", "its origin is https://localhost/other, wanted /srv/source");
    assert_changes(&host, "ref: v1, force: true", "1");
    // The hook and the filter note who runs them.
    host.sh("cd /srv/app; git remote set-url origin file:///srv/source/.git/
        printf '#!/bin/sh\\necho hook >>/tmp/ran' >.git/hooks/post-checkout; chmod +x .git/hooks/post-checkout
        git config filter.note.smudge 'id -un >>/tmp/ran; cat'; echo 'version filter=note' >.git/info/attributes
        git config --system safe.directory '*'; chown -R app: .git");
    assert_refused(&host, "ref: v2", "/srv/app/.git: it belongs to user");
    host.sh("chown -R app: /srv/app");
    assert_refused(&host, "ref: v2, owner: root", "it belongs to app, not root");
    assert_right(&host, "ref: v1, owner: app");
    assert_changes(&host, "ref: v2", "2");
    assert_eq!(host.read("/tmp/ran").unwrap(), "app\n");
    host.sh("umount /srv/app; rmdir /srv/app; mkdir -p /srv/source/inner/.git; ln -s source/inner /srv/app");
    assert_refused(&host, "ref: v1, force: true", "its .git is damaged");
}

#[test]
fn an_interrupted_clone_is_not_in_the_way() {
    needs!(LIGHT, SYSTEMD_NEEDS, GIT_NEEDS);
    let host = host_with_source();
    host.sh("git config --system uploadpack.packObjectsHook 'touch /tmp/packing; tail -f /dev/null;'");
    host.write("/srv/graph.yaml", &graph("ref: v1"));
    host.sh("systemd-run mgmt apply /srv/graph.yaml");
    host.wait_for("ls /tmp", "packing");
    host.reset();
    assert!(host.sh("ls -A /srv/app").starts_with(".mgmt-clone-"));
    assert_refused(&host, "ref: v1, timeout: 2", "ran longer than 2 s");
    host.sh("git config --system --unset uploadpack.packObjectsHook");
    assert_changes(&host, "ref: v1", "1");
    host.sh("cd /srv/app; mkdir .mgmt-cloned; mv .git version .mgmt-cloned");
    assert_changes(&host, "ref: v1", "1");
    assert_eq!(host.sh("ls -A /srv/app"), ".git\n.gitignore\nversion\n");
}

#[test]
fn submodules_follow_and_a_password_is_kept_nowhere() {
    needs!(LIGHT, SYSTEMD_NEEDS, GIT_NEEDS);
    let host = host_with_source();
    host.write("/srv/web-server", include_str!("scripts/web-server"));
    host.sh("systemd-run python3 /srv/web-server 8000 /srv; git config --system credential.helper store
        git config --system trace2.normalTarget /tmp/arguments
        git clone -q --bare /srv/source /srv/private-part; git init -q /srv/top; cd /srv/top
        git -c protocol.file.allow=always submodule -q add ../private-part 'a part'; ln -s 'a part/version'
        for tag in v1 v2; do git -C 'a part' checkout -q $tag; git add .; git commit -qm $tag; git tag $tag; done
        git clone -q --bare . ../private-top; for it in /srv/private-*; do git -C $it update-server-info; done");
    host.wait_for("ss -ltn", ":8000");
    let at = |tag| format!("url: 'http://anna:open%2Fsesame@127.0.0.1:8000/private-top', submodules: true, ref: {tag}");
    let planned = mgmt(&host, "plan", &at("v1")).expect_text("http://127.0.0.1:8000/private-top");
    let refused = mgmt(&host, "apply", &at("v1").replace("open", "shut")).expect_text("Authentication failed");
    assert!(![planned.out, planned.err, refused.out, refused.err].concat().contains("sesame"));
    assert_changes(&host, &at("v1"), "1");
    host.write("/srv/app/a part/seed.db", "mine");
    assert_refused(&host, &at("v2"), "seed.db");
    host.sh("cd '/srv/app/a part'; grep mine seed.db; rm seed.db; git commit -qm mine --allow-empty");
    assert_refused(&host, &at("v2"), "the local commit");
    host.sh("cd '/srv/app/a part'; git branch mine");
    assert_changes(&host, &at("v2"), "2");
    host.sh("rm -r '/srv/app/a part'; grep -q ls-remote /tmp/arguments");
    assert_changes(&host, &at("v2"), "2");
    assert_eq!(host.shell("grep -rsl sesame /srv/app /var/lib/mgmt /tmp/arguments ~/.git-credentials"), "");
}

#[test]
fn an_agent_polls_a_branch() {
    needs!(LIGHT, SYSTEMD_NEEDS, GIT_NEEDS);
    let host = host_with_source();
    let _agent = host.agent(&graph("interval: 1"));
    host.wait_for("cat /srv/app/version", "3");
    host.sh("cd /srv/source; echo 4 >version; git commit -qam 4");
    host.wait_for("cat /srv/app/version", "4");
    assert!(!host.log().contains("failed"), "{}", host.log());
}

#[test]
fn a_plan_counts_on_a_planned_git_and_owner() {
    needs!(LIGHT, SYSTEMD_NEEDS, GIT_NEEDS, REPOSITORY_NEEDS);
    let mut host = host_with_source();
    host.package("lab-git", "1", &["--script", "postinst=mv /srv/git /usr/bin/git"]);
    host.attach();
    host.sh("mv /usr/bin/git /srv/git");
    mgmt(&host, "plan", "ref: v1").expect_text("1 would fail").expect_text("'git' is not installed");
    let others = "  pkg: [{name: lab-git, state: installed}]\n  user: [{name: shop, state: exists}]\n";
    host.write("/srv/graph.yaml", &(graph("owner: shop") + others));
    host.run_any(&["mgmt", "plan", "/srv/graph.yaml"]).expect_text("3 would change");
    host.run_any(&["mgmt", "apply", "/srv/graph.yaml"]).expect_code(0).expect_text("3 changed");
}

#[test]
#[ignore = "long: .ci/release setups"]
fn ssh_uses_the_given_key_and_refuses_an_unknown_server() {
    needs!(LIGHT, SYSTEMD_NEEDS, GIT_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let site = SiteHosts::boot("healing", &["web1"], "openssh-server");
    let host = &site["web1"];
    host.sh(SOURCE);
    host.sh("cd /srv; apt-get install -qy openssh-server; ssh-keygen -A; systemctl restart ssh; touch 'the hosts'
        ssh-keygen -qt ed25519 -N '' -f 'the key'; chown app 'the key'; install -Dm600 *.pub ~/.ssh/authorized_keys");
    let plain = "url: 'root@localhost:/srv/source', owner: app";
    let known = format!("{plain}, known_hosts: /srv/the hosts");
    [plain, &known].iter().for_each(|parameters| assert_refused(host, parameters, "Host key verification failed"));
    host.sh("ssh-keyscan localhost >'/srv/the hosts'");
    assert_refused(host, &known, "Permission denied");
    assert_changes(host, &format!("{known}, ssh_key: /srv/the key"), "3");
}

#[test]
fn a_plan_foresees_that_a_hidden_edit_stops_the_move() {
    needs!(LIGHT, SYSTEMD_NEEDS, GIT_NEEDS);
    let host = host_with_source();
    assert_refused(&host, "ref: origin/main", "write `ref: main`");
    assert_changes(&host, "ref: v1", "1");
    host.sh("cd /srv/app; git update-index --skip-worktree version; echo mine >version");
    host.write("/srv/graph.yaml", &(graph("ref: main") + "  file: [{path: /srv/other, content: a}]"));
    host.run_any(&["mgmt", "plan", "/srv/graph.yaml"]).expect_text("1 would fail");
    assert_refused(&host, "ref: main, force: true", "version has hidden changes");
    host.sh("cd /srv/app; grep mine version; git update-index --no-skip-worktree version");
    assert_changes(&host, "ref: main, force: true", "3");
}

#[test]
fn half_a_checkout_stays_failed_until_it_is_whole() {
    needs!(LIGHT, SYSTEMD_NEEDS, GIT_NEEDS);
    let host = host_with_source();
    host.sh("cd /srv/source; for change in 'echo 4 >dir.db/a' 'rm dir.db/a' 'mkdir dir.db/b; touch dir.db/b/c'; do
        git checkout -q v2; eval \"$change\"; echo 4 | tee -a .gitignore >version
        git add -Af; git commit -qm 4; git tag ${change%% *}; done");
    let as_owner = |line: &str| host.run(&["runuser", "app", "-c", &format!("cd /srv/app; {line}")]);
    for (tag, force) in ["echo", "rm", "mkdir"].into_iter().flat_map(|tag| [(tag, false), (tag, true)]) {
        host.sh("rm -rf /srv/app; git clone -qb v2 /srv/source /srv/app; chown -R app: /srv/app; chown -R root: /srv/app/dir.db");
        let parameters = format!("ref: {tag}, force: {force}");
        assert_refused(&host, &parameters, "git reset --hard");
        assert_refused(&host, &parameters, "dir.db");
        assert_refused(&host, "ref: v2", "local changes");
        host.sh("chown -R app: /srv/app");
        if !force {
            assert_refused(&host, &parameters, "unfinished");
            as_owner("git reset --hard");
        }
        mgmt(&host, "apply", &parameters).expect_code(0);
        assert_eq!(as_owner("git status -s --ignored; cat version"), "4\n", "{parameters}");
        assert_right(&host, &parameters);
    }
}
