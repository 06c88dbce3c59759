//! The five judges. Four look through psql, etcdctl, ssh, curl and openssl, and at the disks. Of mgmt they take only the
//! claim that they test: that a host is OK with a version, or that some masters may fail. The fifth compares
//! the views of the health of each host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mgmt_base::control::status::AgentStatus;
use mgmt_testkit::health_views::HealthViews;

use super::client::{AcknowledgedWrites, KEY_PREFIX, payload};
use super::machines::{FleetMachine, FleetMachines, HOSTS, HostRole, OPERATOR};
use super::site::{PEOPLE, SiteVersion, VHOSTS};

/// Prints what the page gets about the fleet.
const PAGE_STATE: &str = r#"url=$(mktemp); mgmt page --port 0 >$url & page=$!
    until [ -s $url ] || ! kill -0 $page; do sleep 0.1; done; curl -sm 20 "$(cat $url)state"; kill $page; rm $url"#;

/// Each is a sentence. A judge that is content has none.
pub(super) type Complaints = Vec<String>;

/// The version with which the check of a host is OK, or else what the check says.
pub(super) fn version_claimed_by(machine: &FleetMachine) -> Result<u64, String> {
    let output = machine.run_any(&["sh", "-c", "mgmt status --check >&2 && mgmt status --local --json"]);
    let status = serde_json::from_str::<AgentStatus>(&output.out).ok();
    status.and_then(|status| status.deploy?.runs).ok_or(output.err)
}

pub(super) struct FleetJudges<'a> {
    pub(super) machines: &'a FleetMachines,
    /// The machines that have no outage.
    pub(super) healthy: Vec<Arc<FleetMachine>>,
}

