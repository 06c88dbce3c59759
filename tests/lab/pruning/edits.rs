//! After any edits of its site, a host equals a fresh host with the last graph, and has all of its data.

use std::collections::BTreeMap;

use mgmt_testkit::random::{Random, first_seed};
use serde_json::{Value, json};

use super::ServerHost;
use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

const EDITS: usize = 100;
/// A later edit may hide a fault, so the host is also compared here, before and after a failed deploy.
const HALFWAY: usize = EDITS / 2;
/// With few names, things come back that were pruned, or that wait for it.
const NAMES: usize = 4;
const SITE_FILES: usize = 3;
const SITE: &str = "/etc/mgmt/graph.d";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sort {
    File,
    Line,
    Vhost,
    Unit,
    Job,
    Person,
}

const SORTS: [Sort; 6] = [Sort::File, Sort::Line, Sort::Vhost, Sort::Unit, Sort::Job, Sort::Person];

#[derive(Debug, Clone, Copy)]
struct Item {
    sort: Sort,
    number: usize,
    /// It outlasts a rename, so the old vhost or unit collides with the new one.
    port: usize,
    /// Four bits that choose its contents.
    variant: usize,
    site_file: usize,
}

impl Item {
    fn name(&self) -> String {
        format!("{:?}{}", self.sort, self.number).to_lowercase()
    }

    fn resources(&self) -> Vec<(&'static str, Value)> {
        let (name, Self { port, variant, .. }) = (self.name(), self);
        let has_bit = |bit: usize| (variant >> bit) & 1 == 1;
        match self.sort {
            Sort::File => vec![
                ("file", json!({"path": format!("/srv/app/{name}/"), "state": "exists"})),
                (
                    "file",
                    json!({"path": format!("/srv/app/{name}/{}/conf", variant % 2), "content": format!("{variant}\n"), "parents": true}),
                ),
            ],
            Sort::Line => {
                let path = if has_bit(0) { "/srv/app/found.conf" } else { "/srv/app/made.conf" };
                let form = if has_bit(1) { "block" } else { "line" };
                vec![("line", json!({"name": name, "path": path, form: format!("{port} {variant}"), "create": true}))]
            }
            Sort::Vhost => {
                let text =
                    format!("server {{ listen 127.0.0.1:{port} default_server; return 200 {name}-{variant}; }}\n");
                vec![(
                    "file",
                    json!({"path": format!("/etc/nginx/conf.d/{name}.conf"), "content": text, "notify": "svc[nginx]"}),
                )]
            }
            Sort::Unit => {
                let path = format!("/etc/systemd/system/{name}.service");
                let start = format!("ExecStart=flock -n /run/{port} sleep 1d {variant}");
                let text = format!("[Service]\n{start}\n[Install]\nWantedBy=multi-user.target\n");
                vec![
                    ("file", json!({"path": path, "content": text, "notify": format!("svc[{name}]")})),
                    ("svc", json!({"name": name, "state": "running", "startup": "enabled"})),
                ]
            }
            Sort::Job => {
                let (schedule, command) = (format!("{variant} 1 * * *"), format!("true {port}"));
                vec![("cron", json!({"name": name, "schedule": schedule, "cmd": command, "crontab": has_bit(0)}))]
            }
            Sort::Person => {
                let key = |number| format!("{{{{ file('/srv/keys/{number}.pub') | trim }}}}");
                let keys: Vec<_> = (0..3).filter(|bit| has_bit(*bit)).map(key).collect();
                let group = if has_bit(3) { "sudo" } else { "staff" };
                vec![("user", json!({"name": name, "authorized_keys": keys, "groups": [group], "append": true}))]
            }
        }
    }
}

#[derive(Clone, Default)]
struct Site {
    items: Vec<Item>,
    edit_count: usize,
    /// The files that people and programs have written. Each contains its path.
    data: Vec<String>,
}

impl Site {
    /// Returns what it has done, and the files to save in this order.
    fn edit(&mut self, random: &mut Random) -> (String, Vec<usize>) {
        self.edit_count += 1;
        let (sort, variant, site_file) = (random.pick(&SORTS), random.below(16), random.below(SITE_FILES));
        let position = |number| self.items.iter().position(|it| (it.sort, it.number) == (sort, number));
        let free: Vec<_> = (0..NAMES).filter(|number| position(*number).is_none()).collect();
        let number = random.below(NAMES);
        let Some(position) = position(number) else {
            let new = Item { sort, number, port: 8000 + self.edit_count, variant, site_file };
            self.items.push(new);
            return (format!("add {new:?}"), vec![site_file]);
        };
        let old = self.items.remove(position);
        let new = match random.below(7_u8) {
            0 | 1 => return (format!("delete {old:?}"), vec![old.site_file]),
            2 | 3 if !free.is_empty() => Item { number: random.pick(&free), ..old },
            4 => Item { site_file: (old.site_file + 1) % SITE_FILES, ..old },
            _ => Item { variant, ..old },
        };
        self.items.push(new);
        let mut files = vec![old.site_file, new.site_file];
        files.dedup();
        (format!("{old:?} becomes {new:?}"), files)
    }

    /// A command in each file makes this path, which shows that the agent has read the save. A command is no thing, so
    /// a save can still be one that only takes things away.
    fn receipt(&self, file: usize) -> String {
        format!("/run/saved-{}-{file}", self.edit_count)
    }

