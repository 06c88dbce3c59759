//! The `pkg` kind on hosts with a real apt, a real PackageKit, and a local repository.

use std::fmt::Write as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

use mgmt_testkit::wait::{WAIT_MAX, wait_until, wait_until_steady, wait_until_within};

use crate::debian_releases::{RELEASE_NEEDS, SID};
use crate::tools::directory::LabDirectory;
use crate::tools::disk::{FileSystemKind, LabDisk};
use crate::tools::requirements::{EXT4_NEEDS, Requirement, print_result};
use crate::tools::slots::{HEAVY, IDLE, MEDIUM};
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost, script};
use crate::tools::test_size::short_or_full;

const PYTHON: &[Requirement] = &[Requirement::Program("python3", "python3")];

/// A graph with packages in these states.
fn graph(packages: &[(&str, &str)]) -> String {
    graph_with_provider(packages, "auto")
}

fn graph_with_provider(packages: &[(&str, &str)], provider: &str) -> String {
    let mut text = "graph: packages\nresources:\n  pkg:\n".to_owned();
    for (name, state) in packages {
        writeln!(text, "  - {{name: {name}, state: '{state}', provider: {provider}}}").unwrap();
    }
    text
}

/// A host with these packages in its repository.
fn host(packages: &[(&str, &str, &[&str])]) -> SystemdHost {
    let mut host = SystemdHost::boot();
    for (name, version, options) in packages {
        host.package(name, version, options);
    }
    host.attach();
    host
}

impl SystemdHost {
    /// The installed version of a package, its dpkg status if that is faulty, or an empty text.
    fn package_version(&self, name: &str) -> String {
        let output = self.shell(&format!("dpkg-query -W -f='${{db:Status-Status}} ${{Version}}' {name} 2>/dev/null"));
        match output.split_once(' ') {
            Some(("installed", version)) => version.to_owned(),
            None | Some(("config-files" | "not-installed", _)) => String::new(),
            Some((how, _)) => how.to_owned(),
        }
    }

    /// Runs dpkg as soon as its lock is free. A transaction holds the lock for a while after its packages are installed.
    #[track_caller]
    fn dpkg(&self, [action, package]: [&str; 2]) {
        wait_until("dpkg gets its lock", || {
            let ended = self.run_any(&["dpkg", action, package]);
            assert!(ended.code == 0 || ended.err.contains("locked by another process"), "{ended:?}");
            ended.code == 0
        });
    }

    /// The number of apt transactions on this host.
    fn transactions(&self) -> usize {
        self.read("/var/log/apt/history.log").unwrap_or_default().matches("Start-Date").count()
    }

    /// Applies a graph once. Returns the exit code and all output.
    fn apply(&self, graph: &str) -> (i32, String) {
        self.write("/etc/mgmt/once.yaml", graph);
        let ended =
            self.run_any(&["mgmt", "apply", "--hostname", "once", "--prefix", "/var/lib/once", "/etc/mgmt/once.yaml"]);
        (ended.code, ended.out + &ended.err)
    }

    #[track_caller]
    fn apply_ok(&self, graph: &str) -> String {
        let (code, output) = self.apply(graph);
        assert_eq!(code, 0, "{output}");
        output
    }
}

/// Waits until a package has this version, and returns the time.
fn wait_for_version(host: &SystemdHost, name: &str, version: &str) -> Duration {
    let start = Instant::now();
    wait_until(&format!("the version of {name} is '{version}'"), || host.package_version(name) == version);
    start.elapsed()
}

