//! Builds an [`Archive`] from its parameters, and derives its relations to other resources.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use mgmt_host::HostRef;
use mgmt_host::system::checksum::Checksum;
use mgmt_host::system::paths::normalize_path;

use crate::kind::{
    self, BuildContext, BuiltResource, DependencyKey, KindInfo, ParamInfo, ParamProblem, ParamType, Params,
    ResourceRelations, field,
};
use crate::kinds::archive::Archive;
use crate::traits::{CreatedPaths, Identity, KindTraits};
use crate::uncompared::Uncompared;

/// The kind's table entry.
pub(crate) static INFO: KindInfo = KindInfo {
    name: "archive",
    traits: KindTraits {
        identity: Identity::Path,
        paths: CreatedPaths::At(&["path"]),
        private_fields: &["source"],
        reports_removals: true,
        ..KindTraits::RESTORED
    },
    summary: "extracts a tar or zip archive into a directory",
    notes: "\
Extracts a local archive; use `download` to fetch it first. Zip and tar (plain, gzip, xz or zstd) are supported, and
are detected by content, not by file name. bzip2, sparse files and single compressed files are not supported.

mgmt extracts the archive again if its contents, `strip`, `owner`, `group` or `setuid` change, or if the directory or
the `creates` path is missing. mgmt does not otherwise check extracted files for drift. You can delete the archive after
extraction. mgmt needs the archive again if you change `sha256` to another checksum or, without `sha256`, change the
file name in `source`.

Permissions and modification times come from the archive. Outside sticky directories, others lose write access, and so
does the group unless you set `group`. If the existing directory keeps other users out, the new one gets its mode and
owner. Zip timestamps without a time zone are read as UTC.

## Upgrades replace the whole directory

Give each archive a directory of its own, and keep your data outside it. mgmt extracts a new version next to the old
one, syncs it to disk, swaps the two atomically, and deletes the old directory. mgmt records what it extracted in the
directory's `.mgmt-archive` files. The resource fails if the directory is not empty and did not come from an archive.

The resource fails and keeps the old directory if the new archive is empty or lacks the `creates` path. It also fails if
`strip` leaves a file without a name (a top-level README with `strip: 1`), unless you set `drop`.

## Added and edited files

Files that you or an application added or edited, such as uploads, disappear with the old directory. The plan lists
them, and they count toward the removal limit (`meta.removals`, by default 20). Above the limit, mgmt keeps the old
directory until you confirm with `mgmt confirm RESOURCE`.

mgmt backs up these files, whatever their size, and even if the resource is `sensitive`. `mgmt undo /srv/blog/uploads`
restores the files below that path, for as long as other backups last (7 days by default). If a file cannot be backed
up, because undo is disabled or the state directory's disk is too small, mgmt waits for confirmation regardless of the
limit. With `force`, mgmt waits only if the disk is too small.

Caches that are named after an extracted file are backed up, but do not count toward the limit. This covers up to three
files for each extracted file: in the same directory with the same name before the first dot (`app.js.gz` for
`app.js`), or one directory down with two extensions (`__pycache__/views.cpython-311.pyc` for `views.py`). Empty
directories, sockets, pipes and devices are neither counted nor backed up.

mgmt recognizes its own files by their checksums.

## Unsafe archives and limits

If any entry is unsafe, mgmt reports it and extracts nothing. Unsafe entries are absolute paths, paths with `..`,
symlinks that could lead out of the directory, devices, pipes, and files with setuid or setgid bits (unless you set
`setuid`). An archive is limited to 4096 bytes per path, 150 directory levels, 2,000,000 entries, and `bytes_max`
extracted bytes.",
    watches: "Watches the archive, the directory, and the path in `creates`. Notifying this resource has no effect.",
    undo: "\
A rollback restores the previous directory. `mgmt undo PATH` restores the previous files, but leaves files that only the
new archive contains. If the resource is `sensitive` or the directory exceeds the undo limits (by default 1 MiB per
file), `mgmt undo` restores only added and edited files.",
    example: "\
resources:
  download:
  - name: tool
    url: https://releases.example.com/tool-1.4.tar.gz
    sha256: 7d865e959b2466918c9863afca942d0fb89d7c9ac0c99bafc3749504ded97730
    path: /var/cache/tool.tar.gz
  archive:
  - name: tool
    source: /var/cache/tool.tar.gz
    path: /opt/tool
    strip: 1
    creates: bin/tool
",
    task_examples: include_str!("../examples/archive.yaml"),
    fields: FIELDS,
    rare_fields: &["drop", "setuid", "force", "bytes_max"],
    build,
};

