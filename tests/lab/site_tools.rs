//! Sites and the world around them: facts that change, file systems without events, `age`, and a schema validator.

use crate::tools::requirements::Requirement;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

#[test]
fn a_fact_that_changes_renders_only_what_uses_it() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    for fact in ["address", "mounts", "fqdn", "cpus"] {
        host.write(&format!("/srv/{fact}.j2"), &format!("{{{{ facts.{fact} }}}}"));
    }
    host.write("/srv/graph.yaml", "resources:\n  file:\n  - for: f in ['address', 'mounts', 'fqdn', 'cpus']\n    path: /tmp/{{ f }}\n    template: '{{ f }}.j2'");
    host.start_agent("-v /srv");
    host.wait_until_right();
    for (change, fact, text) in [
        ("ip addr add 198.51.100.7/24 dev eth0; ip addr del 192.0.2.1/24 dev eth0", "address", "198.51.100.7"),
        ("mount -t tmpfs fresh /mnt", "mounts", "fresh"),
        ("hostname new.example.com", "fqdn", "new.example.com"),
    ] {
        host.sh(change);
        host.wait_for(&format!("cat /tmp/{fact}"), text);
    }
    assert_eq!(
        host.sh("grep -o 'rendered [0-9]*' /var/log/mgmt.log | xargs"),
        "rendered 4 rendered 1 rendered 1 rendered 1\n"
    );
}

#[test]
fn a_site_on_a_file_system_without_events_is_polled() {
    needs!(LIGHT, SYSTEMD_NEEDS, &[Requirement::Program("bindfs", "bindfs")]);
    let host = SystemdHost::boot();
    host.write("/srv/site/graph.yaml", "resources: {file: [{path: /tmp/out, template: t}]}");
    host.sh("echo one >/srv/site/t; mkdir /srv/fuse; bindfs /srv/site /srv/fuse");
    host.start_agent("/srv/fuse");
    host.wait_for("cat /tmp/out", "one");
    host.sh("echo two >/srv/site/t");
    host.wait_for("cat /tmp/out", "two");
}

#[test]
fn secrets_are_files_of_age() {
    needs!(
        LIGHT,
        SYSTEMD_NEEDS,
        &[Requirement::Program("age", "age"), Requirement::Program("ssh-keygen", "openssh-client")]
    );
    let host = SystemdHost::boot();
    host.write(
        "/srv/graph.yaml",
        "values: {s: }\nlayers: [{file: s.yaml.age}]\nresources: {file: [{path: out, content: '{{ s }}', mode: 600}]}",
    );
    host.sh("cd /srv; ssh-keygen -qt ed25519 -N '' -f key; age-keygen -o mine; age-keygen -y mine >operators.pub
        echo 's: hidden' | age -R key.pub >s.yaml.age; mgmt apply . --host-key key; grep hidden out
        mgmt secret rekey --local --host-key key; age -d -i mine s.yaml.age | grep hidden");
}

const VALIDATOR: &str = r#"
import glob, json, jsonschema, yaml
schema = json.load(open('/tmp/schema'))
jsonschema.Draft7Validator.check_schema(schema)
validator = jsonschema.Draft7Validator(schema)
files = [yaml.safe_load(open(path)) for path in glob.glob('/srv/**/*.yaml', recursive=True)]
graphs = [file for file in files if isinstance(file, dict) and {'resources', 'use', 'graph'} & set(file)]
assert len(graphs) > 30
for graph in graphs:
    validator.validate(graph)
for wrong in ['valeus: {}', 'use: [{modul: a}]', 'resources: {flie: []}', 'resources: {svc: [{name: a, state: up}]}']:
    assert not validator.is_valid(yaml.safe_load(wrong)), wrong
"#;

#[test]
fn the_schema_accepts_all_examples_and_refuses_mistakes() {
    needs!(LIGHT, SYSTEMD_NEEDS, &[Requirement::Program("jsonschema", "python3-jsonschema python3-yaml")]);
    let host = SystemdHost::boot_with(&["--bind", concat!(env!("CARGO_MANIFEST_DIR"), "/examples:/srv/examples")]);
    host.sh("mgmt schema >/tmp/schema; mgmt init /srv/first");
    host.run(&["/usr/bin/python3", "-c", VALIDATOR]);
}
