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
use crate::kinds::archive::{Archive, ArchiveChecksumCache};
use crate::traits::{Identity, KindTraits, MadePaths};

/// The kind's table entry.
pub(crate) static INFO: KindInfo = KindInfo {
    name: "archive",
    traits: KindTraits {
        identity: Identity::Path,
        paths: MadePaths::At(&["path"]),
        private_fields: &["source"],
        ..KindTraits::RESTORED
    },
    summary: "unpacks an archive into a directory",
    notes: "\
Unpacks an archive that is on this machine, for example one that a `download` has fetched. Tar archives (plain, or
compressed with gzip, xz or zstd) and zip archives are supported. bzip2, sparse files and single compressed files are
not. The format is detected from the first bytes, not from the name.

The archive is unpacked once. It is unpacked again when its contents change, when `strip`, `owner`, `group` or `setuid`
change, and when the directory, or the path that `creates` names in it, is missing. Changes to other files in the
directory are not detected. If the archive is deleted later, the directory stays as it is. A missing archive is a
failure if `sha256`, or else its file name, is not that of the unpacked one.

The directory belongs to this resource. A new version is unpacked beside it, synced to disk, and swapped in by one
atomic rename. The old directory is then removed, with every file that was changed or added in it: keep data that has to
survive somewhere else. The plan and the log name such files, as far as their times tell.
A directory with files that did not come from an archive is replaced only with `force`. The file
`.mgmt-archive` in the directory records what was unpacked.

The old directory also stays if the new version would lose files because of `strip`, lacks what `creates` names, or has
no members. The resource then fails and names the cause.

The permission bits and modification times come from the archive. Most zip archives contain local times of an unknown
place, which are taken as UTC. The owner is the user that mgmt runs as, unless `owner` and `group` are given.

If one member is unsafe, nothing is unpacked, and the error names the member. Unsafe are absolute paths and paths with
`..`, symbolic links that could lead out of the directory, devices, pipes, and set-user-id and set-group-id bits without
`setuid`. Limits: 4096 bytes a path, 150 directories deep, 2,000,000 members, and `bytes_max` for the unpacked size.",
    watches: "Watches the archive, the directory, and the path in `creates`. A refresh does nothing.",
    undo: "\
A deploy that goes back restores the earlier directory. `mgmt undo PATH` brings back its files, and leaves those that
only the new archive has. Undo keeps all of the directory or nothing: nothing if the resource is `sensitive`, or if the
directory exceeds the limits of undo, by default 1 MiB for each file.",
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
    fields: FIELDS,
    rare_fields: &["drop", "setuid", "force", "bytes_max"],
    build,
};

static FIELDS: &[ParamInfo] = &[
    field("source", ParamType::Path, "", "The archive, a file on this machine."),
    field(
        "path",
        ParamType::Path,
        "the name, if that is absolute",
        "The directory to unpack into. Its parent directory has to exist.",
    ),
    field(
        "sha256",
        ParamType::Text,
        "any",
        "The expected SHA-256 checksum. An archive with another one is not unpacked.",
    ),
    field("creates", ParamType::Text, "", "A relative path in the directory. If it is missing, mgmt unpacks again."),
    field(
        "strip",
        ParamType::Count,
        "0",
        "Remove this many leading names from each path, at most 100. Files with no name left are an error.",
    ),
    field("drop", ParamType::Bool, "false", "Leave out files with no name left after `strip`."),
    field(
        "owner",
        ParamType::Text,
        "the user that mgmt runs as",
        "The owner of all unpacked files, by name or number.",
    ),
    field(
        "group",
        ParamType::Text,
        "the group that mgmt runs as",
        "The group of all unpacked files, by name or number.",
    ),
    field("setuid", ParamType::Bool, "false", "Allow set-user-id and set-group-id bits. Otherwise they are refused."),
    field(
        "force",
        ParamType::Bool,
        "false",
        "Replace a directory with files that did not come from an archive. Deletes these files.",
    ),
    field(
        "bytes_max",
        ParamType::Count,
        "1 GiB, or 100 times the size of the archive if that is more",
        "The limit for the total unpacked size, in bytes.",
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
        host: HostRef(Arc::clone(context.host)),
        checksum_cache: ArchiveChecksumCache::default(),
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
