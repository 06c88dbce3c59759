//! Tests of the decisions of the `svc` kind. Its actions are tested with a real systemd in `tests/lab/services.rs`.

use std::assert_matches;

use mgmt_host::system::systemd::{ActiveState, LoadState};

use super::*;
use crate::kind::ParamValue;
use crate::kinds::svc::decide::{DesiredUnitState, RunState, StartupState, UnitDecision, UnitDrift, decide};
use crate::kinds::svc::name;

/// A unit that runs and is enabled.
fn unit() -> SystemdUnit {
    SystemdUnit {
        id: "u.service".into(),
        load: LoadState::Loaded,
        load_error: String::new(),
        active: ActiveState::Active,
        sub_state: "running".into(),
        fragment_path: None,
        drop_in_paths: Vec::new(),
        source_path: None,
        triggered_by: Vec::new(),
        parts: std::collections::BTreeMap::new(),
        part_of: Vec::new(),
        started_at: std::time::UNIX_EPOCH,
        state_stamp: 0,
        is_wanted: false,
        needs_reload: false,
        job: None,
        can_start: true,
        can_stop: true,
        can_reload: false,
        invocation_id: "1".into(),
        file_state: "enabled".into(),
    }
}

const BOTH: DesiredUnitState =
    DesiredUnitState { state: Some(RunState::Running), startup: Some(StartupState::Enabled) };
const NEITHER: DesiredUnitState =
    DesiredUnitState { state: Some(RunState::Stopped), startup: Some(StartupState::Disabled) };

/// The decision about a unit, as one line of text.
fn decision_text(desired: &DesiredUnitState, unit: &SystemdUnit) -> String {
    match decide(desired, unit) {
        Ok(UnitDecision::Converged) => "fine".to_owned(),
        Ok(UnitDecision::Wait(what)) => format!("waits for {what}"),
        Ok(UnitDecision::Drifted(drift)) => drift.to_string(),
        Err(impossible) => format!("fails: {impossible}"),
    }
}

fn assert_decisions(cases: &[(SystemdUnit, &str, &str)]) {
    for (unit, both, neither) in cases {
        assert_eq!(
            (decision_text(&BOTH, unit).as_str(), decision_text(&NEITHER, unit).as_str()),
            (*both, *neither),
            "{unit:?}"
        );
    }
}

#[test]
fn the_state_of_a_unit_decides_what_to_repair() {
    let unit_with = |active, file_state: &str| SystemdUnit { active, file_state: file_state.into(), ..unit() };
    let enabled = "is enabled, wanted disabled";
    let disabled = "is disabled, wanted enabled";
    assert_decisions(&[
        (unit_with(ActiveState::Active, "enabled"), "fine", "is enabled, wanted disabled; is running, wanted stopped"),
        (
            unit_with(ActiveState::Reloading, "enabled"),
            "fine",
            "is enabled, wanted disabled; is running, wanted stopped",
        ),
        (
            unit_with(ActiveState::Inactive, "disabled"),
            "is disabled, wanted enabled; is stopped, wanted running",
            "fine",
        ),
        (unit_with(ActiveState::Failed, "disabled"), "is disabled, wanted enabled; has failed, wanted running", "fine"),
        (unit_with(ActiveState::Active, "disabled"), disabled, "is running, wanted stopped"),
        (unit_with(ActiveState::Inactive, "enabled"), "is stopped, wanted running", enabled),
    ]);
    assert_eq!(
        decision_text(&DesiredUnitState::default(), &unit_with(ActiveState::Failed, "disabled")),
        "fine",
        "nothing is managed"
    );
}

