//! What raises the signal of a command.

use std::assert_matches;

use super::*;

/// Counts raised signals.
#[derive(Default)]
struct Raises(AtomicU32, Notify);

impl SignalReceiver for Raises {
    fn raised(&self, _: &[VertexTicket]) {
        self.0.fetch_add(1, Ordering::SeqCst);
        self.1.notify_one();
    }
    fn ticked(&self, _: VertexTicket) {}
}

// Parameters.

fn task(bed: &Bed, raises: &Arc<Raises>) -> tokio::task::JoinHandle<Result<(), Fault>> {
    let signal = Signal::without_vertex(Arc::clone(raises) as Arc<dyn SignalReceiver>, 0);
    let Ok(ResourceWatch::Task(task)) = bed.exec.watch(&signal) else { panic!("no task") };
    tokio::spawn(task)
}

#[tokio::test]
async fn each_line_of_watchcmd_is_an_event_and_exit_0_ends_it() {
    let bed = shell("true", |exec, _, _| {
        exec.watchcmd =
            Some(sh("for n in 1 2 3; do echo $n; until [ -e go$n ]; do sleep 0.01; done; done; printf last"));
    });
    let raises = Arc::new(Raises::default());
    let task = task(&bed, &raises);
    for n in 1..=3 {
        raises.1.notified().await;
        assert_eq!(raises.0.load(Ordering::SeqCst), n);
        fs::write(bed.at(&format!("go{n}")), "").unwrap();
    }
    task.await.unwrap().unwrap();
    assert_eq!(raises.0.load(Ordering::SeqCst), 4, "a last line without an end counts");
}

#[tokio::test]
async fn a_watchcmd_that_fails_is_started_again() {
    let bed = shell("true", |exec, _, _| exec.watchcmd = Some(sh("echo x >> starts; [ $(wc -l < starts) = 3 ]")));
    task(&bed, &Arc::new(Raises::default())).await.unwrap().unwrap();
    assert_eq!(bed.read("starts").lines().count(), 3);
}

#[tokio::test]
async fn a_watchcmd_that_is_replaced_during_its_delay_is_started_again() {
    let bed = shell("true", |exec, _, directory| {
        exec.watchcmd = CommandLine::parse(&directory.join("script").display().to_string(), Vec::new()).0;
        write_script(&directory.join("script"), "rm script; touch down; exit 1");
    });
    let task = task(&bed, &Arc::new(Raises::default()));
    wait_until(|| bed.at("down").exists()).await;
    write_script(&bed.at("script"), "exit 0");
    task.await.unwrap().unwrap();
}

fn write_script(path: &Path, text: &str) {
    use std::os::unix::fs::PermissionsExt as _;
    fs::write(path, format!("#!/bin/sh\n{text}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

#[tokio::test]
async fn a_watchcmd_that_cannot_be_started_is_a_failed_watch() {
    let bed = shell("true", |exec, _, _| exec.watchcmd = CommandLine::parse("no-such-watch", Vec::new()).0);
    let result = task(&bed, &Arc::new(Raises::default())).await.unwrap();
    assert!(result.unwrap_err().to_string().contains("'no-such-watch' not found"));
}

#[tokio::test]
async fn a_watchcmd_ends_with_its_watch() {
    let script = "trap '' TERM; sleep 60 & echo $! > child; echo $$ > pid; while :; do sleep 60; done";
    let bed = shell("true", |exec, _, _| exec.watchcmd = Some(sh(script)));
    let task = task(&bed, &Arc::new(Raises::default()));
    let (pid, child) = (bed.pid("pid").await, bed.pid("child").await);
    task.abort();
    assert!(task.await.is_err());
    reaper::wait_for_stopping_groups().await;
    assert!(!is_alive(pid) && !is_alive(child));
}

#[tokio::test]
async fn files_are_watched() {
    let signal = Signal::without_vertex(Arc::new(Raises::default()), 0);
    let bed = shell("true", |exec, _, directory| exec.watchfiles = vec![directory.join("a")]);
    assert_matches!(bed.exec.watch(&signal).unwrap(), ResourceWatch::Guard(_));
    let bed = shell("true", |exec, _, directory| {
        exec.mtimes = vec![directory.join("a")];
        exec.watchcmd = Some(sh("true"));
    });
    assert_matches!(bed.exec.watch(&signal).unwrap(), ResourceWatch::Both(..));
    assert_matches!(plain("true").exec.watch(&signal).unwrap(), ResourceWatch::Nothing);
}

/// Collects everything that is logged.
#[derive(Clone, Default)]
struct Log(Arc<std::sync::Mutex<String>>);

impl tracing::Subscriber for Log {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}

    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}

    fn event(&self, event: &tracing::Event<'_>) {
        let mut log_text = self.0.lock().unwrap();
        event.record(&mut |_: &tracing::field::Field, value: &dyn std::fmt::Debug| {
            log_text.push_str(&format!("{value:?} "))
        });
    }

    fn enter(&self, _: &tracing::span::Id) {}

    fn exit(&self, _: &tracing::span::Id) {}
}

#[tokio::test]
async fn the_output_of_a_sensitive_watchcmd_is_not_logged() {
    // While there is only one subscriber, tracing lets the first thread that reaches a log statement decide for all
    // whether it is enabled. That may be another test, which has no subscriber.
    let _second = tracing::Dispatch::new(Log::default());
    for (sensitive, is_shown) in [(true, false), (false, true)] {
        let log = Log::default();
        let _subscriber = tracing::subscriber::set_default(log.clone());
        let bed = shell("true", |exec, settings, _| {
            settings.sensitive = sensitive;
            exec.watchcmd = Some(sh("echo hunter2 >&2; echo x >> starts; [ $(wc -l < starts) = 2 ]"));
        });
        task(&bed, &Arc::new(Raises::default())).await.unwrap().unwrap();
        let log_text = log.0.lock().unwrap();
        assert!(log_text.contains("watchcmd failed"), "{log_text}");
        assert_eq!(log_text.contains("hunter2"), is_shown, "{log_text}");
    }
}
