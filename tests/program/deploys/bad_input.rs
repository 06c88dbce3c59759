//! Folders and keys that are refused, and stored files.

use std::fs;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::process::{ProgramOutput, clean_command};
use mgmt_testkit::site_operator::SiteOperator;

use super::local_fleet::LocalFleet;

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_folder_is_refused_before_anything_is_sent() {
    let fleet = LocalFleet::start(&[]);
    let (anna, path) = (&fleet.anna, |name: &str| fleet.anna.home.join(name));
    fleet.write_motd(anna, "one");
    let refused = |name: &str, create: &dyn Fn(&Path), reason: &str| {
        create(&path(name));
        anna.run("deploy site").shows(65, &[name, reason]);
        fs::remove_file(path(name)).unwrap();
    };
    refused("site/large", &|path| fs::File::create(path).unwrap().set_len(1 << 40).unwrap(), "larger than 16 MiB");
    refused("site/absolute", &|path| symlink("/etc/passwd", path).unwrap(), "points outside the site");
    refused("site/files/up", &|path| symlink("../../spare.pub", path).unwrap(), "points outside the site");
    refused(
        "site/pipe",
        &|path| assert!(Command::new("mkfifo").arg(path).status().unwrap().success()),
        "device, pipe or socket",
    );
    refused("site/id_rsa", &|path| fs::write(path, "").unwrap(), "private key");
    refused("site/notes.txt", &|to| _ = fs::copy(path("spare"), to).unwrap(), "private key");
    let private = |path: &Path| _ = fs::File::options().write(true).create_new(true).mode(0o600).open(path).unwrap();
    refused("site/files/token", &private, "more private than the graph file");
    anna.run("deploy site/files").shows(65, &["it has no graph.yaml"]);
    anna.run("deploy missing").shows(65, &["no such file"]);
    anna.run("deploy site/graph.yaml --root .ssh").shows(65, &["it is outside --root"]);
    fs::create_dir(path("empty")).unwrap();
    anna.run("deploy empty").shows(65, &["--empty"]);
    for (graph, code, reason) in [
        ("# nothing\n", 65, "--empty"),
        ("resources: {file: []}\n", 65, "--empty"),
        ("resources: [\n", 65, "graph.yaml:"),
        ("deploy: {sock: 1}\nresources: {noop: [{name: a}]}\n", 65, "soak"),
        ("deploy: {soak: 1h}\nresources: {noop: [{name: a}]}\n", 64, "`limit` must be longer"),
        ("deploy: {site: staging}\nresources: {noop: [{name: a}]}\n", 64, "no site staging is known here (only prod)"),
        ("resources: {fiel: [{name: a}]}\n", 65, "the graph has errors on 1 host"),
    ] {
        anna.write("other/graph.yaml", graph);
        anna.run("deploy other").shows(code, &[reason]);
    }
    assert_eq!(anna.json("deploy status")["number"], 0);

    symlink("files/motd", path("site/inside")).unwrap();
    anna.write("site/.gitignore", ".env\n");
    let git = |words: &[&str]| {
        ProgramOutput::run(clean_command(["git"]).args(words).current_dir(path("site"))).expect_code(0)
    };
    git(&["init"]);
    anna.run("deploy site").shows(65, &["git does not track it"]);
    git(&["add", "."]);
    ["site/.env", "site/draft"].into_iter().for_each(|name| anna.write(name, "secret"));
    anna.run("deploy site").shows(0, &["git does not track them: draft"]);
    let files = anna.json("deploy show")["files"].as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(files, [".gitignore", "files", "files/motd", "graph.yaml", "inside"]);
    anna.run("deploy empty --empty --soak 0").shows(0, &["All hosts run version 2"]);
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_key_is_read_as_people_save_it_or_refused_with_the_reason() {
    let scratch = tempfile::tempdir().unwrap();
    let anna = SiteOperator::new(scratch.path(), "anna", &HostRecipe::new(scratch.path(), "none"));
    let line = fs::read_to_string(anna.public_key()).unwrap();
    let init = |site: &str, bytes: &[u8]| {
        anna.write("key.pub", bytes);
        anna.run(&format!("deploy keys init {site} --key key.pub -i .ssh/id_ed25519"))
    };
    let utf16: Vec<u8> = format!("\u{feff}{line}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (site, bytes) in [("a", format!("\u{feff}\r\n{}\r\n\r\n", line.trim()).into_bytes()), ("b", utf16)] {
        init(site, &bytes).shows(0, &[":SHA256:", "the keys will be uploaded by the next command"]);
    }
    init("a", line.as_bytes()).shows(73, &["site a:SHA256:", "already exists"]);
    init("../c", line.as_bytes()).shows(64, &["not a valid name"]);
    let (private, weak) = (
        fs::read(anna.home.join(".ssh/id_ed25519")).unwrap(),
        fs::read(anna.generate_key("weak", &["-t", "rsa", "-b", "1024"])).unwrap(),
    );
    let cases = [
        (Vec::new(), "empty"),
        (b"hello".to_vec(), "not an OpenSSH public key"),
        (line[..40].into(), "not an OpenSSH public key"),
        (private, "private key"),
        (line.repeat(2).into(), "more than one line"),
        (weak, "cannot use the key"),
    ];
    cases.iter().for_each(|(bytes, reason)| drop(init("c", bytes).shows(64, &[reason])));
    anna.run(&format!("deploy keys init c --key one={0} --key two={0}", anna.public_key()))
        .shows(64, &["in the list already"]);
    anna.run("obey prod:SHA256:9b1c").shows(64, &["all 64 digits"]);
}

#[test]
fn stored_files_of_format_1_open_and_newer_ones_are_left_alone() {
    let scratch = tempfile::tempdir().unwrap();
    let recipe = HostRecipe::new(scratch.path(), "b");
    let directory = DeployDirectory::new(&recipe.state_dir());
    fs::create_dir_all(directory.path("")).unwrap();
    for name in ["obey", "labels", "state"] {
        fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/deploy-v1").join(name), directory.path(name))
            .unwrap();
    }
    let (site, state) = (directory.obedience().unwrap().unwrap(), directory.state().unwrap());
    let runs = state.runs.unwrap();
    assert_eq!(
        (runs.site, runs.number, state.trust.unwrap().check_manifest(&runs, runs.time_ms)),
        (site.id, 1, Ok(()))
    );
    assert_eq!(directory.labels().unwrap().unwrap().labels["role"], "web");
    fs::write(directory.path("state"), r#"{"format_version":2}"#).unwrap();
    recipe.run_command(["run", "empty", "--no-network"]).shows(76, &["written by a newer mgmt"]);
    assert_eq!(fs::read_to_string(directory.path("state")).unwrap(), r#"{"format_version":2}"#);
}
