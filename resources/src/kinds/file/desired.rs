//! The desired state of a path, built from the parameters and checked for contradictions. Pure, except that it looks up
//! which file systems are remote. This module must not know what is at the path now.

pub(super) mod access;
mod confined;
mod encoding;
pub(super) mod options;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_host::system::files::privacy::SiteAccess;
use mgmt_host::system::paths::{normalize_path, remote_mounts, split_path};
use rustix::fs::FileType;

use crate::kind::{
    self, BuildContext, CopiedTree, DependencyKey, GraphPaths, OwnedState, ParamProblem, Params, ResourceRelations,
    StateDetails, TreeAttributes,
};
use crate::kinds::common::check_command::CheckCommand;
use crate::kinds::file::contents::DesiredContents;
use crate::kinds::file::desired::options::{FileOptions, parse_mode};
use crate::kinds::file::modes::FileMode;
use crate::objects::{ByNameReason, DeclaredObjects, Evidence, ManagedObject, PruneRule};
use crate::privacy::FilePrivacy;

/// The permission bits of a new file without a given mode.
pub(super) const FILE_MODE: u32 = 0o644;
/// The permission bits of a new directory without a given mode.
pub(super) const DIRECTORY_MODE: u32 = 0o755;

/// The desired state of one path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileSpec {
    /// Normalised.
    pub(super) path: PathBuf,
    /// Whether a symbolic link at `path` that leads to a directory stands for that directory. No link is followed at a
    /// confined path.
    pub(super) follows_directory_link: bool,
    /// The directory above `path` that no operation may leave, if the path is confined.
    pub(super) confined_to: Option<PathBuf>,
    pub(super) entry_type: DesiredType,
    /// Whether a missing path is created. Otherwise only an existing one is corrected.
    pub(super) create: bool,
    pub(super) mode: Option<FileMode>,
    pub(super) owner: Option<String>,
    pub(super) group: Option<String>,
    /// On a file, it only shows that the author has a directory in mind.
    pub(super) recurse: bool,
    pub(super) force: bool,
    pub(super) purge: bool,
    pub(super) options: FileOptions,
    pub(super) durable: bool,
    /// Whether old versions must stay out of the undo store.
    pub(super) sensitive: bool,
    pub(super) privacy: FilePrivacy,
    /// Only with a source.
    pub(super) site_access: Option<Arc<SiteAccess>>,
    /// Whether its resource has `state: absent`, which is never held.
    pub(super) wants_absence: bool,
    /// Whether the contents are an edit of the present version, whose other parts exist nowhere else.
    pub(super) is_edit: bool,
    /// Must accept each new version.
    pub(super) check: Option<CheckCommand>,
    /// The paths of all resources. Empty unless members of a directory are managed.
    pub(super) graph_paths: Arc<GraphPaths>,
    /// Whether the path or a source is on a file system that may be slow. Then no worker thread accesses it.
    pub(super) slow: bool,
}

/// The desired type of the entry at a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DesiredType {
    /// No entry. `is_directory` tells whether the path was written with a slash at the end.
    Absent { is_directory: bool },
    /// A regular file.
    File(DesiredContents),
    /// A directory; with `recurse`, its members are copied from this one.
    Directory(Option<PathBuf>),
    /// A symbolic link with this target.
    Link(PathBuf),
}

/// The parameters as given, before they are checked against each other.
struct FileParams {
    path: String,
    content: Option<Vec<u8>>,
    source: Option<String>,
    fragments: Vec<String>,
    state: Option<String>,
    symlink: bool,
}

impl FileParams {
    fn parse(params: &mut Params, context: &BuildContext<'_>, problems: &mut Vec<ParamProblem>) -> Self {
        Self {
            path: parse_path(params, context, problems),
            content: encoding::parse_content(params, problems),
            source: params.non_empty_text("source"),
            fragments: params.texts("fragments"),
            state: params.non_empty_text("state"),
            symlink: params.bool("symlink").unwrap_or(false),
        }
    }
}