/// Tests all states of a package, and the repair of each.
fn check_all_states(host: &mut SystemdHost, provider: &str) {
    let wanted = |third: &str| {
        graph_with_provider(&[("pa", "installed"), ("pb", "newest"), ("pc", third), ("pd", "uninstalled")], provider)
    };
    host.run(&["apt-get", "install", "-qqy", "pb=1.0", "pd"]);
    let agent = host.agent(&wanted("1.0"));
    for (name, version) in [("pa", "1.0"), ("pb", "2.0"), ("pc", "1.0"), ("pd", "")] {
        wait_for_version(host, name, version);
    }

    host.dpkg(["-r", "pa"]);
    let took = wait_for_version(host, "pa", "1.0");
    print_result(&format!("{provider}: a package removed by dpkg -r is installed again after {took:.2?}"));
    host.dpkg(["-i", "/srv/lab-repo/pd_1.0_all.deb"]);
    let took = wait_for_version(host, "pd", "");
    print_result(&format!("{provider}: a package installed by dpkg -i is removed after {took:.2?}"));

    host.write("/etc/mgmt/graph.yaml", &wanted("2.0"));
    wait_for_version(host, "pc", "2.0");
    host.write("/etc/mgmt/graph.yaml", &wanted("1.0"));
    wait_for_version(host, "pc", "1.0");

    host.package("pb", "3.0", &[]);
    host.attach();
    let took = wait_for_version(host, "pb", "3.0");
    print_result(&format!("{provider}: a new version is installed {took:.2?} after apt-get update"));
    assert_eq!(agent.stop(), Some(0), "{}", host.log());

    let again = host.apply_ok(&wanted("1.0"));
    assert!(!again.contains("installed 1.0") && !again.contains("changed from"), "{again}");
    host.dpkg(["-r", "pa"]);
    host.write("/etc/mgmt/once.yaml", &wanted("2.0"));
    let plan = host.shell("mgmt plan --hostname once --prefix /var/lib/once /etc/mgmt/once.yaml");
    assert!(plan.contains("is not installed") && plan.contains("is 1.0, wanted 2.0"), "{plan}");
    assert_eq!(host.package_version("pa"), "");
}

fn host_with_four_packages() -> SystemdHost {
    host(&[
        ("pa", "1.0", &[]),
        ("pb", "1.0", &[]),
        ("pb", "2.0", &[]),
        ("pc", "1.0", &[]),
        ("pc", "2.0", &[]),
        ("pd", "1.0", &[]),
    ])
}

#[test]
fn packages_are_installed_updated_and_removed_and_stay_so() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    check_all_states(&mut host_with_four_packages(), "auto");
}

#[test]
fn packagekit_installs_updates_and_removes() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    check_all_states(&mut host_with_four_packages(), "packagekit");
}

/// A host with dnf, from the packages of Debian.
pub(crate) fn with_dnf() -> SystemdHost {
    let (host, repository) = (SystemdHost::boot(), tempfile::tempdir().unwrap());
    let at = repository.path().to_str().unwrap();
    script("packagekit-repo", &["debian", at, "dnf", "rpm", "createrepo-c"]);
    host.attach_repository(at);
    host.sh("rm -f /var/lib/man-db/auto-update; dpkg -i /srv/lab-repo/*.deb");
    host
}

/// Builds an rpm package, and updates the repository.
fn rpm(host: &SystemdHost, name: &str, version: &str, more: &str) {
    let spec = format!(
        "Name: {name}\nVersion: {version}\nRelease: 1\nSummary: x\nLicense: x\nBuildArch: noarch\n{more}\n%description\nx\n\
         %files\n"
    );
    host.write("/srv/spec", &spec);
    host.write("/etc/yum.repos.d/lab.repo", "[lab]\nname=lab\nbaseurl=file:///srv/rpm\ngpgcheck=0\nenabled=1\n");
    let make = "rpmbuild -bb --quiet --define '_rpmdir /srv/rpm' /srv/spec && createrepo_c -q /srv/rpm";
    host.run(&["sh", "-c", make]);
}

#[test]
#[ignore = "long: .ci/release other-lab"]
fn dnf_installs_updates_and_removes() {
    needs!(HEAVY, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    check_dnf(&with_dnf());
}

#[test]
#[ignore = "long: .ci/release debian"]
fn dnf5_installs_updates_and_removes() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    let host = SystemdHost::boot_release(SID);
    // What Fedora would have set up.
    host.write("/etc/dnf/vars/releasever", "43\n");
    host.write("/etc/dnf/dnf.conf", "[main]\nplugins=0\n");
    host.sh("ln -sf dnf5 /usr/bin/dnf; dnf --version | grep dnf5");
    check_dnf(&host);
}

