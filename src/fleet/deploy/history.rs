//! Reads the files of the versions that the mesh has, and checks them against what was signed.

use std::collections::BTreeMap;

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::files::blobs::{BATCH_PARTS_MAX, BlobPart};
use mgmt_agent::deploy::files::bundle::{BUNDLE_BYTES_MAX, BundleEntry, BundleList};
use mgmt_agent::deploy::messages::OperatorRequest;
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_site::assemble::expand::SensitiveLines;

use super::session::SiteSession;

pub fn read_content(session: &SiteSession, hash: ContentHash, size: u64) -> Result<Vec<u8>, Failure> {
    Ok(read_contents(session, [(hash, size)].into())?.remove(&hash).unwrap_or_default())
}

/// Fetches the files with these hashes and sizes, small ones together.
pub(crate) fn read_contents(
    session: &SiteSession,
    sizes: BTreeMap<ContentHash, u64>,
) -> Result<BTreeMap<ContentHash, Vec<u8>>, Failure> {
    let mut contents: BTreeMap<_, _> = sizes.keys().map(|hash| (*hash, Vec::new())).collect();
    let parts = |(hash, size)| BlobPart::all_of(hash, BUNDLE_BYTES_MAX.min(size)).map(move |part| (hash, part));
    let wanted: Vec<_> = sizes.into_iter().flat_map(parts).collect();
    let mut done = 0;
    while done < wanted.len() {
        let asked = wanted[done..].iter().take(BATCH_PARTS_MAX).map(|(_, part)| part.clone()).collect();
        let sent: Vec<BlobPart> = session.link.call(&OperatorRequest::Fetch(asked))?;
        for ((hash, _), part) in wanted[done..].iter().zip(&sent) {
            contents.entry(*hash).or_default().extend(part.bytes().unwrap_or_default());
        }
        done += sent.len().max(1);
    }
    if contents.iter().all(|(hash, bytes)| ContentHash::of(bytes) == *hash) {
        Ok(contents)
    } else {
        Err(Failure::new(Exit::NotAllowed, "the agent sent a file that does not match the signed version"))
    }
}

pub fn read_list(session: &SiteSession, manifest: &DeployManifest) -> Result<BundleList, Failure> {
    session.link.call::<()>(&OperatorRequest::Obtain(manifest.files))?;
    BundleList::parse(&read_content(session, manifest.files.hash, manifest.files.size)?)
        .map_err(|why| Failure::new(Exit::Failed, why))
}

/// The list of a version, and that of the one before if the mesh still has it.
pub fn both_lists(
    session: &SiteSession,
    manifest: &DeployManifest,
    from: u64,
) -> Result<(BundleList, Option<BundleList>), Failure> {
    let old = session.version(from).ok().map(|(old, _)| read_list(session, &old)).transpose()?;
    Ok((read_list(session, manifest)?, old))
}

/// What a diff of a version must not show.
pub fn sensitive_lines(session: &SiteSession, list: &BundleList) -> Result<SensitiveLines, Failure> {
    let is_yaml = |path: &str| path == list.graph || path.ends_with(".yaml") || path.ends_with(".yml");
    let files = list.entries.iter().filter_map(|(path, entry)| match entry {
        BundleEntry::File { hash, size, .. } if is_yaml(path) => Some((path.as_str(), *hash, *size)),
        _ => None,
    });
    let contents = read_contents(session, files.clone().map(|(_, hash, size)| (hash, size)).collect())?;
    Ok(SensitiveLines::find(files.map(|(path, hash, _)| (path, &contents[&hash][..]))))
}

/// The files that a version changes, in one line.
pub fn changed_files(session: &SiteSession, manifest: &DeployManifest) -> Result<String, Failure> {
    let (new, old) = both_lists(session, manifest, manifest.previous)?;
    Ok(Some(some_of(new.changes_from(old.as_ref()).into_keys()))
        .filter(|files| !files.is_empty())
        .unwrap_or_else(|| "no file".to_owned()))
}