/// Turns parameters into the desired state, with warnings about parameters that are ignored.
pub(super) fn parse_spec(
    params: &mut Params,
    context: &BuildContext<'_>,
) -> Result<(FileSpec, Vec<ParamProblem>), Vec<ParamProblem>> {
    let (mut problems, mut warnings) = (Vec::new(), Vec::new());
    let file_params = FileParams::parse(params, context, &mut problems);
    let mode = parse_mode(params, "mode", &mut problems);
    let path = normalize_path(Path::new(&file_params.path));
    let options = FileOptions::parse(params, &path, &mut problems, &mut warnings);
    if let Some(beneath) = context.confined_to
        && let Some(why) = confined::confined_path_problem(&file_params.path, beneath, &context.host.protected_paths)
    {
        problems.push(ParamProblem::new("path", why));
    }
    let recurse = params.bool("recurse").unwrap_or(false);
    let purge = params.bool("purge").unwrap_or(false);
    let entry_type = desired_type(&file_params, recurse, &mut problems, &mut warnings);
    if let Some(problem) = overlapping_source(&path, &entry_type, purge) {
        problems.push(problem);
    }
    let force = params.bool("force").unwrap_or(false);
    problems.extend(contradicting_option(&options, &entry_type, force));
    if options.in_place && context.confined_to.is_some() {
        problems.push(ParamProblem::new("unsafe_writes", "is not allowed for a file that another host exported"));
    } else if options.in_place && matches!(entry_type, DesiredType::Directory(_)) {
        let message = "is only for a single file. A container that mounts the directory sees replaced files too";
        problems.push(ParamProblem::new("unsafe_writes", message));
    }
    let is_absent = matches!(entry_type, DesiredType::Absent { .. });
    if problems.is_empty() && path.as_os_str() == "/" {
        problems.push(ParamProblem::new("path", "the root directory cannot be managed"));
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let is_directory = matches!(entry_type, DesiredType::Directory(_));
    // Without the source, a purge would remove all members.
    let source_ignored = file_params.source.is_some() && matches!(entry_type, DesiredType::Directory(None));
    let lacks_slash = matches!(entry_type, DesiredType::File(_))
        && (purge || (recurse && entry_type == DesiredType::File(DesiredContents::Unmanaged)));
    let ignored = [
        (lacks_slash, "ignored: path names a file; for a directory, end it with a slash"),
        (purge && !(is_directory && recurse), "ignored: only a directory with recurse is purged"),
        (purge && source_ignored, "ignored: source is ignored, so everything would be removed"),
    ];
    let field = if purge { "purge" } else { "recurse" };
    warnings.extend(ignored.iter().find(|(applies, _)| *applies).map(|(_, why)| ParamProblem::new(field, *why)));
    let is_always_link = matches!(entry_type, DesiredType::Link(_)) && options.replace;
    if is_always_link && mode.is_some() {
        warnings.push(ParamProblem::new("mode", "ignored: a symbolic link has no mode of its own"));
    }
    let site_access = entry_type.sources().next().and(context.site_access).cloned();
    let desired = FileSpec {
        slow: remote_mounts::any_remote(std::iter::once(path.as_path()).chain(entry_type.sources())),
        is_edit: false,
        sensitive: context.sensitive,
        privacy: context.privacy.clone(),
        site_access,
        wants_absence: is_absent || context.wants_absence,
        check: parse_check(params, &entry_type)?,
        follows_directory_link: is_directory && context.confined_to.is_none(),
        create: !is_absent && (file_params.state.is_some() || (context.original_format && !options.any_type)),
        mode: mode.filter(|_| !is_always_link),
        owner: params.non_empty_text("owner"),
        group: params.non_empty_text("group"),
        recurse: recurse || lacks_slash,
        force,
        purge: purge && recurse && is_directory && !source_ignored && options.enters_level(0),
        confined_to: context.confined_to.map(Path::to_path_buf),
        durable: params.bool("durable").unwrap_or(true),
        graph_paths: Arc::clone(context.graph_paths),
        path,
        entry_type,
        options,
    };
    warnings.extend(useless_options(&desired, purge).into_iter().chain(empty_program_warning(&desired)));
    Ok((desired, warnings))
}

fn empty_program_warning(desired: &FileSpec) -> Option<ParamProblem> {
    let is_empty_file = desired.entry_type == DesiredType::File(DesiredContents::Unmanaged) && desired.create;
    let is_executable = || desired.mode.as_ref().is_some_and(|mode| mode.bits(0, false) & 0o100 != 0);
    (is_empty_file && !desired.options.keeps_type() && !desired.slow && is_executable() && !desired.path.exists())
        .then(|| ParamProblem::new("path", "becomes an empty file; for a directory, end it with a slash"))
}

fn contradicting_option(options: &FileOptions, entry_type: &DesiredType, force: bool) -> Option<ParamProblem> {
    let (field, why) = match entry_type {
        DesiredType::Directory(_) if options.any_type => {
            ("any_type", "contradicts the slash at the end of path, which asks for a directory: remove one of them")
        }
        DesiredType::Link(_) if options.any_type => {
            ("any_type", "contradicts symlink: to keep an existing entry, set replace to false")
        }
        DesiredType::Absent { is_directory } if options.keep_directories && (*is_directory || force) => (
            "keep_directories",
            "contradicts `state: absent` with force or with a slash at the end of path, which removes a directory",
        ),
        _ => return options.security.as_ref()?.type_problem(certain_type(options, entry_type)?),
    };
    Some(ParamProblem::new(field, why))
}

/// The type of the entry, if the parameters decide it.
fn certain_type(options: &FileOptions, entry_type: &DesiredType) -> Option<FileType> {
    match entry_type {
        DesiredType::Directory(_) => Some(FileType::Directory),
        DesiredType::Link(_) => Some(FileType::Symlink),
        DesiredType::File(contents) if contents.is_managed() && !options.any_type => Some(FileType::RegularFile),
        DesiredType::File(_) | DesiredType::Absent { .. } => None,
    }
}

/// Warnings about options without an effect. A path that is removed gets none, so that changing `state` is enough.
fn useless_options(desired: &FileSpec, purge: bool) -> Vec<ParamProblem> {
    let (options, entry_type) = (&desired.options, &desired.entry_type);
    if matches!(entry_type, DesiredType::Absent { .. }) {
        return Vec::new();
    }
    let is_directory = matches!(entry_type, DesiredType::Directory(_));
    let (recurses, no_members) = (is_directory && desired.recurse, "it only applies to a directory with `recurse`");
    let is_attributes_only = *entry_type == DesiredType::File(DesiredContents::Unmanaged) && !desired.create;
    let may_be_directory = is_directory || options.keeps_type() || is_attributes_only;
    let candidates = [
        (
            "force",
            desired.force && options.keeps_type(),
            "with any_type or `replace: false`, an existing entry of another type is never replaced",
        ),
        ("directory_mode", options.directory_mode.is_some() && !may_be_directory, "path is not a directory"),
        ("keep_directories", options.keep_directories && !purge, "it needs purge or `state: absent`"),
        ("ignore", !options.ignore.is_empty() && !recurses, no_members),
        ("parents", options.parents && !desired.create, "nothing is created without `state: exists`"),
        ("all_entries", options.all_entries && !recurses, no_members),
        ("depth", options.depth.is_some() && !recurses, no_members),
        ("source_modes", !options.source_modes && entry_type.sources().next().is_none(), "nothing is copied"),
    ];
    let useless = candidates.into_iter().filter(|(_, is_useless, _)| *is_useless);
    let useless = useless.map(|(field, _, why)| ParamProblem::new(field, format!("ignored: {why}")));
    // Without any other work for `recurse`, its author expects these to reach the members.
    let is_misread = recurses && !desired.is_tree() && options.security.is_some();
    let why = "ACLs and labels are not applied recursively; to create missing parent directories, use `parents`";
    useless.chain(is_misread.then(|| ParamProblem::new("recurse", why))).collect()
}

fn parse_check(params: &mut Params, entry_type: &DesiredType) -> Result<Option<CheckCommand>, Vec<ParamProblem>> {
    match (CheckCommand::parse(params, true)?, entry_type) {
        (Some(_), DesiredType::Directory(_) | DesiredType::Link(_)) => {
            Err(vec![ParamProblem::new("check", "works only for a regular file: put `check` on the svc instead")])
        }
        (check, _) => Ok(check),
    }
}

/// The path as written: `path`, `dirname` with `basename`, or the name if it is absolute.
fn parse_path(params: &mut Params, context: &BuildContext<'_>, problems: &mut Vec<ParamProblem>) -> String {
    let (dirname, basename) = (params.non_empty_text("dirname"), params.non_empty_text("basename"));
    let path = match (params.non_empty_text("path"), dirname, basename) {
        (Some(path), None, None) => path,
        (Some(path), ..) => {
            problems.push(ParamProblem::new("path", "give either path, or dirname and basename"));
            path
        }
        (None, Some(dirname), Some(basename)) => {
            if basename.trim_end_matches('/').contains('/') || ["", ".", ".."].contains(&basename.trim_end_matches('/'))
            {
                problems.push(ParamProblem::new("basename", "must be one name; put the directory into dirname"));
            }
            format!("{dirname}/{basename}")
        }
        (None, None, None) if context.original_name.starts_with('/') => context.original_name.to_owned(),
        (None, None, None) => {
            problems.push(ParamProblem::new("path", "is missing"));
            return "/".to_owned();
        }
        (None, Some(_), None) => {
            problems.push(ParamProblem::new("basename", "is missing: dirname needs it"));
            return "/".to_owned();
        }
        (None, None, Some(_)) => {
            problems.push(ParamProblem::new("dirname", "is missing: basename needs it"));
            return "/".to_owned();
        }
    };
    if !path.starts_with('/') {
        problems.push(ParamProblem::new("path", format!("{path} is not absolute")));
    }
    if path.contains('\0') {
        problems.push(ParamProblem::new("path", "contains a zero byte"));
    }
    path
}

fn desired_type(
    params: &FileParams,
    recurse: bool,
    problems: &mut Vec<ParamProblem>,
    warnings: &mut Vec<ParamProblem>,
) -> DesiredType {
    let is_directory = params.path.ends_with('/');
    let sources = [params.content.is_some(), params.source.is_some(), !params.fragments.is_empty()];
    if sources.iter().filter(|given| **given).count() > 1 {
        problems.push(ParamProblem::new("content", "give only one of content, source and fragments"));
    }
    if params.state.as_deref() == Some("absent") {
        return DesiredType::Absent { is_directory };
    }
    if params.symlink {
        return link_type(params, problems, warnings);
    }
    if is_directory {
        return DesiredType::Directory(directory_source(params, recurse, warnings));
    }
    DesiredType::File(match (&params.content, &params.source) {
        (Some(content), _) => DesiredContents::Inline(content.as_slice().into()),
        (None, Some(source)) => {
            if source.ends_with('/') {
                problems.push(ParamProblem::new(
                    "source",
                    "is a directory, but path is a file: end path with a slash, too",
                ));
            }
            DesiredContents::CopyOf(normalize_path(Path::new(source)))
        }
        (None, None) if params.fragments.is_empty() => DesiredContents::Unmanaged,
        (None, None) => {
            DesiredContents::Fragments(params.fragments.iter().map(|part| normalize_path(Path::new(part))).collect())
        }
    })
}

fn link_type(params: &FileParams, problems: &mut Vec<ParamProblem>, warnings: &mut Vec<ParamProblem>) -> DesiredType {
    if params.source.is_none() {
        problems.push(ParamProblem::new("source", "is missing: it is the target of the symbolic link"));
    }
    if params.content.is_some() || !params.fragments.is_empty() {
        warnings.push(ParamProblem::new("content", "ignored: a symbolic link has no contents"));
    }
    if params.path.ends_with('/') {
        warnings.push(ParamProblem::new("path", "the slash at the end is ignored, because symlink is set"));
    }
    DesiredType::Link(params.source.clone().unwrap_or_default().into())
}

fn directory_source(params: &FileParams, recurse: bool, warnings: &mut Vec<ParamProblem>) -> Option<PathBuf> {
    if params.content.is_some() {
        warnings.push(ParamProblem::new("content", "ignored: path ends with a slash, so it is a directory"));
    }
    if !params.fragments.is_empty() {
        warnings.push(ParamProblem::new("fragments", "ignored: path ends with a slash, so it is a directory"));
    }
    let source = params.source.as_deref()?;
    // A missing source may still become a directory. Without a slash, only the present entry shows what it is.
    let path = normalize_path(Path::new(source));
    if !source.ends_with('/') && std::fs::metadata(&path).is_ok_and(|metadata| !metadata.is_dir()) {
        warnings.push(ParamProblem::new("source", "ignored: path ends with a slash, but source is not a directory"));
        return None;
    }
    if !recurse {
        warnings.push(ParamProblem::new("source", "ignored: a directory's contents are copied only with recurse"));
        return None;
    }
    Some(path)
}

/// Finds a source that overlaps with the managed path, so that the resource would change it and copy it again.
fn overlapping_source(path: &Path, entry_type: &DesiredType, purge: bool) -> Option<ParamProblem> {
    let overlaps = match entry_type {
        DesiredType::Link(target) => normalize_path(&path.parent().unwrap_or(path).join(target)) == path,
        DesiredType::Directory(Some(source)) => path.starts_with(source) || (purge && source.starts_with(path)),
        other => other.sources().any(|source| source == path),
    };
    overlaps
        .then(|| ParamProblem::new("source", "is the path itself, or one contains the other: choose another source"))
}

impl DesiredType {
    /// The paths from which contents are copied.
    pub(super) fn sources(&self) -> impl Iterator<Item = &Path> {
        let (single, fragments): (Option<&PathBuf>, &[PathBuf]) = match self {
            Self::File(DesiredContents::CopyOf(source)) | Self::Directory(Some(source)) => (Some(source), &[]),
            Self::File(DesiredContents::Fragments(fragments)) => (None, fragments),
            _ => (None, &[]),
        };
        single.into_iter().chain(fragments).map(PathBuf::as_path)
    }
}

impl FileSpec {
    /// The directory that contains the path.
    pub(super) fn parent(&self) -> &Path {
        split_path(&self.path).0
    }

    /// Whether members of a directory are compared, copied or purged.
    pub(super) fn is_tree(&self) -> bool {
        match &self.entry_type {
            DesiredType::Directory(source) if self.recurse && self.options.enters_level(0) => {
                source.is_some() || self.purge || self.has_attributes()
            }
            _ => false,
        }
    }

    /// Whether it copies a tree into its directory.
    pub(super) fn copies_tree(&self) -> bool {
        self.is_tree() && matches!(self.entry_type, DesiredType::Directory(Some(_)))
    }

    /// Whether owner, group and mode also apply to what it did not copy or create.
    pub(super) fn owns_all_entries(&self) -> bool {
        !self.copies_tree() || self.purge || self.options.all_entries
    }

    /// Whether it copies a tree into a directory that other resources own too.
    pub(super) fn shares_directory(&self) -> bool {
        let graph = &self.graph_paths;
        let has_other_trees = || graph.filled.get(&self.path).is_some_and(|trees| trees.len() > 1);
        self.copies_tree() && (graph.directories.contains(&self.path) || has_other_trees())
    }

    /// Whether another resource decides the owner and mode of the directory into which it copies a tree.
    pub(super) fn yields_directory(&self) -> bool {
        let Some(own) = self.copied_tree() else { return false };
        let mut trees = self.graph_paths.filled.get(&self.path).into_iter().flatten();
        self.graph_paths.directories.contains(&self.path) || trees.any(|other| other.precedes(&own))
    }

    /// Whether owner, group or mode are desired.
    pub(super) fn has_attributes(&self) -> bool {
        self.mode_for(true).is_some() || self.owner.is_some() || self.group.is_some()
    }

    /// The desired mode of a directory, or of any other entry.
    pub(super) fn mode_for(&self, is_directory: bool) -> Option<&FileMode> {
        self.options.mode_for(self.mode.as_ref(), is_directory)
    }

    /// The last part of the path.
    pub(super) fn name(&self) -> OsString {
        self.path.file_name().map(OsString::from).unwrap_or_default()
    }
}

impl StateDetails for FileSpec {
    /// What this resource decides about its path, for comparison with a resource that reaches the path by another way.
    fn decisions(&self) -> BTreeMap<&'static str, String> {
        let contents = match &self.entry_type {
            DesiredType::Absent { .. } | DesiredType::Directory(_) | DesiredType::File(DesiredContents::Unmanaged) => {
                None
            }
            DesiredType::Link(target) => Some(target.display().to_string()),
            DesiredType::File(contents) => Some(contents.fingerprint()),
        };
        let is_number = |name: &&String| name.bytes().all(|byte| byte.is_ascii_digit());
        let account = |name: &Option<String>, as_number| name.clone().filter(|name| is_number(&name) == as_number);
        let in_tree =
            |mode: &Option<FileMode>| if self.is_tree() { mode.as_ref().map(|it| format!("{it:?}")) } else { None };
        let mode = match self.mode_for(matches!(self.entry_type, DesiredType::Directory(_))) {
            Some(FileMode::Exact(bits)) => Some(format!("{bits:04o}")),
            _ => None,
        };
        let parts = [
            ("contents", contents),
            ("mode", mode),
            ("mode of members", in_tree(&self.mode)),
            (kind::DIRECTORY_MODE_DECISION, in_tree(&self.options.directory_mode)),
            ("owner", account(&self.owner, false)),
            ("uid", account(&self.owner, true)),
            ("group", account(&self.group, false)),
            ("gid", account(&self.group, true)),
        ];
        let security = self.options.security.iter().flat_map(|security| security.decisions());
        parts.into_iter().filter_map(|(part, value)| Some((part, value?))).chain(security).collect()
    }
}

