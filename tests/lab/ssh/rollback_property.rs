//! For random pairs of versions, on a host with pre-existing files, accounts and keys: after a rollback, convergence and
//! pruning, the host is as it was before the second version.

use mgmt_testkit::random::{Random, first_seed};

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::SYSTEMD_NEEDS;
use crate::tools::test_size::short_or_full;

use super::{SSH_NEEDS, SshHosts};

const APPLY: &str = "mgmt apply /srv/site --ssh a --rollback --soak 0";
const DEPLOY: &str = "mgmt deploy /srv/site --soak 0.1s --first a";
/// What no rollback may print. The application's file makes a new directory stay.
const WRONG_TEXTS: [&str; 3] = ["changed outside mgmt", "os error", "not restored"];
const IRREVERSIBLE_TEXTS: [&str; 2] = ["a rollback cannot undo", "cannot be undone"];

/// Each item lists the ways to declare one object, as its kind and its parameters. `TOP`, `OLD`, `NEW` and the keys
/// stand for the names of one round.
const OBJECTS: &[&[(&str, &str)]] = &[
    &[
        ("file", "path: TOP/old, content: old"),
        ("file", "path: TOP/old, content: other, mode: '0600'"),
        ("file", "path: TOP/old, owner: OLD"),
        ("file", "path: TOP/old, state: absent"),
    ],
    &[("file", "path: TOP/new, content: one"), ("file", "path: TOP/new, content: two")],
    &[("file", "path: TOP/tree/, mode: '0700'"), ("file", "path: TOP/tree/added, content: added")],
    &[
        ("line", "name: setting, path: TOP/conf, line: a=1"),
        ("line", "name: setting, path: TOP/conf, line: b=2"),
        ("line", "name: setting, path: TOP/conf, line: a=1, state: absent"),
    ],
    &[("download", "path: TOP/fetched, url: 'http://127.0.0.1:8000/payload', sha256: CHECKSUM")],
    &[
        ("user", "name: OLD, authorized_keys: ['OWN_KEY']"),
        ("user", "name: OLD, authorized_keys: ['OTHER_KEY']"),
        ("user", "name: OLD, authorized_keys: ['OTHER_KEY'], exact_keys: true"),
        ("user", "name: OLD, authorized_keys: ['OWN_KEY'], groups: [adm]"),
        ("user", "name: OLD, groups: [staff]"),
        ("user", "name: OLD, groups: [staff], append: true"),
        ("user", "name: OLD, shell: /usr/sbin/nologin"),
        ("user", "name: OLD, expires: '2001-01-01'"),
    ],
    &[("user", "name: NEW, authorized_keys: ['OTHER_KEY'], groups: [adm]")],
];

/// How the second version ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    FailsOverSsh,
    FailsInDeploy,
    /// It passes on `a` and fails on `b`. The operator then aborts the deploy.
    IsAborted,
}

struct Round<'h> {
    hosts: &'h SshHosts,
    ending: Ending,
    names: Vec<(&'static str, String)>,
}

