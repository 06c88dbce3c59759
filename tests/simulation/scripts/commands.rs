//! Operators take hosts away at random, among faults, through the code that the commands use.
//!
//! Lasting faults hit only as many masters as the leader says may fail. So whenever the writes stop, that number was
//! wrong, or a command has cost the majority.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use mgmt_consensus::testing::SimRuntime;
use mgmt_mesh::members::release::{ReleaseClient, ReleaseError};
use mgmt_store::{CommandBody, Key};
use mgmt_testkit::random::Random;
use openraft::AsyncRuntime as _;

use crate::checks::{RuleResult, violated};
use crate::host::name_of;
use crate::scripts::mesh::{AGENT, PATIENCE, ScriptHost, ScriptMesh, name, pause, peer};

/// A mesh soon runs out of hosts, so a seed has several.
const MESHES: usize = 4;
const ROUNDS: usize = 4;
/// That of the program for the write that removes a host.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time the leader no longer works on the request of a command that has failed.
const REQUEST_END_S: u64 = 25;

#[derive(Debug, Clone, Copy)]
enum HostCommand {
    Remove,
    Leave,
    /// `join` on the host itself, or `setup --remove`.
    Stop,
    /// `join` on another machine, with a token that replaces the host.
    Replace,
}

impl HostCommand {
    /// Returns whether it has succeeded.
    async fn run(self, on: ScriptHost, target: usize) -> bool {
        let (leader, host) = (ReleaseClient(&on.replica), name_of(target));
        let released = match self {
            Self::Remove => leader.before_removal(&host).await,
            Self::Leave => leader.before_leaving().await,
            Self::Stop => return leader.before_stopping().await.is_ok(),
            Self::Replace => {
                for _ in 0..30 {
                    match leader.before_replacement(&host).await {
                        Err(ReleaseError::Unfinished | ReleaseError::NoQuorum) => pause(1).await,
                        result => return result.is_ok(),
                    }
                }
                return false;
            }
        };
        released.is_ok()
            && on.client.call(CommandBody::PeerRemove { host: name(target) }, REMOVAL_TIMEOUT).await.is_ok()
    }
}

struct OperatedMesh {
    mesh: ScriptMesh,
    random: Random,
    crashed: BTreeSet<usize>,
    /// What has happened, as evidence.
    story: Vec<String>,
}

impl OperatedMesh {
    async fn formed(seed: u64, masters: u8) -> RuleResult<Self> {
        let mesh = ScriptMesh::formed(seed, masters, 0).await?;
        Ok(Self { mesh, random: Random::new(seed), crashed: BTreeSet::new(), story: Vec::new() })
    }

    /// In random order.
    fn running(&mut self) -> Vec<usize> {
        let mut hosts: Vec<_> = self.mesh.hosts.keys().copied().collect();
        self.random.shuffle(&mut hosts);
        hosts
    }

    fn record(&mut self, event: String) {
        let running = self.running();
        let Some(leader) = running.first().map(|_| self.mesh.leader()) else { return };
        let status = self.mesh[leader].replica.status();
        let ids: Vec<_> = status.members().map(|(id, member)| (id, &member.host)).collect();
        self.story
            .push(format!("{event}; running {running:?}; h{leader} has the voters {:?} of {ids:?}", status.voters()));
    }

    async fn check_writes(&mut self, rule: &'static str) -> RuleResult {
        // By then the leader knows which hosts are gone.
        pause(2).await;
        for _ in (0..PATIENCE.as_secs()).filter(|_| !self.mesh.hosts.is_empty()) {
            let key = Key::parse("k/a").expect("it is a key");
            let put = CommandBody::Put { key, value: b"1"[..].into(), lease: None };
            if self.mesh[self.mesh.leader()].client.call(put, Duration::from_secs(1)).await.is_ok() {
                return Ok(());
            }
            pause(1).await;
        }
        self.record("no write succeeds".to_owned());
        violated(rule, self.story.join("\n  "))
    }

    async fn add_host(&mut self) -> RuleResult {
        let host = self.mesh.disks.len();
        self.record(format!("h{host} joins"));
        self.mesh.add(host).await
    }

    async fn transfer_leadership(&mut self) {
        let to = self.running()[0];
        if let Some(group) = self.mesh[self.mesh.leader()].replica.group() {
            let result = group.transfer_leadership(self.mesh[to].replica.id()).await;
            self.record(format!("h{to} is asked to lead: {result:?}"));
        }
        SimRuntime::sleep(self.random.millis(20, 500)).await;
    }

    /// Asks how many masters may fail, and at once crashes or isolates that many.
    async fn fail_masters(&mut self) -> RuleResult {
        let running = self.running();
        let Some(count) = ReleaseClient(&self.mesh[running[0]].replica).count_votes().await else { return Ok(()) };
        let heard = self.running().into_iter().filter(|host| count.hears(&name_of(*host)));
        for host in heard.take(count.may_fail().unwrap_or(0)) {
            self.record(format!("h{host} fails, as {:?} may", count.may_fail()));
            if self.random.chance(70) {
                self.mesh.kill(host);
                self.crashed.insert(host);
            } else {
                self.mesh.cut(&[host], &Vec::from_iter((0..AGENT).filter(|other| *other != host)));
            }
        }
        self.check_writes("as many masters may fail as the leader says").await
    }

    async fn heal(&mut self) -> RuleResult {
        self.record("all faults end".to_owned());
        self.mesh.heal();
        for host in std::mem::take(&mut self.crashed) {
            self.mesh.start(host).await;
        }
        self.check_writes("a healed mesh writes").await
    }