#[test]
fn running_jobs_are_waited_for() {
    let unit_with = |active, job| SystemdUnit { active, job, sub_state: "start".into(), ..unit() };
    let awaiting_restart =
        |job| SystemdUnit { active: ActiveState::Activating, sub_state: "auto-restart".into(), job, ..unit() };
    let desired_state = |state| DesiredUnitState { state: Some(state), startup: None };
    for (unit, running, stopped) in [
        (
            unit_with(ActiveState::Activating, Some(1)),
            "waits for the unit to finish starting",
            "is running, wanted stopped",
        ),
        (
            unit_with(ActiveState::Deactivating, Some(1)),
            "waits for the unit to finish stopping",
            "waits for the unit to finish stopping",
        ),
        (
            unit_with(ActiveState::Active, Some(1)),
            "waits for the unit's job to finish",
            "waits for the unit's job to finish",
        ),
        (
            unit_with(ActiveState::Inactive, Some(1)),
            "waits for the unit's job to finish",
            "waits for the unit's job to finish",
        ),
        // Its runs decide about a unit that systemd is about to restart. Stopping it does not wait for that.
        (awaiting_restart(None), "fine", "is running, wanted stopped"),
        (awaiting_restart(Some(1)), "waits for the unit to finish starting", "is running, wanted stopped"),
    ] {
        assert_eq!(decision_text(&desired_state(RunState::Running), &unit), running, "{unit:?}");
        assert_eq!(decision_text(&desired_state(RunState::Stopped), &unit), stopped, "{unit:?}");
    }
    let both = SystemdUnit { file_state: "disabled".into(), ..unit_with(ActiveState::Activating, Some(1)) };
    assert_eq!(decision_text(&BOTH, &both), "is disabled, wanted enabled", "it does not wait for the job");
}

#[test]
fn units_that_cannot_be_started_or_enabled_are_failures() {
    let unit_with = |load, file_state: &str| SystemdUnit {
        load,
        file_state: file_state.into(),
        active: ActiveState::Inactive,
        load_error: "Line 1".into(),
        ..unit()
    };
    let masked = "fails: u.service is masked, so mgmt cannot enable it; run `systemctl unmask u.service` first";
    assert_decisions(&[
        (unit_with(LoadState::Missing, ""), "fails: there is no unit u.service on this host", "fine"),
        (unit_with(LoadState::Masked, "masked"), masked, "fine"),
        (unit_with(LoadState::Masked, "masked-runtime"), masked, "fine"),
        (unit_with(LoadState::Bad, "bad"), "fails: cannot use the unit file of u.service: Line 1", "fine"),
    ]);
    let busy = SystemdUnit {
        load_error: "reload service manager: Device or resource busy".into(),
        ..unit_with(LoadState::Bad, "")
    };
    assert_eq!(decision_text(&BOTH, &busy), "its unit file has changed on disk");
    let start = DesiredUnitState { startup: None, ..BOTH };
    let message = decision_text(&start, &unit_with(LoadState::Masked, "masked"));
    assert!(message.contains("mgmt cannot start it"), "{message}");
    let running = SystemdUnit { load: LoadState::Masked, file_state: "masked".into(), ..unit() };
    assert_eq!(decision_text(&start, &running), "fine", "it runs: there is nothing to start");
    assert_eq!(decision_text(&NEITHER, &running), "is running, wanted stopped");
    let not_startable = SystemdUnit { active: ActiveState::Inactive, can_start: false, ..unit() };
    assert_eq!(
        decision_text(&start, &not_startable),
        "fails: u.service cannot be started by hand, only as a dependency of another unit"
    );
}

#[test]
fn a_unit_without_an_install_section_is_no_failure() {
    let unit_with = |file_state: &str| SystemdUnit { file_state: file_state.into(), ..unit() };
    let startup = |startup| DesiredUnitState { state: None, startup: Some(startup) };
    for (file_state, enabled, disabled) in [
        ("static", "fine", "fine"),
        ("transient", "fine", "fine"),
        ("indirect", "is indirect, wanted enabled", "fine"),
        ("linked", "is linked, wanted enabled", "fine"),
        ("enabled-runtime", "is enabled-runtime, wanted enabled", "is enabled-runtime, wanted disabled"),
        (
            "generated",
            "fine",
            "fails: cannot disable u.service, because it is created by a generator; run `systemctl mask u.service` \
             to prevent its start",
        ),
    ] {
        assert_eq!(decision_text(&startup(StartupState::Enabled), &unit_with(file_state)), enabled, "{file_state}");
        assert_eq!(decision_text(&startup(StartupState::Disabled), &unit_with(file_state)), disabled, "{file_state}");
    }
}

