//! Stories of a service, as systemd's events tell them.

use super::*;

const DAEMON: ServiceRole = ServiceRole { is_kept_running: true, is_worker: false };
const WORKER: ServiceRole = ServiceRole { is_kept_running: true, is_worker: true };
const WITHOUT_STATE: ServiceRole = ServiceRole { is_kept_running: false, is_worker: false };

struct Story {
    runs: UnitRuns,
    now: Instant,
    stamp: u64,
    run: u32,
    restarts: u32,
    change_began: Option<Instant>,
}

impl Story {
    fn event(&mut self, active: ActiveState, sub_state: &str, has_job: bool, result: &str) {
        self.stamp += 1;
        self.now += Duration::from_micros(1);
        self.runs.record_counters(result, self.restarts);
        let state = UnitStateDigest::new(active, sub_state.to_owned(), self.run.to_string(), has_job.then_some(7));
        self.runs.record_state(&state, self.stamp, self.now);
    }

    fn begin_run(&mut self) {
        self.run += 1;
        self.event(ActiveState::Activating, "start", true, "success");
        self.event(ActiveState::Active, "running", false, "success");
    }

    fn end_run(&mut self, result: &str) {
        self.event(ActiveState::Deactivating, "stop-sigterm", false, result);
        self.event(
            if result == "success" { ActiveState::Inactive } else { ActiveState::Failed },
            "dead",
            false,
            result,
        );
    }

    fn restart_by_job(&mut self) {
        // Many programs exit with an error when they are told to stop.
        self.event(ActiveState::Deactivating, "stop-sigterm", true, "exit-code");
        self.event(ActiveState::Failed, "failed", true, "exit-code");
        self.begin_run();
    }

    fn play(&mut self, step: &str) {
        match step {
            "change" => self.change_began = Some(self.now),
            "touch" => self.runs.record_touch(Touch::Start, self.now),
            "restart" => self.restart_by_job(),
            "start" => self.begin_run(),
            "reload" => self.runs.record_touch(Touch::TentativeReload, self.now),
            "refresh" => self.runs.record_touch(Touch::Refresh, self.now),
            "report" => self.runs.record_report(),
            "crash" => self.end_run("exit-code"),
            "exit" => self.end_run("success"),
            "stop" => {
                self.event(ActiveState::Deactivating, "stop-sigterm", true, "success");
                self.event(ActiveState::Inactive, "dead", false, "success");
            }
            "wait" | "wait-long" => {
                self.runs.restart_delay = Duration::from_secs(if step == "wait" { 1 } else { 3600 });
                let result = self.runs.result.clone();
                self.event(ActiveState::Activating, "auto-restart", false, &result);
            }
            "again" => {
                self.play("wait");
                self.restarts += 1;
                self.begin_run();
            }
            seconds => self.now += Duration::from_secs_f64(seconds.parse().unwrap()),
        }
    }

    /// The service has been running for an hour when the story begins.
    fn of(steps: &str) -> Self {
        let now = Instant::now();
        let mut story = Self { runs: UnitRuns::default(), now, stamp: 0, run: 0, restarts: 0, change_began: None };
        format!("start 3600 {steps}").split_whitespace().for_each(|step| story.play(step));
        story
    }

    fn verdict(&self, rules: &RunRules, role: ServiceRole) -> String {
        match self.runs.judge(rules, role, self.now) {
            RunVerdict::Watched(left) => format!("watched {:.1}", left.as_secs_f64()),
            RunVerdict::Awaits(what) => format!("awaits {what}"),
            RunVerdict::Failed(failure) => failure.to_string(),
            other => format!("{other:?}"),
        }
    }
}

