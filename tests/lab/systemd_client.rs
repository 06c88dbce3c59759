//! The client for systemd, without the kinds that use it.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mgmt_engine::resource::{Signal, SignalReceiver, StopSignal, Urgency, VertexTicket};
use mgmt_host::system::bus::{Bus, BusAddress};
use mgmt_host::system::systemd::{
    ActiveState, JobResult, JobType, LinkChange, LoadState, ServiceManager, UnitProperty,
};
use mgmt_host::system::watches::FileWatches;
use mgmt_testkit::wait;

use crate::services::{HANGING_UNIT, IDLE_UNIT};
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

/// Counts raised signals.
#[derive(Default)]
struct SignalCounter(AtomicU32);

impl SignalReceiver for SignalCounter {
    fn raised(&self, _: &[VertexTicket]) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
    fn ticked(&self, _: VertexTicket) {}
}

fn tokio() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

fn manager(host: &SystemdHost) -> ServiceManager {
    let socket = Arc::new(Bus::new(BusAddress::Socket(host.path("/run/dbus/system_bus_socket"))));
    ServiceManager::new(socket, FileWatches::start().unwrap(), None)
}

#[test]
fn the_systemd_client_runs_jobs_and_reports_changes() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.write("/etc/systemd/system/sleeps.service", IDLE_UNIT);
    host.write("/etc/systemd/system/hangs.service", HANGING_UNIT);
    let manager = manager(&host);
    let (raises, never) = (Arc::new(SignalCounter::default()), StopSignal::never());
    let _guard = manager.subscribe("sleeps.service", &Signal::without_vertex(raises.clone(), 0));
    let heard = || raises.0.swap(0, Ordering::SeqCst) > 0;
    tokio().block_on(async {
        let unit = manager.read_unit("sleeps.service").await.unwrap();
        assert_eq!(
            (unit.load, unit.active, unit.file_state.as_str()),
            (LoadState::Loaded, ActiveState::Inactive, "disabled")
        );
        assert_eq!(unit.fragment_path.as_deref(), Some(Path::new("/etc/systemd/system/sleeps.service")));
        assert_eq!(manager.read_unit("nothing.service").await.unwrap().load, LoadState::Missing);
        assert!(manager.change_links("sleeps.service", LinkChange::Enable).await.unwrap());
        let (one, two) = tokio::join!(manager.reload(), manager.reload());
        one.and(two).unwrap();
        assert_eq!(manager.run_job(JobType::Start, "sleeps.service", &never).await, Ok(JobResult::Done));
        let unit = manager.read_unit("sleeps.service").await.unwrap();
        assert_eq!((unit.active, unit.file_state.as_str()), (ActiveState::Active, "enabled"));
        assert_eq!(unit.invocation_id.len(), 32);

        // Changes by other programs are reported.
        let pid = manager.type_property("sleeps.service", "MainPID").await.unwrap().unwrap();
        assert!(heard());
        host.run(&["kill", "-9", &pid]);
        wait::wait_until("its death is reported", heard);
        wait::wait_until("it failed", || host.run_any(&["systemctl", "is-failed", "sleeps.service"]).out == "failed\n");
        assert_eq!(manager.type_property("sleeps.service", "Result").await.unwrap().unwrap(), "signal");

        // A start that hangs can be cancelled.
        let (sender, stop) = StopSignal::new();
        let start = manager.run_job(JobType::Start, "hangs.service", &stop);
        let cancel = async {
            loop {
                let unit = manager.read_unit("hangs.service").await.unwrap();
                if unit.active == ActiveState::Activating && unit.job.is_some() {
                    return sender.send_replace(Urgency::Cancel);
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let (ended, _) = tokio::join!(start, cancel);
        assert_eq!(ended, Ok(JobResult::Cancelled));
        assert_eq!(manager.read_unit("hangs.service").await.unwrap().job, None);
        let unknown = manager.run_job(JobType::Start, "nothing.service", &never).await.unwrap_err();
        assert_eq!(unknown.to_string(), "Unit nothing.service not found");
    });
}

#[test]
fn the_systemd_client_creates_scopes_and_reconnects() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.write("/etc/systemd/system/sleeps.service", IDLE_UNIT);
    let manager = manager(&host);
    let (raises, never) = (Arc::new(SignalCounter::default()), StopSignal::never());
    let _guard = manager.subscribe("sleeps.service", &Signal::without_vertex(raises.clone(), 0));
    tokio().block_on(async {
        host.shell("sleep 1000 >/dev/null 2>&1 & echo $! >/run/pid");
        let pid: u32 = host.read("/run/pid").unwrap().trim().parse().unwrap();
        let properties = [
            ("Description".to_owned(), UnitProperty::Text("one sleeper".to_owned())),
            ("TasksMax".to_owned(), UnitProperty::Number(7)),
        ];
        manager.create_scope("sleeper.scope", &[pid], &properties, &never).await.unwrap();
        assert_eq!(host.shell("systemctl show -P TasksMax sleeper.scope"), "7\n");
        manager.kill("sleeper.scope", 9).await.unwrap();
        wait::wait_until("the scope is gone", || host.shell("systemctl is-active sleeper.scope") == "inactive\n");
        manager.kill("sleeper.scope", 9).await.unwrap();

        for lost in ["systemctl restart dbus", "systemctl daemon-reexec", "pkill -9 -x dbus-daemon"] {
            assert!(manager.read_unit("sleeps.service").await.is_ok());
            raises.0.store(0, Ordering::SeqCst);
            host.shell(lost);
            wait::wait_until(&format!("a signal after {lost}"), || raises.0.load(Ordering::SeqCst) > 0);
            let mut started = manager.run_job(JobType::Start, "sleeps.service", &never).await;
            // The signal may be older than the loss, which a call then notices. The bus may need a while to start.
            for _ in 0..600 {
                if started.is_ok() {
                    break;
                }
                host.shell("sleep 0.1");
                started = manager.run_job(JobType::Start, "sleeps.service", &never).await;
            }
            assert_eq!(started, Ok(JobResult::Done), "after {lost}");
            raises.0.store(0, Ordering::SeqCst);
            host.shell("systemctl stop sleeps");
            wait::wait_until(&format!("a stop is reported after {lost}"), || raises.0.load(Ordering::SeqCst) > 0);
        }
    });
}
