//! Checks a join under another name than this machine has had. All state belongs to a name, so it would stay behind.
//!
//! A renamed machine and a clone look the same. The state is therefore never moved: the operator has to choose.

use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::service::record::ServiceRecord;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_host::system::files::paths_in;
use mgmt_mesh::state_dir::has_certificate;
use mgmt_site::host_choice::label_list;

/// The state of this machine under other names: the remembered one, and those that the service has had. A host that is
/// a member under its own name has made the change already.
pub(super) fn former_hosts(own: &HostDir, remembered: &str) -> Result<Vec<HostDir>, Failure> {
    let mut hosts = Vec::new();
    if remembered == own.hostname && is_member(own)? {
        return Ok(hosts);
    }
    for path in paths_in(&own.prefix).map_err(|error| Failure::path("read", &own.prefix, &error))? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name != own.hostname && (name == remembered || matches!(ServiceRecord::load(&path), Ok(Some(_)))) {
            hosts.push(HostDir { hostname: name.into_owned(), prefix: own.prefix.clone() });
        }
    }
    Ok(hosts)
}

fn is_member(host: &HostDir) -> Result<bool, Failure> {
    has_certificate(&host.path()).map_err(|error| Failure::path("read", &host.path(), &error))
}

/// What is known of a join under a new name.
pub(super) struct NameChange<'a> {
    pub(super) former: &'a HostDir,
    pub(super) name: &'a str,
    /// An agent runs under the former name.
    pub(super) is_running: bool,
    /// The host will obey a site under its new name.
    pub(super) has_site: bool,
}

impl NameChange<'_> {
    /// Refuses if the host would lose its site, or be a member twice. Returns warnings about what else stays behind.
    pub(super) fn check(&self) -> Result<Vec<String>, Failure> {
        let (name, old) = (self.name, Escaped(&self.former.hostname));
        let (deploys, is_member) = (DeployDirectory::new(&self.former.path()), is_member(self.former)?);
        let site = if self.has_site { None } else { deploys.obedience()? };
        let obstacles = [
            (self.is_running && is_member).then(|| ("runs as a member".to_owned(), "stop the agent".to_owned())),
            site.map(|site| (format!("obeys site {}", site.name), format!("add --obey {site}"))),
        ];
        let (reasons, steps): (Vec<_>, Vec<_>) = obstacles.into_iter().flatten().unzip();
        if !reasons.is_empty() {
            let (reasons, steps) = (reasons.join(" and "), steps.join(" and "));
            let why = format!(
                "cannot join as {name}: this host {reasons} under the name {old}. To keep that name, with its site and \
                 labels, add --hostname {old}. To become the new host {name}, {steps}"
            );
            return Err(Failure::new(Exit::Usage, why));
        }
        let labels = label_list_of(&deploys)?.map(|labels| {
            format!("the labels {} stay with the name {old}: set labels for {name} with `mgmt label`", Escaped(&labels))
        });
        let member = is_member.then(|| {
            format!("{old} is still a member: unless this machine is a clone of it, run `mgmt cluster remove {old}`")
        });
        Ok(labels.into_iter().chain(member).collect())
    }
}

fn label_list_of(deploys: &DeployDirectory) -> Result<Option<String>, Failure> {
    Ok(deploys.labels()?.filter(|pinned| !pinned.labels.is_empty()).map(|pinned| label_list(&pinned.labels)))
}
