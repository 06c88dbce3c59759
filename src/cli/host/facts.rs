//! `mgmt facts`: prints facts about this host.

use std::io::Write;

use mgmt_agent::service_view::ServiceView;
use mgmt_base::control::members::MeshFacts;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::diagnostic::Printable;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::Verbatim;
use mgmt_site::assemble::options::SiteOptions;
use mgmt_site::facts::HostFacts;
use serde::Serialize;

use crate::cli::{args, print};

/// What `--json` prints.
#[derive(Serialize)]
struct FactsRecord<'a> {
    format_version: u32,
    facts: &'a HostFacts,
}

/// Prints the facts.
///
/// # Errors
/// Output cannot be written.
pub fn run(args: &args::FactsArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    if args.all_hosts {
        let fleet: Verbatim<MeshFacts> = args.agent.connect()?.request_mesh(MeshControlRequest::Facts)?;
        for (host, why) in &fleet.silent {
            tracing::warn!("the facts of {} are missing: {}", Printable(host), Printable(why));
        }
        args.output.print(&print::versioned(&fleet), out)?;
        return Ok(if fleet.silent.is_empty() { Exit::Done } else { Exit::TryAgain });
    }
    if args.agent.via.via.is_some() {
        return Err(Failure::new(Exit::Usage, "--via needs --all-hosts; for one host, run `mgmt on HOST -- facts`"));
    }
    args.agent.check_local_site()?;
    let mut options = SiteOptions { facts: args.facts.settings(), ..SiteOptions::default() };
    ServiceView::find(&args.agent.host_dir)?.complete(None, &mut options);
    let facts = HostFacts::collect(&options.facts);
    if args.output.is_data() {
        args.output.print(&FactsRecord { format_version: 1, facts: &facts }, out)?;
    } else {
        print::text(&text(&facts), out)?;
    }
    Ok(Exit::Done)
}

fn text(facts: &HostFacts) -> String {
    let unknown = || "unknown".to_owned();
    let os = facts.os.name.as_ref().or(facts.os.id.as_ref());
    let user = facts.user.as_ref().map(|name| format!("{name} ({})", facts.uid));
    let list = |items: Vec<String>| if items.is_empty() { "none".to_owned() } else { items.join(", ") };
    let rows = [
        ("hostname", facts.hostname.clone()),
        ("os", os.cloned().unwrap_or_else(unknown)),
        ("os id", facts.os.id.clone().unwrap_or_else(unknown)),
        ("os version", facts.os.version.clone().unwrap_or_else(unknown)),
        ("kernel", facts.kernel.clone()),
        ("architecture", facts.architecture.clone()),
        ("init", facts.init.clone().unwrap_or_else(unknown)),
        ("package manager", facts.package_manager.map_or_else(unknown, str::to_owned)),
        ("cpus", facts.cpus.map_or_else(unknown, |cpus| cpus.to_string())),
        ("memory", facts.memory.map_or_else(unknown, |bytes| format!("{} MiB", bytes >> 20))),
        ("user", user.unwrap_or_else(|| facts.uid.to_string())),
        ("container", facts.container.clone().unwrap_or_else(|| "none detected".to_owned())),
        ("virtualization", facts.virtualization.unwrap_or("none detected").to_owned()),
        ("os codename", facts.os.codename.clone().unwrap_or_else(unknown)),
        ("fqdn", facts.fqdn.clone()),
        ("address", facts.address.map_or_else(unknown, |address| address.to_string())),
        (
            "addresses",
            list(
                facts
                    .addresses
                    .iter()
                    .flat_map(|(name, all)| all.iter().map(move |one| format!("{name} {one}")))
                    .collect(),
            ),
        ),
        ("mounts", list(facts.mounts.keys().cloned().collect())),
        ("ssh host keys", list(facts.ssh_host_keys.keys().map(ToString::to_string).collect())),
        ("labels", list(facts.labels.iter().map(|(name, value)| format!("{name}={value}")).collect())),
    ];
    rows.iter().map(|(name, value)| format!("{name:17}{}\n", Printable(value))).collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use mgmt_site::facts::OsFacts;

    use super::*;

    fn facts() -> HostFacts {
        HostFacts {
            hostname: "web1".into(),
            os: OsFacts { id: Some("debian".into()), name: Some("Debian".into()), version: None, ..OsFacts::default() },
            kernel: "6.12.0".into(),
            architecture: "x86_64".into(),
            init: Some("systemd".into()),
            package_manager: Some("apt"),
            cpus: Some(2),
            memory: Some(2 << 30),
            uid: 0,
            user: Some("root".into()),
            container: None,
            virtualization: Some("kvm"),
            fqdn: "web1.example.com".into(),
            ..HostFacts::default()
        }
    }

    #[test]
    fn facts_are_printed_as_a_table() {
        expect![[r#"
            hostname         web1
            os               Debian
            os id            debian
            os version       unknown
            kernel           6.12.0
            architecture     x86_64
            init             systemd
            package manager  apt
            cpus             2
            memory           2048 MiB
            user             root (0)
            container        none detected
            virtualization   kvm
            os codename      unknown
            fqdn             web1.example.com
            address          unknown
            addresses        none
            mounts           none
            ssh host keys    none
            labels           none
        "#]]
        .assert_eq(&text(&facts()));
    }

    #[test]
    fn facts_are_printed_as_json() {
        let record = FactsRecord { format_version: 1, facts: &facts() };
        let mut out = Vec::new();
        print::OutputArgs::JSON.print(&record, &mut out).expect("memory takes it");
        expect![[r#"
            {
              "format_version": 1,
              "facts": {
                "hostname": "web1",
                "os": {
                  "id": "debian",
                  "family": null,
                  "name": "Debian",
                  "version": null,
                  "major": null,
                  "codename": null
                },
                "kernel": "6.12.0",
                "architecture": "x86_64",
                "init": "systemd",
                "package_manager": "apt",
                "cpus": 2,
                "memory": 2147483648,
                "uid": 0,
                "user": "root",
                "container": null,
                "virtualization": "kvm",
                "fqdn": "web1.example.com",
                "address": null,
                "addresses": {},
                "mounts": {},
                "ssh_host_keys": {},
                "labels": {}
              }
            }
        "#]]
        .assert_eq(&String::from_utf8_lossy(&out));
    }
}