#[test]
fn a_check_judges_its_own_touch_and_restart_loops() {
    for (role, steps, expected) in [
        (DAEMON, "", "Up"),
        (DAEMON, "touch restart 0.4", "watched 0.6"),
        (DAEMON, "touch restart 1", "Up"),
        (DAEMON, "touch restart 0.3 crash", "crashed after 0.3 s (Result=exit-code)"),
        (DAEMON, "touch restart 0.3 crash report", "Up"),
        (DAEMON, "touch restart 0.3 crash again 0.1", "crashed after 0.3 s"),
        (DAEMON, "touch restart 0.3 crash again report 1", "watched 4.0"),
        (DAEMON, "touch restart 0.3 exit again", "exited after 0.3 s (a daemon that forks"),
        (WORKER, "touch restart 0.3 exit wait-long", "Up"),
        (WORKER, "touch restart 0.3 crash", "crashed after 0.3 s"),
        (DAEMON, "touch restart 0.3 stop", "Up"),
        (DAEMON, "touch stop", "did not start again"),
        // A service that was crashing has to prove more, but its earlier crashes do not count.
        (DAEMON, "crash again 1 crash again touch restart 2", "watched 3.0"),
        (DAEMON, "crash 3600 touch start 2 crash", "crashed after 2.0 s"),
        (DAEMON, "touch crash again restart 5", "Up"),
        // One crash is no loop.
        (DAEMON, "crash wait", "awaits systemd to restart it"),
        (DAEMON, "crash again 2", "watched 3.0"),
        (DAEMON, "crash again 5", "Up"),
        (DAEMON, "crash again 3 crash again 1", "keeps failing"),
        (DAEMON, "crash again 3 crash again 5", "Up"),
        (DAEMON, "crash again 10 crash again 10 crash again 10", "keeps failing"),
        (DAEMON, "crash again 40 crash again 40 crash again 10", "Up"),
        (DAEMON, "crash wait-long", "has crashed, and systemd waits 3600 s"),
        // A rollback or an operator starts afresh.
        (DAEMON, "touch restart 0.1 crash again 0.1 crash wait start", "Up"),
        (DAEMON, "exit again 2", "Up"),
        (DAEMON, "exit again 2 exit again 2 exit again", "KeepsExiting"),
        (DAEMON, "exit wait-long", "KeepsExiting"),
        (WORKER, "exit again 2 exit again 2 exit wait-long", "Up"),
        (DAEMON, "reload 0.1 crash", "NeedsRestart"),
        (DAEMON, "reload 0.1 crash touch start 0.1 crash", "crashed after 0.1 s"),
        (DAEMON, "reload 0.1 exit again 1", "Up"),
        (DAEMON, "refresh 0.1 crash", "crashed after 0.1 s"),
        (WITHOUT_STATE, "touch restart 0.3 crash", "crashed after 0.3 s"),
        (WITHOUT_STATE, "touch restart 3 crash 3", "Up"),
        (WITHOUT_STATE, "crash again 1 crash wait-long", "Up"),
    ] {
        let verdict = Story::of(steps).verdict(&RunRules::OF_CHECK, role);
        assert!(verdict.starts_with(expected), "{steps}: {verdict}");
    }
}

#[test]
fn a_verification_judges_what_happened_since_its_change_began() {
    for (crashes_max, role, steps, expected) in [
        (1, DAEMON, "change 1", "Up"),
        (1, DAEMON, "stop change touch", "Up"),
        (1, DAEMON, "change touch restart 4", "watched 6.0"),
        (1, DAEMON, "change touch restart 10", "Up"),
        (1, WITHOUT_STATE, "change touch restart 2 crash", "crashed after 2.0 s"),
        (1, DAEMON, "change touch restart 2 exit again", "exited after 2.0 s"),
        (1, WORKER, "change touch restart 2 exit again", "Up"),
        (1, DAEMON, "change reload 3 crash", "crashed after 3.0 s"),
        // The agent's repair and the resource's own report hide nothing.
        (1, DAEMON, "change touch restart 2 crash report start", "crashed after 2.0 s"),
        (3, DAEMON, "change touch restart 2 crash again 1", "watched 9.0"),
        (3, DAEMON, "change touch restart 2 crash again 2 crash start 2 crash", "crashed after 2.0 s"),
        (3, DAEMON, "change touch restart 2 crash again 2 crash again 2 crash", "keeps failing"),
        (3, WITHOUT_STATE, "change touch restart 2 crash 2", "has crashed, and nothing restarts it"),
        // A command has restarted it.
        (1, DAEMON, "change restart 2", "watched 8.0"),
        (1, DAEMON, "change restart 2 crash again", "crashed after 2.0 s"),
        // A service that the change left alone may crash once.
        (1, DAEMON, "change 1 crash again 1", "watched 9.0"),
        (1, DAEMON, "change 1 crash again 1 crash", "keeps failing"),
        (1, DAEMON, "touch restart 0.5 crash again 0.5 change touch restart 10", "Up"),
    ] {
        let story = Story::of(steps);
        let rules = RunRules { since: story.change_began, window: Duration::from_secs(10), crashes_max };
        let verdict = story.verdict(&rules, role);
        assert!(verdict.starts_with(expected), "{steps}: {verdict}");
    }
}

#[test]
fn a_service_was_failing_for_a_minute_after_a_crash_even_if_somebody_restarted_it() {
    for (steps, expected) in [
        ("crash start 5", true),
        ("crash start 61", false),
        ("crash 3600", true),
        ("restart", false),
        ("crash touch start 5", false),
    ] {
        let story = Story::of(steps);
        assert_eq!(story.runs.was_failing(story.now), expected, "{steps}");
    }
}

#[test]
fn a_read_shows_that_systemd_has_just_restarted_a_service() {
    let now = Instant::now();
    let running = UnitStateDigest::new(ActiveState::Active, "running".to_owned(), "a".to_owned(), None);
    for (restarts, role, expected) in
        [(0, DAEMON, RunVerdict::Up), (4, DAEMON, RunVerdict::Watched(RECOVERY_WINDOW)), (4, WORKER, RunVerdict::Up)]
    {
        let mut runs = UnitRuns::default();
        runs.record_counters("success", restarts);
        runs.record_read(&running, 9, now, role);
        // A late event, and one that a daemon-reload repeats, change nothing.
        for stamp in [8, 9] {
            let stopped = UnitStateDigest::new(ActiveState::Inactive, String::new(), String::new(), None);
            assert_eq!(runs.record_state(&stopped, stamp, now), None);
        }
        assert_eq!(runs.judge(&RunRules::OF_CHECK, role, now), expected);
    }
}
