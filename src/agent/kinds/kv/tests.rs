//! Tests of checks and messages. Everything that needs a mesh is tested with real processes.

use expect_test::expect;

use mgmt_engine::resource::Drift as _;
use mgmt_host::HostServices;
use mgmt_site::assemble::{self, AssembleOptions, KnownExports};

use super::*;
use crate::kinds::kv::follow::KvTarget;

fn value(text: &str) -> ValueBytes {
    text.as_bytes().into()
}

#[test]
fn drift_is_described_in_a_sentence() {
    let describe = |desired, stored: Option<&str>| {
        let key = Key::parse("k/x").expect("it is a key");
        let kv = KvResource {
            while_healthy: false,
            target: KvTarget::Key(key),
            desired,
            store: StoreAccess::new(MeshHandle::new()),
        };
        match kv.find_drift(stored.map(value)) {
            Ok(None) => "converged".to_owned(),
            Ok(Some(drift)) => drift.to_string(),
            Err(fault) => format!("fault: {fault}"),
        }
    };
    let lines = [
        describe(DesiredValue::Value(value("y")), Some("x")),
        describe(DesiredValue::Value(value("y\n")), None),
        describe(DesiredValue::Value(value("y")), Some("y")),
        describe(DesiredValue::Value(value("")), Some(&"long ".repeat(20))),
        describe(DesiredValue::Absent, Some("x")),
        describe(DesiredValue::Absent, None),
        describe(DesiredValue::AtLeast(7), None),
        describe(DesiredValue::AtLeast(7), Some("-8")),
        describe(DesiredValue::AtLeast(7), Some("10")),
        describe(DesiredValue::AtLeast(7), Some("seven")),
    ];
    expect![[r#"
        key is "x", wanted "y"
        key does not exist, wanted "y\n"
        converged
        key is "long long long long long long long long long long long long ".. (100 bytes), wanted ""
        key is "x", wanted no key
        converged
        key does not exist, wanted 7 or more
        key is "-8", wanted 7 or more
        converged
        fault: key is "seven", which is not a whole number: it cannot be compared and is left unchanged"#]]
    .assert_eq(&lines.join("\n"));
    let binary = KvDrift { stored: Some([0xff, 0].as_slice().into()), desired: DesiredValue::Absent };
    assert_eq!(binary.to_string(), "key is 2 bytes of binary data, wanted no key");
    assert_eq!(binary.content_change().and_then(|change| change.before), Some(vec![0xff, 0]));
    assert!(binary.planned_effects().is_empty(), "no path of this host becomes another");
}

#[test]
fn parameters_are_checked() {
    let host = Arc::new(HostServices::for_tests());
    let problems_of = |item: &str| {
        let text = format!("graph: g\nresources:\n  kv:\n  - {item}\n");
        let options = AssembleOptions { file: "g".to_owned(), ..AssembleOptions::default() };
        let assembled = assemble::parse_and_assemble(
            text.as_bytes(),
            &options,
            &KnownExports::default(),
            crate::kinds::KINDS,
            &host,
        );
        assert_eq!(assembled.graph.is_some(), assembled.needs_mesh, "every valid graph needs a mesh");
        format!("{item}\n{}", assembled.problems)
    };
    let long = "x".repeat(5000);
    let lines = [
        problems_of("{name: a/b, value: 7, skiplessthan: yes}"),
        problems_of("{name: a, key: m, value: '', mapped: true}"),
        problems_of("{name: a}"),
        problems_of("{name: a, value: 7.5, skiplessthan: true}"),
        problems_of("{name: a, skiplessthan: true}"),
        problems_of("{name: a/b, mapped: true}"),
        problems_of("{name: a, key: \"a\\tb\"}"),
        problems_of(&format!("{{name: a, key: {long}}}")).replace(&long, "LONG"),
    ];
    expect![[r#"
        {name: a/b, value: 7, skiplessthan: yes}
        {name: a, key: m, value: '', mapped: true}
        {name: a}
        {name: a, value: 7.5, skiplessthan: true}
        g:4:22: kv[a]: value: must be a whole number with skiplessthan
        {name: a, skiplessthan: true}
        g:4:29: kv[a]: skiplessthan: needs a value to raise the key to
        {name: a/b, mapped: true}
        g:4:5: kv[a/b]: key: the name of a map must not contain a slash
        {name: a, key: "a\tb"}
        g:4:20: kv[a]: key: a key must not contain control characters
        {name: a, key: LONG}
        g:4:20: kv[a]: key: a key of 5002 bytes is too long, 4096 are allowed
    "#]]
    .assert_eq(&lines.concat());
}

#[test]
fn the_store_connection_does_not_affect_equality() {
    let kv = |desired| KvResource {
        while_healthy: false,
        target: KvTarget::MapEntry("m".to_owned()),
        desired,
        store: StoreAccess::new(MeshHandle::new()),
    };
    assert_eq!(kv(DesiredValue::Absent), kv(DesiredValue::Absent));
    assert_ne!(kv(DesiredValue::Absent), kv(DesiredValue::AtLeast(0)));
}

#[tokio::test]
async fn a_check_waits_while_joining_and_fails_without_a_mesh() {
    let mesh_handle = MeshHandle::new();
    let kv = KvResource {
        while_healthy: false,
        target: KvTarget::MapEntry("m".to_owned()),
        desired: DesiredValue::Absent,
        store: StoreAccess::new(mesh_handle.clone()),
    };
    let context = CheckContext::for_cause(Cause::First);
    assert_eq!(kv.check(&context).await, Ok(CheckResult::not_ready("this host to join the mesh")));
    let planned = kv.check(&CheckContext { purpose: Purpose::Plan, ..context.clone() }).await;
    assert_eq!(
        planned,
        Ok(CheckResult::Unknown(
            "this plan cannot read the mesh's store. Only a running agent can apply `kv`".to_owned()
        ))
    );
    mesh_handle.set(None);
    let fault = kv.check(&context).await.expect_err("there is none").to_string();
    expect!["this run has no mesh, but keys are stored in the mesh: use `mgmt run` without --no-network"]
        .assert_eq(&fault);
    assert!(
        kv.apply(KvDrift { stored: None, desired: DesiredValue::Absent }, &ApplyContext::for_cause(Cause::First))
            .await
            .is_err()
    );
}