fn check_dnf(host: &SystemdHost) {
    check_dnf_states(host);
    check_dnf_removals(host);
    check_dnf_substitutes(host);
    check_dnf_errors(host);
    check_dnf_is_idle(host);
}

fn check_dnf_states(host: &SystemdHost) {
    for (name, version) in [("pa", "1.0"), ("pb", "1.0"), ("pc", "1.0"), ("pc", "2.0"), ("pd", "1.0")] {
        rpm(host, name, version, "");
    }
    rpm(host, "torn", "1.0", "Requires: nowhere");
    host.run(&["dnf", "-qy", "install", "pb", "pd"]);
    rpm(host, "pb", "2.0", "");
    host.run(&["dnf", "-q", "--refresh", "makecache"]);
    let wanted = |third: &str| {
        graph_with_provider(&[("pa", "installed"), ("pb", "newest"), ("pc", third), ("pd", "uninstalled")], "dnf")
    };
    let stand = || {
        host.run(&[
            "sh",
            "-c",
            "rpm -qa --qf '%{NAME}-%{VERSION} ' pa pb pc pd torn | tr ' ' '\n' | sort | tr '\n' ' '",
        ])
    };
    let agent = host.agent(&wanted("1.0-1"));
    let soon = |what: &str| wait_until(what, || stand().trim() == what);
    soon("pa-1.0 pb-2.0 pc-1.0");
    host.write("/etc/mgmt/graph.yaml", &wanted("2.0-1"));
    soon("pa-1.0 pb-2.0 pc-2.0");
    host.write("/etc/mgmt/graph.yaml", &wanted("1.0-1"));
    soon("pa-1.0 pb-2.0 pc-1.0");
    // A transaction holds the lock of rpm for a while after its packages are installed.
    let has_ended = |change: &str| wait_until(change, || host.log().contains(change));
    has_ended("changed from 2.0-1 to 1.0-1");
    let start = Instant::now();
    host.run(&["rpm", "-e", "pa"]);
    soon("pa-1.0 pb-2.0 pc-1.0");
    print_result(&format!("dnf: a package removed by rpm -e is installed again after {:.2?}", start.elapsed()));
    rpm(host, "pb", "3.0", "");
    host.run(&["dnf", "-q", "--refresh", "makecache"]);
    soon("pa-1.0 pb-3.0 pc-1.0");
    has_ended("changed from 2.0-1 to 3.0-1");
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
    host.run(&["rpm", "-e", "pa"]);
    let bad = [("torn", "installed"), ("pa", "installed"), ("nosuch", "installed"), ("pc", "9-9")];
    let (code, output) = host.apply(&graph_with_provider(&bad, "dnf"));
    assert_eq!((code, stand().trim()), (1, "pa-1.0 pb-3.0 pc-1.0"), "{output}");
    for words in ["nothing provides nowhere", "have no package with this name", "No match for argument: pc-9-9"] {
        assert!(output.contains(words), "{words}: {output}");
    }
}

/// A package that a transaction would remove is named, and stays if the graph wants it.
fn check_dnf_removals(host: &SystemdHost) {
    // Longer than a column of dnf's table.
    let old = "old-package-with-a-name-that-is-much-longer-than-any-column-of-a-table-1.x";
    rpm(host, old, "1", "");
    rpm(host, "library", "1", "");
    rpm(host, "program", "1", "Requires: library");
    host.run(&["dnf", "-qy", "--refresh", "install", old, "program"]);
    rpm(host, "new", "1", &format!("Obsoletes: {old} < 2"));
    host.run(&["dnf", "-q", "--refresh", "makecache"]);
    let is_installed = |name| host.run_any(&["rpm", "-q", name]).code == 0;
    for (change, removed) in [(("new", "installed"), old), (("library", "uninstalled"), "program")] {
        let (code, output) = host.apply(&graph_with_provider(&[change, (removed, "installed")], "dnf"));
        assert!(code == 1 && is_installed(removed), "{output}");
        assert!(output.lines().any(|line| line.contains(change.0) && line.contains(removed)), "{output}");

        let graph = graph_with_provider(&[change], "dnf");
        host.write("/etc/mgmt/once.yaml", &graph);
        let plan = host.sh("mgmt plan --hostname once --prefix /var/lib/once /etc/mgmt/once.yaml");
        assert!(plan.contains(removed) && is_installed(removed), "{plan}");
        let output = host.apply_ok(&graph);
        assert!(output.contains(removed) && !is_installed(removed), "{output}");
    }
}