static FIELDS: &[ParamInfo] = &[
    field("source", ParamType::Path, "", "The archive file on this host."),
    field("path", ParamType::Path, "`name`, if an absolute path", "The destination directory. Its parent must exist."),
    field("sha256", ParamType::Text, "any", "The expected SHA-256 checksum. On a mismatch, nothing is extracted."),
    field(
        "creates",
        ParamType::Text,
        "",
        "A path that the archive creates, relative to `path`. If it is missing, mgmt extracts the archive again.",
    ),
    field(
        "strip",
        ParamType::Count,
        "0",
        "Remove this many leading path components, at most 100. Stripping a file's entire path is an error, unless \
         `drop` is set.",
    ),
    field(
        "drop",
        ParamType::Bool,
        "false",
        "Skip files whose entire path is stripped, such as a top-level README with `strip: 1`.",
    ),
    field("owner", ParamType::Text, "the agent's user", "The owner of all extracted files, by name or UID."),
    field("group", ParamType::Text, "the agent's group", "The group of all extracted files, by name or GID."),
    field("setuid", ParamType::Bool, "false", "Allow setuid and setgid bits."),
    field(
        "force",
        ParamType::Bool,
        "false",
        "Replace a directory that did not come from an archive, after a backup of its files. Also lifts the removal \
         limit for added and edited files.",
    ),
    field(
        "bytes_max",
        ParamType::Count,
        "1 GiB or 100 times the archive's size, whichever is larger",
        "The maximum total extracted size, in bytes.",
    ),
];

/// No path in an archive has more names.
const STRIP_MAX: u64 = 100;

pub(super) fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let path_from_name = context.original_name.starts_with('/').then(|| context.original_name.to_owned());
    let (source, path) = (params.non_empty_text("source"), params.non_empty_text("path").or(path_from_name));
    for (field, given) in [("source", &source), ("path", &path)] {
        if given.is_none() {
            problems.push(ParamProblem::new(field, "is required"));
        }
    }
    let (source, path) = (source.unwrap_or_default(), path.unwrap_or_default());
    let (source, path) = (normalize_path(Path::new(&source)), normalize_path(Path::new(&path)));
    if problems.is_empty() && path.parent().is_none() {
        problems.push(ParamProblem::new("path", "is the root directory, which cannot be replaced"));
    } else if problems.is_empty() && source.starts_with(&path) {
        problems.push(ParamProblem::new("source", "is inside path, which is replaced with all its contents"));
    }
    let mut report = |field, why: &str| problems.push(ParamProblem::new(field, why));
    let sha256 = params
        .non_empty_text("sha256")
        .and_then(|text| Checksum::parse(&text).map_err(|why| report("sha256", why)).ok());
    let creates = params.non_empty_text("creates").map(PathBuf::from);
    if creates.as_ref().is_some_and(|path| !path.components().all(|part| matches!(part, Component::Normal(_)))) {
        report("creates", "has to be a relative path without '..'");
    }
    let strip = params.count("strip").unwrap_or_default();
    if strip > STRIP_MAX {
        report("strip", "has to be 100 or less");
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let archive = Archive {
        source,
        path,
        sha256,
        creates,
        strip: usize::try_from(strip).unwrap_or_default(),
        drop: params.bool("drop").unwrap_or(false),
        owner: params.non_empty_text("owner"),
        group: params.non_empty_text("group"),
        setuid: params.bool("setuid").unwrap_or(false),
        force: params.bool("force").unwrap_or(false),
        sensitive: context.sensitive,
        bytes_max: params.count("bytes_max"),
        removal_owner: context.removal_owner(INFO.name),
        host: HostRef(Arc::clone(context.host)),
        checksum_cache: Uncompared::default(),
    };
    let relations = relations(&archive);
    Ok(BuiltResource { resource: Arc::new(archive), relations, warnings: Vec::new() })
}

fn relations(archive: &Archive) -> ResourceRelations {
    let (path, source) = (&archive.path, &archive.source);
    let mut wants = vec![
        DependencyKey::NearestParent(path.clone()),
        DependencyKey::PackageOf(path.clone()),
        DependencyKey::Path(source.clone()),
        DependencyKey::NearestParent(source.clone()),
    ];
    let is_name = |name: &&String| !name.bytes().all(|byte| byte.is_ascii_digit());
    wants.extend(archive.owner.iter().filter(is_name).cloned().map(DependencyKey::User));
    wants.extend(archive.group.iter().filter(is_name).cloned().map(DependencyKey::Group));
    ResourceRelations {
        owns: Some(path.clone()),
        writes_into: vec![path.clone()],
        owned_state: Some(kind::OwnedState {
            entry_type: kind::DIRECTORY,
            details: std::sync::Arc::new(BTreeMap::from([("archive", source.display().to_string())])),
        }),
        replaces_directory: true,
        decides_member_attributes: true,
        uses: std::iter::once(path.clone()).chain(archive.creates.iter().map(|creates| path.join(creates))).collect(),
        provides: vec![DependencyKey::Path(path.clone())],
        wants,
        ..ResourceRelations::default()
    }
}