#[test]
fn changed_unit_files_are_reloaded_first() {
    let unit = SystemdUnit { needs_reload: true, active: ActiveState::Failed, load: LoadState::Missing, ..unit() };
    assert_eq!(decision_text(&BOTH, &unit), "its unit file has changed on disk");
    let Ok(UnitDecision::Drifted(drift)) = decide(&BOTH, &unit) else { panic!("nothing is wrong") };
    assert_eq!(drift, UnitDrift { reload: true, ..UnitDrift::default() });
}

#[test]
fn enabling_without_effect_is_not_tried_again() {
    let host = host();
    let svc = svc(&host, "u", &[("startup", "enabled")]).unwrap();
    let unit = SystemdUnit { file_state: "indirect".into(), ..unit() };
    assert_matches!(svc.decide(&unit), Ok(UnitDecision::Drifted(_)));
    svc.history.record_not_enabled(&unit);
    assert_eq!(svc.decide(&unit), Ok(UnitDecision::Converged));
    let other = SystemdUnit { file_state: "disabled".into(), ..unit };
    assert_matches!(svc.decide(&other), Ok(UnitDecision::Drifted(_)));
}

#[test]
fn a_start_that_was_given_up_is_a_failure_until_it_ends() {
    let host = host();
    let svc = svc(&host, "u", &[("state", "running")]).unwrap();
    let hanging = SystemdUnit { active: ActiveState::Activating, ..unit() };
    assert_matches!(svc.decide(&hanging), Ok(UnitDecision::Wait(_)));
    svc.history.record_given_up(&hanging);
    assert!(svc.decide(&hanging).unwrap_err().to_string().starts_with("the unit's start is hanging"));
    let failed = SystemdUnit { active: ActiveState::Failed, ..unit() };
    assert_matches!(svc.decide(&failed), Ok(UnitDecision::Drifted(_)));
}

fn host() -> Arc<mgmt_host::HostServices> {
    Arc::new(mgmt_host::HostServices::for_tests())
}

