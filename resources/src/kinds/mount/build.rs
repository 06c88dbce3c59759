//! The table entry of the `mount` kind, and the function that builds a resource from its parameters.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::host::HostRef;
use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamInfo, ParamProblem, ParamType, Params,
    ResourceRelations, field,
};
use crate::kinds::file::edited::PartlyManagedFile;
use crate::kinds::mount::fstab::{FstabEntry, MountSpec};
use crate::kinds::mount::{Mount, WantedMount, is_protected};
use crate::safety::mounts::FSTAB;
use crate::system::paths::{normalize_path, paths_in_text};

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "mount",
    summary: "mounts a file system, now and at boot",
    notes: "\
Mounts `device` at `path`, and with `persist` also keeps the entry in /etc/fstab. All other lines of /etc/fstab stay as
they are, byte for byte. The directory has to exist. A `file` resource can create it, and is ordered before the mount.
Resources below `path` are ordered after it.

The resource fails if something else is mounted at `path`: another device, image, directory, subvolume or share. Nothing
is unmounted then. Symbolic links on the way to `path` are followed. An unused automount point counts as mounted if
`options` has x-systemd.automount.

If the file system is mounted with other options, it is remounted. Only options that the kernel shows can be compared,
and values that a server or driver negotiates are not. An option such as noexec that is not listed leaves the mount,
except for FUSE and `rbind`, and for /tmp, /run and /dev/shm. Other options leave it when it is mounted again.

mount and umount may take a minute each. After that the resource fails, for example because a server does not answer. A
file system that is in use is not unmounted by force: the resource fails, names the processes that use it, and tries
again. The root directory and directories that contain files of mgmt itself are refused.

With `state: unmounted` the entry in /etc/fstab is left as it is. With `state: absent` it is removed. systemd reads
/etc/fstab again after each change.

Watches the kernel's table of mounts and /etc/fstab. A refresh does nothing.",
    example: "\
resources:
  file:
  - name: data
    path: /srv/data/
    state: exists
  mount:
  - name: /srv/data
    device: UUID=0a1b2c3d-0000-4000-8000-000000000000
    fstype: ext4
    options: [noatime, nodev]
",
    fields: FIELDS,
    build,
};

static FIELDS: &[ParamInfo] = &[
    field("path", ParamType::Path, "the name, if that is absolute", "The directory to mount on."),
    field(
        "device",
        ParamType::Text,
        "",
        "What to mount: a device, an image, UUID=…, LABEL=…, SERVER:/PATH, or a word such as tmpfs. Required with `mounted`.",
    ),
    field("fstype", ParamType::Text, "auto", "The type of the file system, such as ext4 or nfs."),
    field("options", ParamType::Texts, "defaults", "Mount options, as in mount(8)."),
    field(
        "state",
        ParamType::Choice(&["mounted", "unmounted", "absent"]),
        "mounted",
        "Whether the file system is mounted. `absent` also removes it from /etc/fstab.",
    ),
    field("persist", ParamType::Bool, "true", "With `mounted`: mount it at boot too, by an entry in /etc/fstab."),
];

pub(super) fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let path = parse_path(params, context, &mut problems);
    let state = params.text("state").unwrap_or_else(|| "mounted".to_owned());
    let persist = params.bool("persist").unwrap_or(true);
    let spec = parse_spec(params, &mut problems);
    if state == "mounted" && spec.is_none() && problems.is_empty() {
        problems.push(ParamProblem::new("device", "is required: what to mount"));
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let host = HostRef(Arc::clone(context.host));
    let entry = |spec| PartlyManagedFile::new(Path::new(FSTAB), FstabEntry { path: path.clone(), spec }, context);
    let (wanted, fstab_entry) = match (state.as_str(), spec) {
        ("absent", _) => (WantedMount::Unmounted, Some(entry(None))),
        ("mounted", Some(spec)) => (WantedMount::Mounted(spec.clone()), persist.then(|| entry(Some(spec)))),
        _ => (WantedMount::Unmounted, None),
    };
    let edited_file = fstab_entry.as_ref().map(PartlyManagedFile::edited_file);
    let relations = ResourceRelations { edited_file, ..relations(&path, &wanted, fstab_entry.is_some()) };
    Ok(BuiltResource { resource: Arc::new(Mount { path, wanted, fstab_entry, host }), relations, warnings: Vec::new() })
}

fn parse_path(params: &mut Params, context: &BuildContext<'_>, problems: &mut Vec<ParamProblem>) -> PathBuf {
    let path = params.non_empty_text("path").unwrap_or_else(|| context.original_name.to_owned());
    let normalized = normalize_path(Path::new(&path));
    if !path.starts_with('/') || path.contains('\0') {
        problems.push(ParamProblem::new("path", format!("{} is not an absolute path", path.escape_debug())));
    } else if is_protected(&normalized, context.host) {
        problems.push(ParamProblem::new("path", "is the root directory, or contains files of mgmt itself"));
    }
    normalized
}

fn parse_spec(params: &mut Params, problems: &mut Vec<ParamProblem>) -> Option<MountSpec> {
    let device = params.non_empty_text("device");
    let fstype = params.non_empty_text("fstype").unwrap_or_else(|| "auto".to_owned());
    let options = params.texts("options");
    let options: Vec<String> =
        options.iter().flat_map(|list| list.split(',')).map(|option| option.trim().to_owned()).collect();
    let is_invalid_word = |text: &str| text.is_empty() || text.contains(|c: char| c.is_whitespace() || c.is_control());
    if is_invalid_word(&fstype) || fstype.starts_with('-') {
        problems.push(ParamProblem::new("fstype", "has to be one word"));
    }
    if options.iter().any(|option| is_invalid_word(option) || option == "remount") {
        problems.push(ParamProblem::new("options", "have to be words without spaces, other than remount"));
    }
    if device.as_deref().is_some_and(|device| device.contains(char::is_control) || device.starts_with('-')) {
        problems.push(ParamProblem::new("device", "has to be one line that does not start with a hyphen"));
    }
    Some(MountSpec { device: device?, fstype, options })
}

fn relations(path: &Path, wanted: &WantedMount, persisted: bool) -> ResourceRelations {
    let exclusive_name = Some(format!("the mount point {}", path.display()));
    let mut wants = vec![DependencyKey::Path(path.to_path_buf()), DependencyKey::NearestParent(path.to_path_buf())];
    wants.push(DependencyKey::PackageOf(path.to_path_buf()));
    if persisted {
        wants.push(DependencyKey::Path(FSTAB.into()));
    }
    let WantedMount::Mounted(spec) = wanted else {
        return ResourceRelations { wants, exclusive_name, ..ResourceRelations::default() };
    };
    if spec.device.starts_with('/') {
        let device = normalize_path(Path::new(&spec.device));
        wants.extend([DependencyKey::Path(device.clone()), DependencyKey::PackageOf(device)]);
    }
    // Such as the directories of an overlay, or a file with credentials.
    let uses = spec.options.iter().flat_map(|option| paths_in_text(option, None)).collect();
    ResourceRelations {
        uses,
        provides: vec![DependencyKey::Path(path.to_path_buf())],
        wants,
        exclusive_name,
        ..ResourceRelations::default()
    }
}
