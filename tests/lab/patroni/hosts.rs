//! Three booted hosts to which `examples/patroni` is deployed, each with clients that write all the time.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use mgmt_testkit::repository_path;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_until_within};

use super::writes::{AcknowledgedWrite, LOCAL, SYNCHRONOUS, of_a_second_primary, read_writes};
use crate::tools::network::LabNetwork;
use crate::tools::requirements::print_result;
use crate::tools::slots::raise_priority;
use crate::tools::systemd_host::{SystemdHost, script};

pub(super) const ALL: [usize; 3] = [1, 2, 3];
pub(super) const PSQL: &str = "runuser -u postgres -- /usr/lib/postgresql/17/bin/psql -At";
pub(super) const PATRONICTL: &str = "patronictl -c /etc/patroni/mgmt-shop.yml";

const WRITER_UNIT: &str = "[Service]
User=postgres
ExecStart=/usr/bin/python3 /srv/writer.py %i
StandardOutput=append:/srv/shared/%i
StandardError=journal
[Install]
WantedBy=multi-user.target
";

/// The hosts `db1` to `db3`, by their numbers.
pub(super) struct DatabaseHosts {
    hosts: [SystemdHost; 3],
    pub(super) network: LabNetwork,
    shared: tempfile::TempDir,
}

/// Waits with few checks, because most of these waits last half a minute.
#[track_caller]
pub(super) fn wait_slowly(what: &str, mut condition: impl FnMut() -> bool) {
    wait_until_within(3 * WAIT_MAX, what, || {
        let holds = condition();
        if !holds {
            delay_for(Duration::from_millis(500));
        }
        holds
    });
}

impl DatabaseHosts {
    /// Forms a mesh of services on the root that `make-root` makes with these arguments. Two hosts join in `role`.
    pub(super) fn boot(root: &[&str], role: &str) -> Self {
        let (root, network, shared) = (script("make-root", root), LabNetwork::new(3), tempfile::tempdir().unwrap());
        raise_priority();
        let bind = format!("{}:/srv/shared", shared.path().display());
        let hosts = ALL.map(|number| {
            let (root, netns) = (root.trim(), network.namespace(number));
            let host = SystemdHost::boot_with(&["--root", root, "--netns", &netns, "--size", "2G", "--bind", &bind]);
            if number == 1 {
                host.write("/etc/mgmt/agent.d/mesh.yaml", "mesh: {new_cluster: true, listen: 10.77.0.1}\n");
            }
            host.sh(&format!(
                "echo db{number} >/etc/hostname; hostname db{number}; echo 127.0.1.1 db{number} >>/etc/hosts
                : >/etc/resolv.conf; ssh-keygen -qt ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key; mgmt setup"
            ));
            host
        });
        hosts[0].wait_for("mgmt members", "leads");
        let token = hosts[0].sh(&format!("mgmt token create --role {role} --uses 2"));
        for host in &hosts[1..] {
            host.sh(&format!("mgmt join --seeds 10.77.0.1 {token}"));
        }
        Self { hosts, network, shared }
    }