fn built(
    host: &Arc<mgmt_host::HostServices>,
    name: &str,
    pairs: &[(&'static str, &str)],
) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut params = Params::default();
    for (field, value) in pairs {
        let value = if *field == "session" {
            ParamValue::Bool(*value == "true")
        } else {
            ParamValue::Text((*value).to_owned())
        };
        params.set(field, value);
    }
    let context = BuildContext::new(host, name);
    build(&mut params, &context)
}

fn svc(
    host: &Arc<mgmt_host::HostServices>,
    name: &str,
    pairs: &[(&'static str, &str)],
) -> Result<Svc, Vec<ParamProblem>> {
    built(host, name, pairs)?;
    let value = |key| pairs.iter().find(|(field, _)| *field == key).map(|(_, value)| *value);
    let unit = name::unit_name(name).unwrap();
    Ok(Svc {
        is_worker: false,
        claim: None,
        environment: Uncompared(EnvironmentFiles::of(&UnitFiles::default())),
        links: Uncompared::default(),
        desired: DesiredUnitState {
            state: value("state").map(|text| if text == "running" { RunState::Running } else { RunState::Stopped }),
            startup: value("startup")
                .map(|text| if text == "enabled" { StartupState::Enabled } else { StartupState::Disabled }),
        },
        check: None,
        on_refresh: None,
        refreshcmd: None,
        files: UnitFiles::of(&unit, false),
        unit,
        session: false,
        sensitive: false,
        host: HostRef(Arc::clone(host)),
        history: Uncompared::default(),
    })
}

#[test]
fn all_names_of_a_unit_are_recognised_as_one() {
    let host = host();
    let relations = |name, pairs: &[_]| built(&host, name, pairs).unwrap().relations;
    let exclusive_name = |name, pairs: &[_]| relations(name, pairs).exclusive_name.unwrap();
    assert_eq!(exclusive_name("nginx", &[]), "the unit nginx.service");
    assert_eq!(exclusive_name("nginx.service", &[]), exclusive_name("nginx", &[]));
    assert_eq!(exclusive_name("nginx", &[("session", "true")]), "the session's unit nginx.service");
    let wants = relations("getty@tty1", &[]).wants;
    for wanted in [
        DependencyKey::Path("/etc/systemd/system/getty@tty1.service".into()),
        DependencyKey::Path("/usr/lib/systemd/system/getty@.service".into()),
        DependencyKey::ChildrenOf("/etc/systemd/system/getty@tty1.service.d".into()),
        DependencyKey::Unit("getty@.service".into()),
        DependencyKey::Unit("getty@tty1.service".into()),
    ] {
        assert!(wants.contains(&wanted), "{wanted:?}: {wants:?}");
    }
}

#[test]
fn parameters_that_differ_are_another_resource() {
    let host = host();
    let resource = |name, pairs: &[_]| built(&host, name, pairs).unwrap().resource;
    let running = resource("nginx", &[("state", "running")]);
    assert!(running.equals(&*resource("nginx.service", &[("state", "running"), ("startup", "undefined")])));
    assert!(!running.equals(&*resource("nginx", &[("state", "stopped")])));
    assert!(!running.equals(&*resource("nginx", &[("state", "running"), ("session", "true")])));
    assert!(built(&host, "getty@", &[]).unwrap_err()[0].message.contains("template"));
}

#[tokio::test]
async fn without_systemd_the_fault_names_the_init_process() {
    let mut host = mgmt_host::HostServices::for_tests();
    let machine = mgmt_host::system::system_info::SystemInfo { init: Some("runit".to_owned()), ..Default::default() };
    host.systemd = mgmt_host::system::systemd::Systemd::new(Arc::clone(&host.bus), &host.watches, &machine);
    let svc = svc(&Arc::new(host), "nginx", &[("state", "running")]).unwrap();
    let fault = svc.check(&CheckContext::for_cause(mgmt_engine::resource::Cause::First)).await.unwrap_err();
    assert_eq!(fault.to_string(), "this needs systemd, but the init process of this host is 'runit'");
}

#[test]
fn a_unit_is_masked_across_boots() {
    let masked = DesiredUnitState { state: None, startup: Some(StartupState::Masked) };
    for (load, file_state, expected) in [
        (LoadState::Loaded, "enabled", "is enabled, wanted masked"),
        (LoadState::Loaded, "generated", "is generated, wanted masked"),
        (LoadState::Missing, "", "is not installed, wanted masked"),
        (LoadState::Masked, "masked-runtime", "is masked-runtime, wanted masked"),
        (LoadState::Masked, "masked", "fine"),
    ] {
        assert_eq!(decision_text(&masked, &SystemdUnit { load, file_state: file_state.into(), ..unit() }), expected);
    }
    let stopped = DesiredUnitState { state: Some(RunState::Stopped), ..masked };
    assert_eq!(decision_text(&stopped, &unit()), "is enabled, wanted masked; is running, wanted stopped");
    assert_eq!(built(&host(), "u", &[("startup", "masked")]).unwrap().relations.keeps[0].value, "masked");
    let link = UnitFiles::of("u.service", false).link_directory().map(|directory| directory.join("u.service"));
    assert_eq!(link, Some("/etc/systemd/system/u.service".into()));
}

#[test]
fn contradicting_parameters_are_refused() {
    let host = host();
    let field = |pairs: &[_]| built(&host, "u", pairs).unwrap_err()[0].field;
    assert_eq!(field(&[("state", "running"), ("startup", "masked")]), "startup");
    assert_eq!(field(&[("refresh", "reload"), ("refreshcmd", "x")]), "refreshcmd");
    let resource = built(&host, "u", &[("refreshcmd", "x")]).unwrap().resource;
    assert_eq!(resource.traits().planned_refresh, Some("would run its refreshcmd"));
}
