//! `mgmt apply SITE --agent`: copies a site, plans the copy, hands it to the agent, and prints what the agent does.

mod copy_plan;
mod follow;
pub(in crate::cli) mod outcome;
mod prompt;
pub(in crate::cli) mod request;
pub(in crate::cli) mod session;
mod site_review;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use mgmt_agent::handover::copy::SiteOrigin;
use mgmt_agent::handover::version::{VerificationRecord, VersionResult};
use mgmt_agent::handover::{ResultWait, SiteOffer};
use mgmt_agent::progress::ProgressLine;
use mgmt_agent::run_result::RunEnding;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_fleet::caller::{local_operator, operator_name};
use mgmt_site::front_end::SourceCode;
use serde::Serialize;

use super::{ApplyRecord, ApplyReport, print_events};
use crate::cli::args::ApplyArgs;
use crate::cli::print::{Colour, ResultStyle, versioned};
use copy_plan::CopyPlan;
use follow::{AgentWork, Follower};
use request::{Handover, invalid_site, with_old_site};
use session::HandoverSession;

/// What `--json` prints.
#[derive(Serialize)]
struct HandoverRecord<'a> {
    #[serde(flatten)]
    apply: ApplyRecord<'a>,
    /// The agent's copy.
    site: &'a Path,
    plan: serde_json::Value,
    /// `None` if `--max-runtime` passed first.
    verification: Option<VerificationRecord<'a>>,
}

/// # Errors
/// The site was not handed over, or the agent went away.
pub(in crate::cli) fn run(args: &ApplyArgs, progress: ProgressLine, style: ResultStyle) -> Result<Exit, Failure> {
    let handover = Handover {
        origin: SiteOrigin::find(&site_graph(args)?, args.remote.root.as_deref())?,
        restores: None,
        host_dir: &args.host_dir,
        verification: &args.verification,
        output: args.output,
        is_strict: args.source.strict,
        yes: args.yes,
        time_limit: args.common.max_runtime,
        has_detailed_exit: args.common.detailed_exitcode,
    };
    handover.run(progress, style)
}

impl Handover<'_> {
    pub(in crate::cli) fn run(&self, progress: ProgressLine, style: ResultStyle) -> Result<Exit, Failure> {
        let wait = ResultWait { by: operator_name(), limit: self.time_limit, wants_progress: true, serial: None };
        let offer = self.origin.offer(local_operator()).map_err(|problems| {
            print_message(problems.labelled());
            with_old_site(invalid_site())
        })?;
        let offer = SiteOffer { restores: self.restores.map(|version| version.number), ..offer };
        let (mut session, destination) = HandoverSession::open(self.host_dir, &offer, wait)?;
        self.origin.copy_to(&destination).map_err(with_old_site)?;
        let plan = CopyPlan::make(self, &destination, style).map_err(with_old_site)?;
        let terms = prompt::agree_on_terms(self, &plan, &destination, style)?;
        let follower = Follower {
            print_event: (!self.output.is_data()).then(|| print_events(progress, style)),
            site: destination.site.display().to_string(),
            source: self.source_directory().display().to_string(),
            style,
        };
        let mut work = follower.follow(&mut session, &terms)?;
        if !self.output.is_data() {
            work.result.remnants.remove_listed(&plan.remnants);
        }
        Failure::unless_closed(self.print_result(&work, plan.record, &destination.site, style))?;
        if work.result.ending == RunEnding::TimedOut {
            print_message("The agent continues with the new site. `mgmt status` shows its progress.\n");
        }
        Ok(work.result.exit(self.has_detailed_exit))
    }

    fn print_result(
        &self,
        work: &AgentWork,
        plan: serde_json::Value,
        site: &Path,
        style: ResultStyle,
    ) -> std::io::Result<()> {
        let AgentWork { result, events, obstacles, outcome, is_reason_shown } = work;
        let report = ApplyReport { result, part: None, events, age: None, agent: None };
        let out = &mut std::io::stdout();
        if self.output.is_data() {
            obstacles.iter().for_each(|text| tracing::warn!("{}", Escaped(text)));
            let verification = outcome.as_ref().map(VerificationRecord::new);
            return self
                .output
                .write(&versioned(HandoverRecord { apply: report.record(), site, plan, verification }), out);
        }
        // After a rollback, the counts would describe a state that is gone.
        if outcome.as_ref().is_none_or(|outcome| outcome.result != VersionResult::RolledBack) {
            let line = |text: &String| style.line(Colour::Red, "! ", &Escaped(text).to_string());
            write!(out, "{}", obstacles.iter().map(line).collect::<String>())?;
            report.print(style)?;
        }
        outcome.iter().try_for_each(|outcome| write!(out, "{}", outcome::text(outcome, *is_reason_shown, style)))
    }
}

/// The graph that the arguments name, unless they ask for something that the agent would forget.
fn site_graph(args: &ApplyArgs) -> Result<PathBuf, Failure> {
    const IN_SETTINGS: &str = "set it in /etc/mgmt/agent.yaml (`mgmt explain settings`)";
    const WHOLE_SITE: &str = "the agent always applies the whole site. To preview a part, use `mgmt plan`";
    const WITHOUT_AGENT: &str = "omit it, or apply the site once without --agent";
    let (common, site, catalog) = (&args.common, &args.source.site, &args.source.puppet.catalog);
    let options = [
        (!site.set.is_empty(), "--set", "put the value into the site"),
        (!site.facts.label.is_empty(), "--label", IN_SETTINGS),
        (site.facts.host_key.is_some(), "--host-key", "the agent decrypts secrets with its own host key"),
        (!catalog.only.is_empty(), "--only", WHOLE_SITE),
        (!catalog.except.is_empty(), "--except", WHOLE_SITE),
        (!catalog.modulepath.is_empty(), "--modulepath", IN_SETTINGS),
        (!catalog.collect_from.is_empty(), "--collect-from", IN_SETTINGS),
        (common.noop, "--noop", "for a dry run, use `mgmt plan`, or set `noop: true` in /etc/mgmt/agent.yaml"),
        (common.no_autoedges, "--no-autoedges", "set `meta: {autoedge: false}` on the resources"),
        (common.sema.is_some(), "--sema", "set `meta: {sema: [NAME]}` on the resources"),
        (common.tmp_prefix, "--tmp-prefix", WITHOUT_AGENT),
        (common.graphviz.is_some(), "--graphviz", "draw the graph with `mgmt graph`"),
    ];
    let usage = |message: String| Err(Failure::new(Exit::Usage, message));
    if let Some((_, option, remedy)) = options.into_iter().find(|(is_given, ..)| *is_given) {
        return usage(format!("{option} cannot be used with --agent, because the agent would not keep it: {remedy}"));
    }
    let needs_site = || usage("--agent needs a site: specify its directory or graph file".to_owned());
    let source = &args.source;
    if source.graph.is_none() && source.file.is_none() && source.puppet.puppet.is_none() {
        return needs_site();
    }
    match source.resolve()?.file().filter(|path| path.as_os_str() != "-") {
        Some(path) if source.puppet.puppet.is_some() || SourceCode::is_at(path) => {
            usage("--agent does not copy Puppet code: set `graph` to its path in /etc/mgmt/agent.yaml".to_owned())
        }
        Some(path) => Ok(path.to_owned()),
        None => needs_site(),
    }
}