/// How a file resource relates to the others of its graph. Pure.
impl FileSpec {
    /// How this resource relates to others of its graph.
    pub(super) fn relations(self: &Arc<Self>) -> ResourceRelations {
        let mut wants = vec![DependencyKey::NearestParent(self.path.clone())];
        wants.extend(self.entry_type.sources().map(|source| DependencyKey::Path(source.to_path_buf())));
        if self.yields_directory() {
            wants.push(DependencyKey::DirectoryOf(self.path.clone()));
        }
        wants.extend(self.owner.iter().cloned().map(DependencyKey::User));
        wants.extend(self.group.iter().cloned().map(DependencyKey::Group));
        wants.extend(self.options.security.iter().flat_map(|security| security.accounts()));
        let link_target = match &self.entry_type {
            DesiredType::Link(target) => Some(target),
            _ => None,
        };
        let entry_type = match self.entry_type {
            DesiredType::Absent { .. } => kind::NOTHING,
            DesiredType::Directory(_) => kind::DIRECTORY,
            DesiredType::Link(_) => "a link",
            DesiredType::File(_) => "a file",
        };
        ResourceRelations {
            objects: objects(self),
            owns: Some(self.path.clone()),
            purges: self.purge.then(|| self.path.clone()),
            copied_tree: self.copied_tree().map(Arc::new),
            declared_mode: self.declared_mode(),
            keeps_edited_copies: self.options.keeps_type(),
            // A command that names the directory may mount something on it, and needs it first.
            writes_into: Vec::from_iter(
                (self.is_tree() && !self.graph_paths.used.contains(&self.path)).then(|| self.path.clone()),
            ),
            manages_members: self.is_tree(),
            teardown: (entry_type == kind::NOTHING && self.recurse && self.force)
                .then(|| Box::new(kind::Teardown { removes_members: true, ..Default::default() })),
            decides_member_attributes: self.is_tree() && self.has_attributes() && self.owns_all_entries(),
            // A link that is not replaced may lead elsewhere.
            links_to: link_target.filter(|_| self.options.replace).cloned(),
            owned_state: Some(OwnedState { entry_type, details: Arc::<Self>::clone(self) }),
            uses: link_target.map(|target| normalize_path(&self.parent().join(target))).into_iter().collect(),
            provides: vec![DependencyKey::Path(self.path.clone())],
            wants,
            ..ResourceRelations::default()
        }
    }

