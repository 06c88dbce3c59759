//! Compares an entry with its copy.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{IFlags, Mode, OFlags, ioctl_getflags};

use crate::safety::undo::copy::{extended_attributes, is_node};

pub(super) const CAPABILITIES: &[u8] = b"security.capability";
const BLOCK_BYTES: u64 = 256 << 10;
/// File systems count blocks differently. A file that takes more than this beyond its copy has lost its holes.
const HOLE_BYTES_MIN: u64 = 1 << 20;

/// Whether both are files with equal bytes, links with equal targets, or equal nodes. What cannot be read differs.
pub(super) fn has_same_contents(one: &Path, other: &Path) -> bool {
    let compare = || {
        let files = [one.symlink_metadata()?, other.symlink_metadata()?];
        if is_node(files[0].mode()) {
            return Ok((files[0].file_type(), files[0].rdev()) == (files[1].file_type(), files[1].rdev()));
        } else if !files.iter().all(std::fs::Metadata::is_file) || files[0].len() != files[1].len() {
            return Ok(one.read_link()? == other.read_link()?);
        }
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        let open = |path| File::options().read(true).custom_flags(flags).open(path);
        let (files, mut blocks) = ([open(one)?, open(other)?], [Vec::new(), Vec::new()]);
        loop {
            for (file, block) in files.iter().zip(&mut blocks) {
                block.clear();
                file.take(BLOCK_BYTES).read_to_end(block)?;
            }
            if blocks[0] != blocks[1] || blocks[0].is_empty() {
                return io::Result::Ok(blocks[0] == blocks[1]);
            }
        }
    };
    compare().unwrap_or(false)
}

/// Whether a person has set flags on a file or directory, which no copy has. Many file systems know no flags.
pub(super) fn has_flags(path: &Path) -> io::Result<bool> {
    let entry = rustix::fs::open(path, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
    let by_hand = IFlags::NODUMP | IFlags::NOATIME | IFlags::SYNC | IFlags::DIRSYNC;
    Ok(ioctl_getflags(entry).is_ok_and(|flags| flags.intersects(by_hand)))
}

/// Names the attributes that `copy` has otherwise than `original`.
pub(super) fn other_attributes(original: &Path, copy: &Path) -> io::Result<Vec<String>> {
    let (old, new) = (original.symlink_metadata()?, copy.symlink_metadata()?);
    let plain = [
        ("owner", (old.uid(), old.gid()) != (new.uid(), new.gid())),
        ("mode", old.mode() != new.mode()),
        ("holes", old.blocks() * 512 + HOLE_BYTES_MIN < old.len() && new.blocks() * 512 >= new.len()),
    ];
    let mut names: Vec<_> =
        plain.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name.to_owned()).collect();
    if old.is_symlink() {
        return Ok(names);
    }
    let (old, new) = (extended_attributes(original)?, extended_attributes(copy)?);
    // A new file gets a label and checksums from the kernel, also where the old one had none.
    let added = new
        .keys()
        .filter(|name| !old.contains_key(*name) && (!name.starts_with(b"security.") || *name == CAPABILITIES));
    let changed = old.keys().filter(|name| old.get(*name) != new.get(*name));
    names.extend(changed.chain(added).map(|name| match &name[..] {
        CAPABILITIES => "capabilities".to_owned(),
        b"system.posix_acl_access" => "ACL".to_owned(),
        b"system.posix_acl_default" => "default ACL".to_owned(),
        name => String::from_utf8_lossy(name).into_owned(),
    }));
    Ok(names)
}
