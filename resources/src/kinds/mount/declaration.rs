//! The table entry of the `mount` kind, and the function that builds a resource from its parameters.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_host::HostRef;
use mgmt_host::gates::MountExemption;
use mgmt_host::system::paths::{normalize_path, paths_in_text};

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamInfo, ParamProblem, ParamType, Params,
    ResourceRelations, field,
};
use crate::kinds::file::edited::PartlyManagedFile;
use crate::kinds::mount::fstab::{FstabEntry, MountSpec};
use crate::kinds::mount::new_options::own_options;
use crate::kinds::mount::{Mount, WantedMount, is_protected};
use crate::objects::{Evidence, ManagedObject, Remedy};
use crate::traits::{CreatedPaths, Identity, KindTraits};

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "mount",
    traits: KindTraits {
        identity: Identity::Path,
        paths: CreatedPaths::At(&["path", "name"]),
        is_merged: true,
        content_fields: &["device", "options"],
        ..KindTraits::RESTORED
    },
    summary: "mounts a file system, now and at boot",
    notes: "\
Mounts `device` at `path` and, with `persist`, manages its /etc/fstab entry. Other fstab lines are untouched, and
systemd rereads the file after each change. The mount point must exist. If a `file` resource creates the mount point,
mgmt applies it before the mount. Resources below `path` run after the mount.

If a different device, image, directory, subvolume or share is mounted at `path`, the resource fails without
unmounting it. Trusted symlinks leading to `path` are followed. An idle automount point counts as mounted if `options`
includes `x-systemd.automount`.

## Changing mount options

If the options differ, mgmt remounts the file system. mgmt compares only options that the kernel shows, and skips values
that a server or driver negotiates, such as NFS's `rsize`.

A mistyped option in /etc/fstab can stop the next boot, so mgmt tests new options first. The kernel parses them, also in
a plan, and mgmt remounts a mounted file system with them. If either test fails, /etc/fstab stays unchanged. XFS and
tmpfs ignore some options in a remount, and a file system with a mount helper, such as NFS, CIFS or FUSE, is not
remounted for them. mgmt warns about each new option that the kernel does not show afterwards: it may be untested, and
take effect only at the next mount.

If the mount has a generic flag, such as `ro` or `noexec`, that is not in `options`, mgmt clears the flag. mgmt does not
clear flags on FUSE and `rbind` mounts, or on /tmp, /run, /run/lock and /dev/shm. An option that is not a generic flag
stays in effect after you remove it from `options`, until you unmount and mount again.

## Unmounting and fstab-only entries

`state: unmounted` leaves /etc/fstab unchanged, while `state: absent` also removes the entry. mgmt never forces a busy
file system to unmount: the resource fails, lists the processes using it, and retries.

`state: in_fstab` manages only the fstab entry, and `state: only_in_fstab` also unmounts the file system. With either
state, add `noauto` to `options`. Without `noauto`, the file system is mounted at the next boot. While the file system
is not mounted, mgmt writes no files below `path`.

## Limits

mount and umount each time out after a minute. `path` cannot be the root directory, or a directory that contains
mgmt's own files.

Swap is not supported. Use `swap_file`, or add a swap partition to /etc/fstab with `line`.",
    watches: "\
Watches the kernel's mount table and /etc/fstab. Ignores notifications, unless you set `refresh: remount`.",
    undo: "\
A rollback restores the mount, its generic flags and /etc/fstab. An added option of the file system itself stays active
until the next mount. `mgmt undo /etc/fstab` restores an earlier fstab.",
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
    task_examples: "",
    fields: FIELDS,
    rare_fields: &["dump", "pass", "refresh"],
    build,
};

