//! A short membership for one operation: start, do the work, stop. `mgmt join` and `mgmt cluster init` use it if no
//! agent runs. The next run resumes with the files that it leaves.

use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::identity::{self, IdentityFile};

use crate::node::Node;
use crate::settings::{MeshFlags, MeshSettings};
use crate::state::Mesh;
use crate::state_dir::was_master;

/// Starts a mesh with these settings, does the work as a member, and stops it.
///
/// # Errors
/// The host is not a member within `timeout` or cannot become one, or the work has failed.
pub fn run_as_member<T>(
    settings: MeshSettings,
    timeout: Duration,
    work: impl AsyncFnOnce(&Node) -> Result<T, Failure>,
) -> Result<T, Failure> {
    run_mesh(settings, async |mesh| work(&*mesh.wait_until_member(timeout).await?).await)
}

/// Resumes a stopped master for as long as it needs to hand over its vote. Does nothing for other hosts.
///
/// # Errors
/// Its mesh cannot do without it.
pub fn hand_over_vote(settings: MeshSettings) -> Result<(), Failure> {
    let settings = MeshSettings { flags: MeshFlags::default(), listen: None, ..settings };
    if !was_master(&settings.state) {
        return Ok(());
    }
    run_mesh(settings, async |mesh| mesh.hand_over_vote().await)
}

fn run_mesh<T>(settings: MeshSettings, work: impl AsyncFnOnce(&Mesh) -> Result<T, Failure>) -> Result<T, Failure> {
    let cannot = |e: std::io::Error| Failure::new(Exit::Unavailable, format!("cannot start threads: {e}"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cannot)?;
    runtime.block_on(async {
        let mesh = Mesh::start(settings, None).map_err(cannot)?;
        let result = work(&mesh).await;
        mesh.stop().await;
        result
    })
}

/// Checks that this host is not a member of a mesh yet.
///
/// # Errors
/// The host is a member, or its identity cannot be read.
pub fn check_no_identity(settings: &MeshSettings) -> Result<(), Failure> {
    let cannot = |e: &dyn std::fmt::Display| {
        Failure::new(Exit::CannotCreate, format!("cannot use {}: {e}", settings.state.display()))
    };
    crate::members::versions::check_formats(&settings.state)?;
    let disk = FsDisk::open(&settings.state).map_err(|e| cannot(&e))?;
    let host = &settings.host;
    match identity::load(&disk).map_err(|e| cannot(&e))? {
        IdentityFile::Missing => Ok(()),
        IdentityFile::Valid(identity) => Err(Failure::new(
            Exit::CannotCreate,
            format!(
                "{host} is already a member of cluster {}: start the agent with `mgmt run`, or run `mgmt cluster \
                 leave`. If the agent's settings just created that mesh, you can restore into it directly with `mgmt \
                 snapshot restore`",
                identity.cluster
            ),
        )),
        IdentityFile::Damaged(why) => Err(cannot(&why)),
    }
}

/// The mesh flags of such a short membership.
#[must_use]
pub fn one_shot_flags(
    seeds: Vec<crate::discovery::seeds::Seed>,
    token: Option<String>,
    new_cluster: bool,
) -> MeshFlags {
    let given_flag = Some(if new_cluster { "--new-cluster" } else { "--seeds" });
    MeshFlags { seeds, token: token.map(Ok), new_cluster, is_of_command: true, given_flag, ..MeshFlags::default() }
}
