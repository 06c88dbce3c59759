//! Brings one reason about on a machine in a temporary directory, and ends it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::time::local_second_of_week;
use mgmt_engine::Vertex;
use mgmt_engine::reason::Reason;
use mgmt_engine::resource::{Removals, ResourceTraits};
use mgmt_engine::schedule::PausedVertices;
use mgmt_host::HostServices;
use mgmt_host::Machine;
use mgmt_host::safety::Safeguards;
use mgmt_host::safety::programs::{ProgramRule, ProgramSign};
use mgmt_host::safety::removals::RemovalGuard;
use mgmt_host::system::bus::{Bus, BusAddress};
use mgmt_host::system::saved_state::SavedState;
use mgmt_host::system::systemd::Systemd;
use mgmt_host::system::watches::FileWatches;
use mgmt_testkit::process::TestProcess;
use mgmt_testkit::wait::{delay_for, wait_until};
use serde_json::json;
use tokio::runtime::Runtime;

use super::bus;
use super::examples::{Example, assemble_one};
use super::recorder::{Chain, GivenDrift, Latch, Observation, SharedRecord};
use crate::site::{SiteDirectory, site};

const LOCK_VARIABLE: &str = "MGMT_TEST_HELD_LOCK";

/// A process does not see its own locks, so a copy of this program locks the file, and keeps writing to it.
pub(super) fn hold_lock_if_asked() {
    let Some(path) = std::env::var_os(LOCK_VARIABLE) else { return };
    let mut file = File::create(&path).unwrap();
    rustix::fs::fcntl_lock(&file, rustix::fs::FlockOperation::LockExclusive).unwrap();
    while fs::exists(&path).unwrap() {
        std::io::Write::write_all(&mut file, b".").unwrap();
        delay_for(Duration::from_secs(1));
    }
    std::process::exit(0);
}

fn start_lock_holder(site: &SiteDirectory, path: &str) -> TestProcess {
    site.write(path, "");
    let mut command = Command::new("/proc/self/exe");
    command.args(["--exact", "reasons::every_kind_follows_every_reason"]).env(LOCK_VARIABLE, site.path(path));
    let holder = TestProcess::spawn(command.stdout(Stdio::null()));
    wait_until("the lock is held", || !site.read(path).is_empty());
    holder
}

/// Each engine needs its own.
fn host_on(site: &SiteDirectory, machine: &str) -> Arc<HostServices> {
    let mut host = HostServices::new(Machine::below(site.path(machine)), FileWatches::shared());
    host.bus = Arc::new(Bus::new(BusAddress::Socket(site.path("bus"))));
    host.systemd = Systemd::new(Arc::clone(&host.bus), &host.watches, &host.system_info);
    host.saved_state = SavedState::new(site.path("saved"));
    host.safety = Safeguards::in_directory(&host.machine, &site.directory("state"));
    host.safety.mounts.allow_waiting();
    host.safety.removals.as_ref().unwrap().set_limit(1);
    let (name, sign) = ("certbot".to_owned(), ProgramSign::Lock("/certbot.lock".into()));
    host.safety.programs.set_rules(vec![ProgramRule { name, sign, covers: Vec::new(), limit: Duration::MAX }]);
    host.safety.programs.set_graph(|_| Box::new(|_| true));
    Arc::new(host)
}

