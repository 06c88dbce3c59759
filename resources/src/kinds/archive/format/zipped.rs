//! Reads the members of a zip.

use std::io::{Read, Seek};

use zip::extra_fields::ExtraField;
use zip::result::ZipError;
use zip::{DateTime, System, ZipArchive};

use mgmt_engine::resource::Fault;

use crate::kinds::archive::format::read::{MemberVisitor, ReadLimit, read_fault};
use crate::kinds::archive::member::{MEMBERS_MAX, MemberType, PATH_BYTES_MAX, RawMember, member_fault};

/// The file type in the mode bits that Unix systems store in a zip.
const FILE_TYPE_MASK: u32 = 0o170_000;
const SYMLINK: u32 = 0o120_000;
const DIRECTORY: u32 = 0o040_000;
const FILE: u32 = 0o100_000;

/// Seconds between 1601, where Windows starts to count, and 1970.
const WINDOWS_EPOCH_SECONDS: i64 = 11_644_473_600;
/// Windows counts in steps of 100 nanoseconds.
const WINDOWS_TICKS_PER_SECOND: u64 = 10_000_000;

pub(super) fn read_zip_members(
    archive: impl Read + Seek,
    limit: &ReadLimit,
    visit: MemberVisitor<'_>,
) -> Result<(), Fault> {
    let mut archive = ZipArchive::new(archive).map_err(|error| zip_fault(&error))?;
    if archive.len() as u64 > MEMBERS_MAX {
        return Err(Fault::new(format!("the archive has more than {MEMBERS_MAX} members")));
    }
    // Some programs for Windows write `dir\file`. No name of such an archive has a slash.
    let has_slashes = archive.file_names_raw().any(|name| name.contains(&b'/'));
    for index in 0..archive.len() {
        let entry = archive.by_index(index).map_err(|error| zip_fault(&error))?;
        let mut name = entry.name_raw().to_vec();
        if !has_slashes && entry.system() != System::Unix {
            name.iter_mut().filter(|byte| **byte == b'\\').for_each(|byte| *byte = b'/');
        }
        let unix_mode = entry.unix_mode().unwrap_or_default();
        let member_type = match unix_mode & FILE_TYPE_MASK {
            _ if name.ends_with(b"/") => MemberType::Directory,
            DIRECTORY => MemberType::Directory,
            SYMLINK => MemberType::Symlink,
            0 | FILE => MemberType::File,
            _ => MemberType::Unsupported("neither a file nor a directory nor a link"),
        };
        // Archives from systems without permission bits have no mode.
        let default_mode = if member_type == MemberType::Directory { 0o755 } else { 0o644 };
        let mode = if unix_mode & 0o7777 == 0 { default_mode } else { unix_mode & 0o7777 };
        let modified = modified_time(entry.extra_data_fields(), entry.last_modified());
        let mut raw = RawMember { name, member_type, mode, modified, ..RawMember::default() };
        let mut contents = limit.wrap(entry);
        if member_type == MemberType::Symlink {
            let mut target = contents.by_ref().take(PATH_BYTES_MAX as u64 + 1);
            target.read_to_end(&mut raw.target).map_err(|error| member_fault(&raw.name, &error))?;
        }
        visit(&raw, &mut contents)?;
    }
    Ok(())
}

/// When a member was last modified, in seconds since 1970. The time that every member has is a local one of an unknown
/// place and counts as UTC; the optional ones are exact.
fn modified_time<'a>(mut fields: impl Iterator<Item = &'a ExtraField>, local: Option<DateTime>) -> Option<i64> {
    let exact = fields.find_map(|field| match field {
        ExtraField::ExtendedTimestamp(times) => times.mod_time().map(i64::from),
        ExtraField::Ntfs(times) => {
            let seconds = i64::try_from(times.mtime() / WINDOWS_TICKS_PER_SECOND).ok()?;
            Some(seconds - WINDOWS_EPOCH_SECONDS)
        }
        _ => None,
    });
    exact.or_else(|| local.map(|time| seconds_since_1970(&time)))
}

fn seconds_since_1970(time: &DateTime) -> i64 {
    // Counts years from March, so that a leap day is the last one of its year.
    let (year, month) = (i64::from(time.year()), i64::from(time.month()));
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let leap_days = year / 4 - year / 100 + year / 400;
    let days = year * 365 + leap_days + (month * 153 + 2) / 5 + i64::from(time.day()) - 1 - 719_468;
    ((days * 24 + i64::from(time.hour())) * 60 + i64::from(time.minute())) * 60 + i64::from(time.second())
}

fn zip_fault(error: &ZipError) -> Fault {
    match error {
        ZipError::Io(error) => read_fault(error),
        ZipError::InvalidArchive(_) => Fault::new("the archive is truncated or corrupt"),
        other => Fault::new(format!("cannot read the archive: {other}")),
    }
}
