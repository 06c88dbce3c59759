//! Collects the facts that decide how this host takes part in a mesh.

use std::io;

use mgmt_base::failure::{Exit, Failure};
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::identity::{self, IdentityFile};

use crate::admin::recovery;
use crate::bootstrap;
use crate::discovery::local::{Announcement, LocalDiscovery, LocalHosts};
use crate::members::versions;
use crate::settings::MeshSettings;
use crate::startup::start_decision::{self, PriorIdentity, StartDecision, StartFacts};
use crate::state_dir::{MeshStateDir, describe_newer_file};

impl MeshSettings {
    /// Decides how this host takes part in a mesh: from the flags, the graph, the state directory, and the other hosts
    /// on this machine.
    ///
    /// # Errors
    /// The state directory or the prefix cannot be read.
    pub fn decide_start(&self) -> io::Result<StartDecision> {
        // An interrupted recovery or restore is completed before anything else reads the state.
        recovery::finish_recovery(&self.state)?;
        if let Some(why) = describe_newer_file(&self.state)? {
            return Ok(match self.flags.no_network {
                true => StartDecision::NoMesh { why: "--no-network is given" },
                false => StartDecision::Refuse(Failure::new(Exit::Outdated, why)),
            });
        }
        let mesh_dir = MeshStateDir::open(&self.state)?;
        Ok(start_decision::decide_start(&StartFacts {
            flags: self.flags.clone(),
            graph: self.graph,
            prior_identity: self.prior_identity(&mesh_dir)?,
            lost_membership: self.lost_membership(),
            local_hosts: self.local_hosts()?,
            default_prefix_hosts: self.default_prefix_hosts()?,
            bootstrap_vote: bootstrap::saved_vote(&mesh_dir)?,
        }))
    }

    pub(super) fn lost_membership(&self) -> Option<String> {
        self.mark.as_ref()?.lost_membership()
    }

    /// The identity in the state directory.
    fn prior_identity(&self, mesh_dir: &MeshStateDir) -> io::Result<PriorIdentity> {
        let unsupported_level = versions::load_saved_level(mesh_dir)?.filter(|level| !self.versions.includes(*level));
        let stored = identity::load(&FsDisk::open(&self.state)?).map_err(io::Error::other)?;
        Ok(match (stored, unsupported_level) {
            (IdentityFile::Missing, _) => PriorIdentity::NoIdentity,
            (IdentityFile::Valid(_), Some(level)) => {
                PriorIdentity::Outdated(versions::unsupported_level_message(level, self.versions))
            }
            (IdentityFile::Valid(identity), None) => PriorIdentity::Member(identity.cluster),
            (IdentityFile::Damaged(why), _) => PriorIdentity::Damaged(why.to_string()),
        })
    }

    /// The running and stopped hosts under the prefix of this run.
    fn local_hosts(&self) -> io::Result<LocalHosts> {
        let (own_name, new_cluster) = (self.host.as_str(), self.flags.new_cluster);
        match LocalDiscovery::open_existing(&self.prefix)? {
            Some(local) if !self.isolated => local.find_local_hosts(own_name, new_cluster),
            _ => Ok(LocalHosts {
                own_name: own_name.to_owned(),
                running: Vec::new(),
                with_identity: Vec::new(),
                new_cluster,
            }),
        }
    }

    /// The running hosts under the default prefix of this user, if this run uses another one.
    fn default_prefix_hosts(&self) -> io::Result<Vec<Announcement>> {
        let Some(prefix) = self.default_prefix.as_ref().filter(|prefix| **prefix != self.prefix) else {
            return Ok(Vec::new());
        };
        match LocalDiscovery::open_existing(prefix) {
            Ok(Some(local)) => local.running_hosts(),
            // Another prefix may be unreadable; that does not matter here.
            Ok(None) | Err(_) => Ok(Vec::new()),
        }
    }
}
