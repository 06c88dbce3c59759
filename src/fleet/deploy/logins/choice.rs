//! Chooses the hosts at which a deploy logs in, and says so in its plan. Makes no connection for that.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_base::failure::Failure;
use mgmt_base::plural::some_of;
use serde::Serialize;

use crate::deploy::findings::unloaded_config_text;
use crate::deploy::plan::FleetPlan;
use crate::deploy::session::SiteSession;
use crate::login::SudoPassword;
use crate::login::check::{LoginCheck, LoginGoal};
use crate::options::VerificationArgs;
use crate::reach::RelayedAgent;
use crate::reach::memory::KnownMesh;

/// Each holds a session of ssh open, and is named in the record of the deploy.
pub(super) const GROUPS_MAX: usize = 100;
/// The logins beyond the first of each group.
const FURTHER_MAX: usize = 20;
/// The hosts of a group that are tried, until a login works before the change.
const CANDIDATES_MAX: usize = 3;

/// The logins that `mgmt enroll` saved, and the connection that the command uses.
pub(in crate::deploy) struct KnownLogins {
    mesh: Option<KnownMesh>,
    entry: Option<(String, LoginCheck)>,
    password: SudoPassword,
}

impl KnownLogins {
    pub(in crate::deploy) fn find(session: &SiteSession) -> Result<Self, Failure> {
        let (remote, site, via) = (session.link.0.remote(), &session.known.site.name, &session.operator.via);
        Ok(Self {
            mesh: if KnownMesh::sites()?.contains(site) { KnownMesh::load(site)? } else { None },
            entry: remote.map(RelayedAgent::login_check).transpose()?,
            password: remote.map_or_else(|| SudoPassword::new(via.sudo_password_file.clone()), RelayedAgent::password),
        })
    }

    /// The host through which the command reaches the mesh. It is always tested, so that a fix can be deployed.
    pub(super) fn entry_host(&self) -> Option<&String> {
        self.entry.as_ref().map(|(name, _)| name)
    }

    pub(in crate::deploy) fn check(&self, host: &str) -> Option<LoginCheck> {
        if let Some((_, check)) = self.entry.as_ref().filter(|(name, _)| name == host) {
            return Some(check.clone());
        }
        let target = self.mesh.as_ref()?.login(host)?.clone();
        Some(LoginCheck { target, password: self.password.clone(), goal: LoginGoal::RootShell })
    }
}

/// Where the login would be tested.
#[derive(Default, Serialize)]
pub(in crate::deploy) struct LoginPlan {
    /// By group, the best first.
    #[serde(skip)]
    pub(in crate::deploy) candidates: BTreeMap<String, Vec<String>>,
    tested: Vec<String>,
    /// The hosts that would change before any test of their group, with the reasons.
    untested: BTreeMap<String, String>,
    /// Those among them where a lockout would show only when sshd restarts.
    at_risk: BTreeSet<String>,
}

impl LoginPlan {
    pub(in crate::deploy) fn choose(
        session: &SiteSession,
        plan: &FleetPlan,
        manifest: &DeployManifest,
        logins: &KnownLogins,
        args: &VerificationArgs,
    ) -> Self {
        let canary = manifest.canary.as_ref();
        let entry = logins.entry_host();
        let mut hosts: Vec<_> = plan.hosts.iter().filter(|(_, plan)| plan.changes > 0).collect();
        // The last two are the order of the leader.
        hosts.sort_by_key(|(name, plan)| {
            let is_master = session.snapshot.hosts.get(*name).is_some_and(|host| host.is_master);
            (Some(*name) != canary, Some(*name) != entry, plan.lacks_secret.is_some(), is_master, *name)
        });
        let (mut chosen, mut groups, mut keys) = (Self::default(), BTreeSet::new(), BTreeMap::<_, Vec<String>>::new());
        // Hosts with other labels change the same files, but may get other contents.
        let variant =
            |name: &String| (&plan.hosts[name].group, session.snapshot.hosts.get(name).map(|it| &it.report.labels));
        for (name, own) in hosts {
            let (is_further, keys) = (groups.contains(&own.group), keys.entry(variant(name)).or_default());
            let is_full = if is_further {
                chosen.candidates.len() - groups.len() >= FURTHER_MAX
            } else {
                groups.len() >= GROUPS_MAX
            };
            let is_entry = Some(name) == entry;
            let obstacles = [
                (args.accept_lockout, "--accept-lockout was given"),
                (args.no_wait, "--no-wait was given"),
                (logins.check(name).is_none(), "no login is saved on this machine (`mgmt enroll HOSTS` saves logins)"),
                (own.waits.is_some() && Some(name) != canary, "the version would be applied later"),
                (is_full && keys.is_empty() && !is_entry, "too many hosts differ in their changes or labels"),
            ];
            match obstacles.into_iter().find(|(applies, _)| *applies) {
                Some((_, why)) => _ = chosen.untested.insert(name.clone(), why.to_owned()),
                None => {
                    // One test must be left when as many hosts have failed as may.
                    if is_entry || (keys.len() <= manifest.policy.failures && !is_full) {
                        groups.insert(&own.group);
                        keys.push(if is_further {
                            format!("{} {}", own.group, chosen.candidates.len())
                        } else {
                            own.group.clone()
                        });
                    }
                    keys.last()
                        .into_iter()
                        .for_each(|key| chosen.candidates.entry(key.clone()).or_default().push(name.clone()));
                }
            }
        }
        chosen.candidates.values_mut().for_each(|hosts| hosts.truncate(CANDIDATES_MAX));
        chosen.untested.retain(|name, _| Some(name) == canary || keys[&variant(name)].is_empty());
        chosen.tested = chosen.hosts().into_values().collect();
        chosen.tested.sort();
        if !args.accept_lockout {
            chosen.mark_unloaded_configs(plan);
        }
        chosen
    }

    /// These hosts remain candidates, because their other changes can still end the login.
    fn mark_unloaded_configs(&mut self, plan: &FleetPlan) {
        for (name, own) in &plan.hosts {
            if let Some(resource) = &own.unloaded_sshd_config {
                self.tested.retain(|host| host != name);
                self.untested.insert(name.clone(), unloaded_config_text(resource));
                self.at_risk.insert(name.clone());
            }
        }
    }

    /// The best host of each group.
    pub(in crate::deploy) fn hosts(&self) -> BTreeMap<String, String> {
        self.candidates.iter().filter_map(|(group, hosts)| Some((group.clone(), hosts.first()?.clone()))).collect()
    }

    pub(in crate::deploy) fn lines(&self) -> Vec<String> {
        let mut untested = BTreeMap::<_, Vec<_>>::new();
        self.untested.iter().for_each(|(host, why)| untested.entry(why).or_default().push(host));
        let tested = (!self.tested.is_empty()).then(|| {
            format!("SSH login will be tested on {}: a host rolls back if the test fails", some_of(&self.tested))
        });
        let untested = untested.into_iter().map(|(why, hosts)| {
            let title = if hosts.iter().any(|host| self.at_risk.contains(*host)) { "warning: " } else { "" };
            format!("{title}SSH login will not be tested on {}: {why}", some_of(hosts))
        });
        tested.into_iter().chain(untested).collect()
    }
}
