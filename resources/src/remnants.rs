//! Looks for a [`ManagedObject`] on the host, and builds the resource that removes it. Nothing here changes the host.

pub mod access;
pub mod administrators;
mod removal;
mod trees;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::dyn_resource::AnyResource;
use mgmt_host::HostServices;
use mgmt_host::system::files::{FileStamp, read_regular};
use mgmt_host::system::lines::comments::is_comment;
use mgmt_host::system::lines::without_common_lines;
use mgmt_host::system::paths::mount_table::MountTable;
use mgmt_host::system::paths::resolver::{ResolveError, ResolvedEntry};
use mgmt_host::system::paths::{RealPaths, remote_mounts};

use crate::kind::{BuildContext, BuiltResource, FilePart, KindInfo, ParamType, ParamValue, Params};
use crate::kinds::file::edited::read::EDITED_BYTES_MAX;
use crate::kinds::{file, file_readers, ini, line, script, svc, user};
use crate::objects::{Declaration, Evidence, ManagedObject, Presence, PruneRule, line_digest};

pub use removal::is_removal;
pub use svc::objects::{active_units, unit_files};
pub use trees::SourceTree;
pub use user::ACCESS_ENDED_DAY;
pub use user::objects::{expiry_day, is_personal_uid, key_fingerprint, keys_file, process_count};

/// A file that is small enough to have parts; `None` if there is none.
///
/// # Errors
/// It cannot be read.
pub fn read_edited(path: &Path) -> io::Result<Option<Vec<u8>>> {
    read_regular(path, EDITED_BYTES_MAX)
}

/// Whether a thing is there. May block briefly.
pub fn presence(object: &ManagedObject, host: &Arc<HostServices>) -> Presence {
    // A dead server would block the agent.
    if remote_mounts::any_remote(object.file().into_iter()) {
        return Presence::Unreadable;
    }
    let is_refused = |file: &Path| matches!(ResolvedEntry::of(file), Err(ResolveError::Untrusted(_)));
    if object.file().is_some_and(is_refused) {
        return Presence::Unreadable;
    }
    look(object, host).unwrap_or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => Presence::Gone,
        _ => Presence::Unreadable,
    })
}

fn look(object: &ManagedObject, host: &Arc<HostServices>) -> io::Result<Presence> {
    let is_there = match &object.evidence {
        Evidence::Contents(..)
        | Evidence::Stamp(_)
        | Evidence::Link(_)
        | Evidence::Directory
        | Evidence::Container
        | Evidence::Entry
        | Evidence::Copy(_) => {
            return look_at_path(Path::new(&object.name), &object.evidence);
        }
        Evidence::Line(path) | Evidence::Block(path) => return look_at_part(object, path, host),
        Evidence::Key { .. } | Evidence::Member { .. } | Evidence::Login(_) => {
            return user::objects::presence(&object.evidence, host).map_err(io::Error::other);
        }
        Evidence::Marker(marker, files) => {
            let texts = files.iter().map(|file| read_edited(file)).collect::<io::Result<Vec<_>>>()?;
            texts.iter().flatten().flat_map(|text| lines(text)).any(|line| line == marker.as_bytes())
        }
        Evidence::Job(marker, files, digest) => return look_at_job(marker, files, digest),
        Evidence::HiddenLine(path, digest) => {
            read_edited(path)?.is_some_and(|text| lines(&text).any(|it| line_digest(it) == *digest))
        }
        Evidence::Exists(path) => path.symlink_metadata().map(|_| true)?,
        Evidence::Unit(unit) => svc::objects::is_in_force(unit, host)?,
        Evidence::User(name) => host.accounts.local_user(name).map_err(io::Error::other)?.is_some(),
        Evidence::Group(name) => host.accounts.local_group(name).map_err(io::Error::other)?.is_some(),
        Evidence::Package(name) => host.packages.may_be_installed(name),
        Evidence::Mount(path) => {
            let path = &RealPaths::default().of_entry(path);
            MountTable::read().map_err(io::Error::other)?.mount_at(path).is_some() || host.safety.mounts.hides(path)
        }
        Evidence::Value(path, words) => fs::read_to_string(path)?.split_whitespace().eq(words.split_whitespace()),
        Evidence::CheckOnly => true,
    };
    Ok(if is_there { Presence::Intact } else { Presence::Gone })
}