/// A package replaces its minimal variant, and a name stands for its only provider.
fn check_dnf_substitutes(host: &SystemdHost) {
    for (name, more) in [
        ("curl", ""),
        ("curl-minimal", "Provides: curl\nConflicts: curl"),
        ("base", "Requires: curl"),
        ("vim-enhanced", "Provides: vim editor"),
        ("nano", "Provides: editor"),
    ] {
        rpm(host, name, "1", more);
    }
    let reset = || host.sh("rpm -e --nodeps curl || true; dnf -qy --refresh install curl-minimal base");
    let installed = || host.sh("rpm -qa --qf '%{NAME}\\n' base 'curl*' 'vim*' nano | sort | xargs");
    let packages = |list: &str| format!("pkg: [{}]", list.replace('{', "{provider: dnf, name: "));
    let expect = |list, code, texts: &[&str]| host.expect_apply(&packages(list), code, texts);
    host.sh("rm -rf /var/lib/mgmt");
    reset();
    expect("{curl}, {vim}, {nano}", 0, &["removed curl-minimal", "installed vim-enhanced"]);
    assert_eq!(installed(), "base curl nano vim-enhanced\n");

    host.sh("rpm -e vim-enhanced nano");
    reset();
    expect("{curl}, {curl-minimal}", 1, &["installing curl would remove curl-minimal"]);
    host.expect_apply("pkg: [{provider: dnf, name: curl, meta: {removals: 0}}]", 1, &["would remove 1 package"]);
    expect("{editor}", 1, &["specify one of the packages that provide it: nano, vim-enhanced"]);
    expect("{'nano:20'}", 1, &["dnf -y module enable nano:20"]);
    assert_eq!(installed(), "base curl-minimal\n");

    expect("{vim}", 0, &[]);
    expect("{vim}, {vim-enhanced, state: uninstalled}", 1, &["would remove the last provider of vim"]);
    expect("{curl-minimal, state: uninstalled}, {curl}", 0, &[]);
    assert_eq!(installed(), "base curl vim-enhanced\n");
}

fn check_dnf_errors(host: &SystemdHost) {
    rpm(host, "left", "1", "Conflicts: pb\nRequires: pb");
    rpm(host, "dated", "1.0", "Epoch: 2");
    rpm(host, "unsigned", "1", "");
    host.run(&["dnf", "-q", "--refresh", "makecache"]);
    let fails_with = |package, words: &str| {
        let (code, output) = host.apply(&graph_with_provider(&[package], "dnf"));
        assert!(code == 1 && output.contains(words), "{words}: {output}");
    };
    fails_with(("left", "installed"), "conflicts with pb");
    fails_with(("dated", "1.0"), "its versions have an epoch: write 2:1.0");
    host.apply_ok(&graph_with_provider(&[("dated", "2:1.0")], "dnf"));
    host.sh("sed -i s/gpgcheck=0/gpgcheck=1/ /etc/yum.repos.d/lab.repo");
    // dnf 4 stops earlier, at the missing keys.
    let is_dnf5 = host.sh("dnf --version").contains("dnf5");
    fails_with(("unsigned", "installed"), if is_dnf5 { "not signed" } else { "GPG public keys" });
    host.sh("sed -i s/gpgcheck=1/gpgcheck=0/ /etc/yum.repos.d/lab.repo");
}

