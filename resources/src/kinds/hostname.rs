//! The `hostname` kind: the names of this machine, in the running kernel, at boot, and for people.
//!
//! A check reads the kernel and files, and never asks a daemon. Changes go through systemd-hostnamed where it exists,
//! so that programs that follow it learn about them. Must not know what the names are used for.

mod names;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::resource::{
    self, Applied, ApplyContext, CheckContext, CheckResult, Fault, PlannedEffect, RepairTarget, Resource,
    ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::HostRef;
use mgmt_host::gates::rights;
use mgmt_host::system::bus::{Bus, error_text};
use mgmt_host::system::watches::procfs;
use zbus::Connection;

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamProblem, ParamType, Params, ResourceRelations, field,
};
use crate::kinds::file::edited::PartlyManagedFile;
use crate::kinds::hostname::names::{HostnameDifference, HostnameFile, HostnameKind, STATIC};
use crate::traits::KindTraits;

/// The kernel reports a change of its host name through this file.
const KERNEL_HOSTNAME: &str = "/proc/sys/kernel/hostname";

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "hostname",
    traits: KindTraits { is_reversible: false, ..KindTraits::RESTORED },
    summary: "sets the hostname",
    notes: "\
A host has three names: the transient hostname in the running kernel, the static hostname set at boot (/etc/hostname),
and a descriptive pretty hostname (/etc/machine-info). `hostname` sets the transient and static hostnames. Names that
you omit are not managed.

Transient and static hostnames consist of letters, digits, hyphens and dots. They are limited to 64 bytes, and each part
between dots to 63 bytes. A pretty hostname is any line of up to 255 bytes.

Changes require root. mgmt uses systemd-hostnamed over D-Bus if available, and otherwise writes the files itself.
hostnamed ignores the transient hostname when a static one exists, so in that case mgmt sets the kernel's hostname
directly.",
    watches: "\
Watches /etc/hostname, /etc/machine-info and the name in the kernel. Notifying this resource has no effect.",
    undo: "",
    example: "\
resources:
  hostname:
  - name: web1
    hostname: web1.example.com
    pretty_hostname: Web server in rack 4
",
    task_examples: "",
    fields: &[
        field(
            "hostname",
            ParamType::Text,
            "the resource name, if no other parameter is set",
            "The default for `static_hostname` and `transient_hostname`.",
        ),
        field("pretty_hostname", ParamType::Text, "not managed", "A human-readable name."),
        field("static_hostname", ParamType::Text, "`hostname`", "The hostname set at boot."),
        field("transient_hostname", ParamType::Text, "`hostname`", "The name in the running kernel."),
    ],
    rare_fields: &["static_hostname", "transient_hostname"],
    build,
};

#[derive(Debug, PartialEq)]
struct Hostname {
    /// The managed names, in the order in which they are set: hostnamed sets the transient name with the static one.
    wanted: Vec<(HostnameKind, String)>,
    host: HostRef,
}

#[derive(Debug)]
struct Drift(Vec<HostnameDifference>);

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let differences: Vec<String> = self.0.iter().map(HostnameDifference::to_string).collect();
        f.write_str(&differences.join(", "))
    }
}

impl resource::Drift for Drift {
    fn target(&self) -> RepairTarget {
        RepairTarget::Fixed
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.0
            .iter()
            .filter_map(|difference| difference.kind.file())
            .map(|file| (file.into(), PlannedEffect::File))
            .collect()
    }
}

impl Resource for Hostname {
    type Drift = Drift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits::PROVABLE
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let files = self.wanted.iter().filter_map(|(kind, _)| kind.file());
        let guards =
            files.map(|file| self.host.watches.watch_path(Path::new(file), signal)).collect::<Result<Vec<_>, _>>()?;
        let guards = Box::new(guards);
        Ok(match self.wanted.iter().any(|(kind, _)| *kind == HostnameKind::Transient) {
            true => ResourceWatch::Both(guards, procfs::watch_file(KERNEL_HOSTNAME, signal.clone())?),
            false => ResourceWatch::Guard(guards),
        })
    }

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<Drift>, Fault> {
        let mut differences = Vec::new();
        for (kind, wanted) in &self.wanted {
            let current = kind.current()?;
            if current != *wanted {
                differences.push(HostnameDifference { kind: *kind, current, wanted: wanted.clone() });
            }
        }
        if differences.is_empty() {
            return Ok(CheckResult::Converged);
        }
        rights::require_root("changing the hostname")?;
        Ok(CheckResult::Drifted(Drift(differences)))
    }

    async fn apply(&self, drift: Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        let bus = match connect_hostnamed(&self.host.bus).await {
            Ok(bus) => Some(bus),
            Err(why) => {
                tracing::info!("systemd-hostnamed is not available ({why}): mgmt sets the hostname directly");
                None
            }
        };
        let mut summaries = Vec::new();
        for HostnameDifference { kind, wanted, .. } in drift.0 {
            // Setting the static name may have set the transient one as well.
            if kind.current()? != wanted {
                match &bus {
                    Some(bus) => set_name(bus, kind, &wanted).await?,
                    None => self.set(kind, &wanted, context).await?,
                }
                // hostnamed accepts a transient name, but does not use it while there is a static one.
                if kind == HostnameKind::Transient && kind.current()? != wanted {
                    self.set(kind, &wanted, context).await?;
                }
                let current = kind.current()?;
                if current != wanted {
                    return Err(Fault::new(format!("the {kind} is still {current}, although it was set to {wanted}")));
                }
            }
            summaries.push(format!("{kind} set to {wanted}"));
        }
        Ok(Applied::changed(summaries.join(", ")))
    }
}

