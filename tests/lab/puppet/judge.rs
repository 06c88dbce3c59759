//! Puppet is the judge, in both directions: after either tool has applied a site, the other one finds nothing to change.
//!
//! The sites with public modules take minutes, so they are part of `.ci/release`.

use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, Instant};

use mgmt_testkit::wait::wait_until;

use super::hosts::{PUPPET_NEEDS, boot, repository};
use crate::tools::requirements::print_result;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

struct JudgedSite {
    /// The manifest or control repository.
    code: &'static str,
    /// How `puppet apply` gets it.
    for_puppet: &'static str,
    packages: &'static str,
    /// The public modules that it uses, by the names of their packages after `puppet-module-`.
    modules: &'static str,
    preparation: &'static str,
    /// What Puppet reports in every run, also after its own.
    lasting_notice: Option<&'static str>,
}

impl JudgedSite {
    fn boot(&self, repository: &tempfile::TempDir) -> SystemdHost {
        let host = boot(&[]);
        host.attach_repository(repository.path().to_str().unwrap());
        if !self.modules.is_empty() {
            host.sh(&format!("apt-get install -qy --no-install-recommends {}", self.module_packages()));
        }
        host.sh(self.preparation);
        host
    }

    fn module_packages(&self) -> String {
        self.modules.split_whitespace().map(|module| format!(" puppet-module-{module}")).collect()
    }

    /// Runs Puppet, and returns its changes and errors. With `--noop`, its exit code does not tell of changes.
    fn puppet(&self, host: &SystemdHost, options: &str) -> Vec<String> {
        let output = host.shell(&format!("LC_ALL=C.UTF-8 puppet apply --color=false {options} {}", self.for_puppet));
        assert!(output.contains("Applied catalog"), "{output}");
        let is_finding = |line: &&str| {
            line.starts_with("Notice: /Stage") || (line.starts_with("Error: ") && !line.contains("Facter"))
        };
        let is_lasting = |line: &&str| self.lasting_notice.is_some_and(|notice| line.contains(notice));
        output.lines().filter(is_finding).filter(|line| !is_lasting(line)).map(str::to_owned).collect()
    }

    /// Returns the host that mgmt has made, and the one that Puppet has made.
    fn judge(&self) -> [SystemdHost; 2] {
        let repository = repository(&format!("{}{}", self.packages, self.module_packages()));
        let ours = self.boot(&repository);
        ours.sh(&format!("mgmt apply --puppet {}", self.code));
        assert_eq!(self.puppet(&ours, "--noop"), [""; 0], "after mgmt");
        let theirs = self.boot(&repository);
        let errors: Vec<_> = self.puppet(&theirs, "").into_iter().filter(|line| line.starts_with("Error")).collect();
        assert_eq!(errors, [""; 0]);
        // Without a store, Puppet ignores the host keys that the module ssh exports and collects.
        let except = if self.packages.contains("openssh-server") { "--except sshkey" } else { "" };
        let plan =
            theirs.run_any(&["sh", "-c", &format!("mgmt plan --detailed-exitcode --puppet {} {except}", self.code)]);
        assert_eq!(plan.code, 0, "after Puppet: {}{}", plan.out, plan.err);
        [ours, theirs]
    }
}

#[test]
fn all_types_agree() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS, SITE_NEEDS);
    let site = JudgedSite {
        code: "/srv/sites/core",
        for_puppet: "--environmentpath /srv/sites --environment core /srv/sites/core/manifests",
        packages: "cron hello",
        modules: "",
        preparation: ". /srv/sites/core/prepare.sh",
        // A purge without `force` keeps directories.
        lasting_notice: Some("File[/srv/old/purged/sub]/ensure"),
    };
    let [ours, theirs] = site.judge();
    // The judge sees only what is managed. This also shows what each tool has left alone.
    let state = "cd /srv; find old made copy -printf '%p %y %m %u %l\\n' | sort; cat made/joined made/late old/kept old/lines old/app.ini
        id -Gn old; id -Gn daemon; getent passwd bela | cut -d: -f5-; stat -c %a /run/noted; cat /run/greeter.starts";
    assert_eq!(ours.sh(state), theirs.sh(state));
    assert_eq!(ours.sh("stat -c %a /var/lib/mgmt/*/apply/catalog.json"), "600\n");
    ours.sh(
        "mgmt import /var/lib/mgmt/*/apply/catalog.json >/srv/site.yaml; mgmt plan --detailed-exitcode /srv/site.yaml",
    );
    assert!(!ours.read("/srv/site.yaml").unwrap().contains("hunter2"));

    ours.sh("rm /run/noted /srv/settings/* /srv/greeting");
    let plan = ours.sh("mgmt plan --except profile::files /var/lib/mgmt/*/apply/catalog.json; rm /run/checked-by-*");
    assert!(plan.contains("~ puppet[Lab_setting[parent]]: would change: differs in value"), "{plan}");
    assert_eq!(ours.sh("ls /srv/settings"), "", "a check changes nothing");
    let log = ours.sh("mgmt -vv apply --except profile::files /var/lib/mgmt/*/apply/catalog.json 2>&1");
    assert_eq!(
        ours.sh("ls /run/checked-by-* | wc -l; ls /srv/settings | wc -l"),
        "1\n22\n",
        "one process forks all checks"
    );
    assert!(log.matches("Puppet gets a batch").count() < 22, "22 checks and 22 repairs share batches: {log}");
    assert_eq!(
        ours.sh("ls /run/noted; cat /run/greeter.starts"),
        "/run/noted\nhello\nhello\n",
        "the class is refreshed"
    );
}