/// Each query of the rpm database raises events in it. They must not lead to the next query.
fn check_dnf_is_idle(host: &SystemdHost) {
    for tool in ["rpm", "dnf"] {
        host.write(
            &format!("/usr/local/bin/{tool}"),
            &format!("#!/bin/sh\necho {tool} \"$@\" >>/run/calls\nexec /usr/bin/{tool} \"$@\"\n"),
        );
    }
    host.sh("chmod +x /usr/local/bin/rpm /usr/local/bin/dnf");
    let calls = || host.read("/run/calls").unwrap_or_default();
    let watched_time = Duration::from_secs(5);
    let settled = [("pd", "uninstalled"), ("nosuch", "uninstalled"), ("pb", "newest")];
    let failing = [("torn", "installed"), ("nosuch", "installed")];
    for (packages, last_words) in [(&settled[..], "converged"), (&failing[..], "nothing provides nowhere")] {
        host.sh(": >/var/log/mgmt.log; : >/run/calls");
        let agent = host.agent(&graph_with_provider(packages, "dnf"));
        wait_until(last_words, || host.log().contains(last_words));
        let calls = wait_until_steady(watched_time, WAIT_MAX, "neither rpm nor dnf is run", calls);
        assert!((1..30).contains(&calls.lines().count()), "{calls}");
        agent.stop();
    }
}

#[test]
fn packagekit_errors_are_reported_and_a_killed_daemon_is_replaced() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = host(&[
        ("pa", "1.0", &[]),
        ("bad", "1.0", &["--script", "postinst=exit 1"]),
        ("torn", "1.0", &["--depends", "nowhere"]),
        ("slow", "1.0", SLOW_INSTALL),
    ]);
    let wanted = [("pa", "installed"), ("nosuch", "installed"), ("bad", "installed"), ("torn", "installed")];
    let (code, output) = host.apply(&graph_with_provider(&wanted, "packagekit"));
    assert_eq!((code, host.package_version("pa").as_str()), (1, "1.0"), "{output}");
    for words in ["have no package with this name", "installed bad package post-installation script", "nowhere"] {
        assert!(output.contains(words), "{words}: {output}");
    }
    host.apply_ok(&graph_with_provider(&[("bad", "uninstalled"), ("pa", "uninstalled")], "packagekit"));

    let agent = host.agent(&graph_with_provider(&[("slow", "installed")], "packagekit"));
    wait_until("the installation has begun", || host.read("/run/began").is_some());
    host.shell("kill -9 $(pidof packagekitd) $(pidof dpkg)");
    host.write("/run/go", "");
    wait_for_version(&host, "slow", "1.0");
    assert_eq!(host.shell("dpkg --audit"), "");
    // After a restart of the bus, changes are reported again.
    host.run(&["systemctl", "restart", "dbus"]);
    host.dpkg(["-r", "slow"]);
    wait_for_version(&host, "slow", "1.0");
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
}

#[test]
fn missing_package_tools_are_reported() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = host(&[("pa", "1.0", &[])]);
    host.run(&["rm", "/usr/bin/apt-get"]);
    host.run(&["systemctl", "mask", "--now", "packagekit"]);
    for (provider, words) in [
        ("apt", "this machine has no apt-get, so provider apt cannot be used"),
        ("dnf", "this machine has no dnf, so provider dnf cannot be used"),
        ("auto", "PackageKit is not available"),
    ] {
        let (code, output) = host.apply(&graph_with_provider(&[("pa", "installed")], provider));
        assert_eq!(code, 1, "{output}");
        assert!(output.contains(words), "{words}: {output}");
    }
}

