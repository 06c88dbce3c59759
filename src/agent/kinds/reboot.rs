//! The kind `reboot`. The resource only records that a reboot is needed, and hands its rules to the service.
//!
//! A task of the service reboots, because that depends on the whole graph. So a reboot that waits for days blocks
//! neither convergence nor a deploy.

pub(crate) mod request;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch as latest;

use mgmt_base::diagnostic::Printable;
use mgmt_base::time_window::TimeWindow;
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Drift, Fault, PlannedEffect, Purpose, Resource, ResourceTraits,
    ResourceWatch, Signal,
};
use mgmt_host::gates::rights;
use mgmt_host::safety::restore_point::PathChange;
use mgmt_host::system::files::ignore_missing;
use mgmt_host::{HostRef, HostServices};
use mgmt_mesh::control::turns::TurnSemaphore;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{BuildContext, BuiltResource, ParamProblem, ParamType, Params, ResourceRelations, field};
use mgmt_resources::traits::{CreatedPaths, Identity, KindTraits, Sharing};

use request::{REQUEST_FILE, RebootRequest, uptime_s};

const DEFAULT_MARKER: &str = "/run/reboot-required";
const DEFAULT_COOLDOWN: Duration = Duration::from_secs(600);

/// The table entry of the kind.
pub(crate) static INFO: KindInfo = KindInfo {
    name: "reboot",
    traits: KindTraits {
        leaves_remnants: false,
        is_refreshable: true,
        identity: Identity::Name,
        paths: CreatedPaths::Nowhere,
        sharing: Sharing::Never,
        ..KindTraits::RESTORED
    },
    summary: "reboots the host when required, one host at a time in a mesh",
    notes: "\
Requests a reboot when the resource is notified or a file in `if_exists` exists. The resource only records the request
in /run/mgmt-reboot-requested, so dependent resources run before the reboot. Any reboot, even a manual one, clears all
pending requests. To cancel a reboot, delete the `if_exists` files, then /run/mgmt-reboot-requested. A graph can have
only one `reboot` resource.

dnf never creates /run/reboot-required. With dnf, let `pkg_upgrade` notify this resource, and set `if_exists: []`.
Until you set `if_exists`, mgmt logs a warning there.

Reverting a manual change, such as a `chmod`, needs no reboot. So when the agent merely reverts such a change, `reboot`
ignores the resulting notification, even one passed on by an `exec`.

Other repairs may bring something new, so their notifications do request a reboot. These include copying a file from
`source`, removing a file, changing a package, any repair by a script kind, and any change in the agent's first run
after starting.

## When the host reboots

Only the agent's systemd service, from the package or `mgmt setup`, reboots the host, because only the service starts
again at boot. `mgmt apply` and `mgmt run` record the reboot request and print a warning. In dry-run mode (`noop`), the
host never reboots.

The agent runs `systemctl reboot` once `window` is open, all resources are OK, and any rolling reboot (see below) has
reached this host. The agent also waits for any `mgmt pause`, deploy verification, package manager or `mgmt apply` to
finish. `mgmt status` shows the reason for waiting. A failed `pkg_lists` or `pkg_source` does not delay the reboot,
unless the failure keeps another resource from running.

## Rolling reboots

In a mesh (a cluster of mgmt hosts), a host takes a lock, called its turn, before rebooting. The host keeps the lock
until it is back up and all its resources, including `wait` checks, are OK. The lock never expires, so a host that stays
down keeps the others from rebooting. Find the blocking host with `mgmt locks`, and release its lock with
`mgmt locks --break NAME --holder HOST --force`.

No host starts a rolling reboot while the mesh lacks a quorum. Reboots also wait while `mgmt lock NAME` or another
resource holds the semaphore named in `sema`. However, `mgmt lock` and resources that use the semaphore do not wait for
a rebooting host. A host outside a mesh waits for no other host.

## Reboot loop protection

A reboot request that closely follows an automatic reboot would probably recur on every boot, so mgmt warns instead of
rebooting again. This protection lasts until `cooldown` has passed since all resources became OK again. The warning
stays until you cancel the request or reboot manually.",
    watches: "Watches the `if_exists` files and /run/mgmt-reboot-requested. A refresh requests a reboot.",
    undo: "\
If a deploy requested a reboot through `notify` and the host has not rebooted yet, a rollback cancels the reboot.",
    example: "\
resources:
  file:
  - name: /etc/modprobe.d/no-floppy.conf
    state: exists
    content: |
      blacklist floppy
    notify:
    - reboot[host]
  reboot:
  - name: host
    window: Sat,Sun 02:00-05:00
",
    task_examples: "",
    fields: &[
        field(
            "if_exists",
            ParamType::Paths,
            DEFAULT_MARKER,
            "Files whose presence requests a reboot. With `[]`, only notifications do.",
        ),
        field(
            "window",
            ParamType::Texts,
            "any time",
            "Maintenance windows in which a reboot may start, in local time, such as `02:00-04:00` or `Mon-Fri \
             22:00-02:00`.",
        ),
        field(
            "sema",
            ParamType::Text,
            "`cluster/reboot`, if the host is in a mesh",
            "The semaphore that hosts use to take turns: `cluster/NAME`, or `cluster/NAME:COUNT` for several at a \
             time. Requires a mesh.",
        ),
        field(
            "cooldown",
            ParamType::Seconds,
            "600",
            "A request within this time after recovery from a reboot counts as a reboot loop.",
        ),
    ],
    rare_fields: &["cooldown"],
    build,
};

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RebootResource {
    markers: Vec<PathBuf>,
    /// Whether the graph leaves out `if_exists`.
    has_default_marker: bool,
    pub(crate) windows: Vec<TimeWindow>,
    pub(crate) semaphore: Option<TurnSemaphore>,
    pub(crate) cooldown: Duration,
    host: HostRef,
}

