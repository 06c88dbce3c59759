//! What happens to the fleet, and when the judges are called.

use std::sync::Arc;
use std::time::Duration;

use mgmt_base::control::members::MemberRole;
use mgmt_testkit::random::Random;
use mgmt_testkit::wait::{delay_for, wait_until, wait_within};

use crate::tools::requirements::print_result;

use super::client::WritingClient;
use super::judges::{Complaints, FleetJudges, version_claimed_by};
use super::machines::{FleetMachine, FleetMachines, HOSTS, HostRole};
use super::operator::FleetOperator;
use super::site::{SiteEdit, SiteMistake, SiteVersion};

/// Until all checks are OK. It covers installing packages, and the delays between failed repairs.
const SETTLE_TIME_MAX: Duration = Duration::from_mins(5);
/// A complaint counts if it lasts this long. It covers a repair, an election, and the lease of an announcement.
const COMPLAINT_TIME_MAX: Duration = Duration::from_secs(40);
/// A judge starts many programs. This delay after a complaint leaves the processors to the hosts.
const JUDGE_INTERVAL: Duration = Duration::from_secs(1);
/// Gives the installed package a higher version, which its dependents still accept, and upgrades to that.
const UPGRADE_SCRIPT: &str = r#"cd $(mktemp -d); dpkg-deb -R /srv/offered/${package}_*.deb new
    sed -i "s/^Version: .*/Version: $(dpkg-query -W -f '${Version}' $package)+1/" new/DEBIAN/control
    dpkg-deb -Znone -b new; rm -r new
    apt-get install -qy -o DPkg::Lock::Timeout=60 -o DPkg::Options::=--force-confold ./new.deb; rm new.deb; sync -f /"#;
const AGE_CERTIFICATE: &str = "cd /etc/ssl
    openssl req -x509 -key private/shop.key -subj /CN=shop -addext subjectAltName=DNS:shop -days 3 -out old.crt
    mv old.crt shop.crt; systemctl reload nginx";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostOutage {
    Pause,
    Reboot,
    PowerCut,
    FullDisk,
    Partition,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum LifeEvent {
    Deploy(SiteEdit),
    BadDeploy(SiteMistake),
    PowerCutInDeploy,
    AptUpgrade,
    CertificateRenewal,
    KeyRenewal,
    EditByHand,
    /// Of one host or several.
    Outage(HostOutage),
    /// One host has an outage while a version is deployed.
    MissedDeploy(HostOutage),
    AddOrRemoveHost,
    Reinstall,
}

impl LifeEvent {
    /// Deals from shuffled decks, so that a life of a few dozen events has each sort.
    pub(super) fn draw(count: usize, random: &mut Random) -> Vec<Self> {
        use HostOutage::{FullDisk, Partition, Pause, PowerCut, Reboot};
        use SiteMistake::{Graph, Lockout, Migration, Nginx};
        let outages = [Pause, Reboot, PowerCut, FullDisk, Partition];
        let mut deck = vec![Self::PowerCutInDeploy, Self::CertificateRenewal, Self::KeyRenewal, Self::Reinstall];
        deck.extend([Self::AptUpgrade, Self::AddOrRemoveHost, Self::EditByHand, Self::EditByHand].repeat(2));
        deck.extend(SiteEdit::ALL.into_iter().chain([SiteEdit::Vhost, SiteEdit::Person]).map(Self::Deploy));
        deck.extend([Graph, Nginx, Migration, Lockout].map(Self::BadDeploy));
        deck.extend(outages.into_iter().chain([PowerCut]).map(Self::Outage));
        deck.extend(outages.map(Self::MissedDeploy));
        let shuffled = || {
            random.shuffle(&mut deck);
            deck.clone()
        };
        std::iter::repeat_with(shuffled).flatten().take(count).collect()
    }
}

pub(super) struct FleetLife<'a> {
    pub(super) machines: &'a FleetMachines,
    pub(super) client: &'a WritingClient<'a>,
    pub(super) operator: FleetOperator<'a>,
    pub(super) random: Random,
}

impl<'a> FleetLife<'a> {
    pub(super) fn run(&mut self, event: LifeEvent) {
        match event {
            LifeEvent::Deploy(edit) => {
                self.operator.deploy(self.operator.present_version().edited(edit, &mut self.random));
            }
            LifeEvent::BadDeploy(mistake) => {
                let version = SiteVersion { mistake: Some(mistake), ..self.next_version() };
                self.operator.deploy(version);
            }
            LifeEvent::PowerCutInDeploy => self.cut_power_in_deploy(),
            LifeEvent::AptUpgrade => {
                let machine = self.pick_machine(|_| true);
                let package = self.random.pick(&[service_of(&machine).0, "openssh-server", "nftables"]);
                print_result(&format!("  {package}"));
                machine.sh(&format!("package={package}; {UPGRADE_SCRIPT}"));
            }
            LifeEvent::CertificateRenewal => drop(self.pick_machine(|role| role == HostRole::Web).sh(AGE_CERTIFICATE)),
            LifeEvent::KeyRenewal => {
                self.operator.run("cluster rotate-ca");
                self.operator.run("deploy keys renew");
            }
            LifeEvent::EditByHand => {
                let machine = self.pick_machine(|_| true);
                self.edit_by_hand(&machine);
            }
            LifeEvent::Outage(outage) => {
                let mut struck = self.machines.all();
                self.random.shuffle(&mut struck);
                struck.truncate(self.random.pick(&[1, 2, 3, HOSTS.len()]));
                self.suffer(outage, &struck, None);
            }
            LifeEvent::MissedDeploy(outage) => {
                let (machine, version) = (self.random.pick(&self.machines.all()), self.next_version());
                self.suffer(outage, &[machine], Some(version));
            }
            LifeEvent::AddOrRemoveHost => self.add_or_remove_host(),
            LifeEvent::Reinstall => self.reinstall(),
        }
    }