#[test]
fn many_packages_are_one_transaction_and_bad_ones_are_told_apart() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let mut host = host(&[("held", "1.0", &[]), ("bad", "1.0", &["--script", "postinst=exit 1"])]);
    host.packages("many", 50);
    host.package("held", "2.0", &[]);
    host.package("torn", "1.0", &["--depends", "nowhere"]);
    host.attach();
    host.run(&["apt-get", "install", "-qqy", "held=1.0"]);
    host.run(&["apt-mark", "hold", "held"]);
    let before = host.transactions();

    let names: Vec<_> = (1..=50).map(|number| format!("many{number}")).collect();
    let mut all: Vec<_> = names.iter().map(|name| (name.as_str(), "installed")).collect();
    all.extend([("held", "newest"), ("bad", "installed"), ("nosuch", "installed")]);
    let (code, output) = host.apply(&graph(&all));
    assert_eq!(code, 1, "{output}");
    assert_eq!(host.transactions() - before, 1, "{output}");
    assert!(names.iter().all(|name| output.contains(&format!("pkg[{name}]"))), "each is reported: {output}");
    for words in [
        "is held at 1.0 (apt-mark unhold held)",
        "installed bad package post-installation script subprocess returned error exit status 1",
        "the package lists have no package with this name",
    ] {
        assert!(output.contains(words), "{words}: {output}");
    }
    assert_eq!(host.run(&["sh", "-c", "ls /usr/share/lab/many* | wc -l"]), "50\n");

    // apt rejects a transaction with an impossible package. The others are then installed without it.
    host.run(&["apt-get", "purge", "-qqy", "bad"]);
    let all = [("many1", "uninstalled"), ("many2", "uninstalled")];
    host.apply_ok(&graph(&all));
    let (code, output) = host.apply(&graph(&[("many1", "installed"), ("torn", "installed"), ("many2", "installed")]));
    assert_eq!(
        (code, host.package_version("many1"), host.package_version("many2")),
        (1, "1.0".into(), "1.0".into()),
        "{output}"
    );
    assert!(output.contains("nowhere"), "{output}");
}

#[test]
fn what_a_package_brings_is_waited_for_and_exclusions_are_named() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let unit = "[Service]\nExecStart=/bin/sleep 1000\nExecStartPre=/usr/bin/id keeper\n";
    let script = "postinst=sleep 1; test -e /etc/keeping/sample; useradd --system keeper; printf 'one\\ntwo\\n' >/etc/keeper.rules";
    let file = format!("/lib/systemd/system/watch.service={unit}");
    let options =
        ["--file", &file, "--conf", "/etc/keeping/main=root", "--conf", "/etc/keeping/sample=x", "--script", script];
    let host = host(&[
        ("odd-name", "1.0", &options),
        ("mta-one", "1.0", &["--provides", "mail-agent"]),
        ("mta-two", "1.0", &["--conflicts", "mta-one"]),
        ("bad", "1.0", &["--script", "postinst=echo no such licence >&2; exit 3"]),
    ]);
    let graph = "\
graph: server
resources:
  line:
  - {name: made, path: /etc/keeper.rules, line: three, create: true}
  - {name: edited, path: /etc/keeping/main, line: user}
  file:
  - {name: below, path: /etc/keeping/more, state: exists, content: more}
  - {name: owned, path: /srv/owned, state: exists, content: x, owner: keeper}
  - {name: unwanted, path: /etc/keeping/sample, state: absent}
  user:
  - {name: keeper, shell: /bin/sh}
  group:
  - {name: keeper}
  svc:
  - {name: watch, state: running}
  pkg:
  - {name: odd-name}
";
    host.write("/etc/mgmt/once.yaml", graph);
    let plan = host.shell("mgmt plan --hostname once --prefix /var/lib/once /etc/mgmt/once.yaml");
    for words in ["would wait for pkg[odd-name]", "unless a package provides it"] {
        assert!(plan.contains(words), "{words}: {plan}");
    }
    let output = host.apply_ok(graph);
    assert!(!output.contains("failed:"), "{output}");
    assert_eq!(host.read("/etc/keeper.rules").as_deref(), Some("one\ntwo\nthree\n"), "{output}");
    assert_eq!(host.read("/etc/keeping/main").as_deref(), Some("root\nuser\n"), "{output}");
    assert_eq!(host.read("/etc/keeping/sample"), None, "{output}");
    assert_eq!(host.shell("systemctl show -p NRestarts,ActiveState watch"), "NRestarts=0\nActiveState=active\n");

    host.run(&["apt-get", "install", "-qqy", "mta-one"]);
    host.apply_ok(&self::graph(&[("mail-agent", "installed")]));
    let both = self::graph(&[("mta-one", "installed"), ("mta-two", "installed"), ("bad", "installed")]);
    let (code, output) = host.apply(&both);
    assert_eq!((code, host.package_version("mta-one").as_str()), (1, "1.0"), "{output}");
    for words in ["mta-two and mta-one conflict", "no such licence"] {
        assert!(output.contains(words), "{words}: {output}");
    }
    let output = host.apply_ok(&self::graph(&[("mta-two", "installed")]));
    assert!(output.contains("this removed mta-one"), "{output}");
}

