//! Cleans up after a membership has ended: archives its log, or removes it together with the identity.

use std::fs::{remove_dir_all, remove_file, rename};

use mgmt_consensus::platform::NativePlatform;
use mgmt_consensus::replica::archive::archive_old_state;
use mgmt_consensus::snapshots::ATTACHED_FOLDER;
use mgmt_consensus::{disk, identity};
use mgmt_host::system::files::ignore_missing;

use crate::membership_mark::MembershipMark;
use crate::node::Node;
use crate::state::{MembershipAttempt, Mesh};
use crate::state_dir::{MeshStateDir, StateFile};

/// The folder with the log of the membership that this host has left last.
const LEFT_FOLDER: &str = "before-leave";

impl Mesh {
    /// Stops the node of this attempt, if it has started one, and removes what the next start must not find.
    pub(crate) async fn clean_up(&self, attempt: &MembershipAttempt) {
        let is_stop = matches!(attempt, MembershipAttempt::StopRequested);
        let node = self.0.node.lock().take();
        let Some(node) = node else {
            // The token may be used up already. With the same key, the next run is admitted anyway.
            if self.0.settings.transient && is_stop && !self.0.settings.may_stay_member() {
                self.remove_unused_credentials();
            }
            return;
        };
        if is_stop
            && self.0.settings.leave_on_exit
            && let Err(why) = node.leave(false).await
        {
            tracing::warn!("mesh: this host could not leave the mesh: {why}");
        }
        node.stop().await;
        node.setup.endpoint.close().await;
        // The identity goes first. The next start archives a log without an identity, but an identity without a log
        // would make it look for other members.
        if node.has_left() {
            self.remove_identity(&node);
        }
        if node.has_left() || matches!(attempt, MembershipAttempt::Rejoin(_)) {
            self.archive_log(&node).await;
        }
    }

    /// Moves the log of an ended membership aside. A transient run that has left keeps no copy.
    async fn archive_log(&self, node: &Node) {
        let state_dir = &node.setup.state_dir;
        let keep_archive = !(self.0.settings.transient && node.has_left());
        let archived = match disk::files::FsDisk::open(state_dir) {
            Ok(disk) => archive_old_state::<NativePlatform>(&disk, keep_archive).await,
            Err(error) => Err(error),
        };
        let archived = archived.and_then(|archive| {
            if !(keep_archive && node.has_left()) {
                return Ok(archive);
            }
            ignore_missing(remove_dir_all(state_dir.join(LEFT_FOLDER)))?;
            ignore_missing(rename(state_dir.join(archive), state_dir.join(LEFT_FOLDER)))?;
            Ok(LEFT_FOLDER.to_owned())
        });
        match archived {
            Ok(archive) if keep_archive => {
                tracing::info!("mesh: archived the log of the former membership in {archive}")
            }
            Ok(archive) => {
                let results = [&archive, "journal", "snapshots", ATTACHED_FOLDER, "index"]
                    .map(|name| remove_dir_all(state_dir.join(name)));
                let reserve_result = remove_file(state_dir.join("reserve"));
                for error in results.into_iter().chain([reserve_result]).filter_map(Result::err) {
                    if error.kind() != std::io::ErrorKind::NotFound {
                        tracing::warn!("mesh: cannot remove all files of this run: {error}");
                    }
                }
            }
            Err(error) => tracing::warn!("mesh: cannot archive the log of the former membership: {error}"),
        }
    }

    /// Removes the credentials of a transient run that ended before it was a member.
    fn remove_unused_credentials(&self) {
        let state_dir = &self.0.settings.state;
        if state_dir.join(identity::FILE).exists() {
            return;
        }
        if let Err(error) = MeshStateDir::open(state_dir).and_then(|mesh_dir| mesh_dir.clear()) {
            tracing::warn!("mesh: cannot remove the credentials of this run: {error}");
        }
    }

    /// Removes the identity and the credentials after this host has left its mesh. Its name there is free again.
    fn remove_identity(&self, node: &Node) {
        let identity_file = node.setup.state_dir.join(identity::FILE);
        match remove_file(identity_file).and_then(|()| node.setup.mesh_dir.clear()) {
            Ok(()) => tracing::info!("mesh: this host has left; its credentials are removed"),
            Err(error) => tracing::warn!("mesh: this host has left, but its credentials cannot be removed: {error}"),
        }
        if let Some(mark) = &self.0.settings.mark {
            record_departure(mark, node);
        }
    }
}

/// Lets the service found a mesh again, and lets it tell then whether that is a second one.
fn record_departure(mark: &MembershipMark, node: &Node) {
    if let Err(failure) = mark.clear() {
        tracing::warn!("mesh: {failure}. Remove the file, or the agent will wait for its former mesh");
    }
    if node.store.read(|keyspace| keyspace.hosts().any(|(_, peer, _)| peer != node.host.peer))
        && let Err(error) = node.setup.mesh_dir.save(StateFile::LeftMesh, &node.host.cluster.to_string())
    {
        tracing::warn!("mesh: cannot record which mesh this host has left: {error}");
    }
}