    pub(super) fn copied_tree(&self) -> Option<CopiedTree> {
        let source = self.entry_type.sources().next()?;
        self.copies_tree().then(|| CopiedTree {
            source: source.to_owned(),
            ignore: self.options.ignore.clone(),
            depth: self.options.depth,
            purges: self.purge,
            attributes: if !self.has_attributes() {
                TreeAttributes::None
            } else if self.owns_all_entries() {
                TreeAttributes::AllEntries
            } else if self.options.directory_mode.is_some() {
                TreeAttributes::CopiesAndDirectories
            } else {
                TreeAttributes::Copies
            },
        })
    }
}

/// The things of a path, for the ledger.
fn objects(spec: &FileSpec) -> DeclaredObjects {
    let at = |evidence| ManagedObject::at(&spec.path, evidence);
    let unmanaged =
        || ManagedObject { rule: PruneRule::ByName(ByNameReason::UnmanagedContents), ..at(Evidence::Entry) };
    let object = match &spec.entry_type {
        DesiredType::Absent { .. } => return [at(Evidence::Entry).unwanted_if(true)].into(),
        DesiredType::Directory(_) => at(Evidence::Directory),
        _ if spec.options.keeps_type() => unmanaged(),
        DesiredType::File(DesiredContents::Unmanaged) => unmanaged(),
        // Not even a digest of a secret is stored.
        _ if spec.sensitive => at(Evidence::Stamp(None)),
        DesiredType::File(DesiredContents::Inline(bytes)) => at(Evidence::of_contents(bytes)),
        DesiredType::File(_) => at(Evidence::Stamp(None)),
        DesiredType::Link(target) => at(Evidence::Link(target.clone())),
    };
    let usual_mode = FileMode::Exact(if object.evidence == Evidence::Directory { DIRECTORY_MODE } else { FILE_MODE });
    let settings = [
        ("content", matches!(&spec.entry_type, DesiredType::File(contents) if contents.is_managed())),
        ("mode", spec.mode.is_some()),
        ("owner", spec.owner.is_some()),
        ("group", spec.group.is_some()),
        ("acl, capabilities or label", spec.options.security.is_some()),
    ];
    let mut object = object.with_settings(settings);
    let is_root = |account: &Option<String>| matches!(account.as_deref(), Some("root" | "0"));
    let usual =
        [("mode", spec.mode == Some(usual_mode)), ("owner", is_root(&spec.owner)), ("group", is_root(&spec.group))];
    for setting in object.settings.iter_mut().filter(|it| usual.contains(&(it, true))) {
        setting.to_mut().push(ManagedObject::DEFAULT_VALUE_SUFFIX);
    }
    // Another type replaces the entry, except that a link serves as a directory.
    let by_type: &[&str] = match &spec.entry_type {
        DesiredType::Link(_) => &[ManagedObject::LINK, "content=", "mode="],
        DesiredType::Directory(_) => &["content="],
        _ => &[],
    };
    object.settings.extend(by_type.iter().map(|it| (*it).into()));
    let parents = spec.parent().ancestors().take_while(|_| spec.options.parents);
    [object].into_iter().chain(parents.map(|parent| ManagedObject::at(parent, Evidence::Directory).implied())).into()
}