#[test]
fn packages_recover_from_a_lost_repository_and_a_full_disk() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = host(&[
        ("pa", "1.0", &[]),
        ("big", "1.0", &["--size", "2048"]),
        ("set", "1.0", &["--conf", "/etc/lab.conf=one"]),
        ("set", "2.0", &["--conf", "/etc/lab.conf=two"]),
    ]);
    host.run(&["mv", "/srv/lab-repo", "/srv/gone"]);
    let (code, output) = host.apply(&graph(&[("pa", "installed"), ("nosuch", "installed")]));
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("Failed to fetch") && output.contains("refreshing them failed"), "{output}");
    host.run(&["mv", "/srv/gone", "/srv/lab-repo"]);
    host.apply_ok(&graph(&[("pa", "installed")]));

    host.run(&["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", "/usr/share/lab"]);
    let (code, output) = host.apply(&graph(&[("big", "installed")]));
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("the disk is full"), "{output}");
    host.run(&["umount", "/usr/share/lab"]);
    host.apply_ok(&graph(&[("big", "installed")]));
    assert_eq!(host.package_version("big"), "1.0");

    // A question about a changed configuration file must not hang: the administrator's version stays.
    host.apply_ok(&graph(&[("set", "1.0")]));
    host.write("/etc/lab.conf", "mine");
    host.apply_ok(&graph(&[("set", "newest")]));
    assert_eq!((host.package_version("set").as_str(), host.read("/etc/lab.conf").as_deref()), ("2.0", Some("mine")));
}

#[test]
fn a_package_lock_of_another_program_is_waited_for() {
    needs!(IDLE, SYSTEMD_NEEDS, REPOSITORY_NEEDS, PYTHON);
    let host = host(&[("pa", "1.0", &[])]);
    let hold = "import fcntl, time; f = open('/var/lib/dpkg/lock-frontend', 'w'); fcntl.lockf(f, fcntl.LOCK_EX); \
                open('/run/held', 'w'); time.sleep(20); open('/run/released', 'w')";
    let mut holder = host.command(&["python3", "-c", hold]).stdout(Stdio::null()).spawn().unwrap();
    wait_until("the lock is held", || host.read("/run/held").is_some());
    let start = Instant::now();
    let output = host.apply_ok(&graph(&[("pa", "installed")]));
    let took = start.elapsed();
    assert!(host.read("/run/released").is_some(), "it has not waited: {output}");
    assert!(output.contains("waiting for python3 (process"), "{output}");
    print_result(&format!("a lock held for 20 s by another program: done after {took:.1?}"));
    holder.wait().unwrap();
}

/// A package whose installation waits for a file.
const SLOW_INSTALL: &[&str] = &["--script", "postinst=touch /run/began; until [ -e /run/go ]; do sleep 0.1; done"];

#[test]
fn a_tool_that_is_killed_in_the_middle_is_repaired() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = host(&[("slow", "1.0", SLOW_INSTALL), ("pa", "1.0", &[])]);
    let agent = host.agent(&graph(&[("slow", "installed"), ("pa", "installed")]));
    wait_until("the installation has begun", || host.read("/run/began").is_some());
    host.shell("kill -9 $(pidof apt-get) $(pidof dpkg)");
    host.write("/run/go", "");
    wait_for_version(&host, "slow", "1.0");
    wait_for_version(&host, "pa", "1.0");
    assert!(host.log().contains("killed"), "{}", host.log());
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
    assert_eq!(host.shell("dpkg --audit"), "");
}