#[test]
#[ignore = "long: .ci/release puppet"]
fn a_web_site_agrees() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS, SITE_NEEDS);
    let site = JudgedSite {
        code: "/srv/sites/web.pp",
        lasting_notice: None,
        for_puppet: "/srv/sites/web.pp",
        packages: "apache2 haproxy memcached mariadb-server openssh-server mime-support ntp systemd-timesyncd-",
        modules: "puppetlabs-apache puppetlabs-mysql puppetlabs-ntp puppetlabs-haproxy saz-ssh saz-memcached",
        // A host of the lab must not set the clock.
        preparation: "dpkg --remove --force-depends systemd-timesyncd; mkdir -p /etc/systemd/system/ntpsec.service.d
            printf '[Unit]\\nConditionCapability=\\n[Service]\\nType=simple\\nPIDFile=\\nExecStart=\\nExecStart=/bin/sleep infinity\\n' >/etc/systemd/system/ntpsec.service.d/lab.conf",
    };
    let [ours, theirs] = site.judge();
    drop(theirs);
    measure(&site, &ours);
}

/// Prints the time of a run that finds nothing to do, and the time until a damaged file is whole again.
fn measure(site: &JudgedSite, host: &SystemdHost) {
    // The host keys exist only since the first run.
    host.sh("mgmt apply --puppet /srv/sites/web.pp; cp /var/lib/mgmt/*/apply/catalog.json /srv/web.json");
    let native = "mgmt apply /srv/web.json --except mysql_user,mysql_datadir,sshkey";
    for line in [
        "puppet apply /srv/sites/web.pp",
        "puppet apply --catalog /srv/web.json",
        "mgmt apply --puppet /srv/sites/web.pp",
        "mgmt apply /srv/web.json",
        native,
    ] {
        let time = || {
            host.sh(&format!("s=$(date +%s%N); {line} >/dev/null 2>&1; echo $(($(date +%s%N) - s))"))
                .trim()
                .parse()
                .unwrap()
        };
        let mut times: [u64; 3] = std::array::from_fn(|_| time());
        times.sort_unstable();
        print_result(&format!("nothing to do, median of 3: {:.2?} for {line}", Duration::from_nanos(times[1])));
    }
    host.start_agent("/srv/web.json --no-network");
    let path = host.path("/etc/memcached.conf");
    let whole = std::fs::read(&path).unwrap();
    let mut times: [Duration; 5] = std::array::from_fn(|_| {
        // systemd refuses a sixth start within ten seconds.
        host.sh("sleep 3");
        host.wait_until_right();
        let (inode, start) = (path.metadata().unwrap().ino(), Instant::now());
        std::fs::write(&path, "damaged").unwrap();
        while path.metadata().unwrap().ino() == inode && start.elapsed().as_secs() < 60 {
            std::thread::yield_now();
        }
        let time = start.elapsed();
        wait_until("it is whole", || std::fs::read(&path).unwrap() == whole);
        time
    });
    times.sort_unstable();
    host.sh("systemctl stop agent; echo damaged >/etc/memcached.conf");
    let start = Instant::now();
    assert!(!site.puppet(host, "").is_empty());
    print_result(&format!(
        "a damaged file is whole after {times:.1?}; a run of Puppet that repairs it takes {:.1?}",
        start.elapsed()
    ));
}

#[test]
#[ignore = "long: .ci/release puppet"]
fn a_database_site_agrees() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS, SITE_NEEDS);
    let site = JudgedSite {
        code: "/srv/sites/database.pp",
        lasting_notice: None,
        for_puppet: "/srv/sites/database.pp",
        packages: "postgresql-15 postgresql-client-15 postgresql-common postgresql-client-common",
        modules: "puppetlabs-postgresql puppetlabs-apt puppetlabs-augeas-core",
        preparation: "apt-get purge -qy 'postgresql*'; rm -rf /etc/postgresql /var/lib/postgresql",
    };
    drop(site.judge());
}

#[test]
#[ignore = "long: .ci/release puppet"]
fn a_base_site_agrees() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS, SITE_NEEDS);
    let site = JudgedSite {
        code: "/srv/sites/base.pp",
        lasting_notice: None,
        for_puppet: "/srv/sites/base.pp",
        packages: "gnupg",
        modules: "puppetlabs-apt puppetlabs-augeas-core camptocamp-systemd",
        preparation: "true",
    };
    drop(site.judge());
}
