//! Tests of the `msg` kind.

use mgmt_host::HostServices;
use tokio::net::UnixDatagram;

use super::*;
use crate::kind::ParamValue;

fn host() -> Arc<HostServices> {
    crate::kinds::exec::test_host(std::path::Path::new("/nonexistent"))
}

fn built(set: &[(&'static str, ParamValue)]) -> Result<BuiltResource, Vec<String>> {
    let mut params = Params::default();
    set.iter().for_each(|(field, value)| params.set(field, value.clone()));
    let host = host();
    let context = BuildContext::new(&host, "hello");
    build(&mut params, &context).map_err(|problems| {
        problems.into_iter().map(|problem| format!("{}: {}", problem.field, problem.message)).collect()
    })
}

fn msg(directory: &std::path::Path) -> Msg {
    Msg {
        name: "hello".into(),
        body: "body".into(),
        priority: 5,
        fields: BTreeMap::new(),
        journal: true,
        syslog: false,
        sensitive: false,
        sockets: LogSockets { journal: directory.join("journal"), syslog: directory.join("syslog") },
        sent: Uncompared::default(),
    }
}

#[test]
fn parameters_are_checked() {
    let text = |text: &str| ParamValue::Text(text.to_owned());
    assert!(built(&[]).is_ok());
    assert!(built(&[("priority", text("Warning"))]).is_ok());
    assert_eq!(
        built(&[("priority", text("8"))]).unwrap_err(),
        ["priority: '8' is not one of emerg, alert, crit, err, warning, notice, info, debug, or 0 to 7"]
    );
    assert_eq!(
        built(&[("body", text(&"x".repeat(49_153)))]).unwrap_err(),
        ["body: has 49153 bytes; the limit is 49152"]
    );
    for (key, good) in [("A_1", true), ("_A", false), ("a", false), ("", false)] {
        let fields = ParamValue::Map(BTreeMap::from([(key.to_owned(), String::new())]));
        assert_eq!(built(&[("fields", fields)]).is_ok(), good, "{key}");
    }
}

#[test]
fn priorities_have_names_and_numbers() {
    let numbers = ["emerg", "Alert", "critical", "ERR", "warn", "notice", "6", "debug", "8", ""].map(priority_number);
    assert_eq!(numbers, [Some(0), Some(1), Some(2), Some(3), Some(4), Some(5), Some(6), Some(7), None, None]);
}

#[tokio::test]
async fn a_message_is_sent_once_and_on_each_refresh() {
    let directory = tempfile::tempdir().unwrap();
    let receiver = UnixDatagram::bind(directory.path().join("journal")).unwrap();
    let msg = msg(directory.path());
    let mut buffer = [0; 1024];
    assert_eq!(msg.check(&CheckContext::for_cause(Cause::First)).await.unwrap(), CheckResult::Drifted(UnsentDrift));
    msg.apply(UnsentDrift, &ApplyContext::for_cause(Cause::First)).await.unwrap();
    assert!(receiver.recv(&mut buffer).await.unwrap() > 0);
    for cause in [Cause::First, Cause::Drift, Cause::Tick, Cause::Poll] {
        assert_eq!(msg.check(&CheckContext::for_cause(cause)).await.unwrap(), CheckResult::Converged);
    }
    msg.refresh(&ApplyContext::for_cause(Cause::Refresh)).await.unwrap();
    assert!(receiver.recv(&mut buffer).await.unwrap() > 0);
}

#[tokio::test]
async fn without_a_journal_the_message_is_logged_and_without_syslog_it_fails() {
    let directory = tempfile::tempdir().unwrap();
    let mut msg = msg(directory.path());
    assert!(msg.send().await.is_ok());
    msg.syslog = true;
    let fault = msg.send().await.unwrap_err().to_string();
    assert!(fault.starts_with("cannot send to "), "{fault}");
    let receiver = UnixDatagram::bind(directory.path().join("syslog")).unwrap();
    assert!(msg.send().await.is_ok());
    assert!(receiver.try_recv(&mut [0; 1024]).unwrap() > 0);
}

#[test]
fn a_message_has_no_planned_effects() {
    assert!(UnsentDrift.planned_effects().is_empty());
}