#[test]
fn a_transaction_outlives_the_agent_and_its_service() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = host(&[("slow", "1.0", SLOW_INSTALL)]);
    host.write("/etc/mgmt/graph.yaml", &graph(&[("slow", "installed")]));
    let run = ["mgmt", "run", "--hostname", "lab", "--prefix", "/var/lib/mgmt", "/etc/mgmt/graph.yaml"];
    host.run(&[&["systemd-run", "--unit=agent", "--quiet"], &run[..]].concat());
    wait_until("the installation has begun", || host.read("/run/began").is_some());
    host.run(&["systemctl", "kill", "--signal=KILL", "agent"]);
    wait_until("the agent is gone", || host.shell("systemctl is-active agent") != "active\n");
    assert_ne!(host.shell("pidof apt-get"), "", "apt-get was killed too");
    host.write("/run/go", "");
    wait_for_version(&host, "slow", "1.0");
}

#[test]
fn five_hundred_packages() {
    needs!(HEAVY, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let mut host = SystemdHost::boot();
    let count = short_or_full(40, 500);
    host.packages("many", count);
    host.attach();
    let names: Vec<_> = (1..=count).map(|number| format!("many{number}")).collect();
    let all: Vec<_> = names.iter().map(|name| (name.as_str(), "installed")).collect();
    let before = host.transactions();
    let start = Instant::now();
    let agent = host.agent(&graph(&all));
    wait_until_within(WAIT_MAX * 4, "all are reported", || host.log().matches("installed 1.0").count() == count);
    let took = start.elapsed();
    let transactions = host.transactions() - before;
    assert!(transactions <= 2, "{transactions} transactions");
    let memory = || host.shell("grep RssAnon /proc/$(cat /run/agent.pid)/status");
    let cpu = || host.shell("cut -d' ' -f14,15 /proc/$(cat /run/agent.pid)/stat");
    print_result(&format!(
        "{count} packages: {transactions} transactions, converged in {took:.1?}, {}",
        memory().trim()
    ));

    let before = wait_until_steady(Duration::from_secs(1), WAIT_MAX, "the agent is idle", cpu);
    host.dpkg(["-r", "many25"]);
    let start = Instant::now();
    wait_until("it is installed again", || host.log().matches("installed 1.0").count() == count + 1);
    print_result(&format!("{count} packages: a removed one is installed again after {:.2?}", start.elapsed()));
    let after = wait_until_steady(Duration::from_secs(1), WAIT_MAX, "the agent is idle", cpu);
    print_result(&format!(
        "{count} packages: CPU time of the agent for it, in ticks: {} to {}",
        before.trim(),
        after.trim()
    ));
    assert_eq!(agent.stop(), Some(0));
    let start = Instant::now();
    host.apply_ok(&graph(&all));
    print_result(&format!("{count} packages: applied again with nothing to do in {:.2?}", start.elapsed()));
}

#[test]
fn a_power_cut_after_an_installation_leaves_no_empty_files() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS, EXT4_NEEDS);
    let directory = LabDirectory::new();
    let mut disk = LabDisk::with_size(&directory, FileSystemKind::Ext4, 2_000);
    let mut host = SystemdHost::boot_with(&["--disk", disk.path().to_str().unwrap()]);
    host.package("lab-a", "1.0", &["--conf", "/etc/shipped=one", "--script", "postinst=echo two >/etc/generated"]);
    host.attach();
    host.write("/srv/graph.yaml", &graph(&[("lab-a", "installed")]));
    host.sh("sync -f /; mgmt apply /srv/graph.yaml");
    disk.cut_power();
    host.control("stop", &["--kill"]);
    disk.restore_power();
    host.control("start", &[]);
    assert_eq!(host.shell("cat /etc/shipped /etc/generated"), "one\ntwo\n");
}
