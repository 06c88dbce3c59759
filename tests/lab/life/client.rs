//! The client: it writes rows to PostgreSQL, files to nginx and keys to the mesh, and remembers what was acknowledged.

use std::fmt;
use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use mgmt_testkit::random::Random;
use mgmt_testkit::wait::delay_for;

use super::machines::{FleetMachine, FleetMachines, HostRole};
use super::site::VHOSTS;

/// Between two writes of one sort. Each starts a program.
const WRITE_INTERVAL: Duration = Duration::from_millis(1500);
pub(super) const KEY_PREFIX: &str = "client/";

/// The bytes of the write with this number.
pub(super) fn payload(number: u64) -> String {
    let mut random = Random::new(number);
    (0..8).map(|_| format!("{:016x}", random.next_u64())).collect()
}

#[derive(Clone)]
pub(super) struct AcknowledgedUpload {
    /// The file ends with its machine.
    pub(super) machine: Weak<FleetMachine>,
    pub(super) path: String,
    pub(super) number: u64,
}

#[derive(Clone, Default)]
pub(super) struct AcknowledgedWrites {
    pub(super) rows: Vec<u64>,
    pub(super) keys: Vec<u64>,
    pub(super) uploads: Vec<AcknowledgedUpload>,
}

impl AcknowledgedWrites {
    pub(super) fn counts(&self) -> [usize; 3] {
        [self.rows.len(), self.keys.len(), self.uploads.len()]
    }
}

impl fmt::Display for AcknowledgedWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [rows, keys, uploads] = self.counts();
        write!(f, "{rows} rows, {keys} keys and {uploads} uploads were acknowledged")
    }
}

pub(super) struct WritingClient<'a> {
    machines: &'a FleetMachines,
    acknowledged: Mutex<AcknowledgedWrites>,
}

impl<'a> WritingClient<'a> {
    pub(super) fn new(machines: &'a FleetMachines) -> Self {
        machines.sql("CREATE TABLE writes (number bigint PRIMARY KEY, payload text)").expect_code(0);
        Self { machines, acknowledged: Mutex::default() }
    }

    pub(super) fn acknowledged(&self) -> AcknowledgedWrites {
        self.acknowledged.lock().unwrap().clone()
    }

    pub(super) fn write_during(&self, work: impl FnOnce()) {
        let has_ended = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            for write in [Self::insert_row, Self::put_key, Self::upload] {
                scope.spawn(move || {
                    for number in (1..).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
                        write(self, number);
                        delay_for(WRITE_INTERVAL);
                    }
                });
            }
            let result = catch_unwind(AssertUnwindSafe(work));
            has_ended.store(true, Ordering::Relaxed);
            result.unwrap_or_else(|panic| resume_unwind(panic));
        });
    }

    fn insert_row(&self, number: u64) {
        if self.machines.sql(&format!("INSERT INTO writes VALUES ({number}, '{}')", payload(number))).code == 0 {
            self.acknowledged.lock().unwrap().rows.push(number);
        }
    }

    fn put_key(&self, number: u64) {
        let host = Random::new(number).pick(&self.machines.all()).name;
        if self.machines.etcdctl(host, &["put", &format!("{KEY_PREFIX}{number}"), &payload(number)]).code == 0 {
            self.acknowledged.lock().unwrap().keys.push(number);
        }
    }

    /// Tries all virtual hosts, so that it also writes to one that is only on trial.
    fn upload(&self, number: u64) {
        let mut machines = self.machines.all();
        machines.retain(|machine| HostRole::of(machine.name) == HostRole::Web);
        let (machine, text) = (Random::new(number).pick(&machines), payload(number));
        let urls = format!("--connect-to ::{}: 'http://{{{}}}/{number}'", machine.name, VHOSTS.join(","));
        let line = format!("curl -sm 1 --fail-early -o /dev/null -w '%{{http_code}}\\n' -X PUT -d {text} {urls}");
        let codes = self.machines.on_laptop(&line).out;
        for (vhost, _) in VHOSTS.iter().zip(codes.lines()).filter(|(_, code)| *code == "201") {
            let path = format!("/srv/{vhost}/{number}");
            // nginx does not sync, so this stands in for an application that does before it answers.
            let sync = || {
                let file = File::open(machine.path(&path))?;
                let stored = std::io::read_to_string(&file)?;
                file.sync_all()?;
                File::open(machine.path(&format!("/srv/{vhost}")))?.sync_all().map(|()| stored)
            };
            if sync().is_ok_and(|stored| stored == text) {
                let upload = AcknowledgedUpload { machine: Arc::downgrade(&machine), path, number };
                self.acknowledged.lock().unwrap().uploads.push(upload);
            }
        }
    }
}
