//! A handle to this host's mesh for parts that may start before it: resources, the exchange, semaphores.
//!
//! A run may start without a mesh and join one at a reload, and memberships follow one another. The holder of a
//! [`MeshHandle`] waits for the next member without knowing how it starts.

use std::sync::Arc;

use tokio::sync::watch;

use mgmt_host::HostServices;

use crate::node::Node;
use crate::state::{Mesh, MeshState};

/// A handle to a mesh that may start later. Clones share it.
#[derive(Clone, Default)]
pub struct MeshHandle(Arc<watch::Sender<MeshSlot>>);

/// What is known of the mesh.
#[derive(Clone, Default)]
enum MeshSlot {
    /// Not decided yet.
    #[default]
    Undecided,
    /// This run has no mesh. A reload may change that.
    None,
    /// The mesh has started.
    Mesh(Mesh),
}

/// This run has no mesh and expects none; with the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NoMesh(pub String);

impl NoMesh {
    fn no_mesh_in_run() -> Self {
        Self("this run has no mesh".to_owned())
    }

    /// Whether this run never tried to start a mesh. The other reasons come with their own advice.
    #[must_use]
    pub fn is_disabled(&self) -> bool {
        *self == Self::no_mesh_in_run()
    }
}

impl std::fmt::Debug for MeshHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Link")
    }
}

impl MeshHandle {
    /// A handle for which nothing is decided yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The handle that the host extensions contain. Without one, a new handle that stays undecided.
    #[must_use]
    pub fn from_host_extensions(host: &HostServices) -> Self {
        host.extensions.get::<Self>().cloned().unwrap_or_default()
    }

    /// Sets the mesh of this run; `None` if it has none for now.
    pub fn set(&self, mesh: Option<&Mesh>) {
        self.0.send_replace(mesh.map_or(MeshSlot::None, |mesh| MeshSlot::Mesh(mesh.clone())));
    }

    /// The mesh, if it has started.
    #[must_use]
    pub fn mesh(&self) -> Option<Mesh> {
        if let MeshSlot::Mesh(mesh) = &*self.0.borrow() { Some(mesh.clone()) } else { None }
    }

    /// The current member, if there is one.
    #[must_use]
    pub fn node(&self) -> Option<Arc<Node>> {
        self.mesh()?.node()
    }

    /// The current member; `None` if it is starting or may still come.
    ///
    /// # Errors
    /// No member is expected.
    pub fn current_member(&self) -> Result<Option<Arc<Node>>, NoMesh> {
        match &*self.0.borrow() {
            MeshSlot::Undecided => Ok(None),
            MeshSlot::None => Err(NoMesh::no_mesh_in_run()),
            MeshSlot::Mesh(mesh) => current_member_of(mesh, &mesh.state()),
        }
    }

    /// Waits until the mesh is set again. Cancel safe.
    pub async fn changed(&self) {
        // The sender lives as long as `self`.
        drop(self.0.subscribe().changed().await);
    }

    /// Waits for a member other than `previous`. Cancel safe.
    ///
    /// # Errors
    /// No member is expected.
    pub async fn wait_for_member(&self, previous: Option<&Arc<Node>>) -> Result<Arc<Node>, NoMesh> {
        let mut slot = self.0.subscribe();
        loop {
            let current = slot.borrow_and_update().clone();
            match current {
                MeshSlot::Mesh(mesh) => tokio::select! {
                    biased;
                    next = next_member_of(&mesh, previous) => return next,
                    _ = slot.changed() => {}
                },
                MeshSlot::None => return Err(NoMesh::no_mesh_in_run()),
                // The sender lives as long as `self`.
                MeshSlot::Undecided => drop(slot.changed().await),
            }
        }
    }

    /// Waits for a member other than `previous`, also while none is expected. Cancel safe.
    pub async fn wait_for_any_member(&self, previous: Option<&Arc<Node>>) -> Arc<Node> {
        // Subscribed before the first check, so that no change is missed.
        let mut slot = self.0.subscribe();
        loop {
            // A mesh that has stopped starts again with a token.
            let mut states = self.mesh().map(|mesh| mesh.subscribe_state());
            match (self.wait_for_member(previous).await, &mut states) {
                (Ok(node), _) => return node,
                // Both senders live as long as `self`.
                (Err(_), Some(states)) => drop(states.changed().await),
                (Err(_), None) => drop(slot.changed().await),
            }
        }
    }

    /// Waits until this is no longer the current member, which is before the next one starts. Cancel safe.
    pub async fn wait_for_end_of(&self, node: &Arc<Node>) {
        let Some(mesh) = self.mesh() else { return };
        let has_ended = |_: &MeshState| mesh.node().is_none_or(|current| !Arc::ptr_eq(&current, node));
        // The sender lives as long as `mesh`.
        drop(mesh.subscribe_state().wait_for(has_ended).await);
    }
}

/// The current member of a mesh in this state.
fn current_member_of(mesh: &Mesh, state: &MeshState) -> Result<Option<Arc<Node>>, NoMesh> {
    match (mesh.node(), state) {
        (Some(node), _) => Ok(Some(node)),
        (None, MeshState::Joining(_) | MeshState::Member) => Ok(None),
        (None, MeshState::Left) => Err(NoMesh("this host has left the mesh".to_owned())),
        (None, MeshState::Stopped(why) | MeshState::Outdated(why)) => Err(NoMesh(why.clone())),
    }
}

/// Waits for a member of this mesh other than `previous`.
async fn next_member_of(mesh: &Mesh, previous: Option<&Arc<Node>>) -> Result<Arc<Node>, NoMesh> {
    let mut states = mesh.subscribe_state();
    loop {
        // Marked as seen before the check, so that a later change wakes this loop.
        let state = states.borrow_and_update().clone();
        if let Some(node) =
            current_member_of(mesh, &state)?.filter(|node| previous.is_none_or(|previous| !Arc::ptr_eq(node, previous)))
        {
            return Ok(node);
        }
        // The sender lives as long as `mesh`.
        drop(states.changed().await);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn an_undecided_mesh_is_waited_for_and_a_missing_one_is_an_error() {
        let handle = MeshHandle::new();
        let mut member = pin!(handle.wait_for_member(None));
        let mut any_member = pin!(handle.wait_for_any_member(None));
        let mut context = Context::from_waker(Waker::noop());
        assert!(member.as_mut().poll(&mut context).is_pending(), "nothing is decided yet");
        handle.set(None);
        let Poll::Ready(Err(error)) = member.as_mut().poll(&mut context) else { panic!("there is no mesh") };
        assert_eq!(error.to_string(), "this run has no mesh");
        assert!(any_member.as_mut().poll(&mut context).is_pending(), "a reload may start one");
        assert!(handle.mesh().is_none() && handle.node().is_none());
    }
}
