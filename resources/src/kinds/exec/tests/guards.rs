//! Whether a command has to run.

use super::*;

#[tokio::test]
async fn without_guards_every_check_finds_a_reason_to_run() {
    let bed = plain("true");
    let expected = [
        (Cause::First, "has not run"),
        (Cause::Reload, "has not run"),
        (Cause::Drift, "runs again: something it watches changed"),
        (Cause::Tick, "runs again: its timer ticked"),
        (Cause::Poll, "runs again: its poll is due"),
        (Cause::Refresh, "runs again: refreshed"),
    ];
    for (cause, reason) in expected {
        assert_eq!(bed.check_text(CheckContext::for_cause(cause)).await.unwrap(), reason);
    }
}

#[tokio::test]
async fn refreshonly_waits_for_a_refresh() {
    let bed = shell("true", |exec, _, _| exec.refreshonly = true);
    assert_eq!(bed.first_check().await.unwrap(), "converged");
    let context = CheckContext { refresh_pending: true, ..CheckContext::for_cause(Cause::First) };
    assert_eq!(bed.check_text(context).await.unwrap(), "runs again: refreshed");
}

#[tokio::test]
async fn creates_is_satisfied_by_any_entry_at_the_path() {
    let bed = shell("true", |exec, _, directory| exec.creates = Some(directory.join("made")));
    assert_eq!(bed.first_check().await.unwrap(), "has not run");
    std::os::unix::fs::symlink("nowhere", bed.at("made")).unwrap();
    assert_eq!(bed.first_check().await.unwrap(), "converged");
    let refresh = CheckContext { refresh_pending: true, ..CheckContext::for_cause(Cause::Refresh) };
    assert_eq!(bed.check_text(refresh).await.unwrap(), "converged", "guards gate refreshes too");
}

#[tokio::test]
async fn the_exit_status_of_guards_decides() {
    for (ifcmd, nifcmd, expected) in [
        (Some("exit 0"), None, "has not run"),
        (Some("exit 1"), None, "converged"),
        (None, Some("exit 0"), "converged"),
        (None, Some("exit 3"), "has not run"),
        (Some("exit 0"), Some("exit 0"), "converged"),
    ] {
        let bed = shell("true", |exec, _, _| (exec.ifcmd, exec.nifcmd) = (ifcmd.map(sh), nifcmd.map(sh)));
        assert_eq!(bed.first_check().await.unwrap(), expected, "{ifcmd:?} {nifcmd:?}");
    }
}

#[tokio::test]
async fn a_guard_that_is_killed_or_missing_is_a_failure() {
    let bed = shell("true", |exec, _, _| exec.nifcmd = Some(sh("kill -9 $$")));
    assert_eq!(bed.first_check().await.unwrap_err(), "nifcmd: killed by signal 9 (KILL)");
    let bed = shell("true", |exec, _, _| exec.ifcmd = CommandLine::parse("no-such-guard", Vec::new()).0);
    assert!(bed.first_check().await.unwrap_err().starts_with("ifcmd: program 'no-such-guard' not found in PATH"));
}

#[tokio::test]
async fn dropping_a_guard_stops_its_process_group() {
    let script = "trap '' TERM; sleep 60 & echo $! > child; echo $$ > pid; while :; do sleep 60; done";
    let bed = shell("true", |exec, _, _| exec.ifcmd = Some(sh(script)));
    let pid = tokio::select! {
        _ = bed.first_check() => panic!("the guard hangs"),
        pid = bed.pid("pid") => pid,
    };
    let child = bed.pid("child").await;
    reaper::wait_for_stopping_groups().await;
    assert!(!is_alive(pid) && !is_alive(child));
}

#[tokio::test]
async fn newer_files_override_all_guards() {
    let bed = shell("true", |exec, _, directory| {
        exec.mtimes = vec![directory.join("source"), directory.join("later")];
        exec.ifcmd = Some(sh("exit 1"));
        exec.creates = Some(directory.join("source"));
    });
    let write_with_mtime = |name: &str, seconds: u64| {
        let file = fs::File::create(bed.at(name)).unwrap();
        file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
    };
    write_with_mtime("source", 100);
    assert_eq!(bed.first_check().await.unwrap(), "converged", "without an earlier success, the guards decide");
    assert_eq!(bed.first_check().await.unwrap(), "converged");
    write_with_mtime("source", 50);
    assert_eq!(bed.first_check().await.unwrap(), "converged", "older is not newer");
    write_with_mtime("source", 101);
    let reason = bed.first_check().await.unwrap();
    assert!(
        reason.starts_with("runs again: ") && reason.ends_with("source is newer than at its last success"),
        "{reason}"
    );
    bed.run().await.unwrap();
    assert_eq!(bed.first_check().await.unwrap(), "converged");
    write_with_mtime("later", 1);
    assert!(bed.first_check().await.unwrap().contains("later is newer"));
}