static FIELDS: &[ParamInfo] = &[
    field("path", ParamType::Path, "the name, if an absolute path", "The mount point."),
    field(
        "device",
        ParamType::Text,
        "",
        "What to mount: a device, an image, UUID=…, LABEL=…, SERVER:/PATH, or a word such as tmpfs. Required, except \
         with `unmounted` and `absent`.",
    ),
    field("fstype", ParamType::Text, "auto", "The file system type, such as ext4 or nfs."),
    field("options", ParamType::Texts, "defaults", "Mount options, as in mount(8)."),
    field(
        "state",
        ParamType::Choice(&["mounted", "unmounted", "absent", "in_fstab", "only_in_fstab"]),
        "mounted",
        "Whether the file system is mounted. `absent` also removes it from /etc/fstab. `in_fstab` adds the fstab \
         entry without mounting or unmounting. `only_in_fstab` adds the entry and unmounts the file system.",
    ),
    field("persist", ParamType::Bool, "true", "With `mounted`: also add an /etc/fstab entry, to mount at boot."),
    field("dump", ParamType::Count, "unchanged; 0 in a new entry", "The fifth field in /etc/fstab, for dump(8)."),
    field(
        "pass",
        ParamType::Count,
        "unchanged; 0 in a new entry",
        "The sixth field in /etc/fstab: the order of file system checks at boot. 0 means no check.",
    ),
    field(
        "refresh",
        ParamType::Choice(&["remount"]),
        "nothing",
        "What to do when notified. Skipped if the file system is unmounted, or was just mounted or remounted.",
    ),
];

pub(super) fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let path = parse_path(params, context, &mut problems);
    let state = params.text("state").unwrap_or_else(|| "mounted".to_owned());
    let persist = params.bool("persist").unwrap_or(true);
    let spec = parse_spec(params, &mut problems);
    let needs_entry = matches!(state.as_str(), "in_fstab" | "only_in_fstab");
    if (state == "mounted" || needs_entry) && spec.is_none() && problems.is_empty() {
        problems.push(ParamProblem::new("device", "is required: what to mount"));
    }
    if needs_entry && !persist {
        problems.push(ParamProblem::new("persist", format!("false contradicts `state: {state}`")));
    }
    let is_mount_point = !path.ends_with("none") && !path.ends_with("swap") && state != "mounted";
    if spec.as_ref().is_some_and(|spec| spec.fstype == "swap") && !is_mount_point {
        let why = "swap has no mount point, so `mount` cannot manage it: use `swap_file`, or `line` for /etc/fstab";
        problems.push(ParamProblem::new("fstype", why));
    }
    let numbers = ["dump", "pass"].map(|field| parse_number(params, field, persist, &mut problems));
    let remounts = params.text("refresh").as_deref() == Some("remount");
    if !problems.is_empty() {
        return Err(problems);
    }
    let ignored = spec.iter().filter(|spec| spec.is_bind()).flat_map(own_options);
    let warning = |option| ParamProblem::new("options", format!("a bind mount ignores '{option}': check its spelling"));
    let warnings = ignored.map(warning).collect();
    let host = HostRef(Arc::clone(context.host));
    let fstab = host.machine.fstab();
    let entry = |spec| PartlyManagedFile::new(&fstab, FstabEntry { path: path.clone(), spec, numbers }, context);
    let (wanted, fstab_entry) = match (state.as_str(), spec) {
        ("absent", _) => (WantedMount::Unmounted, Some(entry(None))),
        ("mounted", Some(spec)) => (WantedMount::Mounted(spec.clone()), persist.then(|| entry(Some(spec)))),
        ("in_fstab", Some(spec)) => (WantedMount::Either(spec.clone()), Some(entry(Some(spec)))),
        ("only_in_fstab", Some(spec)) => (WantedMount::Unmounted, Some(entry(Some(spec)))),
        _ => (WantedMount::Unmounted, None),
    };
    let edited_file = fstab_entry.as_ref().map(PartlyManagedFile::edited_file);
    let object = ManagedObject::reported_only(
        format!("the mount point {}", path.display()),
        Evidence::Mount(path.clone()),
        Remedy::declare_absent(),
    );
    let objects = [object.unwanted_if(state == "absent")].into();
    let relations =
        ResourceRelations { edited_file, objects, ..relations(&path, &wanted, fstab_entry.is_some().then_some(fstab)) };
    let mount = Mount { path, wanted, fstab_entry, remounts, host };
    Ok(BuiltResource { resource: Arc::new(mount), relations, warnings })
}

fn parse_path(params: &mut Params, context: &BuildContext<'_>, problems: &mut Vec<ParamProblem>) -> PathBuf {
    let path = params.non_empty_text("path").unwrap_or_else(|| context.original_name.to_owned());
    let normalized = normalize_path(Path::new(&path));
    if !path.starts_with('/') || path.contains('\0') {
        problems.push(ParamProblem::new("path", format!("{} is not an absolute path", path.escape_debug())));
    } else if is_protected(&normalized, context.host) {
        problems.push(ParamProblem::new("path", "is the root directory, or contains mgmt's own files"));
    }
    normalized
}

