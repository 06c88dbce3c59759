//! Keys are added, removed and lost, and a master is in the wrong hands.

use std::fs;
use std::process::Command;

use mgmt_agent::deploy::records::{DeployWave, HostPermit, Rollout, RolloutState, SiteRecords, put_record};
use mgmt_agent::deploy::signed::text::SignedText;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_mesh::MeshSettings;
use mgmt_mesh::control::one_shot::{one_shot_flags, run_as_member};
use mgmt_mesh::node::Node;
use mgmt_mesh::settings::GraphMeshUse;
use mgmt_testkit::site_operator::SiteOperator;
use mgmt_testkit::wait::WAIT_MAX;

use super::local_fleet::LocalFleet;

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn an_operator_leaves_and_a_lost_key_is_replaced_by_the_spare() {
    let mut fleet = LocalFleet::start(&[("web1", "")]);
    let (anna, bert) = (fleet.anna.clone(), SiteOperator::new(fleet.scratch.path(), "bert", fleet.recipe("lb1")));
    fleet.deploy_motd("by anna");
    bert.run(&format!("deploy keys remove anna --site {}", fleet.site))
        .shows(77, &["1 of these keys of prod must sign: spare"]);
    anna.run(&format!("deploy keys add {}", bert.public_key())).shows(0, &[]);
    bert.run("deploy keys remove anna")
        .shows(0, &["key list 3 signed by bert; version 1 re-approved; received by 2 of 2 hosts"]);
    fleet.write_motd(&anna, "after leaving");
    for line in ["deploy site", "deploy keys renew", "on * -- pause"] {
        anna.run(line).shows(77, &["must sign: spare, bert"]);
    }
    fleet.anna = bert.clone();
    assert!(bert.join_line("").last().unwrap().ends_with("@1/3"));
    fleet.join("web2", "");
    fleet.wait_for_motd("web2", "by anna");

    fs::remove_file(bert.home.join(".ssh/id_ed25519")).unwrap();
    let (new, spare) =
        (bert.generate_key("carl", &["-t", "rsa", "-b", "2048"]), anna.home.join("spare").display().to_string());
    bert.run(&format!("deploy keys add {new} -i {spare}")).shows(0, &["key list 4 signed by spare"]);
    bert.run(&format!("deploy keys remove bert -i {new}"))
        .shows(0, &["key list 5 signed by carl; version 1 re-approved"]);
    fleet.deploy_motd("by carl");

    // OpenSSH accepts the signature, in its namespace only.
    let signed: SignedText = serde_json::from_value(bert.json("deploy show")["signed"].take()).unwrap();
    [
        ("text", signed.text),
        ("signature", signed.signatures[0].clone()),
        ("signers", format!("carl {}", fs::read_to_string(&new).unwrap())),
    ]
    .into_iter()
    .for_each(|(name, text)| bert.write(name, text));
    let verifies = |namespace| {
        let mut command = Command::new("ssh-keygen");
        command
            .args(["-Y", "verify", "-f", "signers", "-I", "carl", "-s", "signature", "-n", namespace])
            .current_dir(&bert.home);
        command.stdin(fs::File::open(bert.home.join("text")).unwrap()).output().unwrap().status.success()
    };
    assert_eq!(["deploy@mgmt", "git"].map(verifies), [true, false]);

    bert.run("deploy keys renew --need 2").shows(77, &["2 of these keys"]);
    bert.run(&format!("deploy keys renew --need 2 -i {new} -i {spare}")).shows(0, &["by spare and carl"]);
    bert.run(&format!("deploy site -i {new}")).shows(77, &["2 of these keys"]);
}

