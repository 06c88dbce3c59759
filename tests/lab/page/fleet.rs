//! A fleet of agents on one lab host. Each sees `/hosts/NAME` as its `/srv`, and all run one site.

use mgmt_testkit::wait::wait_until;
use serde_json::Value;

use crate::tools::systemd_host::SystemdHost;

const SITE: [(&str, &str); 5] = [
    (
        "graph.yaml",
        "deploy: {site: prod, soak: 0.2}
use:
- {module: base}
- {module: nginx, hosts: [role=web], after: ['module[base]']}
- {module: shop, hosts: [role=web], after: ['module[base]'], notify: ['exec[nginx/reload]']}
- {module: backup, after: ['module[base]']}",
    ),
    (
        "modules/base/graph.yaml",
        "resources:
  file:
  - {path: /srv/etc/, state: exists}
  - {path: /srv/etc/motd, content: 'managed by mgmt'}
  - {path: /srv/etc/token, content: private-right, mode: '0600'}
  - {path: /srv/etc/password, content: private-right, sensitive: true}",
    ),
    (
        "modules/nginx/graph.yaml",
        r#"values: {sites: [shop, blog, wiki, mail, status]}
resources:
  file:
  - {path: /srv/nginx/sites-enabled/, state: exists}
  - {path: /srv/nginx/, state: exists}
  - {path: /srv/nginx/tls.conf, content: "ssl_protocols TLSv1.3;\n", notify: ['exec[reload]']}
  - path: '/srv/nginx/sites-enabled/{{ site }}.customers.example.org.conf'
    for: site in sites
    content: 'server_name {{ site }};'
    notify: ['exec[reload]']
  exec:
  - {name: reload, cmd: 'true', refreshonly: true}"#,
    ),
    ("modules/shop/graph.yaml", "resources:\n  file:\n  - {path: /srv/shop.conf, content: 'port 8080'}\n"),
    ("modules/backup/graph.yaml", "resources:\n  file:\n  - {path: /srv/backup/job.conf, content: daily}\n"),
];
/// A host has taken the second version when the test has created its `/srv/go`.
const GATE: &str = "  exec:\n  - {name: migrate, cmd: 'until test -e /srv/go; do sleep 0.2; done', shell: /bin/sh}\n";

pub(super) struct PageFleet {
    pub(super) host: SystemdHost,
}

impl PageFleet {
    /// Starts the admin `lb1`.
    pub(super) fn found() -> Self {
        Self::found_by(SystemdHost::boot(), "mgmt")
    }

    /// The mesh gets the feature level of this program.
    pub(super) fn found_by(host: SystemdHost, program: &str) -> Self {
        let fleet = Self { host };
        fleet.sh("mkdir -p /anna/.ssh; cd /anna
            for key in .ssh/id_ed25519 spare; do ssh-keygen -q -N '' -t ed25519 -C anna@laptop -f $key; done");
        fleet.run_agent(program, "lb1", "empty --new-cluster");
        fleet.host.wait_for("mgmt members --prefix /state/lb1", "leads");
        fleet
    }

    /// Also starts `db1`, and `web1` to `web6`, and deploys the first version.
    pub(super) fn start() -> Self {
        let (fleet, webs) = (Self::found(), 6);
        SITE.iter().for_each(|(path, text)| fleet.host.write(&format!("/anna/site/{path}"), text));
        let site = fleet.mgmt("lb1", "deploy keys init prod --key .ssh/id_ed25519.pub --key spare.pub");
        fleet.mgmt("lb1", &format!("obey {}", site.trim()));
        fleet.join(
            "mgmt",
            &format!("--site prod --label role=web --uses {webs}"),
            (1..=webs).map(|n| format!("web{n}")),
            "empty",
        );
        fleet.join("mgmt", "--site prod --label role=db", ["db1".to_owned()], "empty");
        wait_until("all hosts obey", || fleet.json("deploy status")["hosts"].as_object().unwrap().len() == webs + 2);
        fleet.mgmt("lb1", "deploy site --yes -m 'The first version'");
        fleet
    }

    #[track_caller]
    pub(super) fn sh(&self, lines: &str) -> String {
        self.host.run(&["sh", "-ec", lines])
    }

    /// Runs a command of anna against the agent of a host.
    #[track_caller]
    pub(super) fn mgmt(&self, host: &str, line: &str) -> String {
        self.sh(&format!("cd /anna; HOME=/anna SUDO_USER=anna mgmt {line} --prefix /state/{host} --hostname {host}"))
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.mgmt("lb1", &format!("{line} --json"))).unwrap()
    }

    fn run_agent(&self, program: &str, name: &str, options: &str) {
        // The others must find the admin again after its restart.
        let port = if name == "lb1" { 6468 } else { 0 };
        self.sh(&format!(
            "mkdir -p /hosts/{name}/backup; systemd-run -q -u {name} -p BindPaths=/hosts/{name}:/srv \
             {program} run {options} --prefix /state/{name} --hostname {name} --listen 127.0.0.1:{port}"
        ));
    }

    /// Starts hosts with the role `agent`.
    pub(super) fn join(
        &self,
        program: &str,
        token_options: &str,
        names: impl IntoIterator<Item = String>,
        graph: &str,
    ) {
        let token = self.json(&format!("token create {token_options}"));
        for name in names {
            let line = token["command"].as_str().unwrap().strip_prefix("mgmt ").unwrap();
            self.sh(&format!("{program} {line} --prefix /state/{name} --hostname {name}"));
            self.run_agent(program, &name, graph);
        }
    }

    /// Begins the second deploy, which `web1` alone can finish.
    pub(super) fn begin_deploy(&self) {
        self.host.write("/anna/site/modules/shop/graph.yaml", &format!("{}{GATE}", SITE[3].1));
        self.sh("touch /hosts/web1/go");
        self.mgmt("lb1", "deploy site --yes --no-wait --first web1 -m 'Migrate the shop'");
    }

    /// Starts `mgmt page` against the agent of a host, and returns its address.
    pub(super) fn page(&self, host: &str) -> String {
        self.sh(&format!(
            "systemd-run -q -p StandardError=journal -p StandardOutput=file:/tmp/url-{host} \
             mgmt page --port 0 --prefix /state/{host}"
        ));
        self.host.wait_for(&format!("cat /tmp/url-{host}"), "localhost:");
        self.host.read(&format!("/tmp/url-{host}")).unwrap().trim().to_owned()
    }
}