#[tokio::test]
async fn a_file_that_changes_during_the_run_counts_as_newer() {
    let bed = shell("touch -d @2000 source", |exec, _, directory| exec.mtimes = vec![directory.join("source")]);
    let file = fs::File::create(bed.at("source")).unwrap();
    file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(1_000)).unwrap();
    bed.run().await.unwrap();
    assert!(bed.first_check().await.unwrap().contains("source is newer"));
}

#[tokio::test]
async fn the_check_finds_missing_programs_directories_and_accounts() {
    let faults = [
        shell("", |exec, _, _| exec.command = CommandLine::parse("no-such-program", Vec::new()).0.unwrap()),
        shell("true", |_, settings, directory| settings.cwd = Some(directory.join("none"))),
        shell("true", |_, settings, _| settings.user = Some("no-such-user".into())),
        shell("true", |_, settings, _| settings.group = Some("no-such-group".into())),
    ];
    let expected = ["not found in PATH", "cannot run in ", "no-such-user", "no-such-group"];
    for (bed, message) in faults.iter().zip(expected) {
        let fault = bed.first_check().await.unwrap_err();
        assert!(fault.contains(message), "{fault}");
    }
}

// Plans.

#[tokio::test]
async fn a_plan_that_runs_no_guards_reports_unknown() {
    let bed = shell("true", |exec, _, _| exec.ifcmd = Some(sh("touch ran")));
    let context = CheckContext { purpose: Purpose::PlanWithoutGuards, ..CheckContext::for_cause(Cause::First) };
    assert_eq!(bed.check_text(context).await.unwrap(), "unknown its guard was not run");
    assert!(!bed.at("ran").exists());
    let context = CheckContext { purpose: Purpose::Plan, ..CheckContext::for_cause(Cause::First) };
    assert_eq!(bed.check_text(context).await.unwrap(), "has not run");
    assert!(bed.at("ran").exists());
}

#[tokio::test]
async fn a_plan_considers_earlier_changes() {
    let context_with_change = |path: &Path| {
        let effects = BTreeMap::from([(path.to_path_buf(), (PlannedEffect::File, "file[x]".to_owned()))]);
        CheckContext {
            purpose: Purpose::Plan,
            planned_effects: PlannedEffects::new(effects),
            ..CheckContext::for_cause(Cause::First)
        }
    };
    let unknown = "unknown file[x] would change first";
    let bed = shell("true", |exec, _, directory| exec.creates = Some(directory.join("made")));
    assert_eq!(bed.check_text(context_with_change(&bed.at("made"))).await.unwrap(), unknown);
    assert_eq!(bed.check_text(context_with_change(&bed.at("other"))).await.unwrap(), "has not run");
    assert_eq!(
        bed.check_text(context_with_change(Path::new("/usr/local/bin/sh"))).await.unwrap(),
        unknown,
        "it is found first"
    );
    let bed = shell("true", |exec, _, _| exec.nifcmd = Some(sh("exit 1")));
    assert_eq!(
        bed.check_text(context_with_change(&bed.at("other"))).await.unwrap(),
        unknown,
        "a guard may depend on any path"
    );
}

#[tokio::test]
async fn output_that_equals_ifequals_prevents_a_run() {
    for (ifcmd, ifequals, expected) in [
        ("echo done", "done\n", "converged"),
        ("echo done", "done", "has not run"),
        ("printf do; sleep 0.01; printf ne", "done", "converged"),
        ("echo done again", "done\n", "has not run"),
        ("true", "", "converged"),
        ("echo more", "", "has not run"),
        ("echo other; exit 1", "done\n", "converged"),
    ] {
        let bed = shell("true", |exec, _, _| (exec.ifcmd, exec.ifequals) = (Some(sh(ifcmd)), Some(ifequals.into())));
        assert_eq!(bed.first_check().await.unwrap(), expected, "{ifcmd}: {ifequals:?}");
    }
}

#[tokio::test]
async fn each_command_may_have_its_own_directory() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("app")).unwrap();
    fs::write(directory.path().join("app/installed"), "").unwrap();
    let path = |name: &str| text(&directory.path().join(name).display().to_string());
    for (guard, cwd, expected) in [("ifcmd", "ifcwd", true), ("nifcmd", "nifcwd", false)] {
        let set = [("cmd", text("true")), (guard, text("test -e installed")), ("cwd", path(""))];
        let runs = async |set: &[(&'static str, ParamValue)]| {
            let resource = built("x", directory.path(), set).unwrap().resource;
            matches!(resource.check(CheckContext::for_cause(Cause::First)).await.unwrap(), CheckResult::Drifted(_))
        };
        assert_eq!(runs(&set).await, !expected, "{guard}");
        assert_eq!(runs(&[&set[..], &[(cwd, path("app"))]].concat()).await, expected, "{guard}");
    }
    let set = [("cmd", text("true")), ("donecmd", text("true")), ("donecwd", path("app")), ("watchcwd", path("app"))];
    let built = built("x", directory.path(), &set).unwrap();
    assert!(built.relations.wants.contains(&DependencyKey::Path(directory.path().join("app"))));
    assert_eq!(built.warnings.iter().map(|problem| problem.field).collect::<Vec<_>>(), ["watchcwd"]);
}