impl Hostname {
    /// Sets a name without hostnamed.
    async fn set(&self, kind: HostnameKind, wanted: &str, context: &ApplyContext) -> Result<(), Fault> {
        let Some(path) = kind.file() else {
            let result = rustix::system::sethostname(wanted.as_bytes());
            return result.map_err(|error| Fault::new(format!("cannot set the kernel hostname: {error}")));
        };
        let file = PartlyManagedFile::new(
            Path::new(path),
            HostnameFile { kind, wanted: wanted.to_owned() },
            &BuildContext::new(&self.host.0, wanted),
        );
        file.edit_now(context).await
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let fields = ["hostname", "pretty_hostname", "static_hostname", "transient_hostname"];
    let [mut name, pretty, static_name, transient] = fields.map(|field| params.non_empty_text(field));
    if name.is_none() && pretty.is_none() && static_name.is_none() && transient.is_none() {
        name = Some(context.original_name.to_owned());
    }
    let mut problems = Vec::new();
    let mut check = |field: &'static str, name: &Option<String>, find_problem: fn(&str) -> Option<&'static str>| {
        let problem = name.as_deref().and_then(find_problem);
        problems.extend(problem.map(|why| ParamProblem::new(field, why)));
    };
    check("hostname", &name, names::hostname_problem);
    check("static_hostname", &static_name, names::hostname_problem);
    check("transient_hostname", &transient, names::hostname_problem);
    check("pretty_hostname", &pretty, names::pretty_hostname_problem);
    if !problems.is_empty() {
        return Err(problems);
    }
    let wanted = [
        (HostnameKind::Static, static_name.or_else(|| name.clone())),
        (HostnameKind::Pretty, pretty),
        (HostnameKind::Transient, transient.or(name)),
    ];
    let wanted: Vec<(HostnameKind, String)> =
        wanted.into_iter().filter_map(|(kind, name)| Some((kind, name?))).collect();
    let manages_static = wanted.iter().any(|(kind, _)| *kind == HostnameKind::Static);
    let owns = manages_static.then(|| PathBuf::from(STATIC));
    let relations = ResourceRelations {
        provides: owns.iter().cloned().map(DependencyKey::Path).collect(),
        also_writes: owns.is_none().then(|| "/etc/hostname".into()).into_iter().collect(),
        owns,
        ..ResourceRelations::default()
    };
    let resource = Hostname { wanted, host: HostRef(Arc::clone(context.host)) };
    Ok(BuiltResource { resource: Arc::new(resource), relations, warnings: Vec::new() })
}

/// systemd-hostnamed on the system bus. The bus starts it on demand, and it ends by itself when it is idle.
const HOSTNAMED: &str = "org.freedesktop.hostname1";
const HOSTNAMED_PATH: &str = "/org/freedesktop/hostname1";

/// Returns a connection on which hostnamed answers.
///
/// # Errors
/// There is no bus, or hostnamed does not answer on it.
async fn connect_hostnamed(bus: &Bus) -> Result<Connection, Fault> {
    let connection = bus.connection().await?;
    let reply =
        connection.call_method(Some(HOSTNAMED), HOSTNAMED_PATH, Some("org.freedesktop.DBus.Peer"), "Ping", &()).await;
    reply.map_err(|error| Fault::new(error_text(&error)))?;
    Ok(connection)
}

/// Sets one name.
///
/// # Errors
/// hostnamed refused the change.
async fn set_name(bus: &Connection, kind: HostnameKind, wanted: &str) -> Result<(), Fault> {
    let method = match kind {
        HostnameKind::Static => "SetStaticHostname",
        HostnameKind::Pretty => "SetPrettyHostname",
        HostnameKind::Transient => "SetHostname",
    };
    // The last argument forbids asking for a password: there is no terminal.
    let reply = bus.call_method(Some(HOSTNAMED), HOSTNAMED_PATH, Some(HOSTNAMED), method, &(wanted, false)).await;
    reply
        .map(drop)
        .map_err(|error| Fault::new(format!("systemd-hostnamed cannot set the {kind}: {}", error_text(&error))))
}