pub(super) struct Scene {
    reason: Reason,
    chains: Vec<(&'static Example, Chain)>,
    latch: Latch,
    other_program: Option<TestProcess>,
    runtime: Runtime,
    site: SiteDirectory,
}

impl Scene {
    pub(super) fn begin(reason: Reason, examples: &[&'static Example]) -> Self {
        let site = site("values: {late: }\nlayers: [{file: s.yaml.age}]\n== s.yaml\nlate: hidden");
        let mut other_program = None;
        match reason {
            Reason::Secret => {
                ["operators", "other"].into_iter().for_each(|name| site.generate_key(name));
                site.ok("secret encrypt s.yaml --local --host-key other -i operators");
            }
            Reason::Shutdown => {
                site.directory("machine/run/systemd/system");
                bus::serve(&site.path("bus"), site.replace("system-state", "stopping"));
            }
            Reason::PackageTool => other_program = Some(start_lock_holder(&site, "machine/var/lib/dpkg/lock")),
            Reason::OpenWriter => other_program = Some(start_lock_holder(&site, "edited")),
            Reason::Program => other_program = Some(start_lock_holder(&site, "machine/certbot.lock")),
            _ => {}
        }
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let mut scene = Self { reason, chains: Vec::new(), latch: Latch::default(), other_program, runtime, site };
        for example in examples {
            scene.chains.push((example, scene.start(example)));
        }
        scene
    }

    /// Assembles an example, with what the graph has to say for this reason.
    fn assemble(&self, example: &Example, reason: Option<Reason>, host: &Arc<HostServices>) -> Vertex {
        let (mut item, mut graph) = (example.moved_to(&self.site.path("disk")).0, json!({}));
        match reason {
            Some(Reason::UnknownKey) => {
                item["name"] = json!(*self.assemble(example, None, host).id.name);
                (graph["graph"], item["noop"]) = (json!("first-format"), json!(true));
            }
            Some(Reason::Value) => {
                graph["collect"] = json!([{"key": "late", "as": "late"}]);
                item[example.info.traits.foreign_fields[0]] = json!("{{ late }}");
            }
            Some(Reason::Secret) => {
                graph = json!({"values": {"late": null}, "layers": [{"file": "s.yaml.age"}]});
                item["sensitive"] = json!("{{ late == 'a' }}");
            }
            Some(Reason::HostFile) => {
                item["sensitive"] = json!(format!("{{{{ file({:?}) == 'a' }}}}", self.site.path("late")));
            }
            Some(Reason::Window) => {
                let hour = (local_second_of_week() / 3600 + 12) % 24;
                item["meta"] = json!({"window": format!("{hour}:00-{hour}:30")});
            }
            Some(Reason::Period) => item["meta"] = json!({"period": 86_400}),
            Some(Reason::Semaphore) => item["meta"] = json!({"sema": ["one"]}),
            Some(Reason::ClusterSemaphore) => item["meta"] = json!({"sema": ["cluster/one"]}),
            Some(Reason::Noop) => item["meta"] = json!({"noop": true}),
            _ => {}
        }
        graph["resources"] = json!({example.info.name: [item]});
        assemble_one(&graph, &self.site, host).0
    }

    /// A host that lacks the disk of the paths in an example. If that names none: of those that its kind has built in.
    /// For these the kernel has to say that /etc is no mount point.
    fn host_without_disk(&self, example: &Example) -> Arc<HostServices> {
        let (disk, machine) = (self.site.directory("disk"), format!("machines/{}", self.chains.len()));
        let mut points = vec![&*disk];
        if example.moved_to(&disk).1.is_empty() {
            points.extend(example.relations.written_paths().flat_map(|path| path.ancestors().skip(1)));
        }
        let lines: Vec<_> = points.iter().map(|point| format!("none {} tmpfs", point.display())).collect();
        self.site.write(&format!("{machine}/etc/fstab"), lines.join("\n"));
        host_on(&self.site, &machine)
    }

    fn start(&self, example: &Example) -> Chain {
        let reason = Some(self.reason).filter(|reason| example.is_subject_to(*reason));
        let host = match self.reason {
            Reason::Mount => self.host_without_disk(example),
            _ => host_on(&self.site, "machine"),
        };
        if self.reason == Reason::AgentRestart {
            host.safety.announce_restart();
        }
        let subject = self.assemble(example, reason, &host);
        let (mut chain, id) = (Chain::new(self.runtime.handle()), subject.id.clone());
        let paths = example.moved_to(&self.site.path("disk")).1;
        if self.reason == Reason::PackageTool {
            paths.iter().for_each(|path| self.site.write(&format!("{}.dpkg-new", path.display()), ""));
        }
        // After the same failure, a check that is proof has to clear it.
        chain.subject.lock().acts_out = reason.or(Some(self.reason).filter(|it| *it == Reason::Unfinished));
        chain.subject.lock().drift = GivenDrift {
            paths: example.info.traits.writes_contents().then_some(paths),
            edited_file: (reason == Some(Reason::OpenWriter)).then(|| self.site.path("edited")),
            removals: (reason == Some(Reason::Removals))
                .then(|| Removals { items: ["a", "b"].map(String::from).into(), ..Removals::default() }),
        };
        match reason {
            Some(Reason::Semaphore | Reason::OwnPackages | Reason::RunsLast) => {
                let (record, installs_package) = (SharedRecord::default(), self.reason == Reason::OwnPackages);
                record.lock().latch = Some(self.latch.clone());
                let vertex = record.vertex("bystander", ResourceTraits { installs_package, ..ResourceTraits::DEFAULT });
                chain.bystander = Some(Vertex { meta: subject.meta.clone(), ..vertex });
            }
            Some(Reason::ClusterSemaphore) => chain.engine.set_cluster_semaphores(Box::new(self.latch.clone())),
            Some(Reason::Pause | Reason::Unreadable) => {
                let everything = self.reason == Reason::Unreadable;
                chain.engine.set_paused(PausedVertices { everything, ids: [id.clone()].into() });
            }
            _ => {}
        }
        // A period begins with a success, and a shutdown stops what has been right.
        let was_ok = matches!(reason, Some(Reason::Period | Reason::Shutdown));
        chain.subject.lock().is_right = was_ok;
        // A refresh would end the period. A paused notifier sends none, so it is left from an earlier run.
        chain.notifier.lock().is_right = was_ok || self.reason == Reason::Unreadable;
        chain.load(subject, &BTreeSet::from_iter((self.reason == Reason::Unreadable).then_some(id)));
        if was_ok {
            chain.observe();
            chain.subject.lock().is_checked = false;
            let notifier = (self.reason == Reason::Shutdown).then_some(&chain.notifier);
            for record in [&chain.subject, &chain.successor].into_iter().chain(notifier) {
                record.lock().is_right = false;
                record.raise();
            }
        }
        chain
    }

    pub(super) fn observe(&self) -> Vec<(&'static Example, Observation)> {
        self.chains.iter().map(|(example, chain)| (*example, chain.observe())).collect()
    }

    /// Removes the reason. A gate has to notice that by itself.
    pub(super) fn end(&mut self) {
        let (mut chains, reason) = (std::mem::take(&mut self.chains), self.reason);
        chains.iter().for_each(|(_, chain)| chain.subject.lock().acts_out = None);
        self.latch.open();
        self.other_program = None;
        match reason {
            Reason::Mount => fs::remove_dir_all(self.site.path("machines")).unwrap(),
            Reason::Shutdown => drop(self.site.replace("system-state", "running")),
            Reason::Removals => {
                let guard = RemovalGuard::in_directory(&self.site.path("state"));
                guard.held().unwrap().iter().for_each(|removal| guard.accept(removal).unwrap());
            }
            _ => {}
        }
        for (example, chain) in chains.iter_mut().filter(|(example, _)| example.is_subject_to(reason)) {
            self.end_for(example, chain);
        }
        for (example, chain) in &chains {
            wait_until(&format!("{} goes on after {reason:?}", example.id), || chain.engine.is_settled());
        }
        self.chains = chains;
    }

    fn end_for(&self, example: &Example, chain: &mut Chain) {
        let plain = || self.assemble(example, None, &host_on(&self.site, "machine"));
        match self.reason {
            Reason::UnknownKey | Reason::Value | Reason::Secret | Reason::HostFile | Reason::Noop => {
                chain.load(plain(), &BTreeSet::new());
            }
            Reason::Window | Reason::AgentRestart => chain.restart(plain(), self.runtime.handle()),
            Reason::Period => {
                chain.notifier.lock().is_right = false;
                chain.notifier.raise();
            }
            Reason::NotReady | Reason::ReportedOnlyError | Reason::ReportedOnlyWarning | Reason::FailedJob => {
                chain.subject.raise()
            }
            Reason::Pause | Reason::Unreadable => chain.engine.set_paused(PausedVertices::default()),
            Reason::Removals | Reason::Failed | Reason::Unfinished | Reason::InUse => {
                chain.subject.lock().is_right = false;
                chain.engine.recheck(|_, state| !state.is_right());
            }
            _ => {}
        }
    }
}