fn look_at_path(path: &Path, evidence: &Evidence) -> io::Result<Presence> {
    let entry = path.symlink_metadata()?;
    let is_same = match evidence {
        Evidence::Contents(size, _) if entry.is_file() && entry.len() == *size => {
            read_regular(path, *size)?.is_some_and(|bytes| Evidence::of_contents(&bytes) == *evidence)
        }
        Evidence::Stamp(stamp) => !entry.is_dir() && *stamp == FileStamp::of(path),
        Evidence::Link(target) => entry.is_symlink() && fs::read_link(path)? == *target,
        Evidence::Directory => entry.is_dir(),
        Evidence::Container => entry.is_file(),
        other => matches!(other, Evidence::Entry | Evidence::Copy(_)),
    };
    // A directory on the way may have become a link, which leads to the file of somebody else.
    Ok(if is_same && RealPaths::default().of_entry(path) == path { Presence::Intact } else { Presence::Changed })
}

/// The stamp of a file or link that `mgmt undo` could restore after its thing has replaced it.
pub fn file_stamp(object: &ManagedObject) -> Option<FileStamp> {
    let is_tracked = object.evidence != Evidence::Directory && !matches!(object.rule, PruneRule::Never(_));
    FileStamp::of(object.path().filter(|path| is_tracked && !remote_mounts::is_remote(path))?)
}

/// The lines that are not blank. NULs are those of UTF-16.
fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| line.iter().any(|byte| *byte != 0))
}

fn look_at_job(marker: &str, files: &[PathBuf], digest: &str) -> io::Result<Presence> {
    let texts = files.iter().map(|file| read_edited(file)).collect::<io::Result<Vec<_>>>()?;
    let mut rest = texts.iter().flatten().flat_map(|text| lines(text)).skip_while(|line| *line != marker.as_bytes());
    Ok(match (rest.next(), rest.find(|line| line[0].is_ascii_digit() || b"*@#".contains(&line[0]))) {
        (None, _) => Presence::Gone,
        (_, Some(job)) if job[0] != b'#' && line_digest(job) != digest => Presence::Changed,
        _ => Presence::Intact,
    })
}

fn look_at_part(object: &ManagedObject, path: &Path, host: &Arc<HostServices>) -> io::Result<Presence> {
    let Some(text) = read_edited(path)? else { return Ok(Presence::Gone) };
    let Some((ending, kept)) = part_removal(object, host).zip(part(object, Aim::Keep, host)) else {
        return Ok(Presence::Unreadable);
    };
    let lacks_one_line = |rest: &[u8]| {
        let (before, after) = without_common_lines(&text, rest);
        lines(before).count() == lines(after).count() + 1
    };
    Ok(match ending.try_edit(&text) {
        Ok(None) => Presence::Gone,
        Ok(Some(_)) if matches!(object.evidence, Evidence::Block(_)) => Presence::Intact,
        // Of two equal lines, one is not from mgmt.
        Ok(Some(rest)) if lacks_one_line(&rest) && kept.edit(&text).is_none() => Presence::Intact,
        Ok(Some(_)) | Err(_) => Presence::Changed,
    })
}

/// Like [`presence`], before a repair. A part that would replace more than comments is [`Presence::Changed`].
pub fn presence_before(object: &ManagedObject, part: Option<&dyn FilePart>, host: &Arc<HostServices>) -> Presence {
    let replaces = || {
        let before = read_edited(object.evidence.edited_file()?).ok()??;
        let Ok(after) = part?.try_edit(&before) else { return None };
        Some(loses_active_lines(&before, &after?))
    };
    match presence(object, host) {
        Presence::Gone if replaces() == Some(true) => Presence::Changed,
        presence => presence,
    }
}