    fn pick_machine(&mut self, fits: impl Fn(HostRole) -> bool) -> Arc<FleetMachine> {
        let mut machines = self.machines.all();
        machines.retain(|machine| fits(HostRole::of(machine.name)));
        let machine = self.random.pick(&machines);
        print_result(&format!("  {}", machine.name));
        machine
    }

    /// The present version with two edits of different sorts.
    fn next_version(&mut self) -> SiteVersion {
        let mut edits = SiteEdit::ALL;
        self.random.shuffle(&mut edits);
        self.operator.present_version().edited(edits[0], &mut self.random).edited(edits[1], &mut self.random)
    }

    fn edit_by_hand(&mut self, machine: &FleetMachine) {
        let unit = service_of(machine).1;
        let of_role = match HostRole::of(machine.name) {
            HostRole::Balancer => ["sed -i '/server web/d' /etc/haproxy/haproxy.cfg", "apt-get purge -qy haproxy"],
            HostRole::Database => {
                ["sed -i /samenet/d /etc/postgresql/*/*/pg_hba.conf", "rm /etc/postgresql/*/*/conf.d/*"]
            }
            HostRole::Web => ["sed -i 's/200 \"/&edited/' /etc/nginx/conf.d/*.conf", "rm -r /etc/nginx/conf.d/*"],
        };
        // The agent may be quicker with the service, and so cancel the job of the command.
        let mut edits = Vec::from(of_role.map(|edit| format!("{edit}; systemctl reload {unit} || :")));
        edits.extend(["stop", "kill -s KILL"].map(|verb| format!("systemctl {verb} {unit} || :")));
        edits.extend(["nft flush ruleset", ": >~anna/.ssh/authorized_keys"].map(str::to_owned));
        let edit = self.random.pick(&edits);
        print_result(&format!("  {}: {edit}", machine.name));
        machine.sh(&edit);
    }

    /// Whether `mgmt members` allows these hosts to fail.
    fn can_spare(&self, names: &[&str]) -> bool {
        let list = self.operator.members();
        let masters = list.members.iter().filter(|it| it.role == MemberRole::Master && names.contains(&&*it.host));
        Some(masters.count() as u64) <= list.may_fail
    }

    fn suffer(&mut self, outage: HostOutage, struck: &[Arc<FleetMachine>], version: Option<SiteVersion>) {
        let names = Vec::from_iter(struck.iter().map(|machine| machine.name));
        let keeps_quorum = outage == HostOutage::Pause || self.can_spare(&names);
        print_result(&format!("  {names:?}{}", if keeps_quorum { "" } else { ", more than may fail" }));
        struck.iter().for_each(|machine| self.begin_outage(outage, machine, &names));
        delay_for(self.random.millis(0, 8_000));
        let judges = self.judges_without(&names);
        if keeps_quorum {
            self.assert_content(COMPLAINT_TIME_MAX, || judges.mesh());
            version.into_iter().for_each(|version| self.operator.deploy(version));
        }
        let is_reachable = matches!(outage, HostOutage::Pause | HostOutage::FullDisk);
        self.judge_service(&judges, &if is_reachable { self.machines.all() } else { judges.healthy.clone() });
        // The hosts are not OK, and the laptop can still log in everywhere.
        if outage == HostOutage::Pause {
            self.judge_views();
        }
        struck.iter().for_each(|machine| self.end_outage(outage, machine));
    }

    fn begin_outage(&mut self, outage: HostOutage, machine: &FleetMachine, all_struck: &[&str]) {
        match outage {
            HostOutage::Pause => {
                machine.sh("mgmt pause");
                self.edit_by_hand(machine);
            }
            HostOutage::Reboot => machine.control("stop", &[]),
            HostOutage::PowerCut => machine.cut_power(),
            HostOutage::FullDisk => machine.disk.lock().unwrap().fill(),
            HostOutage::Partition => self.machines.cut_off(all_struck),
        }
    }

    fn end_outage(&self, outage: HostOutage, machine: &FleetMachine) {
        match outage {
            HostOutage::Pause => drop(machine.sh("mgmt resume")),
            HostOutage::Reboot | HostOutage::PowerCut => self.machines.switch_on(machine),
            HostOutage::FullDisk => machine.disk.lock().unwrap().free_space(),
            HostOutage::Partition => self.machines.network.heal(),
        }
    }

