//! Shows that each judge can fail, with damage that the site does not describe. The fleet is of no use afterwards.

use mgmt_testkit::wait::{WAIT_MAX, wait_within};

use super::client::KEY_PREFIX;
use super::events::FleetLife;
use super::judges::Complaints;
use super::machines::OPERATOR;

#[track_caller]
fn assert_complains(texts: &[&str], judge: impl Fn() -> Complaints) {
    let mut complaints = String::new();
    let has_all = wait_within(WAIT_MAX, || {
        complaints = judge().join("\n");
        texts.iter().all(|text| complaints.contains(text))
    });
    assert!(has_all.is_some(), "the judge does not say {texts:?}, but: {complaints}");
}

pub(super) fn assert_each_judge_can_fail(life: &FleetLife<'_>) {
    let (machines, judges, writes) = (life.machines, life.judges_without(&[]), life.client.acknowledged());
    let upload = writes.uploads.last().unwrap();
    let web = upload.machine.upgrade().unwrap();

    // A program earlier in the path answers for the gauge.
    web.sh(r#"printf '#!/bin/sh\n[ $1 = metrics ] && echo mgmt_health_status 2 || exec %s "$@"\n' $(command -v mgmt) >/tmp/mgmt
        install /tmp/mgmt /usr/local/sbin/mgmt"#);
    assert_complains(&["the views disagree", "metrics: CRITICAL"], || judges.views());
    web.sh("rm /usr/local/sbin/mgmt");

    web.sh(&format!("truncate -s -1 {}", upload.path));
    machines.sql(&format!("UPDATE writes SET payload = '' WHERE number = {}", writes.rows[0])).expect_code(0);
    machines.etcdctl(web.name, &["del", &format!("{KEY_PREFIX}{}", writes.keys[0])]).expect_code(0);
    assert_complains(&["row ", ": key ", &upload.path], || judges.data(&writes));

    // For the judge she has left, but no host was told.
    let mut version = life.operator.present_version();
    version.people.remove("anna");
    web.sh(&format!("rm /etc/sudoers.d/{OPERATOR}"));
    assert_complains(&["anna has left, and can log in", "the operator is locked out"], || judges.access(&version));

    web.sh("sed -i '/include.*conf.d/d' /etc/nginx/nginx.conf; systemctl reload nginx; touch /etc/nologin");
    let database = machines.get("db1");
    database.sh("runuser -u postgres -- psql -c 'ALTER DATABASE shop CONNECTION LIMIT 0'");
    let service = |machine| judges.service(machine, &life.operator.versions);
    assert_complains(&["instead of", "no certificate", "anna cannot log in"], || service(&web));
    assert_complains(&["too many connections"], || service(&database));
    let balancer = machines.get("lb1");
    assert_complains(&[&format!("sends nothing to {}", web.name)], || service(&balancer));

    judges.healthy.iter().for_each(|machine| machines.cut_off(&[machine.name]));
    assert_complains(&["the mesh takes no write"], || judges.mesh());
}
