//! Which command a refresh runs, which exit codes count as success, and the umask.

use super::*;

/// Builds an exec with a shell, and checks and repairs it once. Returns what its commands have written to `log`, and
/// the result without the duration.
async fn outcome(set: &[(&'static str, ParamValue)], cause: Cause, refresh_pending: bool) -> (String, String) {
    let directory = tempfile::tempdir().unwrap();
    let common = [("shell", text("sh")), ("cwd", text(directory.path().to_str().unwrap()))];
    let resource = built("test", directory.path(), &[&common, set].concat()).unwrap().resource;
    let result = match resource.check(CheckContext { refresh_pending, ..CheckContext::for_cause(cause) }).await {
        Ok(CheckResult::Drifted(repair)) => match repair.apply(ApplyContext::for_cause(cause)).await {
            Ok(Applied::Changed { summary, refreshed: true }) => summary.split(',').next().unwrap().to_owned(),
            Ok(other) => panic!("{other:?}"),
            Err(fault) => format!("fails: {fault}"),
        },
        Ok(_) => "converged".to_owned(),
        Err(fault) => panic!("{fault}"),
    };
    (fs::read_to_string(directory.path().join("log")).unwrap_or_default(), result)
}

fn codes(codes: &[&str]) -> (&'static str, ParamValue) {
    ("returns", ParamValue::Texts(codes.iter().map(|code| (*code).to_owned()).collect()))
}

#[tokio::test]
async fn a_refresh_runs_refreshcmd() {
    let commands = [("cmd", text("printf c >>log")), ("refreshcmd", text("printf r >>log"))];
    let refreshonly = [("refreshonly", ParamValue::Bool(true))];
    for (more, cause, refresh_pending, expected) in [
        (&[][..], Cause::First, false, "c"),
        (&[], Cause::Drift, false, "c"),
        (&[], Cause::Refresh, true, "r"),
        (&[], Cause::First, true, "cr"),
        (&[], Cause::Poll, true, "cr"),
        (&refreshonly, Cause::First, true, "r"),
        (&refreshonly, Cause::First, false, ""),
        (&[("ifcmd", text("false"))], Cause::Refresh, true, ""),
        (&[("donecmd", text("sh -c 'printf d >>log'"))], Cause::First, true, "crd"),
        (&[("cmd", text("printf c >>log; false"))], Cause::First, true, "c"),
        (&[("refreshcmd", text(""))], Cause::First, true, "c"),
    ] {
        let (log, _) = outcome(&[&commands, more].concat(), cause, refresh_pending).await;
        assert_eq!(log, expected, "{more:?} {cause} {refresh_pending}");
    }
}

#[tokio::test]
async fn returns_lists_the_exit_codes_of_a_success() {
    for (set, expected) in [
        (vec![("cmd", text("exit 2")), codes(&["0", "2"])], "exit 2"),
        (vec![("cmd", text("exit 3")), codes(&["0", "2"])], "fails: exit status 3"),
        (vec![("cmd", text("true")), codes(&["2"])], "fails: exit status 0, which is not in `returns`"),
        (vec![("cmd", text("true")), ("refreshcmd", text("exit 2")), codes(&["0", "2"])], "exit 2"),
        (vec![("cmd", text("true")), ("refreshcmd", text("exit 2"))], "fails: refreshcmd: exit status 2"),
        (vec![("cmd", text("exit 1")), ("donecmd", text("false")), codes(&["1"])], "fails: donecmd: exit status 1"),
    ] {
        assert_eq!(outcome(&set, Cause::First, true).await.1, expected, "{set:?}");
    }
}

/// `tests/exec_process.rs` has the test with a real second copy. Here, `echo` shows its arguments.
#[tokio::test]
async fn the_umask_is_passed_to_the_second_copy() {
    let bed = shell("true", |exec, settings, _| {
        exec.returns = vec![1];
        settings.umask = Some(0o27);
        settings.tuning.mgmt_program = "/bin/echo".into();
    });
    let message = bed.run().await.unwrap_err();
    assert!(message.contains("__as --umask 027 -- "), "{message}");
}

#[test]
fn invalid_codes_and_masks_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let build_with = |pair| built("test", directory.path(), &[("cmd", text("true")), pair]);
    assert_eq!(build_with(codes(&["0", "256"])).unwrap_err(), ["returns: '256' is not an exit code from 0 to 255"]);
    for mask in ["8", "1000", "u=rwx", "+7"] {
        let message = format!("umask: '{mask}' is not an octal number from 000 to 777");
        assert_eq!(build_with(("umask", text(mask))).unwrap_err(), [message]);
    }
    let resource = |mask| build_with(("umask", text(mask))).unwrap().resource;
    assert!(resource("0027").equals(&*resource("27")) && !resource("027").equals(&*resource("022")));
    let wants = build_with(("refreshcmd", text("/opt/reload"))).unwrap().relations.wants;
    assert!(wants.contains(&DependencyKey::Path("/opt/reload".into())));
}