/// The resource that was checked last. It may have left the graph since. Each check and repair wakes the receiver.
#[derive(Debug, Clone, Default)]
pub struct CheckedReboot(pub(crate) latest::Sender<Option<RebootResource>>);

impl CheckedReboot {
    pub(crate) fn of(host: &HostServices) -> Self {
        host.extensions.get::<Self>().cloned().unwrap_or_default()
    }
}

/// The request as it should be.
#[derive(Debug)]
pub(crate) struct RequestDrift(Option<RebootRequest>);

impl fmt::Display for RequestDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(request) => write!(f, "needs a reboot: {request}"),
            None => f.write_str("no longer needs a reboot"),
        }
    }
}

impl Drift for RequestDrift {
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        Vec::new()
    }
}

impl RebootResource {
    /// A request keeps its time when its reason changes, so that a loop stays recognised.
    fn wanted_request(&self, present: Option<&RebootRequest>, is_notified: bool) -> Option<RebootRequest> {
        let uptime_s = present.map_or_else(uptime_s, |request| request.uptime_s);
        if is_notified || present.is_some_and(|request| request.marker.is_none()) {
            return Some(RebootRequest { uptime_s, marker: None });
        }
        // The marker of the present request may be that of another graph.
        let mut markers = present.and_then(|request| request.marker.as_ref()).into_iter().chain(&self.markers);
        markers.find(|path| path.exists()).map(|path| RebootRequest { uptime_s, marker: Some(path.clone()) })
    }

    fn hand_to_service(&self, request: Option<&RebootRequest>) {
        if self.host.is_service {
            CheckedReboot::of(&self.host).0.send_replace(Some(self.clone()));
        } else if let Some(request) = request {
            static WARNING: std::sync::Once = std::sync::Once::new();
            let remedy = "Only the installed agent reboots automatically, if its graph has a reboot resource; \
                 otherwise run `systemctl reboot`";
            WARNING.call_once(|| tracing::warn!("this host needs a reboot: {request}. {remedy}"));
        }
    }

    fn warn_of_unused_marker(&self) {
        static WARNING: std::sync::Once = std::sync::Once::new();
        if self.has_default_marker && self.host.system_info.package_manager == Some("dnf") {
            let remedy = "let `pkg_upgrade` notify the `reboot` resource, and set `if_exists: []`";
            WARNING.call_once(|| {
                tracing::warn!("dnf never creates {DEFAULT_MARKER}, so updates alone request no reboot: {remedy}");
            });
        }
    }

    /// In a plan: a resource that may create a marker.
    fn planned_cause(&self, context: &CheckContext) -> Option<String> {
        let planned = &context.planned_effects;
        let writer = self.markers.iter().find_map(|path| Some(planned.effect_on(path)?.2.to_owned()));
        writer.or_else(|| planned.package().filter(|_| !self.markers.is_empty()).map(ToString::to_string))
    }
}