impl FleetJudges<'_> {
    /// Every acknowledged byte is there.
    pub(super) fn data(&self, writes: &AcknowledgedWrites) -> Complaints {
        let mut complaints = Vec::new();
        let mut compare = |place: String, numbers: &[u64], prefix: &str, answer: &str| {
            let words = Vec::from_iter(answer.split(['\n', '|']));
            let found = BTreeMap::from_iter(words.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])));
            let is_lost = |number: &&u64| found.get(&*format!("{prefix}{number}")) != Some(&&*payload(**number));
            complaints.extend(numbers.iter().find(is_lost).map(|number| format!("{place} {number} is lost")));
        };
        compare("row".to_owned(), &writes.rows, "", &self.machines.sql("TABLE writes").expect_code(0).out);
        for machine in &self.healthy {
            let keys = self.machines.etcdctl(machine.name, &["--command-timeout=30s", "get", "--prefix", KEY_PREFIX]);
            compare(format!("{}: key", machine.name), &writes.keys, KEY_PREFIX, &keys.expect_code(0).out);
        }
        [complaints, self.uploads(writes)].concat()
    }

    pub(super) fn uploads(&self, writes: &AcknowledgedWrites) -> Complaints {
        let mut complaints = Vec::new();
        for machine in &self.healthy {
            let mut own = writes.uploads.iter().filter(|upload| upload.machine.as_ptr() == Arc::as_ptr(machine));
            let lost = own.find(|upload| machine.read(&upload.path) != Some(payload(upload.number)));
            complaints.extend(lost.map(|upload| format!("{}: upload {} is lost", machine.name, upload.path)));
        }
        complaints
    }

    /// The operator can become root, and no person can log in who is not in this version.
    pub(super) fn access(&self, version: &SiteVersion) -> Complaints {
        let mut complaints = Vec::new();
        for host in self.healthy.iter().map(|machine| machine.name) {
            if !self.can_run(OPERATOR, host, "sudo true") {
                complaints.push(format!("{host}: the operator is locked out"));
            }
            let former = PEOPLE.iter().filter(|person| !version.people.contains(*person));
            let intruders = former.filter(|person| self.can_run(person, host, "true"));
            complaints.extend(intruders.map(|person| format!("{host}: {person} has left, and can log in")));
        }
        complaints
    }

    fn can_run(&self, person: &str, host: &str, command: &str) -> bool {
        self.succeeds(&format!("ssh -o IdentitiesOnly=yes -i /srv/keys/{person} {person}@{host} {command}"))
    }

    fn succeeds(&self, line: &str) -> bool {
        self.machines.on_laptop(line).code == 0
    }

    /// If the check of this host says OK, the host serves what its version says.
    pub(super) fn service(&self, machine: &FleetMachine, versions: &BTreeMap<u64, SiteVersion>) -> Complaints {
        let Ok(number) = version_claimed_by(machine) else { return Vec::new() };
        let (host, version) = (machine.name, &versions[&number]);
        let mut faults = match HostRole::of(host) {
            HostRole::Balancer => self.balancer_faults(host),
            HostRole::Database => Vec::from_iter(self.machines.sql("SELECT").err.lines().map(str::to_owned)),
            HostRole::Web => self.web_faults(host, version),
        };
        let is_open = match HostRole::of(host) {
            // Nothing listens on that port there.
            HostRole::Database => !machine.shell("nft list table inet filter").contains("8081 reject"),
            _ => self.succeeds(&format!("curl -sm 2 {host}:8081")),
        };
        if is_open != version.has_open_admin_port {
            faults.push(format!("port 8081 is {}", if is_open { "open" } else { "closed" }));
        }
        let locked_out = version.people.iter().filter(|person| !self.can_run(person, host, "true"));
        faults.extend(locked_out.map(|person| format!("{person} cannot log in")));
        faults.iter().map(|fault| format!("{host} is OK with version {number}, but {fault}")).collect()
    }

    fn web_faults(&self, host: &str, version: &SiteVersion) -> Vec<String> {
        let line = format!("curl -sm 2 --connect-to ::{host}: 'http://{{{}}}/'", VHOSTS.join(","));
        // The default server answers with the name of the host.
        let wanted = VHOSTS.map(|vhost| version.vhosts.get(vhost).map_or(host, String::as_str));
        let (served, mut faults) = (self.machines.on_laptop(&line).out, Vec::new());
        if !served.lines().eq(wanted) {
            faults.push(format!("it serves {served:?} instead of {wanted:?}"));
        }
        let month_s = 30 * 24 * 3600;
        if !self.succeeds(&format!("timeout 5 openssl s_client {host}:443 | openssl x509 -checkend {month_s}")) {
            faults.push("it serves no certificate that lasts a month".to_owned());
        }
        faults
    }

    /// It must use all healthy web hosts, and may use those that have an outage.
    fn balancer_faults(&self, host: &str) -> Vec<String> {
        let answers = self.machines.on_laptop(&format!("curl -sfm 2 '{host}/[1-{}]'", 2 * HOSTS.len())).out;
        let used = BTreeSet::from_iter(answers.lines());
        let web = self.healthy.iter().map(|machine| machine.name).filter(|name| HostRole::of(name) == HostRole::Web);
        let unused = web.filter(|name| !used.contains(name)).map(|name| format!("it sends nothing to {name}"));
        let (present, settings) = (self.machines.all(), self.machines.get(host).shell("cat /etc/haproxy/haproxy.cfg"));
        let gone = HOSTS.iter().filter(|name| settings.contains(*name) && present.iter().all(|it| it.name != **name));
        unused.chain(gone.map(|name| format!("it still lists {name}"))).collect()
    }

    /// The commands on a host and those on the laptop show the same grade for it.
    pub(super) fn views(&self) -> Complaints {
        let page = self.machines.on_laptop(PAGE_STATE).out;
        let table = self.machines.on_laptop("mgmt status --all").out;
        let answers = self.machines.on_laptop("mgmt on '*' -- status").out;
        let complaint = |machine: &Arc<FleetMachine>| {
            let mut views = HealthViews::on_host(|line| machine.run_any(&["sh", "-c", &format!("mgmt {line}")]));
            views.add_fleet(machine.name, &table, &answers, &page);
            views.common_grade().is_none().then(|| format!("{}: the views disagree: {views}", machine.name))
        };
        self.healthy.iter().filter_map(complaint).collect()
    }

    /// The mesh takes a write from each healthy host.
    pub(super) fn mesh(&self) -> Complaints {
        let complaint = |machine: &Arc<FleetMachine>| {
            let put = self.machines.etcdctl(machine.name, &["put", &format!("{KEY_PREFIX}judge"), "here"]);
            (put.code != 0).then(|| format!("{}: the mesh takes no write: {}", machine.name, put.err))
        };
        self.healthy.iter().filter_map(complaint).collect()
    }
}
