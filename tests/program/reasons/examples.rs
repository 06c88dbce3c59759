//! The resources in the examples of all kinds, and the reasons that apply to each.
//!
//! The lists name exceptions, so a new kind has to stop at a gate until someone says here why it need not.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use mgmt_agent::kinds::KINDS;
use mgmt_engine::reason::Reason;
use mgmt_engine::resource::ResourceTraits;
use mgmt_engine::{Id, Vertex};
use mgmt_host::HostServices;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::ResourceRelations;
use mgmt_site::assemble::{self, AssembleOptions, GraphSite, KnownExports, shipped_kinds};
use mgmt_testkit::directory::ProgramDirectory;
use serde_json::{Value, json};

/// Forms that take another way through their kind than its example does.
const FURTHER_FORMS: &str = "resources:
  ansible: [{name: line, module: lineinfile, args: {path: /srv/a, line: x}}]
  exec: [{name: once, cmd: migrate, once: true}]
  file: [{path: /srv/old, state: absent}]
  pkg: [{name: mgmt, state: newest}]
  puppet: [{name: 'File[a]', parameters: {path: /srv/a, content: x}}]";

/// Parameters with a path that is not written.
const ONLY_READ: &str = "source password_file shell cmd alternative.path";
/// They change no file, or only a tool knows which.
const WITHOUT_PATHS: &str = "kv msg noop reboot timer wait svc pkg pkg_lists pkg_upgrade mariadb_user postgresql_user \
    postgresql_database exec[reload] exec[once] sysctl[swap-late] puppet[Mailalias[root]]";
/// Their repairs are brief, or can be interrupted.
const WITHOUT_COMMANDS: &str =
    "archive cron download file group hostname ini kv line mount msg noop reboot svc sysctl timer user wait";
/// They need no unit or program that an upgrade or a shutdown takes away.
const UNDISTURBED: &str = "archive download file git group hostname ini kv line msg noop password reboot sysctl \
    timer timezone user wait exec[reload] exec[once]";
/// They edit a file that other programs write too.
const EDITORS: &str = "ini line mount sysctl[forward]";
/// Their checks see all that their repairs do.
const PROVABLE: &str = "archive cron download file group hostname ini kv line mount pkg pkg_lists pkg_source pkg_upgrade \
    reboot svc sysctl exec[once]";

pub(super) static EXAMPLES: LazyLock<Vec<Example>> = LazyLock::new(|| {
    let (directory, host) = (ProgramDirectory::new(), Arc::new(HostServices::for_tests()));
    let mut examples = Vec::new();
    for info in shipped_kinds(KINDS) {
        let [own, further] = [info.example, FURTHER_FORMS].map(|text| {
            let graph: Value = serde_yaml::from_str(text).unwrap();
            graph["resources"][info.name].as_array().cloned().unwrap_or_default()
        });
        assert!(!own.is_empty(), "the example of {} does not use it", info.name);
        for mut item in own.into_iter().chain(further) {
            item.as_object_mut().unwrap().retain(|key, _| !["after", "notify", "meta"].contains(&&**key));
            let (vertex, relations) = assemble_one(&json!({"resources": {info.name: [item]}}), &directory, &host);
            examples.push(Example { info, item, id: vertex.id, traits: vertex.resource.traits(), relations });
        }
    }
    examples
});

/// Assembles a graph with one resource.
pub(super) fn assemble_one(
    graph: &Value,
    directory: &ProgramDirectory,
    host: &Arc<HostServices>,
) -> (Vertex, ResourceRelations) {
    directory.directory("site");
    directory.write("graph.yaml", graph.to_string());
    let mut options = AssembleOptions::for_file(&directory.path("graph.yaml")).unwrap();
    options.hostname = "web1".to_owned();
    options.site.facts.host_key = Some(directory.path("no-key"));
    let mut site = GraphSite::open(&directory.path("graph.yaml"));
    let mut assembled = assemble::assemble(&mut site, &options, &KnownExports::default(), KINDS, host);
    match assembled.graph.as_ref().map(|graph| graph.vertices()) {
        Some([vertex]) => (vertex.clone(), assembled.relations.remove(0)),
        _ => panic!("{graph} is not one resource: {:?}", assembled.problems.shown()),
    }
}

pub(super) struct Example {
    pub(super) info: &'static KindInfo,
    item: Value,
    pub(super) id: Id,
    pub(super) traits: ResourceTraits,
    pub(super) relations: ResourceRelations,
}

impl Example {
    /// Its declaration with all written paths moved below `disk`, and these paths.
    pub(super) fn moved_to(&self, disk: &Path) -> (Value, Vec<PathBuf>) {
        let (mut item, mut paths) = (self.item.clone(), Vec::new());
        let mut unvisited = Vec::from_iter(item.as_object_mut().unwrap());
        while let Some((key, value)) = unvisited.pop() {
            let is_read = ONLY_READ.split(' ').any(|word| word == key || word == format!("{}.{key}", self.info.name));
            match value {
                Value::Object(inner) => unvisited.extend(inner),
                Value::String(text) if text.starts_with('/') && text != "/nonexistent" && !is_read => {
                    text.insert_str(0, disk.to_str().unwrap());
                    paths.push(text.trim_end_matches('/').into());
                }
                _ => {}
            }
        }
        (item, paths)
    }

    pub(super) fn is_subject_to(&self, reason: Reason) -> bool {
        let is_in = |list: &str| list.split(' ').any(|word| word == self.info.name || word == self.id.to_string());
        match reason {
            Reason::Value => !self.info.traits.foreign_fields.is_empty(),
            // It has parameters for these, and refuses them in `meta`.
            Reason::Window | Reason::Period | Reason::ClusterSemaphore => !is_in("reboot"),
            Reason::Mount => !is_in(WITHOUT_PATHS),
            Reason::AgentRestart => !is_in(WITHOUT_COMMANDS),
            Reason::OwnPackages => !is_in("pkg") || self.item["state"] == "uninstalled",
            // No package unpacks a home or a mount point.
            Reason::PackageTool => {
                !is_in("user mount") && (!is_in(UNDISTURBED) || !self.moved_to(Path::new("")).1.is_empty())
            }
            Reason::Shutdown => !is_in(UNDISTURBED) && !is_in("pkg pkg_lists pkg_source pkg_upgrade"),
            Reason::OpenWriter => is_in(EDITORS) || self.relations.edited_file.is_some(),
            Reason::Removals => self.item["purge"] == true,
            Reason::RunsLast => is_in("pkg[mgmt]"),
            Reason::Unfinished => !is_in(PROVABLE),
            Reason::InUse => is_in("user"),
            _ => true,
        }
    }
}