impl Resource for RebootResource {
    type Drift = RequestDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { ignores_restorations: true, ..ResourceTraits::PROVABLE }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let request = self.host.machine.path(REQUEST_FILE);
        let paths = self.markers.iter().chain([&request]).map(PathBuf::as_path);
        let guards: Result<Vec<_>, _> = paths.map(|path| self.host.watches.watch_target(path, signal)).collect();
        Ok(ResourceWatch::Guard(Box::new(guards?)))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<RequestDrift>, Fault> {
        if !self.host.system_info.has_systemd() {
            let init = self.host.system_info.init_name();
            return Err(Fault::new(format!("this needs systemd, but the init process is {init}")));
        }
        self.warn_of_unused_marker();
        let present = RebootRequest::load(&self.host.machine)?;
        let wanted = self.wanted_request(present.as_ref(), context.refresh_pending);
        if context.purpose == Purpose::Converge {
            self.hand_to_service(wanted.as_ref().and(present.as_ref()));
        }
        Ok(match self.planned_cause(context) {
            _ if wanted != present => {
                rights::require_writable(&self.host.machine.path(REQUEST_FILE))?;
                CheckResult::Drifted(RequestDrift(wanted))
            }
            Some(cause) if present.is_none() => CheckResult::Unknown(format!("{cause} may request a reboot")),
            _ => match present.filter(|_| context.purpose != Purpose::Converge) {
                // As with a closed window, a run would change nothing now and block nothing.
                Some(request) => CheckResult::Deferred(Deferral::new(Reason::Window, format!("a reboot: {request}"))),
                None => CheckResult::Converged,
            },
        })
    }

    async fn apply(&self, RequestDrift(wanted): RequestDrift, _: &ApplyContext) -> Result<Applied, Fault> {
        let path = &self.host.machine.path(REQUEST_FILE);
        let restore_point = &self.host.safety.restore_point;
        let kept = restore_point.keep_paths([(path.to_owned(), PathChange::Entry)])?;
        let (result, summary) = match &wanted {
            Some(request) => (request.save(&self.host.machine), "requested"),
            None => (ignore_missing(std::fs::remove_file(path)), "request withdrawn"),
        };
        result.map_err(|error| Fault::path("write", path, error))?;
        restore_point.note_left(kept, None);
        self.hand_to_service(wanted.as_ref());
        Ok(Applied::changed(summary))
    }

    /// For a notification that has arrived after the check.
    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        let present = RebootRequest::load(&self.host.machine)?;
        match self.wanted_request(present.as_ref(), true) {
            wanted if wanted == present => Ok(Applied::Unchanged),
            wanted => self.apply(RequestDrift(wanted), context).await,
        }
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let mut report = |field, form: &str, text: &str| {
        problems.push(ParamProblem::new(field, format!("expected {form}, found '{}'", Printable(text))));
    };
    let mut windows = Vec::new();
    for text in params.texts("window") {
        match TimeWindow::parse(&text) {
            Some(window) => windows.push(window),
            None => report("window", "a time such as 02:00-04:00 or Sat,Sun 22:00-02:00", &text),
        }
    }
    let text = params.text("sema");
    let semaphore = text.as_deref().and_then(TurnSemaphore::parse);
    if let (Some(text), None) = (&text, &semaphore) {
        report("sema", "cluster/NAME or cluster/NAME:COUNT, where NAME has letters, digits and ._-", text);
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let has_default_marker = !params.has("if_exists");
    let markers = if has_default_marker { vec![DEFAULT_MARKER.to_owned()] } else { params.texts("if_exists") };
    let relations = ResourceRelations {
        exclusive_name: Some("the reboot of this host".to_owned()),
        needs_mesh: semaphore.is_some(),
        acts_later: true,
        ..ResourceRelations::default()
    };
    let resource = Arc::new(RebootResource {
        markers: markers.into_iter().map(PathBuf::from).collect(),
        has_default_marker,
        windows,
        semaphore,
        cooldown: params.duration("cooldown").unwrap_or(DEFAULT_COOLDOWN),
        host: HostRef(Arc::clone(context.host)),
    });
    Ok(BuiltResource { resource, relations, warnings: Vec::new() })
}
