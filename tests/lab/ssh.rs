//! An operator's laptop, and hosts that have nothing but sshd.

mod ansible;
mod apply;
mod clones;
mod enroll;
mod lockouts;
mod plans;
mod rollback_property;
mod rollbacks;
mod skipped_hosts;
mod two_sites;

use std::ops::Index;

use mgmt_testkit::process::ProgramOutput;

use crate::tools::network::LabNetwork;
use crate::tools::requirements::Requirement;
use crate::tools::systemd_host::{SystemdHost, script};

pub(crate) const SSH_NEEDS: &[Requirement] = &[
    Requirement::Program("ssh", "openssh-client"),
    Requirement::Program("strip", "binutils"),
    Requirement::Program("python3", "python3"),
];
const PASSWORD: &str = "pass 'word$";

/// The laptop knows each host by its name and its key, and may log in there as root.
struct SshHosts {
    hosts: Vec<(&'static str, SystemdHost)>,
    laptop: SystemdHost,
    network: LabNetwork,
    _repository: tempfile::TempDir,
}

impl SshHosts {
    /// All machines can install the packages.
    fn boot(names: &[&'static str], packages: &[&str]) -> Self {
        let (repository, network) = (tempfile::tempdir().unwrap(), LabNetwork::new(names.len() + 1));
        let path = repository.path().to_str().unwrap();
        script("packagekit-repo", &["new", path]);
        script("packagekit-repo", &[&["debian", path, "openssh-server"], packages].concat());
        let boot = |name: &str, number: usize| {
            let host = SystemdHost::boot_with(&["--netns", &network.namespace(number), "--size", "2G"]);
            host.attach_repository(path);
            host.sh(&format!(
                "hostname {name}; echo {name} >/etc/hostname; echo 127.0.1.1 {name} debian >>/etc/hosts; : >/etc/resolv.conf
                rm -rf /var/lib/mgmt /etc/mgmt /etc/ssh/ssh_host_* /var/lib/man-db/auto-update ~root/.ssh ~root/.config"
            ));
            host
        };
        let laptop = boot("laptop", names.len() + 1);
        let key = laptop.sh("strip /usr/local/bin/mgmt; mount -t tmpfs -o mode=700 home ~root
            ssh-keygen -qt ed25519 -N '' -C anna -f ~root/.ssh/id_ed25519; cat ~root/.ssh/id_ed25519.pub");
        let prepare = |name: &'static str, number: usize| {
            let host = boot(name, number);
            let own = host.sh(&format!(
                "rm /usr/local/bin/mgmt; mkdir ~root/.ssh; echo '{}' >~root/.ssh/authorized_keys
                apt-get install -qy openssh-server >/dev/null; cat /etc/ssh/ssh_host_ed25519_key.pub",
                key.trim()
            ));
            let address = network.address(number);
            laptop.sh(&format!(
                "echo {address} {name} >>/etc/hosts; echo '{name},{address} {}' >>~root/.ssh/known_hosts",
                own.trim()
            ));
            (name, host)
        };
        let hosts = std::thread::scope(|scope| {
            let threads: Vec<_> =
                names.iter().zip(1..).map(|(name, number)| scope.spawn(move || prepare(name, number))).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        Self { hosts, laptop, network, _repository: repository }
    }

    /// Runs a line in the home of the laptop, without a terminal. `out` has the messages too.
    fn run(&self, line: &str) -> ProgramOutput {
        self.laptop.run_any(&["sh", "-c", &format!("export HOME=~root no_proxy='*'; cd; exec 2>&1; {line}")])
    }

    /// The line must end with this code, and print these texts.
    #[track_caller]
    fn expect(&self, line: &str, code: i32, texts: &[&str]) -> String {
        let ProgramOutput { code: real, out, .. } = self.run(line);
        assert!(
            real == code && texts.iter().all(|text| out.contains(text)),
            "`{line}`: not {code} with {texts:?}, but {real}:\n{out}"
        );
        out
    }

    /// Runs a command at a terminal, and gives each answer once its question is on the screen.
    #[track_caller]
    fn answer(&self, command: &str, answers: &[(&str, &str)], texts: &[&str]) {
        let typing = answers
            .iter()
            .map(|(text, line)| format!("until grep -qs -e '{text}' -e code screen; do sleep 0.1; done; echo {line};"));
        let typing: String = typing.collect();
        let session = format!("script -qec '{command}; echo code $?' /dev/null");
        self.expect(&format!("rm -f screen; {{ {typing} }} | {session} >screen; cat screen"), 0, texts);
    }

    #[track_caller]
    fn wait_for(&self, line: &str, text: &str) {
        self.laptop.wait_for(&format!("export HOME=~root; cd; {line}"), text);
    }

    /// Starts a line on the laptop. Its process is in `NAME.pid`, its output in `NAME.log`, and then its code too.
    fn start(&self, name: &str, line: &str) {
        let script = format!(
            "cd; sh -c 'echo $$ >{name}.pid; exec {line}' >{name}.log 2>&1; echo \"ended with $?\" >>{name}.log"
        );
        self.laptop.write(&format!("/tmp/{name}.sh"), &script);
        self.expect(&format!("rm -f {name}.log; systemd-run -q --uid=root -E HOME=$HOME sh /tmp/{name}.sh"), 0, &[]);
    }

    /// Waits for the end of such a line.
    #[track_caller]
    fn finish(&self, name: &str, code: i32, texts: &[&str]) {
        self.wait_for(&format!("cat {name}.log"), "ended with");
        self.expect(&format!("cat {name}.log"), 0, &[texts, &[&format!("ended with {code}\n")]].concat());
    }

    fn write_site(&self, graph: &str) {
        self.laptop.write("/srv/site/graph.yaml", graph);
    }

    /// Adds the user `ops`, who has the laptop's key, this shell and this rule of sudo.
    fn add_user(&self, host: &str, shell: &str, rule: &str) {
        self[host].write("/run/password", &format!("ops:{PASSWORD}\n"));
        self[host].sh(&format!(
            "apt-get install -qy sudo {shell}; useradd -m -s $(which {shell}) ops; chpasswd </run/password; rm /run/password
            cp -r ~root/.ssh ~ops; chown -R ops ~ops; echo 'ops ALL=(ALL) {rule}' >/etc/sudoers.d/ops"
        ));
    }
}

impl Index<&str> for SshHosts {
    type Output = SystemdHost;

    fn index(&self, name: &str) -> &SystemdHost {
        &self.hosts.iter().find(|(other, _)| *other == name).unwrap().1
    }
}