impl Round<'_> {
    fn fill(&self, text: &str) -> String {
        self.names.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }

    fn on_host(&self, line: &str) -> String {
        self.hosts["a"].sh(&self.fill(line))
    }

    /// The resources of a random version.
    fn version(&self, random: &mut Random) -> Vec<(&'static str, String)> {
        let mut resources = vec![("file", "path: /etc/motd, content: hello".to_owned())];
        for declarations in OBJECTS {
            if random.chance(65) {
                let (kind, parameters) = random.pick(declarations);
                resources.push((kind, self.fill(parameters)));
            }
        }
        resources
    }

    /// `last` runs after all other resources.
    fn apply(&self, resources: &[(&str, String)], last: Option<&str>, code: i32) -> String {
        let mut module = String::from("resources:\n");
        for kind in ["file", "line", "download", "user"] {
            let items =
                resources.iter().filter(|(own, _)| *own == kind).map(|(_, parameters)| format!("{{{parameters}}}"));
            module += &format!("  {kind}: [{}]\n", Vec::from_iter(items).join(", "));
        }
        self.hosts.laptop.write("/srv/site/objects.yaml", &module);
        let graph = format!(
            "prune: shop\nuse: [{{module: objects.yaml, name: objects, hosts: [a]}}]\n{}",
            last.unwrap_or_default()
        );
        self.hosts.write_site(&self.fill(&graph));
        self.hosts.expect(if self.ending == Ending::FailsOverSsh { APPLY } else { DEPLOY }, code, &[])
    }

    fn converge_and_prune(&self, resources: &[(&str, String)]) {
        self.apply(resources, None, 0);
        self.hosts.expect("mgmt prune --ssh a --yes", 0, &[]);
    }

    /// The lines that start with `settings` are those that a plan may list as irreversible.
    fn snapshot(&self) -> String {
        self.on_host(
            "find TOP ~OLD -path TOP/data -prune -o -printf '%p %y %m %u %g\\n' -type f -exec cksum {} + | sort
            id -nG OLD | tr ' ' '\\n' | sort; echo settings $(getent passwd OLD) $(getent shadow OLD)
            if getent passwd OLD | grep -q /bin/sh && getent shadow OLD | grep -q ':::$'; then echo has a login; fi
            if id NEW >/dev/null 2>&1 && getent shadow NEW | grep -qv ':2:$'; then id -nG NEW; cat ~NEW/.ssh/*; fi",
        )
    }

    fn check(&self, random: &mut Random) {
        self.on_host(
            "mkdir -p TOP/tree; printf old >TOP/old; echo a=1 >TOP/conf; echo data >TOP/tree/data
            useradd -m -G adm -s /bin/sh OLD; mkdir ~OLD/.ssh; echo 'OWN_KEY' >~OLD/.ssh/authorized_keys
            chmod -R go= ~OLD/.ssh; chown -R OLD: ~OLD",
        );
        let first = self.version(random);
        let mut second = self.version(random);
        self.converge_and_prune(&first);
        let before = self.snapshot();
        second.push(("file", self.fill("path: TOP/data/, state: exists")));
        let failing_host = if self.ending == Ending::IsAborted { "b" } else { "a" };
        let last = format!(
            "resources:\n  exec:\n  - {{name: app, cmd: 'touch TOP/data/orders', hosts: [a], after: ['module[objects]']}}\n  \
             - {{name: fails, cmd: 'false', hosts: [{failing_host}], after: [{}]}}\n",
            if failing_host == "a" { "'exec[app]'" } else { "" }
        );
        let mut output = self.apply(&second, Some(&last), if self.ending == Ending::FailsOverSsh { 1 } else { 5 });
        if self.ending == Ending::IsAborted {
            output += &self.hosts.expect("mgmt deploy abort", 0, &[]);
        }
        let story = format!("{:?} with seed {}:\n{first:?}\n{second:?}\n{output}", self.ending, first_seed());
        assert!(output.contains(&self.fill("other programs have files there: TOP/data")), "{story}");
        assert!(!WRONG_TEXTS.iter().any(|text| output.contains(text)), "{story}");
        let mut announced = output.lines().filter(|line| IRREVERSIBLE_TEXTS.iter().any(|text| line.contains(text)));
        let may_keep_settings = announced.any(|line| line.contains(&self.fill("user[OLD]")));
        let compared = |snapshot: &str| {
            let lines = snapshot.lines().filter(|line| !may_keep_settings || !line.starts_with("settings"));
            Vec::from_iter(lines).join("\n")
        };
        assert_eq!(compared(&self.snapshot()), compared(&before), "after the rollback of {story}");
        self.converge_and_prune(&first);
        assert_eq!(compared(&self.snapshot()), compared(&before), "after pruning, {story}");
    }
}

#[test]
fn a_rollback_leaves_the_host_as_it_was() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &[]);
    let key = |name: &str| hosts.expect(&format!("ssh-keygen -qt ed25519 -N '' -f {name}; cat {name}.pub"), 0, &[]);
    let checksum = hosts["a"]
        .sh("mkdir /srv/web; echo payload >/srv/web/payload; sha256sum </srv/web/payload | cut -c-64
        systemd-run -q python3 -m http.server -d /srv/web -b 127.0.0.1");
    let shared = [("OWN_KEY", key("own")), ("OTHER_KEY", key("other")), ("CHECKSUM", checksum)];
    let mut random = Random::new(first_seed());
    for ending in [Ending::FailsOverSsh, Ending::FailsInDeploy, Ending::IsAborted] {
        if ending == Ending::FailsInDeploy {
            hosts.expect("mgmt enroll a,b", 0, &[]);
        }
        for number in 0..short_or_full(1, 8) {
            let suffix = format!("{}r{number}", ending as u8);
            let own =
                [("TOP", format!("/srv/p{suffix}")), ("OLD", format!("old{suffix}")), ("NEW", format!("new{suffix}"))];
            // A key is random text, which may contain a name, so the keys are filled in last.
            let names = own.into_iter().chain(shared.iter().map(|(name, value)| (*name, value.trim().to_owned())));
            Round { hosts: &hosts, ending, names: names.collect() }.check(&mut random);
        }
    }
}