    fn save_command(&self, directory: &str, file: usize) -> String {
        let path = self.receipt(file);
        let receipt = json!({"name": path, "cmd": format!("touch {path}"), "creates": path});
        let mut resources = BTreeMap::from([("exec", vec![receipt])]);
        let nginx =
            (file == 0).then(|| ("svc", json!({"name": "nginx", "state": "running", "check": "/usr/sbin/nginx -t"})));
        for (kind, resource) in
            self.items.iter().filter(|it| it.site_file == file).flat_map(Item::resources).chain(nginx)
        {
            resources.entry(kind).or_default().push(resource);
        }
        format!("save {directory}/{file}.yaml <<'END'\n{}\nEND\n", json!({"resources": resources}))
    }

    fn save_all_command(&self, directory: &str) -> String {
        (0..SITE_FILES).map(|file| self.save_command(directory, file)).collect()
    }

    /// The commands of one edit, and of what else happens on the host until the next one.
    fn step(&mut self, random: &mut Random) -> Vec<String> {
        let (edit, files) = self.edit(random);
        let mut lines = vec![format!("echo '{}: {edit}'", self.edit_count)];
        for file in files {
            lines.push(self.save_command(SITE, file));
            // It falls before, into or after the work on this save.
            lines.extend(
                (self.edit_count % 12 == 5)
                    .then(|| format!("sleep 0.{:02}; systemctl restart mgmt", random.below(40_u8))),
            );
            lines.push(format!("eventually test -e {}; eventually is_settled", self.receipt(file)));
        }
        let directory = self.items.last().and_then(|item| match item.sort {
            // The other directories have to go.
            Sort::File if item.number < NAMES / 2 => Some(format!("/srv/app/{}", item.name())),
            Sort::Person => Some(["/home", &item.name()].join("/")),
            _ => None,
        });
        if let Some(path) = directory.map(|directory| format!("{directory}/data-{}", self.edit_count)) {
            lines.push(format!("echo {path} >{path}"));
            self.data.push(path);
        }
        lines
    }

    fn survey_command() -> String {
        format!("survey person{{0..{}}} | sort", NAMES - 1)
    }

    /// The survey of a fresh host with this site and a copy of its data.
    fn fresh_survey(&self, host: &ServerHost) -> String {
        host.restore();
        host.sh(&format!(
            "{}start_service; eventually test -e {}; eventually is_settled",
            self.save_all_command("$SITE"),
            self.receipt(0)
        ));
        host.sh(&format!("for path in {}; do mkdir -p ${{path%/*}}; echo $path >$path; done", self.data.join(" ")));
        // A reload of nginx returns before it is done.
        for item in self.items.iter().filter(|it| it.sort == Sort::Vhost) {
            host.sh(&format!("eventually prints {}-{} page {}", item.name(), item.variant, item.port));
        }
        host.sh(&Self::survey_command())
    }
}

#[track_caller]
fn expect_survey(host: &ServerHost, fresh: &str) {
    host.0.write("/run/fresh", fresh);
    host.sh(&format!(
        "is_like_fresh() {{ {} | diff /run/fresh -; }}; eventually is_like_fresh",
        Site::survey_command()
    ));
}

/// The version fails after it has made and pruned all that it should.
fn fail_deploy(host: &ServerHost, version: &Site, fresh: &str) {
    let failure =
        json!({"name": "fail", "shell": "/bin/sh", "cmd": "until test -e /run/judged; do sleep 0.3; done; false"});
    host.0.write("/srv/site.d/fail.yaml", &json!({"resources": {"exec": [failure]}}).to_string());
    host.sh(&(version.save_all_command("$SITE") + "become_site"));
    std::thread::scope(|scope| {
        let deploy = scope.spawn(|| host.run("mgmt deploy $SITE -i /srv/keys/anna --yes --soak 1s"));
        let judged = scope.spawn(|| expect_survey(host, fresh)).join();
        host.sh("touch /run/judged");
        let output = deploy.join().unwrap().out;
        assert!(judged.is_ok() && output.contains("rolled back to") && !output.contains("not restored"), "{output}");
    });
}

#[test]
fn a_hundred_edits_leave_a_host_like_a_fresh_one() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    print_result(&format!("the edits of a site have MGMT_SEED={}", first_seed()));
    let (mut random, mut site) = (Random::new(first_seed()), Site::default());
    let start = site.save_all_command("$SITE") + "start_service; eventually is_settled";
    let first_half: Vec<_> = (0..HALFWAY).flat_map(|_| site.step(&mut random)).collect();
    let (halfway, mut version) = (site.clone(), site.clone());
    // With two resources each, they stay within the limit on removals.
    for _ in 0..10 {
        version.edit(&mut random);
    }
    site.edit_count = version.edit_count;
    let second_half: Vec<_> = (HALFWAY..EDITS).flat_map(|_| site.step(&mut random)).collect();

    let host = ServerHost::prepare();
    let [fresh_halfway, fresh_version, fresh_last] = [&halfway, &version, &site].map(|it| it.fresh_survey(&host));
    let run_edits = |lines: &[String]| {
        host.0.write("/run/edits", &lines.join("\n"));
        host.sh(". /run/edits");
    };
    host.restore();
    host.0.write("/etc/mgmt/agent.d/mesh.yaml", "mesh: {new_cluster: true, listen: 127.0.0.1}");
    host.sh(&start);
    run_edits(&first_half);
    expect_survey(&host, &fresh_halfway);
    fail_deploy(&host, &version, &fresh_version);
    expect_survey(&host, &fresh_halfway);
    run_edits(&second_half);
    expect_survey(&host, &fresh_last);
    for path in &site.data {
        assert_eq!(host.0.read(path), Some(format!("{path}\n")));
    }
}