fn loses_active_lines(before: &[u8], after: &[u8]) -> bool {
    let (before, after) = without_common_lines(before, after);
    let mut rest = lines(after);
    !lines(before).filter(|line| !is_comment(line)).all(|line| rest.any(|other| other == line))
}

/// What a part replaces when it takes over a line that was declared differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineTakeover {
    /// At most that line, and comments.
    Alone,
    WithOtherLines,
}

/// `None` unless the part keeps or replaces the line `former`.
pub fn line_takeover(former: &ManagedObject, part: &dyn FilePart, host: &Arc<HostServices>) -> Option<LineTakeover> {
    let (removal, text) = (part_removal(former, host)?, read_edited(former.evidence.edited_file()?).ok()??);
    let rest = removal.edit(&text)?;
    let edited = part.try_edit(&text).ok()?;
    let line_count = |text: &[u8]| text.split_inclusive(|byte| *byte == b'\n').count();
    // The former line is then outside the part's new scope, and would stay beside its copy.
    let adds_line = edited.as_ref().is_some_and(|edited| line_count(edited) > line_count(&text));
    let after = edited.unwrap_or(text);
    let is_replaced = removal.edit(&after).is_none();
    let is_kept = || !adds_line && part.edit(&rest).is_some_and(|restored| removal.edit(&restored).is_some());
    let takeover = if loses_active_lines(&rest, &after) { LineTakeover::WithOtherLines } else { LineTakeover::Alone };
    (is_replaced || is_kept()).then_some(takeover)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Aim {
    Keep,
    End,
}

fn part(object: &ManagedObject, aim: Aim, host: &Arc<HostServices>) -> Option<Arc<dyn FilePart>> {
    let declaration = object.removal.as_ref()?;
    let info = [&line::INFO, &ini::INFO].into_iter().find(|info| info.name == declaration.kind)?;
    Some(build(declaration, aim, info, &BuildContext::new(host, "")).ok()?.relations.edited_file?.part)
}

/// The edit that takes a part out of its file.
pub fn part_removal(object: &ManagedObject, host: &Arc<HostServices>) -> Option<Arc<dyn FilePart>> {
    part(object, Aim::End, host)
}

/// The number of the line at which a part or a sensitive line starts in its file.
pub fn line_number(object: &ManagedObject, host: &Arc<HostServices>) -> Option<usize> {
    let file = object.file_of_part().filter(|file| !remote_mounts::is_remote(file))?;
    let text = read_edited(file).ok()??;
    let is_end = |byte: &u8| *byte == b'\n';
    let position = if let Evidence::HiddenLine(_, digest) = &object.evidence {
        text.split(is_end).position(|line| line_digest(line) == *digest)
    } else {
        let rest = part_removal(object, host)?.edit(&text)?;
        let mut kept = rest.split(is_end);
        text.split(is_end).position(|line| kept.next() != Some(line))
    };
    position.map(|index| index + 1)
}

/// Lets a renamed block take the position of this one, which is no longer declared. `parts` edit the same file.
pub fn pass_on_position<'p>(block: &ManagedObject, is_pruned: bool, mut parts: impl Iterator<Item = &'p dyn FilePart>) {
    if let (Evidence::Block(path), Some(removal)) = (&block.evidence, &block.removal)
        && let Some(former) = line::former_block(removal, is_pruned)
        && let Ok(Some(contents)) = read_edited(path)
    {
        parts.any(|part| part.take_place_of(&former, &contents));
    }
}

/// Finds out whether a thing that only its script can see is still there.
#[derive(Clone)]
pub struct Probe(AnyResource);

impl Probe {
    /// `None` if the host shows the thing, or if its kind cannot tell.
    pub fn new(
        object: &ManagedObject,
        find_kind: &dyn Fn(&str) -> Option<&'static KindInfo>,
        context: &BuildContext<'_>,
    ) -> Option<Self> {
        let declaration = object.removal.as_ref().filter(|_| object.evidence == Evidence::CheckOnly)?;
        Some(Self(build(declaration, Aim::End, find_kind(&declaration.kind)?, context).ok()?.resource))
    }

