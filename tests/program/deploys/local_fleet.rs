//! Agents on this machine that obey one site. Each has a directory of its own for the files of the graph.

use std::fs;
use std::path::PathBuf;

use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::site_operator::SiteOperator;
use mgmt_testkit::wait::{WAIT_MAX, wait_within};

pub(crate) struct LocalFleet {
    pub(crate) hosts: HostProcesses,
    pub(crate) anna: SiteOperator,
    pub(crate) site: String,
    pub(crate) scratch: tempfile::TempDir,
}

impl LocalFleet {
    /// Starts `lb1`, which founds the mesh, and these further hosts with the options of their tokens.
    pub(crate) fn start(others: &[(&str, &str)]) -> Self {
        Self::start_with(|founder| founder, others)
    }

    /// The same with a changed recipe of the founder.
    pub(crate) fn start_with(change: impl FnOnce(HostRecipe) -> HostRecipe, others: &[(&str, &str)]) -> Self {
        let (scratch, mut hosts) = (tempfile::tempdir().unwrap(), HostProcesses::default());
        let founder = recipe(scratch.path(), "lb1").with_args(&["--new-cluster"]);
        hosts.start(change(founder.clone())).recipe.args.pop();
        hosts.wait_until_formed(1, 0);
        let anna = SiteOperator::new(scratch.path(), "anna", &founder);
        let mut fleet = Self { hosts, site: anna.init_site(), anna, scratch };
        fleet.join_all(others);
        fleet
    }

    /// Starts these hosts, and waits until all hosts obey.
    pub(crate) fn join_all(&mut self, others: &[(&str, &str)]) {
        others.iter().for_each(|(name, options)| self.join(name, options));
        self.wait_until("all hosts obey", || {
            self.anna.json("deploy status")["hosts"].as_object().unwrap().len() == self.hosts.0.len()
        });
    }

    pub(crate) fn join(&mut self, name: &str, options: &str) {
        let recipe = recipe(self.scratch.path(), name);
        recipe.run_command(self.anna.join_line(options)).shows(0, &["it obeys site prod"]);
        self.hosts.start(recipe);
    }

    pub(crate) fn recipe(&self, host: &str) -> &HostRecipe {
        &self.hosts.0[host].recipe
    }

    pub(crate) fn path(&self, host: &str, name: &str) -> PathBuf {
        self.scratch.path().join("files").join(host).join(name)
    }

    pub(crate) fn read(&self, host: &str, name: &str) -> Option<String> {
        fs::read_to_string(self.path(host, name)).ok()
    }

    /// The text of a graph, in which `HERE` is the directory of each host.
    pub(crate) fn graph(&self, resources: &str) -> String {
        let here = format!("{}/files/{{{{ facts.labels.name }}}}", self.scratch.path().display());
        format!("deploy: {{site: prod, soak: 0.2}}\nresources:\n{}", resources.replace("HERE", &here))
    }

    pub(crate) fn write_site(&self, resources: &str) {
        self.anna.write("site/graph.yaml", self.graph(resources));
    }

    /// Writes a site whose only file is `motd`, which a source file fills.
    pub(crate) fn write_motd(&self, operator: &SiteOperator, text: &str) {
        operator
            .write("site/graph.yaml", self.graph("  file:\n  - {name: motd, path: 'HERE/motd', source: files/motd}\n"));
        operator.write("site/files/motd", text);
    }

    #[track_caller]
    pub(crate) fn deploy_motd(&self, text: &str) {
        self.write_motd(&self.anna, text);
        self.anna.run("deploy site").shows(0, &["Deploy complete"]);
    }

    #[track_caller]
    pub(crate) fn wait_until(&self, what: &str, condition: impl FnMut() -> bool) {
        assert!(
            wait_within(WAIT_MAX, condition).is_some(),
            "waited in vain until {what}\n{}",
            self.anna.run("deploy status").out
        );
    }

    #[track_caller]
    pub(crate) fn wait_for_motd(&self, host: &str, text: &str) {
        self.wait_until(&format!("{host} has {text}"), || self.read(host, "motd").as_deref() == Some(text));
    }
}

impl Drop for LocalFleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.hosts.0.values().for_each(|host| eprintln!("== {}\n{}", host.host(), host.log_tail()));
        }
    }
}

fn recipe(scratch: &std::path::Path, name: &str) -> HostRecipe {
    fs::create_dir_all(scratch.join("files").join(name)).unwrap();
    HostRecipe::new(&scratch.join(format!("state-{name}")), name)
        .with_args(&["--host-key", &scratch.join("anna/host_key").to_string_lossy()])
        .with_args(&["--listen", "127.0.0.1:0", "--label", &format!("name={name}")])
}