/// Joins with this role from inside of the test, and lets `work` write into the store.
fn as_member(fleet: &LocalFleet, role: &str, work: impl AsyncFnOnce(&Node)) {
    let (token, name) = (fleet.anna.json(&format!("token create --role {role}")), format!("rogue-{role}"));
    let seeds = mgmt_mesh::discovery::seeds::parse_seeds(&[token["seeds"][0].as_str().unwrap().to_owned()]).unwrap();
    let state = fleet.scratch.path().join(&name);
    fs::create_dir(&state).unwrap();
    let settings = MeshSettings {
        prefix: fleet.scratch.path().to_owned(),
        default_prefix: None,
        state,
        mark: None,
        host: name.parse().unwrap(),
        flags: one_shot_flags(seeds, token["token"].as_str().map(str::to_owned), false),
        graph: GraphMeshUse::NoGraph,
        listen: Some("127.0.0.1:0".parse().unwrap()),
        zone: Vec::new(),
        leave_on_exit: false,
        transient: true,
        isolated: false,
        versions: mgmt_mesh::members::versions::SUPPORTED_LEVELS,
        timer_divisor: mgmt_base::timer_divisor::TimerDivisor::NONE,
    };
    let work = async |node: &Node| {
        work(node).await;
        Ok(())
    };
    run_as_member(settings, WAIT_MAX, work).unwrap();
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn a_member_with_the_rights_of_a_master_changes_nothing() {
    let fleet = LocalFleet::start(&[("web1", "--label role=web")]);
    let (anna, site) = (&fleet.anna, fleet.site.parse::<ObeyedSite>().unwrap().id);
    fleet.deploy_motd("one");
    fleet.deploy_motd("two");
    let staging = anna.run(&format!("deploy keys init staging --key {}", anna.public_key())).shows(0, &[]).out;
    fleet.write_motd(anna, "staging");
    let graph = std::fs::read_to_string(anna.home.join("site/graph.yaml")).unwrap();
    anna.write("site/graph.yaml", graph.replace("site: prod", "site: staging"));
    (0..3).for_each(|_| drop(anna.run("deploy site --site staging").shows(0, &[])));
    let signed = |line: &str| serde_json::from_value::<SignedText>(anna.json(line)["signed"].take()).unwrap();
    let [old, newest, foreign] =
        ["deploy show 1 --site prod", "deploy show 2 --site prod", "deploy show 3 --site staging"].map(signed);
    let renumbered = SignedText { text: newest.text.replace(r#""number":2"#, r#""number":3"#), ..newest.clone() };
    let renamed = SignedText {
        text: foreign.text.replace(staging.trim().rsplit(':').next().unwrap(), &site.to_string()),
        ..foreign.clone()
    };
    let unsigned = SignedText { signatures: Vec::new(), ..renamed.clone() };
    let truncated = SignedText { text: renamed.text[..100].to_owned(), ..renamed.clone() };

    as_member(&fleet, "agent", async |node| {
        for name in ["turn", "m/3", "keys/2", "go/web1", "h/web1"] {
            assert!(node.client.apply_all(vec![put_record(site, name, &())], WAIT_MAX).await.is_err(), "{name}");
        }
    });
    as_member(&fleet, "admin", async |node| {
        assert!(node.client.apply_all(vec![put_record(site, "h/web1", &())], WAIT_MAX).await.is_err());
        assert!(node.client.put("d/labels/web1".parse().unwrap(), *b"{}", None, WAIT_MAX).await.is_err());
        let forgeries = [
            (foreign, "a site other than prod"),
            (renumbered, "0 valid signatures"),
            (truncated, "damaged"),
            (unsigned, "0 valid signatures"),
            (old, ""),
            (renamed, "0 valid signatures"),
        ];
        for (text, reason) in forgeries {
            let permit = HostPermit {
                number: 3,
                wave: DeployWave::Canary,
                group: String::new(),
                is_open: true,
                has_short_soak: false,
            };
            let rollout = Rollout { number: 3, state: RolloutState::Done, done: Some(3), ..Rollout::default() };
            node.client
                .apply_all(
                    vec![
                        put_record(site, "m/3", &text),
                        put_record(site, "turn", &rollout),
                        put_record(site, "go/web1", &permit),
                    ],
                    WAIT_MAX,
                )
                .await
                .unwrap();
            let why = || {
                node.store.read(|keyspace| SiteRecords { keyspace, site }.reports()["web1"].offer.clone().unwrap().why)
            };
            fleet.wait_until(reason, || why().contains(reason));
        }
    });
    assert_eq!(["lb1", "web1"].map(|host| fleet.read(host, "motd").unwrap()), ["two"; 2]);
    anna.run("deploy rollback 3 --site prod").shows(77, &["not signed with the site's keys"]);
    fleet.deploy_motd("four");
}
