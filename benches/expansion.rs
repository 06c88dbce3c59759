//! A site of templates beside the same graph written out: `cargo bench --bench expansion`.

#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::disallowed_methods, reason = "a bench")]

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use mgmt_agent::kinds::KINDS;
use mgmt_host::HostServices;
use mgmt_host::Machine;
use mgmt_host::system::watches::FileWatches;
use mgmt_site::assemble::{self, AssembleOptions, GraphSite, KnownExports};

const RUNS: usize = 15;
const SITE: &str = "values: {sites: [], root: /srv}
entries: {sites: {name: , port: 80}}
layers: [{file: sites.yaml}]
resources:
  file:
  - {for: site in sites, path: '/etc/sites/{{ site.name }}.conf', template: site.j2, mode: '0644'}
";

fn contents(name: &str, port: &str, root: &str) -> String {
    format!("server {{\n  listen {port};\n  server_name {name};\n  root {root}/{name};\n}}\n")
}

/// Assembles a site. Returns the milliseconds.
fn measure(site: &mut GraphSite, path: &Path, count: usize, host: &Arc<HostServices>) -> f64 {
    let (options, start) = (AssembleOptions::for_file(path).unwrap(), Instant::now());
    let assembled = assemble::assemble(site, &options, &KnownExports::default(), KINDS, host);
    let millis = start.elapsed().as_secs_f64() * 1e3;
    assert_eq!(assembled.graph.map(|graph| graph.vertices().len()), Some(count), "{}", assembled.problems);
    millis
}

fn main() {
    let (host, directory) = (
        Arc::new(HostServices::new(Machine::of_process(), FileWatches::start().unwrap())),
        tempfile::tempdir().unwrap(),
    );
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        fs::write(&path, text).unwrap();
        path
    };
    write("site.j2", &contents("{{ site.name }}", "{{ site.port }}", "{{ root }}"));
    for count in [1_000, 10_000] {
        let sites =
            (0..count).fold("sites:\n".to_owned(), |text, n| text + &format!("- {{name: site{n}, port: {n}}}\n"));
        write("sites.yaml", &sites);
        let plain = (0..count).fold("resources:\n  file:\n".to_owned(), |text, n| {
            let content = contents(&format!("site{n}"), &n.to_string(), "/srv");
            text + &format!(
                "  - name: /etc/sites/site{n}.conf\n    state: exists\n    mode: '0644'\n    content: {content:?}\n"
            )
        });
        let paths = [
            write("site.yaml", SITE),
            write("second.yaml", &plain),
            write("first.yaml", &format!("graph: g\n{plain}")),
        ];
        let mut runs: Vec<_> = (0..RUNS)
            .map(|_| paths.each_ref().map(|path| measure(&mut GraphSite::open(path), path, count, &host)))
            .collect();
        let [templates, second, first] =
            [0, 1, 2].map(|which| runs.select_nth_unstable_by(RUNS / 2, |a, b| a[which].total_cmp(&b[which])).1[which]);
        println!("{count} files from templates: {templates:.1} ms");
        println!(
            "  written out: {second:.1} ms (ratio {:.2}); with `graph:` {first:.1} ms (ratio {:.2})",
            templates / second,
            templates / first
        );
    }
}