    pub(super) fn deploy(&self) {
        let first = self.host(1);
        let mut copy = std::process::Command::new("cp");
        assert!(
            copy.arg("-r").arg(repository_path("examples/patroni")).arg(first.path("/srv")).status().unwrap().success()
        );
        let site = first.sh("mkdir -p ~/.ssh; cd ~/.ssh; for key in id_ed25519 spare; do ssh-keygen -qt ed25519 -N '' -C $key -f $key; done
            mgmt deploy keys init prod --key id_ed25519.pub --key spare.pub");
        for host in &self.hosts {
            host.sh(&format!("mgmt obey {}@0", site.lines().next().unwrap()));
        }
        first.wait_for("mgmt deploy status", "3 hosts");
        first.sh("cd /srv/patroni; cp ~/.ssh/id_ed25519.pub operators.pub; mgmt secret encrypt secrets/passwords.yaml
            mgmt deploy . -m patroni --soak 1s --yes");
        self.sql(self.wait_for_standbys(), "CREATE TABLE writes (sent bigint)");
        for host in &self.hosts {
            host.write("/srv/writer.py", include_str!("writer.py"));
            host.write("/etc/systemd/system/writer@.service", WRITER_UNIT);
            host.sh("touch /srv/shared/on /srv/shared/local; systemctl enable --now writer@on writer@local; ! command -v etcd");
        }
        self.wait_for_write();
    }

    pub(super) fn host(&self, number: usize) -> &SystemdHost {
        &self.hosts[number - 1]
    }

    /// The answer or the error of Patroni's PostgreSQL on a host.
    pub(super) fn sql(&self, number: usize, query: &str) -> String {
        self.host(number).shell(&format!("{PSQL} -p 5440 -c \"{query}\""))
    }

    pub(super) fn wait_for_mesh(&self) {
        for host in &self.hosts {
            wait_slowly("the mesh has three masters", || {
                host.shell("mgmt members").contains("Failure tolerance: 1 master")
            });
        }
    }

    /// Waits until two standbys follow a primary, and Patroni has recorded which may take over. Returns the primary.
    pub(super) fn wait_for_standbys(&self) -> usize {
        let mut primary = 0;
        wait_slowly("two standbys follow the primary", || {
            let record = self.host(1).shell("mgmt kv get /service/shop/sync");
            let record: serde_json::Value = serde_json::from_str(&record).unwrap_or_default();
            let (Some(leader), Some(standby)) = (record["leader"].as_str(), record["sync_standby"].as_str()) else {
                return false;
            };
            primary = leader.trim_start_matches("db").parse().unwrap();
            let query = "SELECT application_name, sync_state FROM pg_stat_replication WHERE state = 'streaming'";
            let standbys = self.sql(primary, query);
            standbys.contains(&format!("{standby}|sync")) && standbys.contains("|async")
        });
        primary
    }

    pub(super) fn writes(&self, mode: &str) -> Vec<AcknowledgedWrite> {
        read_writes(&self.shared.path().join(mode))
    }

    pub(super) fn wait_for_write(&self) {
        for mode in [SYNCHRONOUS, LOCAL] {
            let before = self.writes(mode).len();
            wait_slowly("a write is acknowledged", || self.writes(mode).len() > before);
        }
    }

    /// Checks that one host at a time has acknowledged synchronous writes, and that none of them is lost.
    pub(super) fn assert_nothing_is_lost(&self) {
        let writes = self.writes(SYNCHRONOUS);
        let late = of_a_second_primary(&writes);
        assert!(late.is_empty(), "two primaries: {late:?}");
        let rows = self.sql(self.wait_for_standbys(), "SELECT sent FROM writes");
        let rows: BTreeSet<u128> = rows.lines().map(|row| row.parse().expect(row)).collect();
        let lost: Vec<_> = writes.iter().filter(|write| !rows.contains(&write.sent.as_nanos())).collect();
        assert!(lost.is_empty(), "acknowledged, but lost: {lost:?}");
    }

    /// The longest time between two successful puts to the etcd API of a host, while `action` runs and just after it.
    pub(super) fn api_gap(&self, number: usize, action: impl FnOnce() + Send) -> Duration {
        std::thread::scope(|scope| {
            let (mut last, mut gap) = (Instant::now(), Duration::ZERO);
            let action = scope.spawn(|| {
                action();
                // A reload only sends a signal.
                delay_for(Duration::from_secs(1));
            });
            self.network.run_on(number, || {
                loop {
                    let has_ended = action.is_finished();
                    if put().is_ok_and(|answer| answer.starts_with("HTTP/1.1 200")) {
                        (gap, last) = (gap.max(last.elapsed()), Instant::now());
                        if has_ended {
                            return gap;
                        }
                    }
                    assert!(last.elapsed() < WAIT_MAX, "the API of db{number} does not return: {:?}", put());
                    delay_for(Duration::from_millis(20));
                }
            })
        })
    }
}

fn put() -> std::io::Result<String> {
    let (mut stream, mut answer) = (TcpStream::connect("127.0.0.1:2379")?, String::new());
    stream.set_read_timeout(Some(WAIT_MAX))?;
    let body = r#"{"key":"Z2Fw"}"#;
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: 127.0.0.1:2379\r\nConnection: close";
    stream.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

impl Drop for DatabaseHosts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for host in &self.hosts {
                // A command on a frozen host would never end.
                host.control("thaw", &[]);
                print_result(&host.shell("journalctl -qu 'patroni@*' | grep -v 'no action' | tail -n 80"));
            }
        }
    }
}
