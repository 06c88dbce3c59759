//! Each way to manage a setting, on a machine whose root is a temporary directory.

use std::fs;

use mgmt_engine::resource::{Cause, CheckContext, CheckResult, Purpose};
use mgmt_host::Machine;

use super::*;
use crate::bed::{TestBed, check_text, converge};
use crate::kind::KindInfo;
use crate::kinds::{file, ini, line};

const MAIN: &str = "etc/ssh/sshd_config";
const CLOUD: &str = "etc/ssh/sshd_config.d/50-cloud.conf";
const LATE: &str = "etc/ssh/sshd_config.d/60-late.conf";
const EXISTS: (&str, &str) = ("state", "exists");
const INCLUDE: &str = "Include sshd_config.d/*.conf\n";

fn bed_with(main: &str, cloud: &str) -> TestBed {
    let mut bed = TestBed::new();
    bed.host = Arc::new(HostServices { machine: Machine::below(bed.path("")), ..HostServices::for_tests() });
    fs::create_dir_all(bed.path("etc/ssh/sshd_config.d")).unwrap();
    fs::write(bed.path(MAIN), main).unwrap();
    fs::write(bed.path(CLOUD), cloud).unwrap();
    bed
}

fn resource(bed: &TestBed, info: &KindInfo, pairs: &[(&str, &str)]) -> AnyResource {
    with_reader(bed.build(info, &info.build, pairs).unwrap(), &bed.host).resource
}

/// The first sentence of the warning after a repair.
async fn warning(bed: &TestBed, resource: &AnyResource) -> Option<String> {
    let text = bed.without_dir(converge(resource).await.err()?);
    Some(text.split_once(". ").unwrap().0.to_owned())
}

#[tokio::test]
async fn every_way_to_manage_a_setting_warns_until_the_winner_changes() {
    let setting = "PasswordAuthentication no";
    for (info, pairs) in [
        (&line::INFO, &[("path", MAIN), ("match", "^PasswordAuth"), ("line", setting)][..]),
        (&line::INFO, &[("path", MAIN), ("match", "^(PasswordAuthentication) yes"), ("replace", r"\1 no")]),
        (&line::INFO, &[("path", LATE), ("block", setting), ("create", "true")]),
        (&ini::INFO, &[("path", MAIN), ("key", "PasswordAuthentication"), ("value", "no")]),
        (&file::INFO, &[("path", LATE), ("content", setting), EXISTS]),
        (&file::INFO, &[("path", MAIN), ("content", &format!("{INCLUDE}{setting}"))]),
    ] {
        let bed = bed_with(&format!("{INCLUDE}PasswordAuthentication yes\n"), "# x\npasswordauthentication=yes\n");
        let resource = resource(&bed, info, pairs);
        let expected = format!("PasswordAuthentication is overridden by {CLOUD}:2");
        let plan = CheckContext { purpose: Purpose::Plan, ..CheckContext::for_cause(Cause::First) };
        let Ok(CheckResult::Drifted(drift)) = Arc::clone(&resource).check(plan).await else { panic!("{pairs:?}") };
        assert!(bed.without_dir(drift).contains(&expected), "{pairs:?}");
        assert_eq!(warning(&bed, &resource).await, Some(expected.clone()), "{pairs:?}");
        assert!(bed.without_dir(check_text(&resource).await.unwrap()).contains(&expected), "{pairs:?}");
        fs::write(bed.path(CLOUD), setting).unwrap();
        assert_eq!(check_text(&resource).await.unwrap(), "right", "{pairs:?}");
    }
}

#[tokio::test]
async fn a_part_answers_only_for_its_own_global_lines() {
    let main = format!("{INCLUDE}X11Forwarding yes\nMatch User a\n");
    for pairs in [
        &[("path", MAIN), ("line", "UseDNS no"), ("above", "Match ")][..],
        &[("path", MAIN), ("line", "PasswordAuthentication no"), ("below", "Match User a")],
        &[("path", MAIN), ("line", "  PasswordAuthentication no")],
        &[("path", MAIN), ("block", "Match User b\nPasswordAuthentication no")],
        &[("path", MAIN), ("line", "X11Forwarding no"), ("state", "absent")],
    ] {
        let bed = bed_with(&main, "X11Forwarding no\nPasswordAuthentication yes\n");
        assert_eq!(warning(&bed, &resource(&bed, &line::INFO, pairs)).await, None, "{pairs:?}");
    }
}

#[tokio::test]
async fn a_copied_directory_answers_for_the_files_of_its_source() {
    let bed = bed_with(INCLUDE, "UseDNS yes\n");
    fs::create_dir(bed.path("source")).unwrap();
    fs::write(bed.path("source/60-late.conf"), "UseDNS no\n").unwrap();
    let pairs =
        [("path", "etc/ssh/sshd_config.d/"), ("source", "source/"), ("recurse", "true"), ("directory_mode", "0700")];
    let tree = resource(&bed, &file::INFO, &pairs);
    assert_eq!(warning(&bed, &tree).await, Some(format!("UseDNS is overridden by {CLOUD}:1")));
    assert!(file::closed_path(&tree).is_some(), "a plan must still hide its contents");
}

#[tokio::test]
async fn a_drop_in_that_sshd_does_not_read_warns_unless_its_values_are_in_effect() {
    for (main, expected) in [("UseDNS yes\n", true), ("", true), ("UseDNS no\n", false), (INCLUDE, false)] {
        let bed = bed_with(main, "");
        let drop_in = resource(&bed, &file::INFO, &[("path", LATE), ("content", "UseDNS no"), EXISTS]);
        assert_eq!(warning(&bed, &drop_in).await, expected.then(|| format!("sshd does not read {LATE}")), "{main}");
    }
}