/// Takes one of the two numbers at the end of an entry.
fn parse_number(
    params: &mut Params,
    field: &'static str,
    persist: bool,
    problems: &mut Vec<ParamProblem>,
) -> Option<u64> {
    let number = params.count(field)?;
    if !persist {
        problems.push(ParamProblem::new(field, "is a field of /etc/fstab, and contradicts `persist: false`"));
    } else if i32::try_from(number).is_err() {
        problems.push(ParamProblem::new(field, format!("has to be at most {}", i32::MAX)));
    }
    Some(number)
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

fn relations(path: &Path, wanted: &WantedMount, fstab: Option<PathBuf>) -> ResourceRelations {
    let exclusive_name = Some(format!("the mount point {}", path.display()));
    let mut wants = vec![DependencyKey::Path(path.to_path_buf()), DependencyKey::NearestParent(path.to_path_buf())];
    wants.push(DependencyKey::PackageOf(path.to_path_buf()));
    wants.extend(fstab.map(DependencyKey::Path));
    let mount_exemption = Some(Box::new(MountExemption { later_mounts: vec![path.into()], ..Default::default() }));
    let tool_paths = vec![path.to_path_buf()];
    let mut relations =
        ResourceRelations { wants, tool_paths, mount_exemption, exclusive_name, ..ResourceRelations::default() };
    let WantedMount::Mounted(spec) = wanted else {
        return ResourceRelations { teardown: Some(Box::default()), ..relations };
    };
    if spec.device.starts_with('/') {
        let device = normalize_path(Path::new(&spec.device));
        relations.tool_paths.push(device.clone());
        relations.wants.extend([DependencyKey::Path(device.clone()), DependencyKey::PackageOf(device)]);
    }
    // Such as the directories of an overlay, or a file with credentials.
    relations.uses = spec.options.iter().flat_map(|option| paths_in_text(option, None)).collect();
    relations.tool_paths.extend(relations.uses.iter().cloned());
    relations.writes_into = Vec::from_iter(path.parent().map(Into::into));
    relations.provides = vec![DependencyKey::Path(path.to_path_buf())];
    relations
}

#[cfg(test)]
mod tests {
    use mgmt_engine::resource::{Applied, ApplyContext, Cause};

    use super::*;
    use crate::bed::TestBed;

    fn built(bed: &TestBed, pairs: &[(&str, &str)]) -> Result<BuiltResource, String> {
        bed.build(&INFO, &build, &[&[("path", "m"), ("device", "/dev/x")], pairs].concat())
    }

    #[test]
    fn an_entry_can_be_managed_without_a_mount() {
        let bed = TestBed::new();
        for state in ["in_fstab", "only_in_fstab"] {
            let relations = built(&bed, &[("state", state), ("dump", "1"), ("pass", "2")]).unwrap().relations;
            let table = relations.edited_file.unwrap().part.edit(b"").unwrap();
            assert_eq!(bed.without_dir(String::from_utf8(table).unwrap()), "/dev/x m auto defaults 1 2\n");
            assert_eq!(relations.provides, []);
            let problem = |pair| built(&bed, &[("state", state), pair]).unwrap_err();
            assert_eq!(problem(("device", "")), "device: is required: what to mount");
            assert_eq!(problem(("persist", "false")), format!("persist: false contradicts `state: {state}`"));
        }
        assert!(built(&bed, &[("persist", "false"), ("pass", "2")]).unwrap_err().starts_with("pass: is a field"));
        assert_eq!(built(&bed, &[("dump", "2147483648")]).unwrap_err(), "dump: has to be at most 2147483647");
    }

    #[tokio::test]
    async fn a_refresh_remounts_only_on_request_and_only_a_mount() {
        let bed = TestBed::new();
        let resource = |pairs: &[_]| built(&bed, pairs).unwrap().resource;
        assert_eq!(resource(&[]).traits().planned_refresh, None);
        assert_eq!(resource(&[("refresh", "remount"), ("state", "only_in_fstab")]).traits().planned_refresh, None);
        let unmounted = resource(&[("refresh", "remount"), ("state", "in_fstab")]);
        assert_eq!(unmounted.traits().planned_refresh, Some("would be remounted"));
        assert_eq!(unmounted.refresh(ApplyContext::for_cause(Cause::Refresh)).await, Ok(Applied::Unchanged));
    }
}