    /// # Errors
    /// Why the script cannot tell, or refuses to remove the thing.
    pub async fn is_present(&self) -> Result<bool, String> {
        script::has_work(&self.0).await
    }
}

fn build(
    declaration: &Declaration,
    aim: Aim,
    info: &'static KindInfo,
    context: &BuildContext<'_>,
) -> Result<BuiltResource, String> {
    let stored = declaration.params.iter().map(|(name, value)| (name, value.clone().into()));
    let ending = declaration.ending.iter().filter(|_| aim == Aim::End);
    let mut params = Params::default();
    for (name, value) in stored.chain(ending.map(|(name, word)| (name, ParamValue::Text(word.clone())))) {
        let is_flag = info.fields.iter().any(|field| field.name == name && field.param_type == ParamType::Bool);
        let value = match value {
            ParamValue::Text(word) if is_flag => ParamValue::Bool(word == "true"),
            value => value,
        };
        // The kind of a site may have been edited since.
        let fits = |wanted: ParamType| match (&value, wanted) {
            (ParamValue::Text(word), ParamType::Choice(words)) => words.contains(&word.as_str()),
            (ParamValue::Text(_), ParamType::Text | ParamType::Path)
            | (ParamValue::Bool(_), ParamType::Bool)
            | (ParamValue::Count(_), ParamType::Count | ParamType::WholeTime(_))
            | (ParamValue::Texts(_), ParamType::Texts | ParamType::Paths) => true,
            _ => false,
        };
        let field = info.fields.iter().find(|field| field.name == name && fits(field.param_type));
        params.set(field.ok_or_else(|| format!("its kind no longer has the parameter `{name}`"))?.name, value);
    }
    let context = BuildContext {
        kind: Some(info),
        name: &declaration.name,
        original_name: &declaration.name,
        wants_absence: params.is("state", "absent"),
        ..*context
    };
    let mut built = (info.build)(&mut params, &context).map_err(|problems| {
        problems.iter().map(|it| format!("{} {}", it.field, it.message)).collect::<Vec<_>>().join("; ")
    })?;
    built.relations.traits = &info.traits;
    Ok(built)
}

/// The resource that only passes refreshes to a unit whose own resource has left the graph.
pub fn refresher(unit: &ManagedObject, host: &Arc<HostServices>) -> Option<BuiltResource> {
    let declaration = unit.removal.as_ref().filter(|_| matches!(unit.evidence, Evidence::Unit(_)))?;
    build(declaration, Aim::Keep, &svc::INFO, &BuildContext::new(host, "")).ok()
}

/// The resource that removes a thing once, unless it changes until then. `text` is what plans say.
///
/// # Errors
/// Why there is none.
pub fn removal(
    object: &ManagedObject,
    text: String,
    find_kind: &dyn Fn(&str) -> Option<&'static KindInfo>,
    context: &BuildContext<'_>,
) -> Result<BuiltResource, String> {
    let mut built = match (&object.removal, object.evidence.account()) {
        (Some(declaration), _) => {
            let info = find_kind(&declaration.kind).ok_or("its script kind's directory no longer exists")?;
            build(declaration, Aim::End, info, context)?
        }
        (None, Some(account)) => user::objects::removal(account, &object.evidence, context.host),
        (None, None) => {
            let path = format!("{}{}", object.name, if object.evidence == Evidence::Directory { "/" } else { "" });
            let declaration = Declaration::absent(file::INFO.name, &object.name, &Params::default(), &[]);
            build(&declaration.with_text("path", path), Aim::End, &file::INFO, context)?
        }
    };
    let (looked_at, host) = (object.clone(), Arc::clone(context.host));
    built = file_readers::with_reload(built, context.host);
    built.resource = removal::once(built.resource, object, text, Box::new(move || presence(&looked_at, &host)));
    Ok(built)
}

/// The members of a directory, but at most one more than `count_max`.
///
/// # Errors
/// It cannot be read.
pub fn members(directory: &Path, count_max: usize) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(directory)?.take(count_max + 1).map(|member| Ok(member?.path())).collect()
}