    /// The deploy may fail, for example if it went through that host. Then the next one must succeed.
    fn cut_power_in_deploy(&mut self) {
        let (machine, version, machines) = (self.pick_machine(|_| true), self.next_version(), self.machines);
        let (delay, next) = (self.random.millis(0, 6_000), version.clone().edited(SiteEdit::Text, &mut self.random));
        let number = self.operator.prepare(version);
        let output = std::thread::scope(|scope| {
            scope.spawn(|| {
                delay_for(delay);
                machine.cut_power();
                machines.switch_on(&machine);
            });
            self.operator.try_deploy(number)
        });
        if output.code != 0 {
            print_result(&format!("  the deploy has ended with {}: {}", output.code, output.err));
            self.assert_content(SETTLE_TIME_MAX, || self.judges_without(&[]).mesh());
            self.operator.deploy(next);
        }
    }

    /// The fleet has five hosts, one more, or one less.
    fn add_or_remove_host(&mut self) {
        let present = self.machines.all();
        let absent = Vec::from_iter(HOSTS.into_iter().filter(|name| present.iter().all(|it| it.name != *name)));
        if self.random.below(2) < absent.len() {
            let name = self.random.pick(&absent);
            print_result(&format!("  {name} comes"));
            self.machines.install(name);
            self.operator.enroll_all("");
        } else {
            let machine = self.pick_machine(|role| role == HostRole::Web);
            self.operator.run(&format!("enroll --remove {}", machine.name));
            let judges = FleetJudges { machines: self.machines, healthy: vec![Arc::clone(&machine)] };
            self.assert_content(Duration::ZERO, || judges.uploads(&self.client.acknowledged()));
            self.machines.scrap(machine.name);
        }
    }

    /// The database keeps its disk, and loses only the state of mgmt.
    fn reinstall(&mut self) {
        let name = self.pick_machine(|_| true).name;
        if !self.can_spare(&[name]) {
            self.operator.run(&format!("enroll --remove {name}"));
        }
        if HostRole::of(name) == HostRole::Database {
            self.machines.get(name).sh("! systemctl -q is-active mgmt || systemctl stop mgmt; rm -r /var/lib/mgmt");
        } else {
            self.machines.scrap(name);
            self.machines.install(name);
        }
        self.operator.enroll_all("");
    }

    pub(super) fn judges_without(&self, struck: &[&str]) -> FleetJudges<'a> {
        let healthy = self.machines.all().into_iter().filter(|machine| !struck.contains(&machine.name)).collect();
        FleetJudges { machines: self.machines, healthy }
    }

    /// Each host must become OK with the version that is done, without repairs by hand. The client must get through again.
    pub(super) fn settle_and_judge(&self) {
        let (judges, before) = (self.judges_without(&[]), self.client.acknowledged().counts());
        for machine in &judges.healthy {
            self.assert_content(SETTLE_TIME_MAX, || match version_claimed_by(machine) {
                Ok(number) if number == self.operator.done => Vec::new(),
                other => {
                    if let Err(check) = &other {
                        self.operator.accept_restored_access(machine.name, check);
                    }
                    vec![format!("{} is not OK with version {}: {other:?}", machine.name, self.operator.done)]
                }
            });
        }
        self.judge_service(&judges, &judges.healthy);
        self.assert_content(COMPLAINT_TIME_MAX, || judges.access(&self.operator.present_version()));
        self.assert_content(COMPLAINT_TIME_MAX, || judges.mesh());
        wait_until("the client has made a write of each sort", || {
            self.client.acknowledged().counts().into_iter().zip(before).all(|(now, before)| now > before)
        });
        self.assert_content(Duration::ZERO, || judges.data(&self.client.acknowledged()));
    }

    /// The views are read one after the other, so they may differ while the health of a host changes.
    pub(super) fn judge_views(&self) {
        let judges = self.judges_without(&[]);
        self.assert_content(COMPLAINT_TIME_MAX, || judges.views());
    }

    fn judge_service(&self, judges: &FleetJudges<'_>, machines: &[Arc<FleetMachine>]) {
        for machine in machines {
            self.assert_content(COMPLAINT_TIME_MAX, || judges.service(machine, &self.operator.versions));
        }
    }

    #[track_caller]
    fn assert_content(&self, within: Duration, judge: impl Fn() -> Complaints) {
        let mut complaints = Vec::new();
        wait_within(within, || {
            if !complaints.is_empty() {
                delay_for(JUDGE_INTERVAL);
            }
            complaints = judge();
            complaints.is_empty()
        });
        let state = || self.machines.on_laptop("exec 2>&1; mgmt status; mgmt deploy status").out;
        assert!(complaints.is_empty(), "{}\n\n{}", complaints.join("\n"), state());
    }
}

/// Its package, and its unit.
fn service_of(machine: &FleetMachine) -> (&'static str, &'static str) {
    match HostRole::of(machine.name) {
        HostRole::Balancer => ("haproxy", "haproxy"),
        HostRole::Database => ("postgresql-15", "postgresql@15-main"),
        HostRole::Web => ("nginx", "nginx"),
    }
}