    /// Two masters have a turn at the same time. An only master is left out, because it may stop the writes.
    async fn reboot_masters(&mut self) -> RuleResult {
        let mut masters = self.running();
        masters.retain(|host| {
            let status = self.mesh[*host].replica.status();
            let mut sets = status.committed_membership.membership().get_joint_config().clone();
            sets.extend(status.voters());
            !sets.is_empty() && sets.iter().all(|set| set.len() > 1 && set.contains(&status.id))
        });
        let mut rebooting = Vec::new();
        for host in masters.into_iter().take(2) {
            let ahead: Vec<_> = rebooting.iter().copied().map(name_of).collect();
            if ReleaseClient(&self.mesh[host].replica).before_reboot(&ahead).await.is_none() {
                rebooting.push(host);
            }
        }
        self.record(format!("{rebooting:?} reboot"));
        rebooting.iter().for_each(|host| self.mesh.kill(*host));
        self.crashed.extend(rebooting);
        self.check_writes("no reboot stops the writes").await
    }

    /// Gives these commands at the same time, each for a host. Returns whether all have succeeded.
    async fn give(&mut self, commands: &[(HostCommand, usize)], is_disturbed: bool) -> RuleResult<bool> {
        self.record(format!("{commands:?}"));
        let mut tasks = Vec::new();
        for &(command, target) in commands {
            let is_own = matches!(command, HostCommand::Leave | HostCommand::Stop);
            let Some(on) = self.running().into_iter().find(|host| (*host == target) == is_own) else { continue };
            let (on, network) = (self.mesh[on].clone(), self.mesh.network.clone());
            tasks.push(on.life.clone().run(async move {
                command.run(on, target).await.then_some(target).inspect(|_| network.unplug(peer(target)))
            }));
        }
        if is_disturbed {
            self.disturb(commands).await;
        }
        let gone: Vec<_> = join_all(tasks).await.into_iter().flatten().flatten().collect();
        self.record(format!("{gone:?} are gone"));
        for host in &gone {
            if !self.crashed.remove(host) && self.mesh.hosts.contains_key(host) {
                self.mesh.kill(*host);
            }
        }
        if gone.len() < commands.len() {
            pause(REQUEST_END_S).await;
        }
        self.check_writes("no command stops the writes").await.map(|()| gone.len() == commands.len())
    }

    /// Changes the leader, or restarts a host that is to stay, while commands run.
    async fn disturb(&mut self, commands: &[(HostCommand, usize)]) {
        SimRuntime::sleep(self.random.millis(1, 2_500)).await;
        let staying = self.running().into_iter().find(|host| commands.iter().all(|(_, target)| target != host));
        let Some(host) = staying.filter(|_| self.random.chance(60)) else { return self.transfer_leadership().await };
        self.record(format!("h{host} restarts"));
        self.mesh.kill(host);
        SimRuntime::sleep(self.random.millis(1, 1_000)).await;
        self.mesh.start(host).await;
    }

    async fn play_round(&mut self) -> RuleResult {
        if self.random.chance(50) {
            self.fail_masters().await?;
        }
        if self.random.chance(40) {
            self.transfer_leadership().await;
            self.fail_masters().await?;
        }
        if self.random.chance(30) {
            self.reboot_masters().await?;
        }
        let targets = [self.running(), self.crashed.iter().copied().collect()].concat();
        let kinds = [HostCommand::Remove, HostCommand::Leave, HostCommand::Stop, HostCommand::Replace];
        let operators = self.random.pick(&[1, 1, 2, 3]);
        let commands: Vec<_> = (0..operators).map(|_| (self.random.pick(&kinds), self.random.pick(&targets))).collect();
        let is_disturbed = self.random.chance(40);
        self.give(&commands, is_disturbed).await?;
        if self.random.chance(40) {
            self.fail_masters().await?;
        }
        if self.random.chance(60) {
            self.heal().await?;
        }
        while self.mesh.disks.len() < AGENT && (self.mesh.hosts.len() < 3 || self.random.chance(25)) {
            self.add_host().await?;
        }
        SimRuntime::sleep(self.random.millis(1, 4_000)).await;
        Ok(())
    }

    async fn require_success(&mut self, commands: &[(HostCommand, usize)]) -> RuleResult {
        match self.give(commands, false).await? {
            true => Ok(()),
            false => violated("a host that can be spared is released", self.story.join("\n  ")),
        }
    }
}

pub(super) async fn no_command_costs_the_majority(seed: u64) -> RuleResult {
    let mut random = Random::new(seed);
    for _ in 0..MESHES {
        let mut operated = OperatedMesh::formed(random.next_u64(), random.pick(&[3, 3, 5])).await?;
        for _ in 0..ROUNDS {
            operated.play_round().await?;
        }
    }
    Ok(())
}

/// The leader, a dead master, and two masters at once.
pub(super) async fn a_mesh_shrinks_to_one_host(seed: u64) -> RuleResult {
    let mut operated = OperatedMesh::formed(seed, 5).await?;
    operated.require_success(&[(HostCommand::Remove, operated.mesh.leader())]).await?;
    let dead = operated.mesh.leader();
    operated.mesh.kill(dead);
    operated.require_success(&[(HostCommand::Remove, dead)]).await?;
    let hosts = operated.running();
    operated.require_success(&[(HostCommand::Leave, hosts[0]), (HostCommand::Stop, hosts[1])]).await
}
