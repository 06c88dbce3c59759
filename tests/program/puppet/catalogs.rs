//! Writes small catalogs as Puppet does.

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::{ProgramOutput, run_to_end};
use serde_json::{Value, json};

/// A catalog in a directory. `@` in its texts stands for that directory.
pub(crate) struct TestCatalog {
    pub(crate) directory: ProgramDirectory,
    pub(crate) resources: Vec<Value>,
    edges: Vec<Value>,
    class: String,
}

impl TestCatalog {
    pub(crate) fn new() -> Self {
        let resources = vec![json!({"type": "Stage", "title": "main"})];
        let mut catalog =
            Self { directory: ProgramDirectory::new(), resources, edges: Vec::new(), class: String::new() };
        catalog.class("main", json!({}));
        catalog
    }

    /// Adds a class. The resources that follow are its members.
    pub(crate) fn class(&mut self, name: &str, parameters: Value) -> &mut Self {
        self.resources.push(
            json!({"type": "Class", "title": name, "tags": ["class", name.to_lowercase()], "parameters": parameters}),
        );
        name.clone_into(&mut self.class);
        self.contain("Stage[main]", &format!("Class[{name}]"))
    }

    pub(crate) fn contain(&mut self, container: &str, member: &str) -> &mut Self {
        self.edges.push(json!({"source": container, "target": member}));
        self
    }

    /// Adds a resource. Its line in `site.pp` is its number.
    pub(crate) fn add(&mut self, type_name: &str, title: &str, parameters: Value) -> &mut Self {
        self.resources.push(json!({
            "type": type_name, "title": title, "tags": [self.class.to_lowercase()], "parameters": parameters,
            "file": "/code/manifests/site.pp", "line": self.resources.len(), "exported": false,
        }));
        self.contain(&format!("Class[{}]", self.class), &format!("{type_name}[{title}]"))
    }

    /// Adds a command that appends its title to the file `log`.
    pub(crate) fn logger(&mut self, title: &str, mut parameters: Value) -> &mut Self {
        parameters["command"] = format!("echo {title} >>@/log").into();
        self.add("Exec", title, parameters)
    }

    /// The resource that was added last.
    pub(crate) fn last(&mut self) -> &mut Value {
        self.resources.last_mut().unwrap()
    }

    pub(crate) fn text(&self) -> String {
        let catalog = json!({"name": "web1", "catalog_format": 2, "resources": self.resources, "edges": self.edges});
        let root = format!("{}/", self.directory.root.display());
        format!("\u{1b}[mNotice: Compiled catalog for web1 in 0.1 seconds\u{1b}[0m\n{catalog}\n").replace("@/", &root)
    }

    /// Writes `web1.json`, and runs the program where it finds no Puppet.
    pub(crate) fn mgmt(&self, line: &str) -> ProgramOutput {
        self.directory.write("web1.json", self.text());
        self.mgmt_as_is(line)
    }

    pub(crate) fn mgmt_as_is(&self, line: &str) -> ProgramOutput {
        let mut command = self.directory.command(line.split(' '));
        command.env("PATH", "/nonexistent");
        run_to_end(command)
    }

    #[track_caller]
    pub(crate) fn apply(&self) -> String {
        let output = self.mgmt("apply web1.json");
        assert_eq!(output.code, 0, "{output:?}");
        output.out
    }

    pub(crate) fn read(&self, path: &str) -> String {
        self.directory.read(path)
    }

    pub(crate) fn has(&self, path: &str) -> bool {
        self.directory.path(path).symlink_metadata().is_ok()
    }
}
