//! Reads the files of the versions that the mesh has, and checks them against what was signed.

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::files::blobs::BlobPart;
use mgmt_agent::deploy::files::bundle::{BUNDLE_BYTES_MAX, BundleList};
use mgmt_agent::deploy::messages::OperatorRequest;
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;

use super::session::SiteSession;

pub fn read_content(session: &mut SiteSession, hash: ContentHash, size: u64) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    for part in BlobPart::all_of(hash, size.min(BUNDLE_BYTES_MAX)) {
        let parts: Vec<BlobPart> = session.link.call(&OperatorRequest::Fetch(vec![part]))?;
        bytes.extend(parts.first().and_then(BlobPart::bytes).unwrap_or_default());
    }
    if ContentHash::of(&bytes) == hash {
        Ok(bytes)
    } else {
        Err(Failure::new(Exit::NotAllowed, "the agent has sent another file than was signed"))
    }
}

pub fn read_list(session: &mut SiteSession, manifest: &DeployManifest) -> Result<BundleList, Failure> {
    session.link.call::<()>(&OperatorRequest::Obtain(manifest.files))?;
    BundleList::parse(&read_content(session, manifest.files.hash, manifest.files.size)?)
        .map_err(|why| Failure::new(Exit::Failed, why))
}

/// The list of a version, and that of the one before if the mesh still has it.
pub fn both_lists(
    session: &mut SiteSession,
    manifest: &DeployManifest,
    from: u64,
) -> Result<(BundleList, Option<BundleList>), Failure> {
    let old = session.version(from).ok().map(|(old, _)| read_list(session, &old)).transpose()?;
    Ok((read_list(session, manifest)?, old))
}

/// The files that a version changes, in one line.
pub fn changed_files(session: &mut SiteSession, manifest: &DeployManifest) -> Result<String, Failure> {
    let (new, old) = both_lists(session, manifest, manifest.previous)?;
    Ok(Some(some_of(new.changes_from(old.as_ref()).into_keys()))
        .filter(|files| !files.is_empty())
        .unwrap_or_else(|| "no file".to_owned()))
}
