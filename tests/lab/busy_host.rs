//! A host with data, on which apt, a slow writer of its graph, two operators and a filling disk act at the same time.
//!
//! Each line that a person writes is unique. In the end it has to be in its file or in the undo store, unless the
//! operator was told beforehand that it would be lost. `MGMT_SEED` selects the order.

use std::sync::Mutex;

use mgmt_testkit::random::{Random, first_seed};
use mgmt_testkit::wait::delay_for;

use crate::other_programs::add_daemon;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost};
use crate::tools::test_size::short_or_full;

const PURGE: &str = "resources:
  pkg: [{name: dbd}]
  svc: [{name: dbd, state: running}]
  file:
  - {path: /disk/data/, state: exists, recurse: true, purge: true}
  - {for: n in range(3), path: '/disk/conf{{ n }}', content: \"right\\n\"}
";
/// Each of its beginnings is a valid graph, under which the purge would remove data.
const DATA: &str = "resources:
  file:
  - {path: /disk/data/0, content: '', replace: false}
  - {path: /disk/data/1, content: '', replace: false}
  - {path: /disk/data/2, content: '', replace: false}
";
const WRITERS: [&str; 4] = [
    "{ head -n 3 /srv/data.yaml; sleep 1; tail -n +4 /srv/data.yaml; } >b.yaml",
    "{ sleep 4; cat /srv/data.yaml; } | tee b.yaml",
    "mv b.yaml /srv/away; sleep 0.3; mv /srv/away b.yaml",
    "cp /srv/data.yaml .new; mv .new b.yaml",
];

struct BusyHost {
    host: SystemdHost,
    rounds: usize,
    /// The lines in managed files of whose loss nobody was warned.
    edits: Mutex<Vec<String>>,
}

impl BusyHost {
    fn upgrade(&self, mut random: Random, versions: usize) {
        for version in 2..=versions {
            delay_for(random.millis(0, 3000));
            self.host.sh(&format!("apt-get -y -o DPkg::Lock::Timeout=60 install dbd={version}"));
            self.host.wait_for("cat /run/dbd.runs", &format!("{version}\n"));
        }
    }

    fn write_graph(&self, mut random: Random) {
        for _ in 0..self.rounds {
            self.host.sh(&format!("cd /etc/mgmt/graph.d; {}", random.pick(&WRITERS)));
            delay_for(random.millis(0, 1000));
        }
    }

    fn fill_disk(&self, mut random: Random) {
        for _ in 0..self.rounds {
            let free_kib = random.pick(&[0, 64, 1024, 20_000]);
            self.host
                .sh(&format!("rm -f /disk/fill; ! cat /dev/zero >/disk/fill; truncate -s -{free_kib}K /disk/fill"));
            delay_for(random.millis(500, 2500));
        }
        self.host.sh("rm /disk/fill");
    }

    /// Pauses a file, adds a line to it, and resumes. A full disk may refuse the line.
    fn operate(&self, mut random: Random, operator: &str) {
        for round in 0..self.rounds {
            let (file, line) = (format!("/disk/conf{}", random.below(3)), format!("{operator}-{round}."));
            let as_operator = |command: &str| self.host.sh(&format!("SUDO_USER={operator} mgmt {command} 2>&1"));
            as_operator(&format!("pause {file}"));
            let is_written = self.host.run_any(&["sh", "-c", &format!("echo {line} >>{file}")]).code == 0;
            delay_for(random.millis(0, 1500));
            assert!(!is_written || self.host.read(&file).unwrap().contains(&line), "{line} is gone under its pause");
            self.edits.lock().unwrap().extend(is_written.then_some(line));
            // The warning goes to the operator whose pause ends last, and shows the lines of both.
            let answer = as_operator(&format!("resume {file} --yes"));
            if answer.contains("cannot be undone") {
                self.edits.lock().unwrap().retain(|line| !answer.contains(line));
            }
        }
    }
}

#[test]
fn no_line_of_a_person_is_lost_without_a_copy_or_a_warning() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let (mut host, rounds) = (SystemdHost::boot(), short_or_full(10, 40));
    let versions = rounds / 3 + 1;
    (1..=versions).for_each(|version| add_daemon(&mut host, version));
    host.attach();
    host.write("/srv/data.yaml", DATA);
    host.write("/etc/mgmt/graph.d/a.yaml", PURGE);
    host.write("/etc/mgmt/agent.yaml", "undo: {versions: 1000}");
    host.sh("rm -rf /var/lib/mgmt /var/lib/man-db/auto-update; mkdir /disk /var/lib/mgmt; apt-get -y install dbd=1
        mount -t tmpfs -o size=40m,mode=755 none /disk; mkdir /disk/state /disk/data; mount --bind /disk/state /var/lib/mgmt
        for n in 0 1 2; do echo data $n >/disk/data/$n; done; cp /srv/data.yaml /etc/mgmt/graph.d/b.yaml; mgmt setup");
    host.wait_until_right();
    let (busy, mut random) = (&BusyHost { host, rounds, edits: Mutex::default() }, Random::new(first_seed()));
    let [apt, writer, disk, alice, bob] = [(); 5].map(|()| random.fork());
    std::thread::scope(|scope| {
        scope.spawn(move || busy.upgrade(apt, versions));
        scope.spawn(move || busy.write_graph(writer));
        scope.spawn(move || busy.fill_disk(disk));
        scope.spawn(move || busy.operate(alice, "alice"));
        scope.spawn(move || busy.operate(bob, "bob"));
    });
    busy.host.wait_for("mgmt recheck --json", r#""in_desired_state": true"#);
    assert_eq!(busy.host.sh("cat /disk/data/* /run/dbd.runs"), format!("data 0\ndata 1\ndata 2\n{versions}\n"));
    let (kept, edits) = (busy.host.sh("find /var/lib/mgmt/*/undo -type f -exec cat {} +"), busy.edits.lock().unwrap());
    let lost: Vec<_> = edits.iter().filter(|line| !kept.contains(*line)).collect();
    assert!(lost.is_empty() && !edits.is_empty(), "seed {}: of {} lines, lost: {lost:?}", first_seed(), edits.len());
}
